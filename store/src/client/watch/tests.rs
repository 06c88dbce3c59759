//! Watches, compared with a model that knows every event.

use std::collections::BTreeMap;

use mgmt_testkit::random::first_seed;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use mgmt_consensus::machine::FrozenState;
use mgmt_consensus::{PeerId, StateMachine, mutant};

use super::*;
use crate::command::{Command, CommandBody, Origin, StoreRequest, Txn, TxnOp};
use crate::model::event::KeyChange;
use crate::model::key::Key;
use crate::model::outcome::PeerRole;
use crate::state::machine::StoreMachine;

/// An event, as a watcher sees it.
type SeenEvent = (u64, String, Option<Vec<u8>>);

/// A store, and the model beside it.
struct TestStore {
    machine: StoreMachine,
    index: u64,
    /// All commands, and how many of them the replica has applied.
    log: Vec<(u64, bytes::Bytes)>,
    applied: usize,
    behind: bool,
    /// Every event so far.
    events: Vec<SeenEvent>,
    current: BTreeMap<String, Vec<u8>>,
}

fn key(number: u8) -> Key {
    let space = ["k/a/", "k/b/", "k/ab"][usize::from(number % 3)];
    Key::parse(&format!("{space}{}", number / 3)).unwrap()
}

impl TestStore {
    fn new(events_max: usize) -> Self {
        let machine = StoreMachine::with_history(events_max, usize::MAX);
        Self {
            machine,
            index: 0,
            log: Vec::new(),
            applied: 0,
            behind: false,
            events: Vec::new(),
            current: BTreeMap::new(),
        }
    }

    fn apply(&mut self, body: CommandBody) {
        self.index += 1;
        let host = "web1".parse().unwrap();
        let origin = Origin { host, peer: PeerId(1), role: PeerRole::Admin };
        let command = Command { origin, at_ms: 0, request: StoreRequest::unnumbered(body) };
        self.log.push((self.index, command.encode()));
        if !self.behind {
            self.catch_up(self.index);
        }
    }

    /// Lets the replica apply the commands that it has not applied yet.
    fn catch_up(&mut self, through: u64) {
        while let Some((index, command)) = self.log.get(self.applied).filter(|(index, _)| *index <= through) {
            self.machine.apply(*index, command).unwrap();
            self.applied += 1;
        }
    }

    /// Switches to another replica, which lags behind by this much.
    fn lag(&mut self, revisions: u64) {
        let through = self.index.saturating_sub(revisions);
        (self.machine, self.applied, self.behind) = (StoreMachine::with_history(48, usize::MAX), 0, true);
        self.catch_up(through);
        self.machine.batch_applied(through);
    }

    /// Writes or deletes keys, each at most once.
    fn change(&mut self, changes: &BTreeMap<u8, Option<u16>>) {
        let mut ops = Vec::new();
        for (number, length) in changes {
            let key = key(*number);
            let index = self.index + 1;
            match length {
                Some(length) => {
                    let value = index.to_le_bytes().repeat(1 + usize::from(*length));
                    self.events.push((index, key.to_string(), Some(value.clone())));
                    self.current.insert(key.to_string(), value.clone());
                    ops.push(TxnOp::Put { key, value: value.into(), lease: None });
                }
                None => {
                    if self.current.remove(key.as_str()).is_some() {
                        self.events.push((index, key.to_string(), None));
                    }
                    ops.push(TxnOp::Delete { key });
                }
            }
        }
        self.apply(CommandBody::Txn(Txn { then: ops, ..Txn::default() }));
    }

    fn settle(&mut self) {
        self.behind = false;
        self.catch_up(self.index);
        self.machine.batch_applied(self.index);
    }

    /// A replica that started from a snapshot and has no history.
    fn snapshot(&mut self) -> StoreMachine {
        self.behind = false;
        self.catch_up(self.index);
        let mut frozen = self.machine.freeze();
        let mut chunks = std::iter::from_fn(|| frozen.next_chunk().map(Ok));
        let mut machine = StoreMachine::with_history(64, usize::MAX);
        machine.restore(self.index, &mut chunks).unwrap();
        machine
    }
}

fn seen_event(event: &KeyEvent) -> SeenEvent {
    let value = match &event.change {
        KeyChange::Put(entry) => Some(entry.value.to_vec()),
        KeyChange::Delete => None,
    };
    (event.revision.0, event.key.to_string(), value)
}

/// Watches with batches that are often too small.
fn watches(store: &TestStore) -> StoreWatches {
    StoreWatches { sizes: Sizes { batch_bytes: 700, scan_events: 5 }, ..StoreWatches::new(store.machine.shared()) }
}

/// A watcher, and the events that it has received since it last read the state.
struct Watcher {
    filter: Filter,
    watch: Option<StoreWatch>,
    position: WatchPosition,
    /// It must have received all events after this revision.
    since: u64,
    received: Vec<SeenEvent>,
}

impl Watcher {
    fn at(store: &TestStore, filter: Filter, after: u64) -> Self {
        let watch = watches(store).open(filter.clone(), Revision(after)).unwrap();
        let position = watch.position();
        Self { filter, watch: Some(watch), position, since: after, received: Vec::new() }
    }

    /// The events that it must have received by now: exactly these, in this order.
    fn due<'a>(&'a self, store: &'a TestStore) -> impl Iterator<Item = &'a SeenEvent> {
        let position = self.position;
        let past = store.events.iter().filter(move |seen_event| seen_event.0 <= position.revision.0);
        let next = store
            .events
            .iter()
            .filter(move |seen_event| seen_event.0 > position.revision.0)
            .take(position.part as usize);
        past.chain(next)
            .filter(|seen_event| seen_event.0 > self.since && self.filter.matches(&seen_event.1.parse().unwrap()))
    }

    /// Reads at most `batches` of the available batches. If the history is gone, it reads the state and continues.
    fn listen(&mut self, store: &TestStore, batches: usize) {
        let shared = store.machine.shared();
        let watches = watches(store);
        for _ in 0..batches {
            let resumed = || watches.resume(self.filter.clone(), self.position).unwrap();
            let mut watch = self.watch.take().unwrap_or_else(resumed);
            match watch.try_next() {
                Ok(Some(batch)) => {
                    let bytes: usize = batch.events.iter().map(KeyEvent::bytes).sum();
                    assert!(bytes <= watches.sizes.batch_bytes || batch.events.len() == 1);
                    assert!(batch.position > self.position, "the position only rises");
                    self.position = batch.position;
                    self.received.extend(batch.events.iter().map(seen_event));
                    self.watch = Some(watch);
                }
                Ok(None) => {
                    self.position = watch.position();
                    self.watch = Some(watch);
                    break;
                }
                Err(WatchError::Compacted { oldest }) => {
                    assert!(oldest > self.position.revision, "only events that are gone are reported as gone");
                    let revision = shared.read(crate::state::keyspace::Keyspace::revision).max(shared.revision());
                    *self = Self::at(store, self.filter.clone(), revision.0);
                }
                Err(WatchError::TooMany | WatchError::Future { .. }) => panic!("there are only a few watches"),
            }
        }
        let due: Vec<_> = self.due(store).collect();
        assert_eq!(self.received.iter().collect::<Vec<_>>(), due, "{:?} at {:?}", self.filter, self.position);
    }
}

#[derive(Debug, Clone)]
enum Step {
    Change(BTreeMap<u8, Option<u16>>),
    Blank,
    Settle,
    Open(u8, u8),
    Listen(u8, u8),
    Reconnect(u8),
    Move,
    Lag(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let change = prop::collection::btree_map(0u8..9, prop::option::weighted(0.7, 0u16..40), 1..6);
    prop_oneof![
        6 => change.prop_map(Step::Change),
        1 => Just(Step::Blank),
        3 => Just(Step::Settle),
        1 => (0u8..6, any::<u8>()).prop_map(|(filter, back)| Step::Open(filter, back)),
        6 => (any::<u8>(), 1u8..4).prop_map(|(number, batches)| Step::Listen(number, batches)),
        2 => any::<u8>().prop_map(Step::Reconnect),
        1 => Just(Step::Move),
        1 => (0u8..12).prop_map(Step::Lag),
    ]
}

fn filter(number: u8) -> Filter {
    match number {
        0 => Filter::Prefix(String::new()),
        1 => Filter::Prefix("k/a".to_owned()),
        2 => Filter::Prefix("k/a/".to_owned()),
        3 => Filter::Key("k/b/1".to_owned()),
        4 => Filter::Prefix("k/none/".to_owned()),
        _ => Filter::Prefix("k/b/".to_owned()),
    }
}

fn run(steps: Vec<Step>) {
    let mut store = TestStore::new(48);
    let mut watchers: Vec<Watcher> = (0..6).map(|number| Watcher::at(&store, filter(number), 0)).collect();
    for step in steps {
        match step {
            Step::Change(changes) => store.change(&changes),
            Step::Blank => store.index += 1,
            Step::Settle => store.settle(),
            Step::Open(number, back) => {
                // Some start at events that are gone, some at a revision that this replica has not reached.
                let after = (store.index + 3).saturating_sub(u64::from(back) / 4);
                watchers.push(Watcher::at(&store, filter(number), after));
            }
            Step::Listen(number, batches) => {
                let number = usize::from(number) % watchers.len();
                watchers[number].listen(&store, usize::from(batches));
            }
            Step::Reconnect(number) => {
                let number = usize::from(number) % watchers.len();
                watchers[number].watch = None;
            }
            // All watchers move to another replica: one that started from a snapshot, or one that lags behind.
            Step::Move | Step::Lag(_) => {
                match step {
                    Step::Lag(revisions) => store.lag(u64::from(revisions)),
                    _ => store.machine = store.snapshot(),
                }
                for watcher in &mut watchers {
                    watcher.watch = None;
                }
            }
        }
    }
    store.settle();
    for watcher in &mut watchers {
        watcher.listen(&store, 10_000);
        assert!(watcher.position.revision.0 >= store.index, "at the end it has everything");
    }
}

fn cases() -> u32 {
    if mgmt_testkit::is_slow_run() { 3000 } else { 300 }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::with_cases(cases()) })]

    #[test]
    fn a_watch_returns_each_change_once_and_in_order(steps in prop::collection::vec(step(), 1..150)) {
        run(steps);
    }
}

#[test]
fn a_watch_that_loses_an_event_is_detected() {
    let steps = vec![
        Step::Change(BTreeMap::from([(0, Some(0))])),
        Step::Settle,
        Step::Listen(0, 1),
        Step::Change(BTreeMap::from([(0, Some(1))])),
        Step::Settle,
        Step::Reconnect(0),
        Step::Listen(0, 1),
    ];
    run(steps.clone());
    let result = std::panic::catch_unwind(|| {
        let _mutant = mutant::activate(Some(Mutant::WatchDropsOnReconnect));
        run(steps);
    });
    assert!(result.is_err());
}

/// A transaction that is larger than a batch is returned in parts, and a watch can resume between them.
#[test]
fn a_large_revision_is_returned_in_parts() {
    let mut store = TestStore::new(10_000);
    store.change(&(0..9).map(|number| (number, Some(20))).collect());
    store.change(&BTreeMap::from([(0, None)]));
    store.settle();
    let mut watcher = Watcher::at(&store, filter(0), 0);
    let mut positions = Vec::new();
    loop {
        let before = watcher.position;
        watcher.watch = None;
        watcher.listen(&store, 1);
        if watcher.position == before {
            break;
        }
        positions.push((watcher.position.revision.0, watcher.position.part));
    }
    assert_eq!(positions, [(0, 2), (0, 4), (0, 6), (0, 8), (2, 0)]);
}

/// One member has returned a part of a revision, and the next member has not reached that revision. What the next
/// member settles meanwhile comes before the revision, and must not lead to the same part again.
#[test]
fn a_watch_can_resume_on_a_member_that_lags_behind() {
    let nothing = || Step::Change(BTreeMap::from([(1, None)]));
    let mut steps = vec![
        Step::Change(BTreeMap::from([(0, Some(8)), (5, Some(0))])),
        nothing(),
        Step::Change(BTreeMap::from([(0, Some(35)), (5, None)])),
        Step::Settle,
        Step::Listen(0, 1),
    ];
    steps.extend([nothing(), Step::Lag(2), Step::Listen(0, 1), Step::Settle, Step::Listen(0, 9)]);
    run(steps);
}

#[tokio::test]
async fn a_watch_wakes_up_for_matching_events_only() {
    let mut store = TestStore::new(100);
    let watches = StoreWatches::new(store.machine.shared());
    let mut watch = watches.open(filter(3), Revision::ZERO).unwrap();
    let mut next = Box::pin(watch.next());
    let mut pending = async || futures_pending(&mut next).await;
    assert!(pending().await);
    store.change(&BTreeMap::from([(0, Some(0))]));
    store.settle();
    assert!(pending().await, "the event is for another key");
    store.change(&BTreeMap::from([(4, Some(0))]));
    assert!(pending().await, "not settled");
    store.settle();
    let batch = next.await.unwrap();
    assert_eq!(batch.events.len(), 1);
    assert_eq!(batch.position, WatchPosition::from(Revision(2)));
}

/// Whether a future is still pending after one poll.
async fn futures_pending<T>(future: &mut (impl Future<Output = T> + Unpin)) -> bool {
    tokio::select! {
        biased;
        _ = future => false,
        () = std::future::ready(()) => true,
    }
}

#[test]
fn a_watch_without_matching_events_reports_its_position() {
    let mut store = TestStore::new(100);
    let watches = StoreWatches::new(store.machine.shared());
    let mut watch = watches.open(filter(4), Revision::ZERO).unwrap();
    let mut positions = Vec::new();
    for _ in 0..5000 {
        store.change(&BTreeMap::from([(0, Some(0))]));
        store.settle();
        if let Some(batch) = watch.try_next().unwrap() {
            assert_eq!(batch.events, []);
            positions.push(batch.position.revision.0);
        }
    }
    assert_eq!(positions, [1024, 2048, 3072, 4096]);
    assert_eq!(watch.position(), WatchPosition::from(Revision(5000)));
}

#[test]
fn the_number_of_watches_is_limited() {
    let watches = StoreWatches::new(StoreMachine::new().shared());
    let open = || watches.open(filter(0), Revision::ZERO);
    let mut open_watches: Vec<_> = (0..WATCHES_MAX).map(|_| open().unwrap()).collect();
    assert_eq!(open().unwrap_err(), WatchError::TooMany);
    open_watches.pop();
    assert!(open().is_ok());
    assert_eq!(watches.count(), WATCHES_MAX - 1, "a watch that was refused or dropped does not count");
}
