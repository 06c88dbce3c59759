//! What one line of an INI file is, whichever setting is wanted. Pure.

/// The name in a line that starts a section. A comment may follow the closing bracket.
pub(super) fn section_name(line: &[u8]) -> Option<&[u8]> {
    let rest = line.trim_ascii().strip_prefix(b"[")?;
    let is_end = |at: &usize| rest[*at] == b']' && matches!(rest[at + 1..].trim_ascii_start(), [] | [b'#' | b';', ..]);
    (0..rest.len()).find(is_end).map(|at| rest[..at].trim_ascii())
}

pub(super) fn depth(line: &[u8]) -> usize {
    line.len() - line.trim_ascii_start().len()
}

pub(super) fn ends_with_backslash(line: &[u8]) -> bool {
    comment_text(line).is_none() && line.trim_ascii_end().ends_with(b"\\")
}

/// The text of a comment line after its comment signs.
pub(super) fn comment_text(line: &[u8]) -> Option<&[u8]> {
    let line = line.trim_ascii_start();
    let signs = line.iter().take_while(|byte| matches!(byte, b'#' | b';')).count();
    (signs > 0).then(|| &line[signs..])
}

pub(super) fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii().is_empty()
}
