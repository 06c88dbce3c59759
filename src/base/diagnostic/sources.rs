//! Positions in the files of a graph, and excerpts of those files for messages.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

/// Characters of a line that an excerpt shows on each side of the position.
const CONTEXT_CHARS: usize = 100;

/// A position in a file. Lines and columns (in characters) start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceLocation {
    /// The number of the file among those of the graph. Each use of a module has its own.
    pub source: u32,
    pub line: u32,
    pub column: u32,
}

impl SourceLocation {
    /// The start of the first file.
    pub const START: Self = Self::new(1, 1);

    /// A position in the first file.
    pub const fn new(line: u32, column: u32) -> Self {
        Self { source: 0, line, column }
    }

    /// The same line and column in another file.
    #[must_use]
    pub const fn in_source(self, source: u32) -> Self {
        Self { source, ..self }
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// The text of a file. Converts between positions and byte offsets.
#[derive(Debug, Default)]
pub struct SourceText {
    text: String,
    line_starts: OnceLock<Vec<usize>>,
}

impl SourceText {
    /// Wraps a text.
    pub fn new(text: String) -> Arc<Self> {
        Arc::new(Self { text, line_starts: OnceLock::new() })
    }

    /// The whole text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn line_starts(&self) -> &[usize] {
        let after_newlines = || self.text.match_indices('\n').map(|(index, _)| index + 1);
        self.line_starts.get_or_init(|| std::iter::once(0).chain(after_newlines()).collect())
    }

    /// The byte offset of a position.
    pub fn offset(&self, location: SourceLocation) -> usize {
        let line =
            self.line_starts().get((location.line as usize).saturating_sub(1)).copied().unwrap_or(self.text.len());
        line + self.text[line..].chars().take(location.column as usize - 1).map(char::len_utf8).sum::<usize>()
    }

    /// The position of a byte offset.
    pub fn location(&self, offset: usize) -> SourceLocation {
        let offset = self.text.floor_char_boundary(offset);
        let line = self.line_starts().partition_point(|start| *start <= offset);
        SourceLocation::new(line as u32, 1 + self.text[self.line_starts()[line - 1]..offset].chars().count() as u32)
    }
}

/// A file that problems refer to.
#[derive(Debug, Clone, Default)]
pub struct ProblemSource {
    /// Its name in messages.
    pub file: String,
    /// Its text; `None` if no excerpt may be shown.
    pub text: Option<Arc<SourceText>>,
    /// Lines of which no excerpt may be shown.
    pub hidden_lines: Vec<RangeInclusive<u32>>,
    /// How it came into the graph, such as `used by`, and where.
    pub via: Option<(&'static str, SourceLocation)>,
    /// For source code of a front end: the code of the site that has led to it. May be empty.
    pub origin: Option<Arc<str>>,
}

impl ProblemSource {
    /// The line of a position, and a line that marks `width` characters or else the word there.
    pub(super) fn excerpt(&self, location: SourceLocation, width: usize) -> Option<[String; 2]> {
        let text =
            self.text.as_ref().filter(|_| !self.hidden_lines.iter().any(|lines| lines.contains(&location.line)))?;
        let line = text.as_str()[text.offset(SourceLocation { column: 1, ..location })..].lines().next()?;
        let line = without_logins(line);
        let before = (location.column as usize - 1).min(CONTEXT_CHARS);
        let shown = line.chars().skip(location.column as usize - 1 - before).take(before + CONTEXT_CHARS);
        let shown: String = shown.map(|c| if c.is_control() { ' ' } else { c }).collect();
        let rest = shown.chars().skip(before);
        let width = match width {
            0 => rest.take_while(|c| !" ,:{}[]".contains(*c)).count(),
            width => rest.take(width).count(),
        };
        Some([
            format!("{:6} | {shown}", location.line),
            format!("{:6} | {:before$}{}", "", "", "^".repeat(width.max(1))),
        ])
    }
}

/// Replaces each character of a login, as in `https://USER:PASSWORD@HOST`, by a star. The address need not be valid.
fn without_logins(line: &str) -> String {
    let hide = |word: &str| {
        let (start, host) = word.rsplit_once('@')?;
        let login = start.split_once(':')?.1.trim_start_matches('/');
        Some(format!("{}{}@{host}", start.strip_suffix(login)?, "*".repeat(login.chars().count())))
    };
    line.split_inclusive([' ', '\t', '"']).map(|word| hide(word).unwrap_or_else(|| word.to_owned())).collect()
}
