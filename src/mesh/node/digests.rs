//! Compares the store of this host with those of the masters. They differ only after a defect of the program or the memory.

use std::time::Duration;

use mgmt_consensus::RaftId;
use mgmt_consensus::platform::random_u64;
use mgmt_store::StoreHandle;

use crate::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use crate::queries::server::query_members;
use crate::replica::StoreReplica;

/// Delay between two comparisons.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(30);
/// The longest delay on an attached host.
const ATTACHED_INTERVAL: Duration = Duration::from_secs(600);
/// Time limit for the answer of a master.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until the store differs from those of most masters, and says so. A single master cannot stop other ones.
pub(super) async fn wait_for_difference(replica: &StoreReplica, store: &StoreHandle) -> String {
    loop {
        let is_attached = replica.feed().is_some();
        tokio::time::sleep(if is_attached {
            ATTACHED_INTERVAL - Duration::from_millis(random_u64() % 120_000)
        } else {
            COMPARISON_INTERVAL
        })
        .await;
        let (status, feeder) = (replica.status(), replica.feed().and_then(|feed| feed.feeder));
        let voters = status.voters().pop().unwrap_or_default();
        if is_attached {
            // One master of its own choice is enough, unless they differ.
            let masters = status.members().filter(|(id, _)| voters.contains(id));
            let chosen =
                masters.min_by_key(|(_, master)| (Some(master.peer) == feeder, random_u64())).map(|(id, _)| id);
            let answer = digests_of(replica, store, |id| Some(id) == chosen).await;
            if !answer.is_empty() && compare_digests(&store.digests(), &answer, voters.len()) == DigestComparison::Equal
            {
                continue;
            }
        }
        let masters = digests_of(replica, store, |id| voters.contains(&id)).await;
        match compare_digests(&store.digests(), &masters, voters.len()) {
            DigestComparison::Equal => {}
            DigestComparison::Differs(host) => tracing::error!("mesh: the stores of this host and of {host} differ"),
            DigestComparison::Outvoted(revision) => {
                return format!("at revision {revision}, its store differs from those of most masters");
            }
        }
    }
}

async fn digests_of(
    replica: &StoreReplica,
    store: &StoreHandle,
    is_selected: impl Fn(RaftId) -> bool,
) -> Vec<(String, Vec<(u64, u64)>)> {
    let (runtime, query) = (tokio::runtime::Handle::current(), PeerQuery::Digests {});
    let results = query_members(&runtime, (replica, store), |id, _| is_selected(id), &query, DIGEST_TIMEOUT).await;
    results
        .into_iter()
        .filter_map(|result| match result.answer {
            Ok(PeerQueryAnswer::Digests(digests)) => Some((result.member.host, digests)),
            _ => None,
        })
        .collect()
}

#[derive(Debug, PartialEq, Eq)]
enum DigestComparison<'a> {
    Equal,
    /// This master has another digest, but it is open which one is right.
    Differs(&'a str),
    /// Most masters agree on another digest at this revision.
    Outvoted(u64),
}

fn compare_digests<'a>(
    own: &[(u64, u64)],
    masters: &'a [(String, Vec<(u64, u64)>)],
    voters: usize,
) -> DigestComparison<'a> {
    let mut comparison = DigestComparison::Equal;
    for (revision, digest) in own {
        for (host, digests) in masters {
            let Some(other) = digests.iter().find(|other| other.0 == *revision && other.1 != *digest) else { continue };
            if masters.iter().filter(|(_, digests)| digests.contains(other)).count() > voters / 2 {
                return DigestComparison::Outvoted(*revision);
            }
            comparison = DigestComparison::Differs(host);
        }
    }
    comparison
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_stops_a_replica() {
        for (b, c, expected) in [
            ((7, 1), (7, 1), DigestComparison::Equal),
            ((8, 2), (8, 2), DigestComparison::Equal),
            ((7, 2), (7, 1), DigestComparison::Differs("b")),
            ((7, 2), (7, 3), DigestComparison::Differs("c")),
            ((7, 2), (7, 2), DigestComparison::Outvoted(7)),
        ] {
            let masters = [("b".to_owned(), vec![b]), ("c".to_owned(), vec![c])];
            assert_eq!(compare_digests(&[(4, 9), (7, 1)], &masters, 3), expected);
        }
    }
}
