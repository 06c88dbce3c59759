//! The reason why a transaction failed, in the words of the package tool.

use std::collections::BTreeMap;

use mgmt_engine::redaction::blank_secrets;

use crate::system::tools::ToolOutput;

/// How many lines of the tool are shown, and how many characters of each.
const LINES_MAX: usize = 3;
const CHARS_MAX: usize = 300;

/// The error messages of a failed transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct TransactionError {
    /// The error concerns no single package, so trying again with fewer packages does not help.
    pub(super) general: bool,
    /// Its end was not reported, so its result is unknown.
    pub(super) is_lost: bool,
    /// The tool did not run, because it would have removed a package, and that was forbidden.
    pub(super) is_refused_removal: bool,
    /// The error message, in one line.
    pub(super) message: String,
    /// Messages about single packages, by name.
    pub(super) by_package: BTreeMap<String, String>,
}

impl TransactionError {
    /// An error that concerns all packages.
    pub(super) fn general(message: impl Into<String>) -> Self {
        Self { general: true, message: message.into(), ..Self::default() }
    }

    /// Adds the errors of another part of the transaction.
    pub(super) fn add(&mut self, other: Self) {
        self.general |= other.general;
        self.is_lost |= other.is_lost;
        self.is_refused_removal |= other.is_refused_removal;
        self.message = join_lines([self.message.as_str(), other.message.as_str()]);
        self.by_package.extend(other.by_package);
    }

    /// The message about one package, if there is one. The tool may name it without its architecture.
    pub(super) fn about_package(&self, name: &str) -> Option<&str> {
        let plain_name = name.split(':').next().unwrap_or(name);
        self.by_package.get(name).or_else(|| self.by_package.get(plain_name)).map(String::as_str)
    }

    /// The message for one package.
    pub(super) fn message_for(&self, name: &str) -> &str {
        self.about_package(name).unwrap_or(&self.message)
    }

    /// Whether packages exclude each other.
    pub(super) fn is_conflict(&self) -> bool {
        let names_conflict =
            |message: &String| ["Conflicts:", "Breaks:", "conflicts with"].iter().any(|word| message.contains(word));
        self.by_package.values().chain([&self.message]).any(names_conflict)
    }
}

/// Joins lines into one, without secrets, control characters and duplicates.
pub(super) fn join_lines<'l>(lines: impl IntoIterator<Item = &'l str>) -> String {
    let shorten =
        |line: &str| blank_secrets(line).chars().filter(|c| !c.is_control()).take(CHARS_MAX).collect::<String>();
    let mut shown: Vec<String> = Vec::new();
    for line in lines.into_iter().map(|line| shorten(line.trim())).filter(|line| !line.is_empty()) {
        if shown.len() < LINES_MAX && !shown.contains(&line) {
            shown.push(line);
        }
    }
    shown.join("; ")
}

/// The errors of a refresh of the package lists, from these lines of its output; `None` if it succeeded completely.
pub(super) fn refresh_errors<'l>(output: &ToolOutput, mut lines: impl Iterator<Item = &'l str>) -> Option<String> {
    // Without a network, every source fails in the same way.
    match (lines.next(), lines.count()) {
        (None, _) => (!output.status.success()).then(|| output.last_lines()),
        (Some(first), 0) => Some(join_lines([first])),
        (Some(first), more) => Some(format!("{} (the first of {} errors)", join_lines([first]), more + 1)),
    }
}
