//! `match` with `replace`: replaces every match in a file, or between two of its lines. Pure.
//!
//! A result counts only if a second pass leaves it alone. Each write is an event, so the agent would otherwise repeat
//! the replacement until the file is huge, or empty.

use std::ops::Range;

use mgmt_engine::resource::Fault;
use mgmt_host::system::lines::TextLines;
use mgmt_host::system::lines::change::TextChange;
use mgmt_host::system::lines::pattern::substitution::Substitution;
use mgmt_host::system::text::TextEncoding;

use crate::kinds::file::edited::read::EDITED_BYTES_MAX;
use crate::kinds::file::edited::sleep::PartScope;
use crate::kinds::file::edited::{EditedVersion, FileEdit};
use crate::kinds::line::encoding::{editable_text, require_utf8};
use crate::kinds::line::section::{is_header, refuse_repeated_section};
use crate::kinds::line::text_file::MISSING_FILE;

#[derive(Debug, PartialEq)]
pub(super) struct ReplaceEdit {
    pub(super) substitution: Substitution,
    pub(super) below: Option<String>,
    pub(super) above: Option<String>,
}

impl FileEdit for ReplaceEdit {
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        let before = before.ok_or_else(|| Fault::missing(MISSING_FILE))?;
        let text = editable_text(before)?;
        if !(self.substitution.is_ascii() && self.below.iter().chain(&self.above).all(|limit| limit.is_ascii())) {
            require_utf8(lines_of(&text))?;
        }
        let after = self.replace(&text)?;
        if after == *text {
            return Ok(None);
        }
        if self.replace(&after).as_ref() != Ok(&after) {
            return Err(Fault::new(
                "the replacement is not idempotent, because it changes its own result again; nothing was written. \
                 Let `match` cover the whole value, such as '^Port .*$'",
            ));
        }
        if str::from_utf8(&text).is_ok() && str::from_utf8(&after).is_err() {
            return Err(Fault::new("the replacement would split a character: a dot in `match` is one byte"));
        }
        let after = TextEncoding::of(before).encode(after);
        Ok(Some(EditedVersion { after, difference: "text differs", change: "text replaced" }))
    }
}

/// Whether an expression sees a carriage return depends on the ends of all lines.
struct HasCarriageReturn(bool);

impl PartScope for ReplaceEdit {
    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool {
        let is_limit =
            |line: &[u8]| self.below.iter().chain(&self.above).any(|limit| line.starts_with(limit.as_bytes()));
        let ends_section = |line: &[u8]| self.below.is_some() && is_header(line);
        change
            .changed_lines()
            .iter()
            .any(|line| is_limit(line) || ends_section(line) || self.substitution.depends_on(line))
            || change.summary(|change| HasCarriageReturn(change.texts().iter().any(|text| text.contains(&b'\r')))).0
    }
}

impl ReplaceEdit {
    fn replace(&self, text: &[u8]) -> Result<Vec<u8>, Fault> {
        let Range { start, end } = self.region(text)?;
        self.require_single_section(text)?;
        let region = &text[start..end];
        let room = usize::try_from(EDITED_BYTES_MAX).unwrap_or(usize::MAX).saturating_sub(text.len() - region.len());
        let has_crlf = text.contains(&b'\n') && lines_of(text).all(|it| it.ends_with(b"\r\n") || !it.ends_with(b"\n"));
        let replaced = if has_crlf {
            let replaced = self.substitution.apply(&with_line_ends(region, b"\n"), room);
            replaced.map(|text| with_line_ends(&text, b"\r\n"))
        } else {
            self.substitution.apply(region, room)
        };
        let too_large = || Fault::new(format!("the result would be larger than {} MiB", EDITED_BYTES_MAX >> 20));
        Ok([&text[..start], &replaced.ok_or_else(too_large)?, &text[end..]].concat())
    }

    fn require_single_section(&self, text: &[u8]) -> Result<(), Fault> {
        let (Some(below), None) = (&self.below, &self.above) else { return Ok(()) };
        let lines = TextLines::parse(text);
        let Some(anchor) = find_number(&lines, below) else { return Ok(()) };
        refuse_repeated_section(&lines, anchor, below, |line| {
            self.substitution.apply(line, usize::MAX).is_some_and(|replaced| replaced != line)
        })
    }

    /// The bytes between the line `below` and the next line `above`. Without `above`, a section ends at the next header.
    fn region(&self, text: &[u8]) -> Result<Range<usize>, Fault> {
        let missing = || Fault::new("the file does not contain the line given in `below`");
        let below = self.below.as_ref().map(|line| find_line(text, line).ok_or_else(missing)).transpose()?;
        let start = below.as_ref().map_or(0, |line| line.end);
        let rest = &text[start..];
        let length = match &self.above {
            Some(above) => find_line(rest, above).map_or(rest.len(), |line| line.start),
            None if below.is_some_and(|line| TextLines::parse(&text[line]).find(is_header).is_some()) => {
                lines_of(rest).take_while(|line| !is_header(line)).map(<[u8]>::len).sum()
            }
            None => rest.len(),
        };
        Ok(start..start + length)
    }
}

fn lines_of(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

/// The number of the first line that is equal to `wanted`, or else starts with it.
fn find_number(lines: &TextLines<'_>, wanted: &str) -> Option<usize> {
    let wanted = wanted.as_bytes();
    lines.find(|line| line == wanted).or_else(|| lines.find(|line| line.starts_with(wanted)))
}

/// The bytes of that line.
fn find_line(text: &[u8], wanted: &str) -> Option<Range<usize>> {
    let number = find_number(&TextLines::parse(text), wanted)?;
    let offset = |count| lines_of(text).take(count).map(<[u8]>::len).sum();
    Some(offset(number)..offset(number + 1))
}

fn with_line_ends(text: &[u8], ending: &[u8]) -> Vec<u8> {
    let parts = lines_of(text).flat_map(|line| match line {
        [body @ .., b'\r', b'\n'] | [body @ .., b'\n'] => [body, ending],
        _ => [line, &[]],
    });
    parts.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::file::edited::sleep::tests::{
        TestPart, assert_narrow_scope_is_caught, assert_no_change_is_missed,
    };

    #[test]
    fn a_match_in_a_repeated_section_is_refused() {
        let substitution = Substitution::new("^ssl=0$", "ssl=1").ok().unwrap();
        let edit = ReplaceEdit { substitution, below: Some("[s]".to_owned()), above: None };
        assert_eq!(edit.replace(b"[s]\nssl=0\n[t]\nssl=0\n[s]\n").unwrap(), b"[s]\nssl=1\n[t]\nssl=0\n[s]\n");
        let refusal = edit.replace(b"[s]\n[t]\n[s]\nssl=0\n").unwrap_err().to_string();
        assert!(refusal.contains("more than once, and line 4 matches"), "{refusal}");
    }

    #[test]
    fn a_file_in_latin1_is_edited_only_in_ascii() {
        let edit = |expression, replacement, above: Option<&str>| {
            let substitution = Substitution::new(expression, replacement).ok().unwrap();
            let edit = ReplaceEdit { substitution, below: None, above: above.map(Into::into) };
            edit.new_version(Some(b"tea\ncaf\xe9\n"))
        };
        for refused in [edit("café", "x", None), edit("tea", "thé", None), edit("tea", "x", Some("café"))] {
            assert!(refused.unwrap_err().to_string().contains("line 2 is not UTF-8"));
        }
        assert_eq!(edit("tea", "x", None).unwrap().unwrap().after, b"x\ncaf\xe9\n");
    }

    #[test]
    fn a_sleeping_part_misses_no_change() {
        let lines = ["a", "b", "a b", "a\r", "[s]", "[s] x", "[t]", "", "z"];
        let part = |expression, below: Option<&str>, above: Option<&str>| {
            let substitution = Substitution::new(expression, "b").ok().unwrap();
            TestPart::of(ReplaceEdit { substitution, below: below.map(Into::into), above: above.map(Into::into) })
        };
        let parts = ["a", "^a$", "^[ab].*", "a.$", r"\ba\b", r"a\s+b", r"\Aa", r"a\z", "^$"].map(|expression| {
            [part(expression, None, None), part(expression, Some("[s]"), Some("[")), part(expression, None, Some("z"))]
        });
        assert_no_change_is_missed(parts.as_flattened(), &lines);
        assert_narrow_scope_is_caught(part(r"a\nb", None, None), "ab", &lines);
    }
}
