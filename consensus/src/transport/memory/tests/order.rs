//! Messages keep their order on a lane, and the same seed gives the same deliveries.

use std::fmt::Write;

use super::*;

/// A trace of all deliveries and results, with all random faults enabled.
fn trace(seed: u64) -> String {
    SimRuntime::with_seed(1).block_on(async {
        let network = MemoryNetwork::<SimRuntime>::new(seed);
        network.set_paths(PathProperties {
            delay: DELAY,
            jitter: 5 * DELAY,
            lost_per_million: 50_000,
            duplicated_per_million: 50_000,
            bytes_per_ms: None,
        });
        let ends = [A, B, C].map(|peer| network.join(peer));
        let log = Arc::new(Mutex::new(String::new()));
        for end in ends.clone() {
            let log = Arc::clone(&log);
            drop(SimRuntime::spawn(async move {
                while let Some(InboundMessage { from, lane, message, reply, .. }) = end.accept().await {
                    let now = SimInstant::now().elapsed_since_start().as_nanos();
                    writeln!(log.lock(), "{now} {} {} {lane:?} {message:?}", from.0, end.local_peer().0).unwrap();
                    reply.send(message);
                }
            }));
        }
        let mut calls = Vec::new();
        for number in 0..300_usize {
            let (from, to) = (ends[number % 3].clone(), ends[(number + 1 + number % 2) % 3].local_peer());
            let message = Bytes::from(number.to_string());
            calls.push(SimRuntime::spawn(async move { from.call(to, Lane::ALL[number % 4], message, SECOND).await }));
            if number == 150 {
                network.suspend(B);
            }
            if number % 10 == 0 {
                SimRuntime::sleep(DELAY).await;
            }
        }
        network.clear_faults();
        for call in calls {
            let result = call.await.unwrap();
            writeln!(log.lock(), "{result:?}").unwrap();
        }
        std::mem::take(&mut *log.lock())
    })
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..20 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    assert_ne!(trace(1), trace(2));
}

#[test]
fn messages_overtake_each_other_only_across_lanes() {
    simulate(async |network| {
        network.set_paths(PathProperties { jitter: 20 * DELAY, ..path(DELAY) });
        let (a, b) = (network.join(A), network.join(B));
        for number in 0..400_usize {
            let a = a.clone();
            let message = Bytes::from(number.to_string());
            drop(SimRuntime::spawn(async move { a.call(B, Lane::ALL[number % 4], message, SECOND).await }));
        }
        let mut come = Vec::new();
        while let Ok(Some(incoming)) = SimRuntime::timeout(SECOND, b.accept()).await {
            let number = std::str::from_utf8(&incoming.message).unwrap().parse::<usize>().unwrap();
            come.push((number, incoming.lane, SimInstant::now()));
        }
        assert_eq!(come.len(), 400);
        for lane in Lane::ALL {
            let numbers = come.iter().filter(|(_, of, _)| *of == lane).map(|(number, ..)| number);
            assert!(numbers.is_sorted(), "{lane:?} is out of order");
        }
        // Compare arrival times. The order of acceptance says nothing, because urgent lanes are accepted first.
        come.sort_by_key(|(number, ..)| *number);
        assert!(!come.iter().map(|(.., at)| *at).is_sorted(), "no lane has overtaken another");
    });
}
