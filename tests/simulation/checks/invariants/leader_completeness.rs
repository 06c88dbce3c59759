//! Every applied command is in the log of all later leaders, and every host applies every command. This is Leader
//! Completeness of Raft (figure 3). openraft's `tests-turmoil` has a similar check.

use std::collections::{BTreeMap, BTreeSet};

use super::super::history::Index;
use super::super::{RuleResult, violated};
use super::{SimObservation, Term};

#[derive(Debug, Default)]
pub(crate) struct LeaderCompleteness {
    /// The indexes of all applied commands. Blank entries and memberships are never passed to the state machine.
    commands: BTreeSet<Index>,
    /// For each life of each host: the index at which it began, and the last applied index. Lives overlap while a host
    /// enters the group: its feed continues until the new replica has caught up.
    lives: BTreeMap<(usize, u64), (Index, Index)>,
    /// The latest term whose leader was checked.
    judged: Term,
}

impl LeaderCompleteness {
    pub(crate) fn check(&mut self, sighting: &SimObservation) -> RuleResult {
        match *sighting {
            SimObservation::Applied { host, life, index, .. } => self.applied(host, life, index),
            SimObservation::SnapshotRestored { host, life, index } => {
                match self.lives.insert((host, life), (index, index)) {
                    Some((_, at)) if index < at => {
                        violated("every command is applied", format!("host {host} fell from {at} to {index}"))
                    }
                    _ => Ok(()),
                }
            }
            // A replaced leader may still send messages, so only the latest term is checked.
            SimObservation::Leads { id, term, last: Some(last) } if term > self.judged => {
                self.judged = term;
                match self.commands.last() {
                    Some(applied) if last < *applied => violated(
                        "committed is kept",
                        format!("{id} leads in term {term} with a log up to {last}; {applied} was applied"),
                    ),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    fn applied(&mut self, host: usize, life: u64, index: Index) -> RuleResult {
        let (begun, at) = self.lives.get(&(host, life)).copied().unwrap_or_default();
        self.lives.insert((host, life), (begun, index));
        if index <= at {
            return violated("every command is applied", format!("host {host} applied {index} after {at}"));
        }
        if let Some(missed) = self.commands.range(at + 1..index).next() {
            return violated(
                "every command is applied",
                format!("host {host} went from {at} to {index}, past {missed}"),
            );
        }
        if self.commands.insert(index) {
            let past = self.lives.iter().find(|(_, (begun, at))| *begun < index && index < *at);
            if let Some(((other, _), (_, at))) = past {
                return violated("every command is applied", format!("host {other} is at {at} without {index}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(host: usize, life: u64, index: Index) -> SimObservation {
        SimObservation::Applied { host, life, index, entry: 0, outcome: 0 }
    }

    #[test]
    fn a_leader_without_a_committed_entry_is_rejected() {
        let mut law = LeaderCompleteness::default();
        assert_eq!(law.check(&SimObservation::Leads { id: 1, term: 3, last: Some(2) }), Ok(()));
        assert_eq!(law.check(&applied(0, 1, 7)), Ok(()));
        assert_eq!(law.check(&SimObservation::Leads { id: 1, term: 3, last: Some(2) }), Ok(()), "checked at its start");
        assert_eq!(law.check(&SimObservation::Leads { id: 2, term: 4, last: Some(7) }), Ok(()));
        assert!(law.check(&SimObservation::Leads { id: 3, term: 5, last: Some(6) }).is_err());
    }

    #[test]
    fn overlapping_lives_of_a_host_are_checked_apart() {
        let mut law = LeaderCompleteness::default();
        for (life, index) in [(1, 4), (1, 7), (2, 4), (1, 8), (2, 7), (1, 9)] {
            assert_eq!(law.check(&applied(0, life, index)), Ok(()));
        }
        assert!(law.check(&applied(0, 2, 9)).is_err(), "it skips 8");
    }

    #[test]
    fn a_skipped_command_is_rejected_but_a_restart_is_not() {
        let mut law = LeaderCompleteness::default();
        assert_eq!(law.check(&applied(0, 1, 4)), Ok(()));
        assert_eq!(law.check(&applied(0, 1, 7)), Ok(()), "no command in between is known");
        assert_eq!(law.check(&applied(0, 2, 4)), Ok(()), "a restart begins with the first command");
        assert_eq!(law.check(&applied(0, 2, 7)), Ok(()));
        assert_eq!(law.check(&SimObservation::SnapshotRestored { host: 0, life: 2, index: 20 }), Ok(()));
        assert_eq!(law.check(&applied(0, 2, 21)), Ok(()));
        assert!(law.check(&applied(0, 2, 21)).is_err(), "applied twice");
        assert!(law.check(&SimObservation::SnapshotRestored { host: 0, life: 2, index: 3 }).is_err());
        assert!(law.check(&applied(1, 1, 21)).is_err(), "it skips 4 and 7");
        let mut law = LeaderCompleteness::default();
        assert_eq!(law.check(&applied(0, 1, 4)), Ok(()));
        assert_eq!(law.check(&applied(0, 1, 7)), Ok(()));
        assert_eq!(law.check(&applied(1, 1, 4)), Ok(()));
        assert!(law.check(&applied(1, 1, 5)).is_err(), "the first host has skipped 5");
    }
}
