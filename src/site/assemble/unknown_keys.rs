//! Decides what an unknown key means: a note that can be ignored, or something that the author relies on.
//!
//! A key that resembles a known one, or that decides something in another tool, must not be ignored: the item that has
//! it is not applied. All other unknown keys are reported and ignored.

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, Printable, Severity, SourceLocation, closest_word};

use crate::assemble::foreign_words;

/// The remedy for a key of the second format in a file of the first.
pub(super) const DELETE_GRAPH_LINE: &str =
    "this key needs a file without `graph:`: delete that line, or convert the file with `mgmt import`";

/// The keys of `meta`.
pub const META_KEYS_SUPPORTED: [&str; 15] = [
    "noop",
    "retry",
    "delay",
    "timeout",
    "poll",
    "limit",
    "burst",
    "sema",
    "autoedge",
    "autogroup",
    "hidden",
    "removals",
    "window",
    "period",
    "pass_refresh",
];

/// Keys of `meta` that only the original mgmt supports.
pub const META_KEYS_UNSUPPORTED: [&str; 7] =
    ["rewatch", "reset", "realize", "reverse", "export", "dollar", "retryreset"];

/// Meta parameters that restrict a resource, so that they must not be ignored outside of `meta`.
const RESTRICTING_META_KEYS: [&str; 5] = ["noop", "sema", "hidden", "window", "period"];

/// What happens to a resource with a key that must not be ignored.
pub(super) const NOT_APPLIED: &str = "the resource is not applied";

/// The item that has the unknown key.
pub(super) struct KeyOwner<'a> {
    /// Its name in messages.
    pub(super) subject: &'a str,
    /// The keys that it may have.
    pub(super) known: &'a [&'a str],
    /// Known keys that are notes for readers: nothing depends on them.
    pub(super) notes: &'a [&'a str],
    /// Where the key is, if not directly in the item: ` in meta`.
    pub(super) place: &'static str,
    /// What happens if the key must not be ignored, such as `the resource is not applied`. Empty: it is ignored.
    pub(super) consequence: &'static str,
    /// Treat all unknown keys as errors.
    pub(super) strict: bool,
}

impl KeyOwner<'_> {
    /// Reports an unknown key. Returns the reason if the item must not be applied.
    pub(super) fn report(&self, key: &str, location: SourceLocation, problems: &mut GraphProblems) -> Option<String> {
        let (must_not_be_ignored, hint) = self.judge(key);
        let message = format!("unknown key '{}'{}", Printable(key), self.place);
        let mut problem = GraphProblem::error(location, self.subject, message).hint(hint);
        if self.strict || (must_not_be_ignored && !self.consequence.is_empty()) {
            return reject(problem, self.consequence, self.strict, problems);
        }
        (problem.severity, problem.ignored) = (Severity::Warning, true);
        problems.push(problem);
        None
    }

    /// Whether the key must not be ignored, and a hint.
    pub(super) fn judge(&self, key: &str) -> (bool, Option<String>) {
        if foreign_words::is_note(key) {
            return (false, None);
        }
        let is_in_meta = !self.place.is_empty();
        if !is_in_meta && (META_KEYS_SUPPORTED.contains(&key) || META_KEYS_UNSUPPORTED.contains(&key)) {
            return (RESTRICTING_META_KEYS.contains(&key), Some(format!("it belongs in `meta`: {{{key}: …}}")));
        }
        if let Some(remedy) = foreign_words::key_remedy(key, self.known) {
            return (true, Some(remedy).filter(|remedy| !remedy.is_empty()));
        }
        // Some spaces look like others, and a suggestion alone would not show the difference.
        if key.contains(|c: char| c != ' ' && c.is_whitespace()) {
            return (true, Some("it contains a no-break space or a tab: type it again".to_owned()));
        }
        match closest_word(key, self.known.iter().copied()) {
            Some(word) => (!self.notes.contains(&word), Some(format!("did you mean '{word}'?"))),
            None => (false, foreign_words::optional_key_remedy(key, self.known)),
        }
    }
}

/// Reports an error that concerns one item only. If `strict`, it rejects the file. Otherwise it is a warning with its
/// consequence, and the reason why the item must not be applied is returned.
pub(super) fn reject(
    mut problem: GraphProblem,
    consequence: &str,
    strict: bool,
    problems: &mut GraphProblems,
) -> Option<String> {
    if strict {
        problems.push(problem);
        return None;
    }
    let place = problem.location.map(|location| format!(" at {}", problems.place(location))).unwrap_or_default();
    let hint = problem.hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
    let reason = format!("{}{place}{hint}", problem.message);
    problem.severity = Severity::Warning;
    problem.message = format!("{}: {consequence}", problem.message);
    problems.push(problem);
    Some(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(key: &str) -> (bool, Option<String>) {
        let known = ["name", "comment", "path", "content", "mode", "hosts"];
        let owner =
            KeyOwner { subject: "", known: &known, notes: &["comment"], place: "", consequence: "", strict: false };
        owner.judge(key)
    }

    #[test]
    fn near_misses_and_foreign_words_are_not_ignored() {
        for key in ["mod", "Mode", "contents", "host", "when", "permissions", "noop", "mode\u{a0}"] {
            assert!(judge(key).0, "{key}");
        }
    }

    #[test]
    fn notes_and_words_without_meaning_are_ignored() {
        for key in ["comments", "coment", "description", "x-path", "_mode", "colour", "retry", "tags"] {
            assert!(!judge(key).0, "{key}");
        }
        assert_eq!(judge("comments").1, None);
    }
}
