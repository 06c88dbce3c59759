//! The hosts on which a command has not succeeded, and the exit code that follows from them.

use std::collections::BTreeMap;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;

use crate::console::Console;

/// In the order in which they decide the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SetbackKind {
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
pub(crate) struct Setback {
    pub(crate) kind: SetbackKind,
    /// It may have several lines.
    pub(crate) why: String,
}

impl SetbackKind {
    pub(crate) fn because(self, why: impl ToString) -> Setback {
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
pub(crate) struct Setbacks {
    all: BTreeMap<String, Setback>,
    unshown: Vec<String>,
}

impl Setbacks {
    pub(crate) fn add(&mut self, host: &str, setback: Setback) {
        self.all.insert(host.to_owned(), setback);
        self.unshown.push(host.to_owned());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &Setback)> {
        self.all.iter()
    }

    pub(crate) fn exit(&self) -> Exit {
        self.all.values().map(|setback| setback.kind).min().map_or(Exit::Done, SetbackKind::exit)
    }

    /// Such as `2 not reached`.
    pub(crate) fn counts(&self) -> impl Iterator<Item = String> {
        let mut counts = BTreeMap::<_, usize>::new();
        self.all.values().for_each(|setback| *counts.entry(setback.kind).or_default() += 1);
        counts.into_iter().map(|(kind, count)| format!("{count} {}", kind.words()))
    }

    /// The lines for those that are new since the last call, equal ones together.
    pub(super) fn take_lines(&mut self) -> Vec<String> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        std::mem::take(&mut self.unshown)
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

    pub(crate) fn show(&mut self, console: &dyn Console) -> Result<(), Failure> {
        console.lines(self.take_lines())
    }
}
