//! Compares the store of this host with those of the masters. They differ only after a defect of the program or the memory.

use std::time::Duration;

use mgmt_store::StoreHandle;

use crate::mesh::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use crate::mesh::queries::server::query_members;
use crate::mesh::replica::StoreReplica;

/// Pause between two comparisons.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(30);
/// Time limit for the answer of a master.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until the store differs from those of most masters, and says so. A single master cannot stop other ones.
pub(super) async fn wait_for_difference(replica: &StoreReplica, store: &StoreHandle) -> String {
    loop {
        tokio::time::sleep(COMPARISON_INTERVAL).await;
        let voters = replica.status().voters().pop().unwrap_or_default();
        let (runtime, query) = (tokio::runtime::Handle::current(), PeerQuery::Digests {});
        let results = query_members(&runtime, replica, |id, _| voters.contains(&id), &query, DIGEST_TIMEOUT).await;
        let masters: Vec<_> = results
            .into_iter()
            .filter_map(|result| match result.answer {
                Ok(PeerQueryAnswer::Digests(digests)) => Some((result.member.host, digests)),
                _ => None,
            })
            .collect();
        match compare_digests(&store.digests(), &masters, voters.len()) {
            DigestComparison::Equal => {}
            DigestComparison::Differs(host) => tracing::error!("mesh: the stores of this host and of {host} differ"),
            DigestComparison::Outvoted(revision) => {
                return format!("at revision {revision}, its store differs from those of most masters");
            }
        }
    }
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
