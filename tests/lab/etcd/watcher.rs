//! A client that watches the keys of a load. It often moves to the next host, and resumes after its last revision.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use mgmt_etcd::messages::{KeyValue, WatchResponse};
use mgmt_testkit::grpc::GrpcError;
use mgmt_testkit::linearizability::Value;
use mgmt_testkit::wait::{delay_for, wait_until};

use super::HOSTS;
use super::endpoint::{Endpoint, expect_temporary};
use super::load::{FOLDER, RETRY_DELAY, value_of};
use crate::tools::network::LabNetwork;
use crate::tools::requirements::print_result;

const ANSWERS_PER_HOST: usize = 25;
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Watcher {
    host: usize,
    next_revision: i64,
    events: BTreeMap<i64, Value>,
    versions: BTreeMap<Bytes, i64>,
    /// The oldest revision of each host that no longer has the next one.
    compacted: BTreeMap<usize, i64>,
    /// The revisions that no host had any more.
    skipped: Vec<Range<i64>>,
    watches: usize,
}

impl Watcher {
    pub(super) fn new(host: usize, next_revision: i64) -> Self {
        Self { host, next_revision, ..Self::default() }
    }

    pub(super) fn visit_next_host(&mut self, network: &LabNetwork) {
        self.host = self.host % HOSTS + 1;
        self.follow(network).unwrap_or_else(|error| expect_temporary(&error));
        if self.compacted.len() == HOSTS {
            let oldest = std::mem::take(&mut self.compacted).into_values().min().unwrap();
            self.skipped.push(self.next_revision..oldest);
            self.next_revision = oldest;
            self.versions.clear();
        }
        // Writes go on meanwhile, so the next watch begins in the past.
        delay_for(RETRY_DELAY);
    }

    fn follow(&mut self, network: &LabNetwork) -> Result<(), GrpcError> {
        let mut api = Endpoint::connect(network, self.host)?;
        api.0.timeout = SILENCE_MAX;
        let mut watch = api.watch(FOLDER, self.next_revision)?;
        self.watches += 1;
        for _ in 0..ANSWERS_PER_HOST {
            let answer: WatchResponse = watch.receive()?;
            if answer.canceled {
                assert!(answer.compact_revision > self.next_revision, "at {}: {answer:?}", self.next_revision);
                self.compacted.insert(self.host, answer.compact_revision);
                break;
            }
            answer.events.into_iter().for_each(|event| self.accept(&event.kv.unwrap()));
        }
        Ok(())
    }

    /// The versions of a key also show the loss of a write that was never acknowledged.
    fn accept(&mut self, entry: &KeyValue) {
        assert!(entry.mod_revision >= self.next_revision, "host {} repeats {entry:?}", self.host);
        let before = self.versions.insert(entry.key.clone(), entry.version).or(self.skipped.is_empty().then_some(0));
        assert!(before.is_none_or(|before| entry.version == before + 1), "host {}: a gap before {entry:?}", self.host);
        self.events.insert(entry.mod_revision, value_of(&entry.value));
        self.next_revision = entry.mod_revision + 1;
        self.compacted.clear();
    }

    /// Catches up, and checks that it has each acknowledged write at the revision that its writer was told.
    pub(super) fn expect_writes(mut self, network: &LabNetwork, writes: &BTreeMap<i64, Value>) {
        wait_until("the watch has the last write", || {
            let is_behind = writes.range(self.next_revision..).next().is_some();
            if is_behind {
                self.visit_next_host(network);
            }
            !is_behind
        });
        let (skipped, kept): (Vec<_>, Vec<_>) =
            writes.iter().partition(|(revision, _)| self.skipped.iter().any(|range| range.contains(*revision)));
        assert!(skipped.len() < kept.len(), "most writes were compacted: {:?}", self.skipped);
        for (revision, value) in kept {
            assert_eq!(self.events.get(revision), Some(value), "at revision {revision}");
        }
        let (events, watches, skipped) = (self.events.len(), self.watches, skipped.len());
        print_result(&format!("{events} events in {watches} watches, {skipped} compacted: no gap and no repeat"));
    }
}
