//! The difference between two versions of a file, as text.

use mgmt_engine::resource::ContentChange;
use sha2::{Digest, Sha256};
use similar::DiffTag;

use crate::diagnostic::Escaped;
use crate::hex::hex;

/// Lines of a diff that are printed without `--full-diff`.
pub const DIFF_LINES_MAX: usize = 200;

/// Contents before and after: a unified diff of texts, size and hash of binary data, nothing of hidden files.
pub fn format_diff(change: &ContentChange, lines_max: usize) -> String {
    format_redacted_diff(change, lines_max, |_| false, |_| false)
}

/// As [`format_diff`], with a placeholder for each line that is sensitive before or after. Lines count from 1.
pub fn format_redacted_diff(
    change: &ContentChange,
    lines_max: usize,
    was_sensitive: impl Fn(u32) -> bool,
    is_sensitive: impl Fn(u32) -> bool,
) -> String {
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
    let number = |index: usize| u32::try_from(index + 1).unwrap_or(u32::MAX);
    let (in_old, in_new) = (|index| was_sensitive(number(index)), |index| is_sensitive(number(index)));
    let mut text = String::new();
    for hunk in diff.unified_diff().context_radius(3).iter_hunks() {
        text += &format!("{}\n", hunk.header());
        for edit in hunk.ops() {
            // The line that a sensitive line replaces may have the same secret.
            let replaces_secret =
                edit.tag() == DiffTag::Replace && (edit.old_range().any(in_old) || edit.new_range().any(in_new));
            for line in diff.iter_changes(edit) {
                if replaces_secret || line.old_index().is_some_and(in_old) || line.new_index().is_some_and(in_new) {
                    text += &format!("{}(sensitive)\n", line.tag());
                } else {
                    let ending = if line.missing_newline() { "\n\\ No newline at end of file\n" } else { "" };
                    text += &format!("{}{}{ending}", line.tag(), line.value());
                }
            }
        }
    }
    shorten_diff(&text.lines().map(|line| Escaped(line).to_string()).collect::<Vec<_>>().join("\n"), lines_max)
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
    fn a_line_that_is_sensitive_on_either_side_is_redacted() {
        let (before, after) = ("a\nsame\nb\nold\nc", "a\nsame\nb\nnew\nc");
        let change = ContentChange { before: Some(before.into()), after: Some(after.into()), hidden: false };
        expect![[r"
            @@ -1,5 +1,5 @@
             a
             (sensitive)
             b
            -(sensitive)
            +(sensitive)
             c
            \ No newline at end of file"]]
        .assert_eq(&format_redacted_diff(&change, 200, |line| line == 2, |line| line == 4));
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
