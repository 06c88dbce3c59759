//! Describes lines of a file by their text, their start or a regular expression, and tells whether the edits of two
//! resources contradict each other. Must not know what a line means.

pub mod substitution;
mod syntax;

use std::path::PathBuf;

use regex::bytes::{Regex, RegexBuilder};

use syntax::RequiredText;

/// Stands for some lines of a file.
#[derive(Debug, Clone)]
pub enum LinePattern {
    /// Lines that are equal to this text.
    Equal(String),
    /// Lines that start with this text.
    Starts(String),
    /// Lines in which this expression matches. Its search takes linear time.
    Match(Regex, RequiredText),
    /// Like `Match`, but comments count like all other lines.
    ExactMatch(Regex, RequiredText),
}

impl PartialEq for LinePattern {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Equal(a), Self::Equal(b)) | (Self::Starts(a), Self::Starts(b)) => a == b,
            (Self::Match(a, _), Self::Match(b, _)) | (Self::ExactMatch(a, _), Self::ExactMatch(b, _)) => {
                a.as_str() == b.as_str()
            }
            _ => false,
        }
    }
}

impl Eq for LinePattern {}

impl LinePattern {
    /// A pattern with a regular expression.
    ///
    /// # Errors
    /// The expression is invalid. The message describes the error in one line.
    pub fn expression(text: &str) -> Result<Self, String> {
        // Files may have any encoding, so that an expression matches bytes.
        let expression = RegexBuilder::new(text).unicode(false).build();
        expression.map(|expression| Self::Match(expression, RequiredText::of(text))).map_err(|error| error_line(&error))
    }

    /// Whether the pattern is written in ASCII alone.
    #[must_use]
    pub fn is_ascii(&self) -> bool {
        match self {
            Self::Equal(text) | Self::Starts(text) => text.is_ascii(),
            Self::Match(expression, _) | Self::ExactMatch(expression, _) => expression.as_str().is_ascii(),
        }
    }

    /// The same pattern without the special rule for comments.
    #[must_use]
    pub fn exact(self) -> Self {
        match self {
            Self::Match(expression, required) => Self::ExactMatch(expression, required),
            other => other,
        }
    }

    /// Each of its lines starts with one of these texts, which may be empty.
    pub fn starts(&self) -> impl Iterator<Item = &str> {
        let starts = match self {
            Self::Equal(text) | Self::Starts(text) => std::slice::from_ref(text),
            Self::Match(_, required) | Self::ExactMatch(_, required) => &required.starts,
        };
        starts.iter().map(String::as_str)
    }

    /// Whether this line, without its line ending, is one of them.
    #[must_use]
    pub fn matches(&self, line: &[u8]) -> bool {
        match self {
            Self::Equal(text) => line == text.as_bytes(),
            Self::Starts(text) => line.starts_with(text.as_bytes()),
            Self::Match(expression, required) | Self::ExactMatch(expression, required) => {
                self.starts().any(|start| line.starts_with(start.as_bytes()))
                    && required.is_in(line)
                    && expression.is_match(line)
            }
        }
    }

    /// Like [`LinePattern::matches`], but without the comments that an expression matches. It often does so to find the
    /// place of a line that is commented out.
    #[must_use]
    pub fn matches_active(&self, line: &[u8]) -> bool {
        let is_comment = || matches!(line.trim_ascii_start(), [b'#' | b';', ..]);
        self.matches(line) && !(matches!(self, Self::Match(..)) && is_comment())
    }
}

fn error_line(error: &regex::Error) -> String {
    match error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ") {
        line @ "Unicode not allowed here" => format!("{line}, because it works on bytes: write (ä|ö) for [äö]"),
        line => line.to_owned(),
    }
}

/// The lines of a file that a resource keeps there, and those that it removes or replaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EditedLines {
    /// The file, normalised.
    pub path: PathBuf,
    /// The lines that it keeps in the file.
    pub wanted: Vec<String>,
    /// The lines that it does not leave in the file, unless it wants them itself.
    pub unwanted: Vec<LinePattern>,
    /// The first marker of its block. Two blocks cannot share it.
    pub block_marker: Option<String>,
    /// The header of the only section that it edits.
    pub section: Option<String>,
}

impl EditedLines {
    /// A line that `other` keeps in the file and this resource removes or replaces. Such resources undo each other's
    /// changes forever.
    #[must_use]
    pub fn contradicted_line<'a>(&self, other: &'a Self) -> Option<&'a str> {
        if self.block_marker.is_some() && self.block_marker == other.block_marker && self.wanted != other.wanted {
            return other.block_marker.as_deref();
        }
        if self.section.as_ref().zip(other.section.as_ref()).is_some_and(|(own, other)| own != other) {
            return None;
        }
        let is_unwanted = |line: &&String| {
            self.unwanted.iter().any(|pattern| pattern.matches_active(line.as_bytes())) && !self.wanted.contains(line)
        };
        other.wanted.iter().find(is_unwanted).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_matches_bytes_and_explains_its_errors() {
        let matches = |text: &str, line: &[u8]| LinePattern::expression(text).unwrap().matches(line);
        assert!(matches("^#?Port ", b"#Port 22") && !matches("^#?Port ", b" Port 22"));
        assert!(matches(r"^\s*x\s*=", b"\tx = \xff") && matches("(?i)^größe", "Größe".as_bytes()));
        assert_eq!(LinePattern::expression("a(b").unwrap_err(), "unclosed group");
    }

    #[test]
    fn contradictions_are_found() {
        let edits = |wanted: &[&str], unwanted: Vec<LinePattern>| EditedLines {
            path: PathBuf::new(),
            wanted: wanted.iter().map(|line| (*line).to_owned()).collect(),
            unwanted,
            block_marker: None,
            section: None,
        };
        let starts = || vec![LinePattern::Starts("Port ".into())];
        let port = edits(&["Port 22"], starts());
        assert_eq!(port.contradicted_line(&edits(&["Port 2222"], starts())), Some("Port 2222"));
        assert_eq!(port.contradicted_line(&edits(&["x", "Port 1"], Vec::new())), Some("Port 1"));
        assert_eq!(port.contradicted_line(&port), None);
        assert_eq!(port.contradicted_line(&edits(&["Ports"], Vec::new())), None);
        let absent = edits(&[], vec![LinePattern::Equal("Port 22".into())]);
        assert_eq!((absent.contradicted_line(&port), port.contradicted_line(&absent)), (Some("Port 22"), None));
        let block = |line: &str| EditedLines { block_marker: Some("# BEGIN x".into()), ..edits(&[line], Vec::new()) };
        assert_eq!(block("a").contradicted_line(&block("b")), Some("# BEGIN x"));
        assert_eq!(block("a").contradicted_line(&block("a")), None);
    }
}
