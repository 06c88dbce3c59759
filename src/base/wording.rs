//! Turns the words of events and states into text for people.
//!
//! JSON, the metrics and the stored history keep the words as they were recorded, because programs read them. They
//! also arrive from other hosts and from old files, so a drift is reworded from its text. Nothing is decided by that.

mod events;

use mgmt_engine::report::REPORTED_ONLY;

pub use events::{EventCause, EventKind};

/// The name of a state for people, from its word in JSON.
pub fn state_label(word: &str) -> &str {
    match word {
        "held back" => "blocked",
        "clean" => "ok",
        _ => word,
    }
}

/// Describes a difference that is still there.
pub fn describe_drift(drift: &str) -> String {
    command_reason(drift, "is").map_or_else(|| drift.to_owned(), |reason| format!("has to run{reason}"))
}

/// Describes a repair that was only planned.
pub fn describe_planned(drift: &str) -> String {
    match command_reason(drift, "is") {
        Some(reason) => format!("would run{reason}"),
        None if drift.starts_with("would ") || drift.starts_with(REPORTED_ONLY) => drift.to_owned(),
        None => format!("would change: {drift}"),
    }
}

/// Describes a repair: what was wrong, what was done, and in brackets the cause and `time`.
pub fn describe_repair(drift: &str, summary: &str, cause: &EventCause, time: Option<String>) -> String {
    let Some(reason) = command_reason(drift, "was") else {
        let time = time.map(|time| format!(", {time}")).unwrap_or_default();
        return format!("{drift}: {summary} ({}{time})", cause.label());
    };
    // The sentence has the cause and the time already. It lacks only the host that has exported the command.
    let origin = if matches!(cause, EventCause::Collected(_)) { format!(" ({cause})") } else { String::new() };
    format!("ran{reason}: {}{origin}", summary.replacen(", ", " after ", 1))
}

/// Replaces a word by `*`, but not a part of a longer one.
pub fn without_word(text: &str, word: &str) -> String {
    let is_apart = |neighbour: Option<char>| neighbour.is_none_or(|letter| !letter.is_alphanumeric());
    let (mut result, mut end) = (String::new(), 0);
    for (start, _) in text.match_indices(word) {
        if is_apart(text[..start].chars().next_back()) && is_apart(text[start + word.len()..].chars().next()) {
            result.extend([&text[end..start], "*"]);
            end = start + word.len();
        }
    }
    result + &text[end..]
}

/// The words that follow "run", if this is the drift of a command. `be` is "is" or "was".
///
/// A command is recorded as one that "runs again" for every reason but the start, even if it has never run.
fn command_reason(drift: &str, be: &str) -> Option<String> {
    let reason = match drift.strip_prefix("has not run") {
        Some(rest) => rest.to_owned(),
        None => {
            let reason = drift.strip_prefix("runs again: ")?;
            match reason.strip_prefix("refreshed") {
                Some(rest) => format!(" because it {be} notified{rest}"),
                None => format!(" because {reason}"),
            }
        }
    };
    Some(reason.replace(", and is refreshed", &format!(", and {be} also notified")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_not_described_as_a_change() {
        assert_eq!(describe_planned(&format!("{REPORTED_ONLY}is overridden")), "reported only: is overridden");
    }

    #[test]
    fn states_are_shown_by_their_usual_names() {
        assert_eq!(["clean", "held back", "held"].map(state_label), ["ok", "blocked", "held"]);
    }

    #[test]
    fn commands_and_other_resources_are_described_in_each_tense() {
        let cases = [
            ("missing", "created", "first"),
            ("content differs", "content replaced, 8 bytes", "reload"),
            ("is stopped", "started", "refresh"),
            ("is old", "renewed", "tick"),
            ("has not run", "exit 0, 3.0 ms", "first"),
            ("has not run", "exit 0, 3.0 ms", "collected from a"),
            ("has not run, and is refreshed", "exit 0, 3.0 ms", "first"),
            ("runs again: refreshed", "exit 0, 3.0 ms", "first"),
            ("runs again: its timer ticked", "exit 2, 1.5 s", "tick"),
        ];
        let lines = cases.map(|(drift, summary, cause)| {
            let repair = describe_repair(drift, summary, &cause.to_owned().into(), Some("took 3.1 ms".to_owned()));
            format!("{} | {} | {repair}\n", describe_drift(drift), describe_planned(drift))
        });
        expect_test::expect![[r#"
            missing | would change: missing | missing: created (first check, took 3.1 ms)
            content differs | would change: content differs | content differs: content replaced, 8 bytes (new graph, took 3.1 ms)
            is stopped | would change: is stopped | is stopped: started (notified, took 3.1 ms)
            is old | would change: is old | is old: renewed (timer, took 3.1 ms)
            has to run | would run | ran: exit 0 after 3.0 ms
            has to run | would run | ran: exit 0 after 3.0 ms (collected from a)
            has to run, and is also notified | would run, and is also notified | ran, and was also notified: exit 0 after 3.0 ms
            has to run because it is notified | would run because it is notified | ran because it was notified: exit 0 after 3.0 ms
            has to run because its timer ticked | would run because its timer ticked | ran because its timer ticked: exit 2 after 1.5 s
        "#]]
        .assert_eq(&lines.concat());
    }
}
