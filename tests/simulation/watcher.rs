//! A watcher: watches a prefix on one host after another, and records what it receives.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_consensus::testing::SimRuntime;
use mgmt_store::client::watch::{Filter, StoreWatch, StoreWatches, WatchError, WatchPosition};
use mgmt_store::model::event::KeyEvent;
use mgmt_testkit::random::Random;
use openraft::AsyncRuntime as _;

use crate::checks::history::SimKeyValue;
use crate::checks::watches::{WatchStep, WatcherRecord as Shown};
use crate::run::SimulationRun;
use crate::translate;

/// A client that watches keys.
pub(crate) struct SimWatcher {
    stage: SimulationRun,
    random: Random,
    position: WatchPosition,
    opened: bool,
    record: Shown,
}

impl SimWatcher {
    pub(crate) fn new(stage: SimulationRun, mut random: Random) -> Self {
        let prefix = random.pick(&["k/", "k/", "k/p", "k/t", "k/l"]).to_owned();
        Self {
            stage,
            random,
            position: WatchPosition::default(),
            opened: false,
            record: Shown { prefix, seen: Vec::new() },
        }
    }

    /// Watches until all events have arrived.
    pub(crate) async fn run(mut self) {
        self.stage.watcher(true);
        while !self.has_all() {
            let host = self.random.below(self.stage.hosts());
            if let Some(asked) = self.stage.running_host(host) {
                let watches = StoreWatches::new(asked.shared.clone());
                let filter = Filter::Prefix(self.record.prefix.clone());
                let watch = match self.opened {
                    false => watches.open(filter, self.position.revision),
                    true => watches.resume(filter, self.position),
                };
                self.opened = true;
                self.record.seen.push(WatchStep::From(self.position.revision.0));
                self.follow(&asked, watch.expect("there are few")).await;
            }
            let pause = self.random.millis(1, 300);
            SimRuntime::sleep(pause).await;
        }
        self.stage.watcher(false);
        self.stage.book().watcher(self.record);
    }

    fn has_all(&self) -> bool {
        self.stage.is_broken() || self.stage.until().is_some_and(|until| self.position.revision.0 >= until)
    }

    /// Watches on one host, for a while or until the host dies.
    async fn follow(&mut self, asked: &crate::run::RunningHost, mut watch: StoreWatch) {
        for _ in 0..self.random.range(1..30) {
            let patience = self.random.millis(1, 700);
            let looking = asked.life.run(async move {
                let next = SimRuntime::timeout(patience, watch.next()).await;
                let next = next.ok().map(|batch| complete_revision(&mut watch, batch?.events));
                (watch, next)
            });
            let Ok(Some((back, next))) = SimRuntime::timeout(patience + Duration::from_secs(2), looking).await else {
                return;
            };
            watch = back;
            let events = match next {
                Some(Ok(events)) => events.iter().map(translate::event).collect(),
                Some(Err(WatchError::Compacted { oldest })) => {
                    self.record.seen.push(WatchStep::Compacted { oldest: oldest.0 });
                    self.read(asked);
                    return;
                }
                Some(Err(error)) => panic!("{error}"),
                None => Vec::new(),
            };
            assert_eq!(watch.position().part, 0, "a host has the whole of a revision that it has begun to show");
            self.position = watch.position();
            self.record.seen.push(WatchStep::Batch { events, through: self.position.revision.0 });
            if self.has_all() {
                return;
            }
        }
    }

    /// Reads all keys again, and continues from that revision.
    fn read(&mut self, asked: &crate::run::RunningHost) {
        let (revision, found): (u64, BTreeMap<String, SimKeyValue>) =
            translate::read(&asked.shared, &self.record.prefix);
        self.stage.book().trace().line(None, format_args!("a watcher reads all keys again at {revision}"));
        self.record.seen.push(WatchStep::Read { revision, found });
        self.position = mgmt_store::Revision(revision).into();
    }
}

/// Adds the rest of a revision that did not fit into a batch, because the checker compares whole revisions.
fn complete_revision(watch: &mut StoreWatch, mut events: Vec<KeyEvent>) -> Result<Vec<KeyEvent>, WatchError> {
    while watch.position().part > 0
        && let Some(batch) = watch.try_next()?
    {
        events.extend(batch.events);
    }
    Ok(events)
}
