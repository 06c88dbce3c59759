//! Counts the votes that a group can rely on. Every "may fail" comes from here.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A member with a vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountedVoter {
    /// Its host name. The host may have been removed or replaced.
    pub host: String,
    /// Whether it has answered the leader that counts.
    pub is_heard: bool,
}

/// The voters as the leader has heard them. Members send it to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteCount {
    /// One set, or several during a change. A write needs a majority of each.
    pub sets: Vec<Vec<CountedVoter>>,
}

impl VoteCount {
    /// How many more voters may fail, whichever they are; `None` without a majority.
    #[must_use]
    pub fn may_fail(&self) -> Option<usize> {
        self.sets.iter().map(|set| margin(set, |_| false)).min()?
    }

    /// As [`Self::may_fail`], if some voters answer now but cannot be relied on.
    #[must_use]
    pub fn may_fail_besides(&self, is_unreliable: impl Fn(&str) -> bool) -> Option<usize> {
        self.may_fail()?;
        self.sets.iter().map(|set| margin(set, |voter| is_unreliable(&voter.host)).unwrap_or(0)).min()
    }

    /// Whether this host has a vote, and has answered.
    #[must_use]
    pub fn hears(&self, host: &str) -> bool {
        self.sets.iter().flatten().any(|voter| voter.is_heard && voter.host == host)
    }

    /// The voters whose absence makes the vote of `host` necessary. Those in `going_down` count as absent. An only
    /// voter has none to wait for.
    #[must_use]
    pub fn awaited_by(&self, host: &str, going_down: &[String]) -> BTreeSet<&str> {
        let is_away = |voter: &CountedVoter| voter.host == host || going_down.contains(&voter.host);
        let needs_host =
            |set: &&Vec<CountedVoter>| set.iter().any(|voter| voter.host == host) && margin(set, is_away).is_none();
        let others = self.sets.iter().filter(needs_host).flatten().filter(|voter| voter.host != host);
        others.filter(|voter| !voter.is_heard || is_away(voter)).map(|voter| voter.host.as_str()).collect()
    }
}

/// The votes beyond a majority.
fn margin(set: &[CountedVoter], is_away: impl Fn(&CountedVoter) -> bool) -> Option<usize> {
    set.iter().filter(|voter| voter.is_heard && !is_away(voter)).count().checked_sub(set.len() / 2 + 1)
}
