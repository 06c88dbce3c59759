//! The hosts on which a command has not succeeded, and the exit code that follows from them.

use std::collections::BTreeMap;
use std::io::Write as _;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;

use crate::cli::operate::dialog::print_line;
use crate::cli::print::{OutputArgs, versioned};

/// Prints a line of JSON, or a document of YAML, for each host.
pub(super) fn print_records(
    records: impl Iterator<Item = impl serde::Serialize>,
    output: OutputArgs,
) -> Result<(), Failure> {
    let out = &mut std::io::stdout().lock();
    Failure::unless_closed(records.map(versioned).try_for_each(|record| match output.is_json() {
        true => writeln!(out, "{record}"),
        false => writeln!(out, "---").and_then(|()| output.write(&record, out)),
    }))
}

/// In the order in which they decide the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cli) enum SetbackKind {
    /// The site has errors for this host.
    Invalid,
    Failed,
    Refused,
    NotReached,
    /// Something was started, and its result could not be fetched.
    Unknown,
    Busy,
    NotStarted,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cli) struct Setback {
    pub(in crate::cli) kind: SetbackKind,
    /// It may have several lines.
    pub(in crate::cli) why: String,
}

impl SetbackKind {
    pub(in crate::cli) fn because(self, why: impl ToString) -> Setback {
        Setback { kind: self, why: why.to_string() }
    }

    pub(super) const fn words(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::Failed => "failed",
            Self::Refused => "refused",
            Self::NotReached => "not reached",
            Self::Unknown => "unknown",
            Self::Busy => "busy",
            Self::NotStarted => "not started",
        }
    }

    const fn exit(self) -> Exit {
        match self {
            Self::Invalid => Exit::Graph,
            Self::Failed | Self::NotStarted => Exit::Failed,
            Self::Refused | Self::NotReached | Self::Unknown => Exit::Unavailable,
            Self::Busy => Exit::TryAgain,
        }
    }
}

/// By the names of the hosts.
#[derive(Debug, Default)]
pub(in crate::cli) struct Setbacks {
    all: BTreeMap<String, Setback>,
    unprinted: Vec<String>,
}

impl Setbacks {
    pub(in crate::cli) fn add(&mut self, host: &str, setback: Setback) {
        self.all.insert(host.to_owned(), setback);
        self.unprinted.push(host.to_owned());
    }

    pub(in crate::cli) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(in crate::cli) fn iter(&self) -> impl Iterator<Item = (&String, &Setback)> {
        self.all.iter()
    }

    pub(in crate::cli) fn exit(&self) -> Exit {
        self.all.values().map(|setback| setback.kind).min().map_or(Exit::Done, SetbackKind::exit)
    }

    /// Such as `2 not reached`.
    pub(in crate::cli) fn counts(&self) -> impl Iterator<Item = String> {
        let mut counts = BTreeMap::<_, usize>::new();
        self.all.values().for_each(|setback| *counts.entry(setback.kind).or_default() += 1);
        counts.into_iter().map(|(kind, count)| format!("{count} {}", kind.words()))
    }

    /// The lines for those that are new since the last call, equal ones together.
    pub(super) fn take_lines(&mut self) -> Vec<String> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        std::mem::take(&mut self.unprinted)
            .into_iter()
            .for_each(|host| groups.entry(&self.all[&host]).or_default().push(host));
        let lines = |(Setback { kind, why }, hosts): (&Setback, Vec<String>)| {
            let head = format!("{}: {}:", kind.words(), some_of(hosts));
            match why.lines().collect::<Vec<_>>()[..] {
                [only] => vec![format!("{head} {only}")],
                _ => [head].into_iter().chain(why.lines().map(|line| format!("  {line}"))).collect(),
            }
        };
        groups.into_iter().flat_map(lines).collect()
    }

    pub(in crate::cli) fn print(&mut self) -> Result<(), Failure> {
        self.take_lines().into_iter().try_for_each(print_line)
    }
}
