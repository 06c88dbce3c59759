//! Finds failures that would end quorum although enough masters are up: a broken link, or a zone with too many masters.

use std::collections::BTreeMap;

use mgmt_base::control::members::MeshWeakness;
use mgmt_base::plural::some_of;
use mgmt_consensus::autopilot::{CountedVoter, VoteCount};

use crate::messages::printable;

/// Pairs of masters that cannot reach each other.
pub(super) type BrokenLinks = [(String, String)];

/// Whether one of `masters` still reaches a quorum after any `failures` of them have failed.
pub(super) fn survives(votes: &VoteCount, masters: &[&str], broken: &BrokenLinks, failures: usize) -> bool {
    if failures > 0 {
        return masters.iter().all(|lost| {
            let survivors = Vec::from_iter(masters.iter().copied().filter(|master| master != lost));
            survives(votes, &survivors, broken, failures - 1)
        });
    }
    let is_linked = |a: &str, b: &str| !broken.iter().any(|(x, y)| (x == a && y == b) || (x == b && y == a));
    masters.iter().any(|leader| {
        let follows = |voter: &&CountedVoter| masters.contains(&&*voter.host) && is_linked(leader, &voter.host);
        votes.sets.iter().all(|set| set.iter().filter(follows).count() > set.len() / 2)
    })
}

pub(super) fn link_weakness(broken: &BrokenLinks) -> Option<MeshWeakness> {
    let pairs = some_of(broken.iter().map(|(a, b)| format!("{} and {}", printable(a), printable(b))));
    (!broken.is_empty()).then(|| MeshWeakness {
        problem: format!("these masters cannot reach each other, but would have to if the leader failed: {pairs}"),
        remedy: "allow the mesh's UDP port between them, and check with `mgmt doctor HOST`".to_owned(),
    })
}

/// Reports a zone whose loss would end quorum, if another choice of masters would survive the loss of any zone.
/// `candidates` has the zone of each host that could be a master, such as `eu/dc1`, including the current masters.
pub(super) fn zone_weakness(masters: &[&str], candidates: &[&str]) -> Option<MeshWeakness> {
    let levels = masters.iter().map(|zone| zone.split('/').count()).max()?;
    (1..=levels).find_map(|level| {
        let is_essential = |(zone, count): &(String, usize)| !zone.is_empty() && 2 * count >= masters.len();
        let (zone, count) = count_by_zone(masters, level).into_iter().find(is_essential)?;
        let available = count_by_zone(candidates, level);
        let is_safe = |size: &usize| available.values().map(|count| (*count).min(size / 2)).sum::<usize>() >= *size;
        let size = (3..=masters.len()).rev().filter(|size| size % 2 == 1).find(is_safe)?;
        let remedy = if size == masters.len() {
            "wait: mgmt moves a master to another zone once a host there has been up for 10 minutes".to_owned()
        } else {
            format!("run `mgmt cluster size {size}`, or add hosts with the role master in other zones")
        };
        let problem = format!(
            "losing the zone {} would end quorum: it has {count} of the {} masters",
            printable(&zone),
            masters.len()
        );
        Some(MeshWeakness { problem, remedy })
    })
}

/// Counts hosts by the first `level` parts of their zones.
fn count_by_zone(zones: &[&str], level: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for zone in zones {
        *counts.entry(Vec::from_iter(zone.split('/').take(level)).join("/")).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survivors_need_each_other() {
        let tolerance = |masters: &[&str], broken: &[(&str, &str)]| {
            let voters = masters.iter().map(|host| CountedVoter { host: (*host).to_owned(), is_heard: true });
            let votes = VoteCount { sets: vec![voters.collect()] };
            let broken = Vec::from_iter(broken.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())));
            (1..masters.len()).take_while(|failures| survives(&votes, masters, &broken, *failures)).count()
        };
        let five = ["a", "b", "c", "d", "e"];
        assert_eq!(tolerance(&five[..3], &[]), 1);
        assert_eq!(tolerance(&five[..3], &[("b", "c")]), 0);
        assert_eq!(tolerance(&five, &[("b", "c")]), 2, "any third survivor connects them");
        assert_eq!(tolerance(&five, &[("b", "c"), ("b", "d")]), 1);
    }

    #[test]
    fn a_zone_is_reported_only_if_the_hosts_could_avoid_it() {
        let report = |masters: &[&str], learners: &[&str]| {
            let weakness = zone_weakness(masters, &[masters, learners].concat());
            weakness.map(|weakness| format!("{}; {}", weakness.problem, weakness.remedy)).unwrap_or_default()
        };
        assert!(
            report(&["r1", "r1", "r1", "r2", "r3"], &[])
                .contains("zone r1 would end quorum: it has 3 of the 5 masters; run `mgmt cluster size 3`")
        );
        assert!(
            report(&["eu/r1", "eu/r1", "eu/r2"], &["eu/r3"])
                .contains("zone eu/r1 would end quorum: it has 2 of the 3 masters; wait")
        );
        for masters in
            [&["r1", "r1", "r2"][..], &["r1", "r2", "r3"], &["", "", ""], &["r1", "r1", "r2", "r2", "r3"], &["r1"]]
        {
            assert_eq!(report(masters, &[]), "", "{masters:?}");
        }
    }
}
