//! Measures the fan-out of watches: the time from a settled change until every watcher has it, on one thread.
//!
//! `cargo bench -p mgmt-store --bench watch`

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a bench measures and prints")]

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use mgmt_consensus::{PeerId, StateMachine};
use mgmt_store::client::watch::{Filter, StoreWatch, StoreWatches};
use mgmt_store::command::{Command, CommandBody, Origin, StoreRequest, Txn, TxnOp};
use mgmt_store::{PeerRole, Revision, StoreMachine};
use tokio::sync::Notify;

const WATCHERS: usize = 1_000;
const ROUNDS: usize = 300;

struct Bench {
    machine: StoreMachine,
    index: u64,
}

impl Bench {
    /// Encodes a command that writes this many keys.
    fn command(&self, prefix: &str, keys: usize) -> bytes::Bytes {
        let origin = Origin { host: "bench".parse().expect("a name"), peer: PeerId(1), role: PeerRole::Admin };
        let put = |number| TxnOp::Put {
            key: format!("{prefix}{number}").parse().expect("a key"),
            value: vec![7; 100].into(),
            lease: None,
        };
        let txn = Txn { then: (0..keys).map(put).collect(), ..Txn::default() };
        Command { origin, at_ms: 0, request: StoreRequest::unnumbered(CommandBody::Txn(txn)) }.encode()
    }

    fn apply(&mut self, command: &[u8]) {
        self.index += 1;
        self.machine.apply(self.index, command).expect("the command is valid");
    }
}

/// What all watchers have received, and a notification for the caller that waits for it.
#[derive(Default)]
struct Received {
    events: Cell<usize>,
    due: Cell<usize>,
    all: Notify,
}

async fn follow(mut watch: StoreWatch, received: Rc<Received>) {
    loop {
        let batch = watch.next().await.expect("no watcher falls out of the history");
        received.events.set(received.events.get() + batch.events.len());
        if received.events.get() >= received.due.get() {
            received.all.notify_one();
        }
    }
}

fn median(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort();
    (times[times.len() / 2], times[times.len() * 99 / 100])
}

/// Opens watches on some prefixes, writes, and measures until all watchers with matching events have them.
async fn measure(name: &str, prefix_of: impl Fn(usize) -> String, keys: usize) {
    let mut bench = Bench { machine: StoreMachine::new(), index: 0 };
    let watches = StoreWatches::new(bench.machine.shared());
    let received = Rc::new(Received::default());
    let mut matching = 0;
    for number in 0..WATCHERS {
        let prefix = prefix_of(number);
        matching += usize::from("k/hot/".starts_with(&prefix));
        let watch = watches.open(Filter::Prefix(prefix), Revision::ZERO).expect("the limit is not reached");
        tokio::task::spawn_local(follow(watch, Rc::clone(&received)));
    }
    tokio::task::yield_now().await;
    let command = bench.command("k/hot/", keys);
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        bench.apply(&command);
        received.events.set(0);
        received.due.set(matching * keys);
        let start = Instant::now();
        bench.machine.batch_applied(bench.index);
        received.all.notified().await;
        // Watchers without matching events read the history too.
        tokio::task::yield_now().await;
        times.push(start.elapsed());
    }
    let (middle, late) = median(times);
    let each = middle.as_nanos() / (WATCHERS * keys) as u128;
    println!("{name:<56} p50 {middle:>10.1?}  p99 {late:>10.1?}  {each:>6} ns an event and watcher");
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let local = tokio::task::LocalSet::new();
    println!("{WATCHERS} watchers, {ROUNDS} rounds, values of 100 bytes, one thread: its time is CPU time");
    local.block_on(&runtime, async {
        measure("one event, all match", |_| "k/hot/".to_owned(), 1).await;
    });
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async {
        measure("64 events of one revision, all match", |_| "k/hot/".to_owned(), 64).await;
    });
    let local = tokio::task::LocalSet::new();
    let one = |number| if number == 0 { "k/hot/".to_owned() } else { format!("k/cold/{number}/") };
    local.block_on(&runtime, async {
        measure("one event, one of them matches", one, 1).await;
    });
}
