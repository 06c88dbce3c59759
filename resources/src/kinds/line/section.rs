//! Recognizes the section headers of INI-like files. A `below` that names a section ends with that section.

use mgmt_engine::resource::Fault;
use mgmt_host::system::lines::TextLines;

/// Whether a line is a header such as `[mysqld]`, perhaps with a comment. A comma or a quoted string suggests a list.
pub(super) fn is_header(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    let Some(end) = line.iter().position(|byte| *byte == b']').filter(|_| line.starts_with(b"[")) else { return false };
    let rest = line[end..].iter().find(|byte| **byte != b']' && !byte.is_ascii_whitespace());
    let is_list = line[..end].contains(&b',') || line[1..end].starts_with(b"\"") && line[..end].ends_with(b"\"");
    end > 1 && !is_list && rest.is_none_or(|byte| b"#;".contains(byte))
}

/// The number of the next header after the line `anchor`, if the anchor is a header too.
pub(super) fn section_end(lines: &TextLines<'_>, anchor: usize) -> Option<usize> {
    if !is_header(lines.text(anchor)) {
        return None;
    }
    lines.texts(anchor + 1, lines.count()).position(is_header).map(|offset| anchor + 1 + offset)
}

/// Fails if the section at `anchor` is opened again, with a line that the edit would change.
///
/// MySQL merges such sections, whereas each `[Peer]` of WireGuard is another peer. Neither editing that line nor
/// ignoring it is right for both.
pub(super) fn refuse_repeated_section(
    lines: &TextLines<'_>,
    anchor: usize,
    below: &str,
    would_change: impl Fn(&[u8]) -> bool,
) -> Result<(), Fault> {
    let Some(end) = section_end(lines, anchor) else { return Ok(()) };
    let mut is_same_section = false;
    for (number, line) in (end..).zip(lines.texts(end, lines.count())) {
        if is_header(line) {
            // A comment in `below` may tell the sections apart.
            is_same_section = header_name(line) == header_name(lines.text(anchor))
                && line.trim_ascii().starts_with(below.trim().as_bytes());
        } else if is_same_section && would_change(line) {
            return Err(Fault::new(format!(
                "the section in `below` occurs more than once, and line {} matches too. Merge the sections, or give \
                 `below` a header that occurs only once",
                number + 1
            )));
        }
    }
    Ok(())
}

fn header_name(header: &[u8]) -> Option<&[u8]> {
    header.trim_ascii().split(|byte| *byte == b']').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_shell_tests_are_no_headers() {
        for line in ["[a]", "  [my share] ", "[[servers]]", "[a] # why", "[remote \"origin\"]"] {
            assert!(is_header(line.as_bytes()), "{line}");
        }
        for line in ["", "[]", "[1, 2]", "[1],", "  [\"x\"]", "[ -f a ] && b", "# [a]", "a = [b]", "[a"] {
            assert!(!is_header(line.as_bytes()), "{line}");
        }
    }
}
