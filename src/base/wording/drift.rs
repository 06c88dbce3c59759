//! The drift of an event. It is stored and sent as a sentence, which only this module decodes.

use std::fmt;

use mgmt_engine::report::drift_phrases::{
    ALSO_REFRESHED, NOT_RUN, REFRESHED, REPORTED_ONLY, RUNS_AGAIN, SERVICE_FAILED, UNDECLARED,
};
use serde::{Deserialize, Serialize};

use super::EventCause;

/// How a kind starts a drift that already describes its repair, such as `would be restarted`.
const PREDICTION_PREFIX: &str = "would ";

/// What a check found. `Display` gives the exact sentence that was decoded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum RecordedDrift {
    /// A command is due.
    Command(DueCommand),
    /// A difference that no run would repair.
    ReportedOnly(String),
    /// The rest of a sentence that starts with "would".
    Prediction(String),
    ServiceFailed,
    /// A remnant is being pruned.
    Undeclared {
        object: String,
        remark: String,
    },
    Other(String),
}

/// Why a command is due.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DueCommand {
    trigger: CommandTrigger,
    /// The words that follow the trigger.
    detail: String,
    /// Set if a notification is pending too, to the words that follow that statement.
    also_notified: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum CommandTrigger {
    FirstRun,
    Notification,
    /// The detail has the reason.
    Other,
}

impl DueCommand {
    fn decode(stored: &str) -> Option<Self> {
        let (reason, also_notified) = match stored.split_once(ALSO_REFRESHED) {
            Some((reason, rest)) => (reason, Some(rest.to_owned())),
            None => (stored, None),
        };
        let (trigger, detail) = match reason.strip_prefix(RUNS_AGAIN) {
            Some(rest) if let Some(detail) = rest.strip_prefix(REFRESHED) => (CommandTrigger::Notification, detail),
            Some(detail) => (CommandTrigger::Other, detail),
            None => (CommandTrigger::FirstRun, reason.strip_prefix(NOT_RUN)?),
        };
        Some(Self { trigger, detail: detail.to_owned(), also_notified })
    }

    /// The words that follow "run" or "ran". `be` is "is" or "was".
    fn reason(&self, be: &str) -> String {
        let detail = &self.detail;
        let reason = match self.trigger {
            CommandTrigger::FirstRun => detail.clone(),
            CommandTrigger::Notification => format!(" because it {be} notified{detail}"),
            CommandTrigger::Other => format!(" because {detail}"),
        };
        match &self.also_notified {
            Some(rest) => format!("{reason}, and {be} also notified{rest}"),
            None => reason,
        }
    }
}

impl RecordedDrift {
    /// Applies a length limit to the sentence.
    pub fn shorten(&mut self, limit: impl FnOnce(&mut String)) {
        let mut sentence = self.to_string();
        limit(&mut sentence);
        *self = sentence.into();
    }

    /// Describes a difference that is still there.
    pub fn describe(&self) -> String {
        match self {
            Self::Command(command) => format!("has to run{}", command.reason("is")),
            _ => self.to_string(),
        }
    }

    /// Describes a repair that was only planned.
    pub fn describe_planned(&self) -> String {
        match self {
            Self::Command(command) => format!("would run{}", command.reason("is")),
            Self::Prediction(_) | Self::ReportedOnly(_) => self.to_string(),
            _ => format!("would change: {self}"),
        }
    }

    /// Describes a repair: what was wrong, what was done, and in parentheses the cause and the time, if given.
    pub fn describe_repair(&self, summary: &str, cause: Option<&EventCause>, time: Option<String>) -> String {
        if let Self::Command(command) = self {
            // The sentence has the cause and the time already. It lacks only the host that exported the command.
            let origin = match cause {
                Some(cause @ EventCause::Collected(_)) => format!(" ({cause})"),
                _ => String::new(),
            };
            return format!("ran{}: {}{origin}", command.reason("was"), summary.replacen(", ", " after ", 1));
        }
        let remarks: Vec<_> = cause.map(EventCause::label).into_iter().chain(time).collect();
        if remarks.is_empty() {
            format!("{self}: {summary}")
        } else {
            format!("{self}: {summary} ({})", remarks.join(", "))
        }
    }
}

impl From<&str> for RecordedDrift {
    fn from(stored: &str) -> Self {
        if let Some(command) = DueCommand::decode(stored) {
            Self::Command(command)
        } else if let Some(difference) = stored.strip_prefix(REPORTED_ONLY) {
            Self::ReportedOnly(difference.to_owned())
        } else if let Some(rest) = stored.strip_prefix(PREDICTION_PREFIX) {
            Self::Prediction(rest.to_owned())
        } else if stored == SERVICE_FAILED {
            Self::ServiceFailed
        } else if let Some((object, remark)) = stored.split_once(UNDECLARED) {
            Self::Undeclared { object: object.to_owned(), remark: remark.to_owned() }
        } else {
            Self::Other(stored.to_owned())
        }
    }
}

impl From<String> for RecordedDrift {
    fn from(stored: String) -> Self {
        stored.as_str().into()
    }
}

impl From<RecordedDrift> for String {
    fn from(drift: RecordedDrift) -> Self {
        drift.to_string()
    }
}

impl fmt::Display for RecordedDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(DueCommand { trigger, detail, also_notified }) => {
                match trigger {
                    CommandTrigger::FirstRun => write!(f, "{NOT_RUN}{detail}"),
                    CommandTrigger::Notification => write!(f, "{RUNS_AGAIN}{REFRESHED}{detail}"),
                    CommandTrigger::Other => write!(f, "{RUNS_AGAIN}{detail}"),
                }?;
                also_notified.iter().try_for_each(|rest| write!(f, "{ALSO_REFRESHED}{rest}"))
            }
            Self::ReportedOnly(difference) => write!(f, "{REPORTED_ONLY}{difference}"),
            Self::Prediction(rest) => write!(f, "{PREDICTION_PREFIX}{rest}"),
            Self::ServiceFailed => f.write_str(SERVICE_FAILED),
            Self::Undeclared { object, remark } => write!(f, "{object}{UNDECLARED}{remark}"),
            Self::Other(stored) => f.write_str(stored),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn released_sentences_keep_their_meaning() {
        assert_eq!(RecordedDrift::from("has failed, wanted running"), RecordedDrift::ServiceFailed);
        assert_matches!(RecordedDrift::from("it is no longer declared"), RecordedDrift::Undeclared { .. });
        let warning = RecordedDrift::from("reported only: is overridden");
        assert_eq!(warning.describe_planned(), "reported only: is overridden");
    }

    #[test]
    fn any_sequence_of_phrases_is_encoded_as_it_was_decoded() {
        let phrases = [
            ALSO_REFRESHED,
            NOT_RUN,
            REFRESHED,
            REPORTED_ONLY,
            RUNS_AGAIN,
            SERVICE_FAILED,
            UNDECLARED,
            "would ",
            "é",
            "",
        ];
        for number in 0..10_000_usize {
            let stored = [1, 10, 100, 1000].map(|place| phrases[number / place % 10]).concat();
            assert_eq!(RecordedDrift::from(stored.as_str()).to_string(), stored);
        }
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
            let drift = RecordedDrift::from(drift);
            let repair = drift.describe_repair(summary, Some(&cause.to_owned().into()), Some("took 3.1 ms".to_owned()));
            format!("{} | {} | {repair}\n", drift.describe(), drift.describe_planned())
        });
        expect_test::expect![[r#"
            missing | would change: missing | missing: created (first check, took 3.1 ms)
            content differs | would change: content differs | content differs: content replaced, 8 bytes (new graph or input, took 3.1 ms)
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
