//! The difference between two versions of a file, as text.

use mgmt_engine::resource::ContentChange;
use sha2::{Digest, Sha256};

use crate::diagnostic::Escaped;
use crate::hex::hex;

/// Lines of a diff that are printed without `--full-diff`.
pub const DIFF_LINES_MAX: usize = 200;

/// Contents before and after: a unified diff of texts, size and hash of binary data, nothing of hidden files.
pub fn format_diff(change: &ContentChange, lines_max: usize) -> String {
    if change.hidden {
        return "(contents hidden: the file is not world-readable)".to_owned();
    }
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    let text = |bytes: Option<&[u8]>| match bytes {
        None => Some(String::new()),
        Some(bytes) => std::str::from_utf8(bytes).ok().filter(|t| !t.contains('\0')).map(ToOwned::to_owned),
    };
    let (Some(old), Some(new)) = (text(before), text(after)) else {
        return format!("binary: {} → {}", size_and_hash(before), size_and_hash(after));
    };
    let diff = similar::TextDiff::from_lines(&old, &new);
    let diff = diff.unified_diff().context_radius(3).to_string();
    shorten_diff(&diff.lines().map(|line| Escaped(line).to_string()).collect::<Vec<_>>().join("\n"), lines_max)
}

/// The first lines of a diff, and the number of the others.
pub fn shorten_diff(diff: &str, lines_max: usize) -> String {
    let lines: Vec<_> = diff.lines().collect();
    if lines.len() <= lines_max {
        return lines.join("\n");
    }
    format!("{}\n(… {} more lines; --full-diff shows them)", lines[..lines_max].join("\n"), lines.len() - lines_max)
}

fn size_and_hash(bytes: Option<&[u8]>) -> String {
    bytes.map_or_else(
        || "nothing".to_owned(),
        |bytes| {
            let hash = hex(&Sha256::digest(bytes)[..8]);
            format!("{} bytes, sha256 {hash}…", bytes.len())
        },
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn diff(before: Option<&[u8]>, after: Option<&[u8]>, hidden: bool) -> String {
        format_diff(&ContentChange { before: before.map(Into::into), after: after.map(Into::into), hidden }, 200)
    }

    #[test]
    fn differences() {
        expect![[r"
            @@ -1,2 +1,2 @@
             one
            -two
            +zwei"]]
        .assert_eq(&diff(Some(b"one\ntwo\n"), Some(b"one\nzwei\n"), false));
        expect!["binary: 2 bytes, sha256 06eb7d6a69ee19e5… → nothing"].assert_eq(&diff(Some(b"\0\xff"), None, false));
        expect!["(contents hidden: the file is not world-readable)"].assert_eq(&diff(Some(b"secret"), None, true));
        assert!(diff(None, Some(b"\x1b[2J"), false).contains("\\u{1b}[2J"), "a diff must not move the cursor");
        let wide = "x".repeat(500);
        assert!(diff(None, Some(wide.as_bytes()), false).contains(&wide), "a line of a diff is shown whole");
        let long: String = (0..1000).map(|n| format!("{n}\n")).collect();
        let shown = diff(None, Some(long.as_bytes()), false);
        assert!(shown.lines().count() == 201 && shown.contains("801 more lines"), "{shown}");
    }
}
