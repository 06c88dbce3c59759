//! The convergence report of one host for others: whether it is converged, and which revision its graph reflects.
//!
//! A host may be quiet only because it does not know the latest exports of other hosts yet. So it reports the store
//! revision that its graph reflects. The host that waits compares it with the last change of exports.

use std::sync::OnceLock;

use mgmt_store::{Keyspace, Space};

/// How far this host's graph reflects the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExchangeProgress {
    /// The engine has the graph of this revision.
    pub settled: u64,
    /// A change is being published to the store.
    pub publishing: bool,
}

/// Reads the progress of the exchange; `None` if it is unknown now.
pub type ExchangeProgressFn = Box<dyn Fn() -> Option<ExchangeProgress> + Send + Sync>;

/// Access to the progress of the exchange. Without an exchange, the graph uses nothing of the store and always reflects
/// it.
#[derive(Default)]
pub struct ExchangeProbe(OnceLock<ExchangeProgressFn>);

impl ExchangeProbe {
    /// Sets the probe. Only the first call counts, because a run has one exchange.
    pub fn set_probe(&self, probe: ExchangeProgressFn) {
        if self.0.set(probe).is_err() {
            tracing::error!("mesh: the exchange is registered already");
        }
    }

    /// The progress of the exchange. `revision` is that of the store.
    #[must_use]
    pub fn progress(&self, revision: u64) -> ExchangeProgress {
        let Some(probe) = self.0.get() else { return ExchangeProgress { settled: revision, publishing: false } };
        // Between two nodes, the last known progress is out of date.
        probe().unwrap_or(ExchangeProgress { settled: 0, publishing: true })
    }
}

/// The revision of the last change of any host's exports or announcements; 0 without any.
#[must_use]
pub fn last_exports_revision(keyspace: &Keyspace) -> u64 {
    let announced = keyspace.prefix(Space::Maps.prefix()).map(|(_, entry)| entry.mod_revision.0).max();
    let (mut last, mut from) = (announced.unwrap_or(0), Space::Exports.prefix().to_owned());
    // '0' sorts right after the slash, so this is after the exports of all hosts.
    let end = "x0";
    loop {
        let Some((key, entry)) = keyspace.range(&from, end).next() else { return last };
        from = match key.export() {
            // The manifest of a host, which every change rewrites. The next key is an export of this host, or belongs
            // to a host whose name continues with a character that sorts before the slash.
            None => {
                last = last.max(entry.mod_revision.0);
                format!("{key}\0")
            }
            // '0' sorts right after the slash, so this skips all exports of this host.
            Some(_) => format!("x/{}0", key.host().unwrap_or_default()),
        };
    }
}

#[cfg(test)]
mod tests {
    use mgmt_consensus::PeerId;
    use mgmt_store::command::ExportChange;
    use mgmt_store::model::record::{FeatureLevels, PeerRecord};
    use mgmt_store::state::keyspace::Keyspace;
    use mgmt_store::{Command, CommandBody, HostName, Origin, PeerRole, Revision, StoreRequest};

    use super::*;

    fn peer_of(host: &HostName) -> PeerId {
        PeerId(host.as_str().bytes().fold(0, |sum, byte| sum << 8 | u128::from(byte)))
    }

    /// Applies a command at the next revision.
    fn apply(keyspace: &mut Keyspace, host: &str, body: CommandBody) {
        let host = HostName::parse(host).unwrap();
        let origin = Origin { peer: peer_of(&host), host, role: PeerRole::Admin };
        let revision = Revision(keyspace.revision().0 + 1);
        let command = Command { origin, at_ms: 60_000 * revision.0, request: StoreRequest::unnumbered(body) };
        let outcome = keyspace.apply(revision, command, &mut Vec::new());
        assert!(outcome.result.is_ok(), "{outcome:?}");
    }

    fn admit(host: &str) -> CommandBody {
        let versions = FeatureLevels { min: 1, max: 1 };
        let (addresses, zone) = (Vec::new(), Vec::new());
        let host = HostName::parse(host).unwrap();
        let (peer, role, admitted) = (peer_of(&host), PeerRole::Admin, Revision(0));
        let peer = PeerRecord { peer, role, addresses, zone, versions, key_hash: [0; 32], admitted };
        CommandBody::PeerAdmit { host, peer, replace: false }
    }

    fn publish(names: &[&str]) -> CommandBody {
        let change =
            |name: &&str| ExportChange { kind: "file".into(), name: (*name).into(), value: Some(b"x"[..].into()) };
        let changes = names.iter().map(change).collect();
        CommandBody::ExportPublish { generation: 1, base: Revision(0), staged: 0, changes }
    }

    #[test]
    fn without_an_exchange_the_graph_reflects_the_whole_store() {
        let probe = ExchangeProbe::default();
        assert_eq!(probe.progress(9), ExchangeProgress { settled: 9, publishing: false });
        probe.set_probe(Box::new(|| Some(ExchangeProgress { settled: 4, publishing: true })));
        assert_eq!(probe.progress(9), ExchangeProgress { settled: 4, publishing: true });
    }

    #[test]
    fn the_last_change_of_exports_is_found_for_every_host() {
        // Their exports sort before, between and after those of the others.
        let hosts = ["web1", "web1-a", "web1.b", "web10", "web2"];
        for last in hosts {
            let mut keyspace = Keyspace::default();
            hosts.iter().for_each(|host| apply(&mut keyspace, "web1", admit(host)));
            assert_eq!(last_exports_revision(&keyspace), 0);
            for host in hosts.iter().filter(|host| **host != last).chain([&last]) {
                apply(&mut keyspace, host, publish(&["a", "b/c", "~"]));
            }
            let revision = keyspace.revision().0;
            apply(&mut keyspace, "web1", CommandBody::IdealSize { masters: 3 });
            assert_eq!(last_exports_revision(&keyspace), revision, "{last}");
        }
    }
}
