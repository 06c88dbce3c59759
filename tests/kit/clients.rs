//! Clients that read, write and compare-and-swap in parallel while a test injects faults. They record a history for the
//! linearizability checker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::host_process::HostRecipe;
use crate::kv_pipe::{KvPipeAnswer, KvPipeClient};
use crate::linearizability::{KeyOperation, Nanos, RegisterAction, Value};
use crate::random::Random;
use crate::wait::{delay_for, wait_within};

/// Keys that are in use at the same time.
const KEYS_AT_ONCE: usize = 4;
/// A client changes its host after this many operations, so that every host receives requests all the time.
const OPERATIONS_PER_HOST: usize = 400;
/// The pause of a client whose host does not answer.
const RETRY_DELAY: Duration = Duration::from_millis(30);
/// Every key must be readable within this time after the last fault.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);

/// How many clients run how many operations.
#[derive(Debug, Clone, Copy)]
pub struct ClientLoad {
    pub clients: u32,
    pub operations: usize,
    /// Operations on one key. The checker needs more time for longer histories of a key.
    pub per_key: usize,
    /// The pause between two operations of a client.
    pub pause: Duration,
}

impl ClientLoad {
    /// Four slow clients, which run until the test stops them.
    pub const fn light() -> Self {
        Self { clients: 4, operations: usize::MAX, per_key: 300, pause: Duration::from_millis(5) }
    }
}

/// The progress of a load, for the code that injects faults.
pub struct LoadProgress {
    start: Instant,
    asked: AtomicUsize,
    /// When the last change was acknowledged.
    last_change: Mutex<Instant>,
    operations: usize,
    stop: AtomicBool,
}

impl LoadProgress {
    /// Whether operations are left.
    pub fn has_more(&self) -> bool {
        !self.stop.load(Ordering::Relaxed) && self.asked.load(Ordering::Relaxed) < self.operations
    }

    /// The number of operations that have started.
    pub fn started(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }

    /// Waits for the next acknowledged change, or until no operations are left, and returns the waiting time. The
    /// change may have been requested before this call.
    pub fn wait_for_change(&self, most: Duration) -> Option<Duration> {
        let start = Instant::now();
        wait_within(most, || *self.last_change.lock().unwrap() > start || !self.has_more())
    }

    /// Clients start no more operations.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    fn now(&self) -> Nanos {
        u64::try_from(self.start.elapsed().as_nanos()).expect("tests end within centuries")
    }
}

/// The result of a load.
pub struct LoadResult {
    pub history: Vec<KeyOperation>,
    pub elapsed: Duration,
}

impl LoadResult {
    /// The time from `at` to the first answer to a change that was requested after `at`, as [`LoadProgress`] counts time.
    pub fn gap_after(&self, at: Duration) -> Option<Duration> {
        let at = u64::try_from(at.as_nanos()).expect("tests end within centuries");
        let changes =
            self.history.iter().filter(|one| one.invoked >= at && !matches!(one.act, RegisterAction::Read(_)));
        changes.filter_map(|one| one.returned).min().map(|returned| Duration::from_nanos(returned - at))
    }

    /// The longest time between two answered changes within a period.
    pub fn longest_gap(&self, from: Duration, to: Duration) -> Duration {
        let nanos = |at: Duration| u64::try_from(at.as_nanos()).expect("tests end within centuries");
        let (from, to) = (nanos(from), nanos(to));
        let changes = self.history.iter().filter(|one| !matches!(one.act, RegisterAction::Read(_)));
        let answered = changes.filter_map(|one| one.returned).filter(|at| (from..to).contains(at));
        let mut answered: Vec<u64> = answered.chain([from, to]).collect();
        answered.sort_unstable();
        Duration::from_nanos(answered.windows(2).map(|two| two[1] - two[0]).max().unwrap_or(0))
    }

    pub fn unknown_count(&self) -> usize {
        self.history.iter().filter(|one| one.returned.is_none()).count()
    }
}

/// Runs a load against these hosts while `trouble` injects faults. Reads each key once more at the end.
pub fn run(peers: &[HostRecipe], load: ClientLoad, trouble: impl FnOnce(&LoadProgress)) -> LoadResult {
    let now = Instant::now();
    let progress = LoadProgress {
        start: now,
        asked: AtomicUsize::new(0),
        last_change: Mutex::new(now),
        operations: load.operations,
        stop: AtomicBool::new(false),
    };
    let history = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for number in 0..load.clients {
            let (progress, history) = (&progress, &history);
            scope.spawn(move || {
                let mut client = Client::new(number, peers, load, progress);
                client.work();
                history.lock().unwrap().append(&mut client.done);
            });
        }
        // Clients must stop if `trouble` panics.
        let stop = StopAtEnd(&progress);
        trouble(&progress);
        std::mem::forget(stop);
    });
    let elapsed = progress.elapsed();
    let mut history = history.into_inner().unwrap();
    let used: BTreeSet<u32> = history.iter().map(|one| one.key).collect();
    let mut reader = Client::new(load.clients, peers, load, &progress);
    for key in used {
        assert!(
            wait_within(RECOVERY_TIME_MAX, || reader.read(key)).is_some(),
            "key {key} cannot be read after the last fault"
        );
    }
    history.append(&mut reader.done);
    LoadResult { history, elapsed }
}

struct StopAtEnd<'a>(&'a LoadProgress);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

struct Client<'a> {
    number: u32,
    peers: &'a [HostRecipe],
    at: usize,
    pipe: Option<KvPipeClient>,
    stayed: usize,
    load: ClientLoad,
    progress: &'a LoadProgress,
    seen: BTreeMap<u32, Value>,
    written: u64,
    random: Random,
    done: Vec<KeyOperation>,
}

impl<'a> Client<'a> {
    fn new(number: u32, peers: &'a [HostRecipe], load: ClientLoad, progress: &'a LoadProgress) -> Self {
        let at = number as usize % peers.len();
        let random = Random::new(number.into()).fork();
        let (seen, done) = (BTreeMap::new(), Vec::new());
        Self { number, peers, at, pipe: None, stayed: 0, load, progress, seen, written: 0, random, done }
    }

    fn work(&mut self) {
        while self.progress.has_more() {
            let number = self.progress.asked.fetch_add(1, Ordering::Relaxed);
            let group = number / (self.load.per_key * KEYS_AT_ONCE);
            let among = self.random.below(KEYS_AT_ONCE);
            let key = u32::try_from(group * KEYS_AT_ONCE + among).expect("not so many keys");
            if !self.load.pause.is_zero() {
                delay_for(self.load.pause);
            }
            let was = self.seen.get(&key).copied();
            match self.random.below(10_u8) {
                0..5 => {
                    self.read(key);
                }
                5..8 => self.change(key, |new| RegisterAction::Swap { was, new, held: None }),
                _ => self.change(key, RegisterAction::Write),
            }
        }
    }

    fn request(&mut self, request: &str) -> KvPipeAnswer {
        if self.stayed >= OPERATIONS_PER_HOST || self.pipe.as_ref().is_some_and(KvPipeClient::is_broken) {
            self.pipe = None;
            self.at = (self.at + 1) % self.peers.len();
            self.stayed = 0;
        }
        self.stayed += 1;
        if self.pipe.is_none() {
            // A connection is used only after its first answer. If it fails before that, no operation is lost.
            let answers = |pipe: &mut KvPipeClient| !matches!(pipe.request("LEADER"), KvPipeAnswer::Unknown(_));
            self.pipe = self.peers[self.at].pipe().and_then(|mut pipe| answers(&mut pipe).then_some(pipe));
        }
        let never = || KvPipeAnswer::NotDone("no connection".to_owned());
        let answer = self.pipe.as_mut().map_or_else(never, |pipe| pipe.request(request));
        if matches!(answer, KvPipeAnswer::NotDone(_) | KvPipeAnswer::Unknown(_)) {
            // Another host may be able to answer.
            self.stayed = OPERATIONS_PER_HOST;
            delay_for(RETRY_DELAY);
        }
        answer
    }

    /// Reads a key. Returns whether there was an answer.
    fn read(&mut self, key: u32) -> bool {
        let invoked = self.progress.now();
        // A malformed value becomes one that no client writes, so that the checker reports it.
        let number = |text: &str| text.strip_prefix('v').and_then(|text| text.parse().ok()).unwrap_or(Value::MAX);
        let value = match self.request(&format!("GET linear/{key}")) {
            KvPipeAnswer::Ok(text) => Some(number(&text)),
            KvPipeAnswer::Missing => None,
            KvPipeAnswer::ValueDiffers | KvPipeAnswer::NotDone(_) | KvPipeAnswer::Unknown(_) => return false,
        };
        let returned = Some(self.progress.now());
        self.remember(key, value);
        self.done.push(KeyOperation { client: self.number, key, invoked, returned, act: RegisterAction::Read(value) });
        true
    }

    fn remember(&mut self, key: u32, value: Option<Value>) {
        // Key numbers only increase, and old keys are not used again.
        let few = u32::try_from(4 * KEYS_AT_ONCE).expect("few");
        self.seen.retain(|other, _| other + few > key);
        match value {
            Some(value) => self.seen.insert(key, value),
            None => self.seen.remove(&key),
        };
    }

    fn change(&mut self, key: u32, act: impl Fn(Value) -> RegisterAction) {
        self.written += 1;
        let new = (u64::from(self.number) << 32) | self.written;
        let mut act = act(new);
        let request = match act {
            RegisterAction::Swap { was: Some(was), .. } => format!("CAS linear/{key} v{was} v{new}"),
            RegisterAction::Swap { was: None, .. } => format!("CAS linear/{key} - v{new}"),
            _ => format!("PUT linear/{key} v{new}"),
        };
        let invoked = self.progress.now();
        let answer = self.request(&request);
        let mut returned = Some(self.progress.now());
        match (&mut act, &answer) {
            // An operation that certainly did not happen is left out. If its value is read anyway, the checker finds no
            // write of it.
            (_, KvPipeAnswer::NotDone(_)) => return,
            (_, KvPipeAnswer::Unknown(_)) => returned = None,
            (RegisterAction::Swap { held, .. }, KvPipeAnswer::Ok(_)) => *held = Some(true),
            (RegisterAction::Swap { held, .. }, KvPipeAnswer::ValueDiffers | KvPipeAnswer::Missing) => {
                *held = Some(false)
            }
            (_, KvPipeAnswer::Ok(_)) => {}
            (act, answer) => panic!("{answer:?} to {act:?}"),
        }
        if returned.is_some() {
            *self.progress.last_change.lock().unwrap() = Instant::now();
        }
        self.remember(key, matches!(answer, KvPipeAnswer::Ok(_)).then_some(new));
        self.done.push(KeyOperation { client: self.number, key, invoked, returned, act });
    }
}
