//! What a command needs of the operator who waits for it. The command line decides where and how it is shown.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use mgmt_agent::change::consent::LockoutRule;
use mgmt_agent::change::machine::FailureDecision;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use serde_json::Value;

/// The kind of news in a line, in the order in which simultaneous lines are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Success,
    Failure,
    Warning,
    Active,
}

/// A line whose `mark` may be coloured.
#[derive(Debug, Clone)]
pub struct StatusLine {
    pub tone: Tone,
    pub prefix: String,
    pub mark: String,
    pub text: String,
}

impl StatusLine {
    pub fn new(tone: Tone, mark: &str, text: String) -> Self {
        Self { tone, prefix: String::new(), mark: mark.to_owned(), text }
    }
}

impl fmt::Display for StatusLine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}{}", self.prefix, self.mark, self.text)
    }
}

/// A part of a plan, as it is printed.
#[derive(Debug, Clone)]
pub enum PlanRow {
    Text(String),
    Entry(StatusLine),
    /// Its lines are indented by four columns more than `indent`.
    Diff {
        indent: &'static str,
        text: String,
    },
}

impl PlanRow {
    /// Without colours, and not yet escaped.
    pub fn lines(&self) -> Vec<String> {
        match self {
            Self::Text(text) => vec![text.clone()],
            Self::Entry(line) => vec![line.to_string()],
            Self::Diff { indent, text } => text.lines().map(|line| format!("{indent}    {line}")).collect(),
        }
    }
}

/// Texts may come from other hosts, so an implementation escapes their control characters.
pub trait Console: Sync {
    /// A line of the result. It is dropped if the operator wants records.
    fn line(&self, text: &str) -> Result<(), Failure>;

    fn lines(&self, texts: Vec<String>) -> Result<(), Failure> {
        texts.iter().try_for_each(|text| self.line(text))
    }

    fn status(&self, line: &StatusLine) -> Result<(), Failure>;

    /// Lines that may begin with the marks of a plan, such as `~` and `!`.
    fn marked_lines(&self, texts: Vec<String>) -> Result<(), Failure>;

    /// Whether lines can be updated in place.
    fn is_live(&self) -> bool;

    /// Replaces the lines that are updated in place. Clear them with an empty list before printing anything else.
    fn live(&self, lines: &[StatusLine]) -> Result<(), Failure>;

    /// The first row has the headings.
    fn table(&self, rows: &[Vec<String>]) -> Result<(), Failure>;

    fn plan(&self, rows: &[PlanRow]) -> Result<(), Failure>;

    /// A line beside the result, also beside records.
    fn note(&self, text: &str);

    /// Whether the result is for a program, as with `--json`.
    fn wants_records(&self) -> bool;

    /// The whole result. It is dropped if the operator wants lines.
    fn record(&self, record: Value) -> Result<(), Failure>;

    /// The same with one record for each host.
    fn host_records(&self, records: Vec<Value>) -> Result<(), Failure>;

    /// Whether a person is there to answer.
    fn can_ask(&self) -> bool;

    /// Fails if that person declines. Without one, or with `yes`, it does not ask.
    fn confirm(&self, question: &str, yes: bool) -> Result<(), Failure>;

    /// Fails unless that person types the name of the host.
    fn confirm_lockout(&self, host: &str) -> Result<(), Failure>;

    /// `None` without an answer in time.
    fn ask_to_roll_back(&self, question: &str, time: Duration) -> Option<FailureDecision>;
}

/// Ends an unattended command that would certainly lock the operator out.
pub fn lockout_refusal(lockout: &str) -> Failure {
    let failure = Failure::new(Exit::Graph, format!("nothing was changed: {}", Escaped(lockout)));
    failure.with_hint("If that is intended, add --accept-lockout")
}

/// Applies the rule to the hosts that a plan would lock the operator out of, each with the reason. Returns whether the
/// operator has confirmed a lockout.
pub(crate) fn check_lockouts(
    lockouts: &[(&str, &str)],
    rule: LockoutRule,
    console: &dyn Console,
) -> Result<bool, Failure> {
    match (lockouts.first(), rule) {
        (None, _) | (_, LockoutRule::Proceed) => Ok(false),
        (Some(_), LockoutRule::Ask) => {
            lockouts.iter().try_for_each(|(host, _)| console.confirm_lockout(host)).map(|()| true)
        }
        (Some((host, why)), LockoutRule::Refuse) => Err(lockout_refusal(&format!("on {host}, {why}"))),
    }
}

/// Equal lines are shown once, with the names of all their hosts.
pub(crate) fn grouped<T>(answers: &BTreeMap<String, T>, lines_of: impl Fn(&str, &T) -> Vec<String>) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    answers.iter().for_each(|(host, answer)| groups.entry(lines_of(host, answer)).or_default().push(host));
    let with_names = |(lines, hosts): (Vec<String>, Vec<&str>)| match (hosts.join(", "), &lines[..]) {
        (names, _) if names.is_empty() => lines,
        (names, [only]) if !only.starts_with(['-', ' ']) => vec![format!("{names}: {only}")],
        (names, _) => [format!("{names}:")].into_iter().chain(lines.iter().map(|line| format!("  {line}"))).collect(),
    };
    groups.into_iter().filter(|(lines, _)| !lines.is_empty()).flat_map(with_names).collect()
}
