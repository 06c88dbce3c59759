//! The transport suite on two runtimes, and each fault on a virtual clock.

use crate::testing::{SimInstant, SimRuntime};
use crate::transport::CALLS_IN_FLIGHT_MAX;
use std::collections::BTreeMap;

use openraft_rt_tokio::TokioRuntime;

use super::*;
use crate::transport::suite::bench::TestNetwork;
use crate::transport::suite::test_all;

mod order;

impl<R: AsyncRuntime> TestNetwork<MemoryTransport<R>> for MemoryNetwork<R> {
    async fn join(&self, peer: PeerId) -> MemoryTransport<R> {
        Self::join(self, peer)
    }

    fn cut(&self, from: PeerId, to: PeerId) {
        Self::cut(self, from, to);
    }

    fn heal(&self, from: PeerId, to: PeerId) {
        Self::heal(self, from, to);
    }
}

const A: PeerId = PeerId(1);
const B: PeerId = PeerId(2);
const C: PeerId = PeerId(3);
const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_millis(10);

fn path(delay: Duration) -> PathProperties {
    PathProperties { delay, ..PathProperties::default() }
}

/// Runs the whole suite with this delay and jitter, in milliseconds.
async fn whole_suite<R: AsyncRuntime>(delay: u64, jitter: u64) {
    let network = MemoryNetwork::<R>::new(1);
    let [delay, jitter] = [delay, jitter].map(Duration::from_millis);
    network.set_paths(PathProperties { delay, jitter, ..PathProperties::default() });
    test_all::<R, _, _>(&network).await;
}

#[test]
fn the_suite_passes_on_tokio() {
    TokioRuntime::new(2).block_on(whole_suite::<TokioRuntime>(0, 0));
}

#[test]
fn the_suite_passes_on_tokio_with_delay() {
    TokioRuntime::new(2).block_on(whole_suite::<TokioRuntime>(1, 5));
}

#[test]
fn the_suite_passes_in_a_simulation() {
    for (delay, jitter) in [(0, 0), (1, 0), (1, 5), (20, 20)] {
        SimRuntime::with_seed(1).block_on(whole_suite::<SimRuntime>(delay, jitter));
    }
}

/// Runs a test on the virtual clock.
fn simulate<O>(body: impl AsyncFnOnce(MemoryNetwork<SimRuntime>) -> O) -> O {
    SimRuntime::with_seed(1).block_on(async { body(MemoryNetwork::new(7)).await })
}

fn echo(end: &MemoryTransport<SimRuntime>) {
    let end = end.clone();
    drop(SimRuntime::spawn(async move {
        while let Some(InboundMessage { message, reply, .. }) = end.accept().await {
            reply.send(message);
        }
    }));
}

async fn ask(from: &MemoryTransport<SimRuntime>, to: PeerId) -> Result<Bytes, TransportError> {
    from.call(to, Lane::Control, Bytes::from_static(b"?"), SECOND).await
}

const SILENCE: Result<Bytes, TransportError> = Err(TransportError::Timeout(B, SECOND));
const GONE: Result<Bytes, TransportError> = Err(TransportError::Unreachable(B));

#[test]
fn each_direction_has_its_own_delay() {
    simulate(async |network| {
        let (a, b) = (network.join(A), network.join(B));
        echo(&b);
        network.set_paths(path(DELAY));
        network.set_path(B, A, Some(path(3 * DELAY)));
        let before = SimInstant::now();
        ask(&a, B).await.unwrap();
        assert_eq!(before.elapsed(), 4 * DELAY);
        network.set_path(B, A, None);
        let before = SimInstant::now();
        ask(&a, B).await.unwrap();
        assert_eq!(before.elapsed(), 2 * DELAY);
    });
}

#[test]
fn an_unplugged_peer_times_out_and_a_crashed_one_is_unreachable() {
    simulate(async |network| {
        network.set_paths(path(DELAY));
        let (a, b) = (network.join(A), network.join(B));
        echo(&b);
        network.unplug(B);
        assert_eq!(ask(&a, B).await, SILENCE);
        network.crash(B);
        assert_eq!(ask(&a, B).await, SILENCE, "an unplugged peer cannot be known to be gone");
        network.replug(B);
        let before = SimInstant::now();
        assert_eq!(ask(&a, B).await, GONE);
        assert_eq!(before.elapsed(), 2 * DELAY, "a round trip");
        network.cut(B, A);
        assert_eq!(ask(&a, B).await, SILENCE, "the answer is cut off");
        network.heal(B, A);
        echo(&network.join(B));
        assert!(ask(&a, B).await.is_ok());
        assert_eq!(b.accept().await.map(|_| ()), None, "the old transport stays closed");
        assert_eq!(ask(&b, A).await, Err(TransportError::Closed));
    });
}

#[test]
fn a_crash_fails_calls_that_wait_for_the_peer() {
    simulate(async |network| {
        network.set_paths(path(DELAY));
        let (a, b) = (network.join(A), network.join(B));
        let caller = a.clone();
        let call = SimRuntime::spawn(async move { ask(&caller, B).await });
        let incoming = b.accept().await.unwrap();
        let before = SimInstant::now();
        network.crash(B);
        assert_eq!(call.await.unwrap(), GONE);
        assert_eq!(before.elapsed(), DELAY);
        incoming.reply.send(Bytes::new());
        assert_eq!(network.counts(Lane::Control).sent, 2, "a crashed peer sends nothing");
    });
}

#[test]
fn a_partition_keeps_its_groups_apart() {
    simulate(async |network| {
        let ends = [A, B, C, PeerId(4), PeerId(5)].map(|peer| network.join(peer));
        ends.iter().for_each(echo);
        network.partition(&[&[A, B], &[C]]);
        let mut reached = BTreeMap::new();
        for from in &ends {
            for to in &ends {
                reached.insert((from.local_peer().0, to.local_peer().0), ask(from, to.local_peer()).await.is_ok());
            }
        }
        let group = |peer: u128| [0, 1, 1, 2, 3, 3][peer as usize];
        for ((from, to), reached) in reached {
            assert_eq!(reached, group(from) == group(to), "{from} to {to}");
        }
        network.partition(&[]);
        assert!(ask(&ends[0], C).await.is_ok());
    });
}

#[test]
fn a_cut_loses_messages_in_transit() {
    simulate(async |network| {
        network.set_paths(path(10 * DELAY));
        let (a, b) = (network.join(A), network.join(B));
        echo(&b);
        let caller = a.clone();
        let call = SimRuntime::spawn(async move { ask(&caller, B).await });
        SimRuntime::sleep(DELAY).await;
        network.cut(A, B);
        network.heal(A, B);
        assert_eq!(call.await.unwrap(), SILENCE);
        assert_eq!(network.counts(Lane::Control), LaneCounts { sent: 1, bytes: 1, lost: 1, ..LaneCounts::default() });
        assert!(ask(&a, B).await.is_ok());
    });
}

#[test]
fn a_suspended_peer_continues_where_it_was() {
    simulate(async |network| {
        network.set_paths(path(DELAY));
        let (a, b) = (network.join(A), network.join(B));
        echo(&b);
        network.suspend(B);
        let (caller, suspended) = (a.clone(), b.clone());
        let to_it = SimRuntime::spawn(async move { ask(&caller, B).await });
        let of_it = SimRuntime::spawn(async move { ask(&suspended, A).await });
        SimRuntime::sleep(SECOND / 2).await;
        assert_eq!(network.counts(Lane::Control).delivered, 0);
        network.resume(B);
        a.accept().await.unwrap().reply.send(Bytes::new());
        assert!(to_it.await.unwrap().is_ok() && of_it.await.unwrap().is_ok());
        network.suspend(B);
        assert_eq!(ask(&a, B).await, SILENCE);
        network.clear_faults();
        assert!(ask(&a, B).await.is_ok());
    });
}

/// Messages that were queued before a suspension wake all accepting tasks after it.
#[test]
fn resuming_a_peer_wakes_all_accepting_tasks() {
    simulate(async |network| {
        let (a, b) = (network.join(A), network.join(B));
        for lane in [Lane::Control, Lane::Snapshot] {
            let a = a.clone();
            drop(SimRuntime::spawn(async move { a.call(B, lane, Bytes::new(), SECOND).await }));
        }
        SimRuntime::sleep(DELAY).await;
        network.suspend(B);
        let accepting = [&b, &b].map(|end| {
            let end = end.clone();
            SimRuntime::spawn(async move { SimRuntime::timeout(SECOND, end.accept()).await.is_ok() })
        });
        SimRuntime::sleep(DELAY).await;
        network.resume(B);
        for accepting in accepting {
            assert!(accepting.await.unwrap(), "not woken");
        }
    });
}

#[test]
fn dropped_calls_leave_no_state() {
    simulate(async |network| {
        let (a, _b) = (network.join(A), network.join(B));
        for _ in 0..10 {
            assert_eq!(ask(&a, B).await, SILENCE);
        }
        let again = a.call(B, Lane::Client, Bytes::new(), SECOND);
        drop(SimRuntime::timeout(DELAY, again).await);
        assert!(network.shared.lock().waiting(A).is_empty());
    });
}

#[test]
fn loss_and_duplication_follow_the_configured_rates() {
    simulate(async |network| {
        let (a, b) = (network.join(A), network.join(B));
        network.set_path(A, B, Some(PathProperties { lost_per_million: 100_000, ..path(DELAY) }));
        let mut lost = 0;
        echo(&b);
        for _ in 0..1000 {
            lost += usize::from(ask(&a, B).await.is_err());
        }
        assert!((70..130).contains(&lost), "{lost} of 1000 lost, expected about 100");
        assert_eq!(network.counts(Lane::Control).lost, lost as u64);
        network.set_path(A, B, Some(PathProperties { duplicated_per_million: 200_000, ..path(DELAY) }));
        for _ in 0..1000 {
            assert_eq!(ask(&a, B).await.unwrap(), b"?"[..], "one answer each");
        }
        let LaneCounts { duplicated: doubled, sent, .. } = network.counts(Lane::Control);
        assert!((150..250).contains(&doubled), "{doubled} of 1000 duplicated, expected about 200");
        // The duplicate of the last request may be answered later.
        let answers = 1000 - lost as u64 + 1000 + doubled;
        assert!((2000 + answers - 1..=2000 + answers).contains(&sent), "{sent} sent");
        network.clear_faults();
        assert_eq!(network.shared.lock().paths.get(A, B), path(DELAY), "delay stays");
    });
}

#[test]
fn waiting_messages_are_limited_by_lane() {
    simulate(async |network| {
        let b = network.join(B);
        let senders: Vec<_> = (10..30).map(|peer| network.join(PeerId(peer))).collect();
        for sender in &senders {
            for _ in 0..CALLS_IN_FLIGHT_MAX {
                let sender = sender.clone();
                drop(SimRuntime::spawn(async move { sender.call(B, Lane::Append, Bytes::new(), SECOND).await }));
            }
        }
        let urgent = senders[0].clone();
        drop(SimRuntime::spawn(async move { ask(&urgent, B).await }));
        SimRuntime::sleep(2 * SECOND).await;
        let LaneCounts { sent, delivered, lost, .. } = network.counts(Lane::Append);
        assert_eq!((sent, delivered, lost), (20 * 256, 4096, 1024));
        assert_eq!(b.accept().await.unwrap().lane, Lane::Control, "the most urgent lane comes first");
        assert_eq!(b.accept().await.unwrap().lane, Lane::Append);
    });
}

#[test]
fn a_dropped_network_ends_its_task() {
    let mut runtime = SimRuntime::with_seed(1);
    let wake = runtime.block_on(async {
        let network = MemoryNetwork::<SimRuntime>::new(1);
        let a = network.join(A);
        network.set_paths(path(SECOND));
        drop(SimRuntime::spawn(async move { ask(&a, B).await }));
        SimRuntime::sleep(DELAY).await;
        let wake = Arc::downgrade(&network.shared.wake);
        drop(network);
        SimRuntime::sleep(10 * SECOND).await;
        wake
    });
    assert!(wake.upgrade().is_none(), "the task has ended");
}
