//! Edits the text of an INI file so that one setting is right. Pure.

use mgmt_engine::resource::Fault;

use crate::kinds::file::edited::{EditedVersion, FileEdit};
use crate::kinds::line::text_file::{PartChange, edit_text};
use crate::system::lines::TextLines;

/// The wanted setting. Section, key and value have no blanks around them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IniSetting {
    /// `None` is the part before the first section.
    pub(super) section: Option<String>,
    pub(super) key: String,
    /// `None` accepts any value.
    pub(super) value: Option<String>,
    pub(super) separator: String,
    pub(super) absent: bool,
    /// Whether a missing file is created.
    pub(super) create: bool,
}

/// A line with the wanted key, in its parts.
struct KeyLine<'a> {
    /// Everything before the value.
    start: &'a [u8],
    value: &'a [u8],
    /// The blanks after the value.
    end: &'a [u8],
    has_separator: bool,
}

/// A line with its number.
type NumberedLine<'a> = (usize, &'a [u8]);

impl FileEdit for IniSetting {
    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        edit_text(before, self.absent, self.create, |lines| Ok(self.edit(lines)))
    }
}

impl IniSetting {
    fn edit(&self, lines: &mut TextLines<'_>) -> PartChange {
        let section = self.section_lines(lines);
        let found: Vec<_> = section.iter().filter_map(|(number, line)| Some((*number, self.parse(line)?))).collect();
        if self.absent {
            let numbers: Vec<usize> = found.iter().map(|(number, _)| *number).collect();
            let removed = lines.remove(|number, _| numbers.binary_search(&number).is_ok());
            return removed.then_some(("present, wanted absent", "key removed"));
        }
        if found.is_empty() {
            let last = self.line_above_new_key(&section);
            self.add(lines, last);
            return Some(("key is missing", "key added"));
        }
        let value = self.value.as_deref()?;
        let differing = found.iter().filter(|(_, line)| line.value != value.as_bytes());
        let replacements: Vec<_> = differing.map(|(number, line)| (*number, self.with_value(line, value))).collect();
        for (number, line) in &replacements {
            lines.replace(*number, line);
        }
        (!replacements.is_empty()).then_some(("value differs", "value set"))
    }

    /// The lines of all sections with the wanted name, including their headers.
    fn section_lines<'a>(&self, lines: &'a TextLines<'_>) -> Vec<NumberedLine<'a>> {
        let wanted = self.section.as_deref().map(str::as_bytes);
        let mut current = None;
        let is_in_section = |&(_, line): &NumberedLine<'a>| {
            current = section_name(line).or(current);
            current == wanted
        };
        lines.texts(0, lines.count()).enumerate().filter(is_in_section).collect()
    }

    /// Splits a line if it has the wanted key. No key starts like a comment or a header.
    fn parse<'a>(&self, line: &'a [u8]) -> Option<KeyLine<'a>> {
        let after_key = line.trim_ascii_start().strip_prefix(self.key.as_bytes())?;
        let after_blanks = after_key.trim_ascii_start();
        if after_blanks.is_empty() {
            return Some(KeyLine { start: line.trim_ascii_end(), value: &[], end: &[], has_separator: false });
        }
        let rest = match self.separator.trim_ascii() {
            "" if after_blanks.len() == after_key.len() => return None,
            symbol => after_blanks.strip_prefix(symbol.as_bytes())?.trim_ascii_start(),
        };
        let value = rest.trim_ascii_end();
        Some(KeyLine { start: &line[..line.len() - rest.len()], value, end: &rest[value.len()..], has_separator: true })
    }

    /// The text of a line with another value.
    fn with_value(&self, line: &KeyLine<'_>, value: &str) -> String {
        // Both consist of blanks, the key and the separator, so no byte is lost.
        let (start, end) = (String::from_utf8_lossy(line.start), String::from_utf8_lossy(line.end));
        let gap = match line.has_separator {
            false => self.separator.as_str(),
            // `key =` becomes `key = value`.
            true if line.value.is_empty() && start.ends_with(&format!(" {}", self.separator.trim_ascii())) => {
                &self.separator[self.separator.trim_ascii_end().len()..]
            }
            true => "",
        };
        format!("{start}{gap}{value}{end}")
    }

    /// The commented-out form of the key, or else the last line of the section that is not empty.
    fn line_above_new_key(&self, section: &[NumberedLine<'_>]) -> Option<usize> {
        let commented = section.iter().filter_map(|(number, line)| Some((*number, self.parse(comment_text(line)?)?)));
        // A comment with the key alone may be only a heading.
        let commented = commented.min_by_key(|(_, line)| !line.has_separator).map(|(number, _)| number);
        commented.or_else(|| section.iter().rfind(|(_, line)| !is_blank(line)).map(|(number, _)| *number))
    }

    /// Adds the key below the line with the number `above`. Without such a line, the section is missing or empty.
    fn add(&self, lines: &mut TextLines<'_>, above: Option<usize>) {
        let line = format!("{}{}{}", self.key, self.separator, self.value.as_deref().unwrap_or_default());
        match (above, &self.section) {
            (Some(number), _) => lines.insert(number + 1, &[&line]),
            (None, None) => lines.insert(0, &[&line]),
            (None, Some(name)) => {
                let count = lines.count();
                let needs_gap = !lines.texts(count.saturating_sub(1), count).all(is_blank);
                lines.insert(count, &["", &format!("[{name}]"), &line][usize::from(!needs_gap)..]);
            }
        }
    }
}

/// The name in a line that starts a section. A comment may follow the closing bracket.
pub(super) fn section_name(line: &[u8]) -> Option<&[u8]> {
    let rest = line.trim_ascii().strip_prefix(b"[")?;
    let is_end = |at: &usize| rest[*at] == b']' && matches!(rest[at + 1..].trim_ascii_start(), [] | [b'#' | b';', ..]);
    (0..rest.len()).find(is_end).map(|at| rest[..at].trim_ascii())
}

/// The text of a comment line after its comment signs.
fn comment_text(line: &[u8]) -> Option<&[u8]> {
    let line = line.trim_ascii_start();
    let signs = line.iter().take_while(|byte| matches!(byte, b'#' | b';')).count();
    (signs > 0).then(|| &line[signs..])
}

fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii().is_empty()
}
