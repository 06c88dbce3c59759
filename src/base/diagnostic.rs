//! Problems of a graph file, for people and for programs.
//!
//! A [`GraphProblem`] has a position, a subject, a message and a hint. [`GraphProblems`] lists those of one file in the
//! order of their positions. Knows neither YAML nor resources.

use std::fmt::{self, Write as _};

use serde::{Serialize, Serializer};

mod sources;

pub use sources::{ProblemSource, SourceLocation, SourceText};

/// Number of problems that are shown. The rest is only counted.
pub const PROBLEMS_SHOWN_MAX: usize = 100;

/// Number of problems that are stored, so that a file full of mistakes does not need much memory.
const PROBLEMS_STORED_MAX: usize = 10_000;

/// Longest message, in characters: enough for a long cycle, too short to fill a screen.
const MESSAGE_CHARS_MAX: usize = 2_000;

/// Whether a problem makes the file invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The file is rejected.
    Error,
    /// The file loads anyway.
    Warning,
    /// Valid, but possibly not what was meant. `--fail-on-warnings` ignores it.
    Note,
}

impl Severity {
    /// The word in front of a message for people.
    fn label(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// A problem in a graph file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GraphProblem {
    /// The position; `None` for a problem of the whole file.
    pub location: Option<SourceLocation>,
    /// Whether the file is rejected.
    pub severity: Severity,
    /// The affected item, such as `file[motd]`; may be empty.
    pub subject: String,
    /// The problem as a clause that starts in lower case.
    pub message: String,
    /// A suggestion for a fix.
    pub hint: Option<String>,
    /// Whether the affected key is ignored, which the text then says.
    pub ignored: bool,
    /// Whether another resource manages the same path.
    pub is_path_conflict: bool,
    /// Number of characters that the excerpt marks. 0: the word at the position.
    pub width: u16,
}

impl GraphProblem {
    pub fn error(
        location: impl Into<Option<SourceLocation>>,
        subject: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self {
            location: location.into(),
            severity: Severity::Error,
            subject: subject.into(),
            message: message.into(),
            hint: None,
            ignored: false,
            is_path_conflict: false,
            width: 0,
        }
    }

    pub fn warning(
        location: impl Into<Option<SourceLocation>>,
        subject: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::error(location, subject, message) }
    }

    pub fn note(
        location: impl Into<Option<SourceLocation>>,
        subject: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Note, ..Self::error(location, subject, message) }
    }

    /// Adds a hint, if there is one.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<Option<String>>) -> Self {
        self.hint = hint.into();
        self
    }

    /// Formats one line: `graph.yaml:12:5: file[motd]: unknown key 'contents' (did you mean 'content'?) ignored`.
    pub fn line<'a>(&'a self, file: &'a str) -> impl fmt::Display + 'a {
        ProblemLine { file, problem: self, label: None }
    }
}

struct ProblemLine<'a> {
    file: &'a str,
    problem: &'a GraphProblem,
    label: Option<&'static str>,
}

impl fmt::Display for ProblemLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.file)?;
        if let Some(location) = self.problem.location {
            write!(f, ":{location}")?;
        }
        if let Some(label) = self.label {
            write!(f, ": {label}")?;
        }
        if !self.problem.subject.is_empty() {
            write!(f, ": {}", Printable(&self.problem.subject))?;
        }
        f.write_str(": ")?;
        write_escaped(&self.problem.message, MESSAGE_CHARS_MAX, f)?;
        if let Some(hint) = &self.problem.hint {
            f.write_str(" (")?;
            write_escaped(hint, MESSAGE_CHARS_MAX, f)?;
            f.write_str(")")?;
        }
        if self.problem.ignored {
            f.write_str(" ignored")?;
        }
        Ok(())
    }
}

/// Text to quote in a message: control characters are escaped, and long text is shortened.
pub struct Printable<'a>(pub &'a str);

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(self.0, 120, f)
    }
}

/// Text to show in full, with control characters escaped.
pub struct Escaped<'a>(pub &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(self.0, usize::MAX, f)
    }
}

/// Writes at most `max_chars` characters, with control characters escaped, so that text cannot control the terminal.
fn write_escaped(text: &str, max_chars: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if text.len() <= max_chars && text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return f.write_str(text);
    }
    for (index, c) in text.chars().enumerate() {
        if index == max_chars {
            return f.write_str("…");
        }
        if c.is_control() { write!(f, "{}", c.escape_default())? } else { f.write_char(c)? }
    }
    Ok(())
}

/// The problems of a graph file, and of the files that it uses.
#[derive(Debug, Clone, Default)]
pub struct GraphProblems {
    file: String,
    list: Vec<GraphProblem>,
    errors: usize,
    warnings: usize,
    dropped: usize,
    /// The files that positions refer to, by number.
    sources: Vec<ProblemSource>,
}

impl GraphProblems {
    /// An empty list for the file with this name.
    pub fn for_file(file: impl Into<String>) -> Self {
        Self { file: file.into(), ..Self::default() }
    }

    /// Adds a problem.
    pub fn push(&mut self, problem: GraphProblem) {
        self.errors += usize::from(problem.severity == Severity::Error);
        self.warnings += usize::from(problem.severity == Severity::Warning);
        if self.list.len() < PROBLEMS_STORED_MAX { self.list.push(problem) } else { self.dropped += 1 }
    }

    /// Adds problems.
    pub fn extend(&mut self, problems: impl IntoIterator<Item = GraphProblem>) {
        problems.into_iter().for_each(|problem| self.push(problem));
    }

    /// Sorts the problems by position. Those of the whole file come first, and notes last, so that they hide no error.
    pub fn sort(&mut self) {
        self.list.sort_by_key(|problem| (problem.severity == Severity::Note, problem.location, problem.severity));
    }

    /// The name of the file, as shown in messages.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Registers a file that positions can refer to, and returns its number.
    pub fn add_source(&mut self, source: ProblemSource) -> u32 {
        self.sources.push(source);
        self.sources.len() as u32 - 1
    }

    /// The file of a position.
    pub fn source(&self, location: SourceLocation) -> Option<&ProblemSource> {
        self.sources.get(location.source as usize)
    }

    /// Keeps the lines from `first` to `last_line` out of excerpts.
    pub fn hide_lines(&mut self, first: SourceLocation, last_line: u32) {
        if let Some(source) = self.sources.get_mut(first.source as usize) {
            source.hidden_lines.push(first.line..=last_line);
        }
    }

    /// All stored problems, to change their words.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut GraphProblem> {
        self.list.iter_mut()
    }

    fn file_of(&self, location: Option<SourceLocation>) -> &str {
        location.and_then(|location| self.source(location)).map_or(&self.file, |source| &source.file)
    }

    /// A position as `FILE:LINE:COLUMN`.
    pub fn place(&self, location: SourceLocation) -> String {
        format!("{}:{location}", self.file_of(Some(location)))
    }

    /// A position as `FILE:LINE`.
    pub fn file_and_line(&self, location: SourceLocation) -> String {
        // Each resource has such a text, and this way it is allocated once.
        [self.file_of(Some(location)), ":", &location.line.to_string()].concat()
    }

    /// A problem in one line.
    pub fn headline(&self, problem: &GraphProblem) -> String {
        problem.line(self.file_of(problem.location)).to_string()
    }

    /// A problem in full: its headline, the excerpt, and how its file came into the graph.
    pub fn lines(&self, problem: &GraphProblem) -> Vec<String> {
        let excerpt = self.excerpt(problem).into_iter().flatten();
        let via = self.via(problem).into_iter().map(|step| format!("  {}", Escaped(&step)));
        std::iter::once(self.headline(problem)).chain(excerpt).chain(via).collect()
    }

    /// Like [`Self::lines`], with the severity after the position. For output that has no label of its own.
    pub fn labelled_lines(&self, problem: &GraphProblem) -> Vec<String> {
        let headline =
            ProblemLine { file: self.file_of(problem.location), problem, label: Some(problem.severity.label()) };
        std::iter::once(headline.to_string()).chain(self.lines(problem).into_iter().skip(1)).collect()
    }

    /// All shown problems with their severities, as a command prints them.
    pub fn labelled(&self) -> String {
        self.text(Self::labelled_lines)
    }

    fn text(&self, lines: fn(&Self, &GraphProblem) -> Vec<String>) -> String {
        let more = (self.hidden_count() > 0).then(|| format!("{}: and {} more", self.file, self.hidden_count()));
        self.shown().iter().flat_map(|problem| lines(self, problem)).chain(more).map(|line| line + "\n").collect()
    }

    fn excerpt(&self, problem: &GraphProblem) -> Option<[String; 2]> {
        let location = problem.location.filter(|_| problem.severity == Severity::Error)?;
        self.source(location)?.excerpt(location, problem.width.into())
    }

    fn via(&self, problem: &GraphProblem) -> Vec<String> {
        let step = |location| self.source(location)?.via;
        let origin = problem.location.and_then(|location| self.source(location)?.origin.as_deref());
        std::iter::successors(problem.location.and_then(step), |(_, location)| step(*location))
            .map(|(relation, location)| format!("{relation} {}", self.file_and_line(location)))
            .chain(origin.filter(|origin| !origin.is_empty()).map(str::to_owned))
            .collect()
    }

    /// A position in source code of a front end, with the code of the site that has led to it.
    pub fn origin(&self, location: SourceLocation) -> Option<String> {
        let origin = self.source(location)?.origin.as_deref()?;
        Some(format!("{}{}{origin}", self.file_and_line(location), if origin.is_empty() { "" } else { ", " }))
    }

    /// All stored problems.
    pub fn iter(&self) -> impl Iterator<Item = &GraphProblem> {
        self.list.iter()
    }

    /// Number of errors.
    pub fn errors(&self) -> usize {
        self.errors
    }

    /// Whether there are problems other than notes.
    pub fn has_errors_or_warnings(&self) -> bool {
        self.errors + self.warnings > 0
    }

    /// Whether there are no problems of any severity.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The problems to show, in order.
    pub fn shown(&self) -> &[GraphProblem] {
        &self.list[..self.list.len().min(PROBLEMS_SHOWN_MAX)]
    }

    /// Whether problems other than notes are not shown.
    pub fn hides_errors_or_warnings(&self) -> bool {
        self.errors + self.warnings > self.shown().iter().filter(|problem| problem.severity != Severity::Note).count()
    }

    /// Number of problems that are not shown.
    pub fn hidden_count(&self) -> usize {
        self.list.len() - self.shown().len() + self.dropped
    }
}

impl fmt::Display for GraphProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(Self::lines))
    }
}

/// A problem in the JSON output.
#[derive(Serialize)]
struct ProblemRecord<'a> {
    file: &'a str,
    line: Option<u32>,
    column: Option<u32>,
    severity: Severity,
    subject: &'a str,
    message: &'a str,
    hint: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    excerpt: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    via: Vec<String>,
}

/// Serializes the shown errors and warnings as a list of
/// `{file, line, column, severity, subject, message, hint, excerpt, via}`.
impl Serialize for GraphProblems {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.records().filter(|record| record.severity != Severity::Note))
    }
}

impl GraphProblems {
    /// Serializes the fields `problems` and, if there are any, `notes`. Readers of `problems` know only two severities.
    ///
    /// # Errors
    /// The serializer fails.
    pub fn serialize_with_notes<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct ProblemsAndNotes<'a> {
            problems: &'a GraphProblems,
            #[serde(skip_serializing_if = "Vec::is_empty")]
            notes: Vec<ProblemRecord<'a>>,
        }
        let notes = self.records().filter(|record| record.severity == Severity::Note).collect();
        ProblemsAndNotes { problems: self, notes }.serialize(serializer)
    }

    fn records(&self) -> impl Iterator<Item = ProblemRecord<'_>> {
        self.shown().iter().map(|problem| ProblemRecord {
            file: self.file_of(problem.location),
            line: problem.location.map(|location| location.line),
            column: problem.location.map(|location| location.column),
            severity: problem.severity,
            subject: &problem.subject,
            message: &problem.message,
            hint: problem.hint.as_deref(),
            excerpt: self.excerpt(problem).map(|lines| lines.join("\n")),
            via: self.via(problem),
        })
    }
}

/// The hint for an unknown name: the closest known one, or else the first few of them.
pub fn suggest_word<'a>(unknown: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    const LISTED_MAX: usize = 12;
    let known: Vec<_> = known.into_iter().collect();
    match closest_word(unknown, known.iter().copied()) {
        Some(word) => format!("did you mean '{word}'?"),
        None if known.is_empty() => "there are none".to_owned(),
        None if known.len() > LISTED_MAX => format!("there are {}, …", known[..LISTED_MAX].join(", ")),
        None => format!("there are: {}", known.join(", ")),
    }
}

/// The known word that a misspelled one most likely stands for. The first of several equally close words wins.
pub fn closest_word<'a>(misspelled: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // The cost of an edit distance is the product of both lengths. A long word is not a typo of a known one.
    if misspelled.len() > 64 {
        return None;
    }
    let misspelled = misspelled.to_lowercase();
    // One mistake in three letters is a plausible typo; `at` for `cmd` is not.
    let max_distance = (misspelled.chars().count() / 3).clamp(1, 3);
    known
        .into_iter()
        .filter(|word| word.len() <= 64)
        .map(|word| (strsim::osa_distance(&misspelled, &word.to_lowercase()), word))
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, word)| word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(line: u32, column: u32) -> SourceLocation {
        SourceLocation::new(line, column)
    }

    #[test]
    fn a_problem_is_formatted_as_in_the_manual() {
        let warning = GraphProblem::warning(at(12, 5), "file[motd]", "unknown key 'contents'");
        let problem = GraphProblem { ignored: true, ..warning.hint("did you mean 'content'?".to_owned()) };
        assert_eq!(
            problem.line("graph.yaml").to_string(),
            "graph.yaml:12:5: file[motd]: unknown key 'contents' (did you mean 'content'?) ignored"
        );
        let problem = GraphProblem::error(at(1, 1), "", "unknown key 'zzz'");
        assert_eq!(problem.line("g").to_string(), "g:1:1: unknown key 'zzz'");
        assert_eq!(GraphProblem::error(None, "", "empty").line("g").to_string(), "g: empty");
    }

    #[test]
    fn severities_follow_the_position_and_notes_are_not_warnings() {
        let mut problems = GraphProblems::for_file("g");
        problems.push(GraphProblem::note(at(1, 2), "exec[a]", "short"));
        assert!(!problems.has_errors_or_warnings());
        problems.push(GraphProblem::warning(at(3, 4), "", "odd"));
        assert!(problems.has_errors_or_warnings());
        problems.push(GraphProblem::error(None, "", "bad"));
        assert_eq!(problems.labelled(), "g:1:2: note: exec[a]: short\ng:3:4: warning: odd\ng: error: bad\n");
    }

    #[test]
    fn the_list_is_sorted_and_bounded() {
        let mut problems = GraphProblems::for_file("g");
        for line in (1..=20_000).rev() {
            problems.push(GraphProblem::warning(at(line, 1), "", "w"));
        }
        problems.push(GraphProblem::error(None, "", "whole"));
        problems.sort();
        assert_eq!((problems.errors(), problems.shown().len(), problems.hidden_count()), (1, 100, 19_901));
        let text = problems.to_string();
        assert_eq!(text.lines().count(), 101);
        assert!(text.ends_with("g: and 19901 more\n"));
    }

    #[test]
    fn problems_serialize_as_records() {
        let mut problems = GraphProblems::for_file("g");
        problems.push(GraphProblem::error(at(2, 3), "file[a]", "bad").hint("do this".to_owned()));
        assert_eq!(
            serde_json::to_string(&problems).expect("plain data serializes"),
            r#"[{"file":"g","line":2,"column":3,"severity":"error","subject":"file[a]","message":"bad","hint":"do this"}]"#
        );
    }

    #[test]
    fn only_similar_words_are_suggested() {
        assert_eq!(closest_word("Content", ["content"]), Some("content"));
        assert_eq!(closest_word("ptah", ["path"]), Some("path"));
        assert_eq!(closest_word("at", ["cmd"]), None);
        assert_eq!(closest_word(&"a".repeat(10_000), ["path"]), None);
    }
}
