//! Random operations on a service: with kills, and for a long time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mgmt_testkit::is_slow_run;
use mgmt_testkit::random::Random;

use super::helpers::{http, metrics_address};
use crate::site::site;

/// The limit replaces the detection of fights, which would delay repairs.
fn graph(version: usize) -> String {
    format!(
        "meta: {{limit: 1000, burst: 1000}}\nresources:\n  file:\n  - {{for: n in range(8), path: 'f{{{{ n }}}}', content: 'v{version}'}}"
    )
}

#[test]
#[ignore = "slow: .ci/run"]
fn kills_amid_200_operations_lose_no_pause_and_break_no_history() {
    let (host, mut random) = (site(&graph(0)), Random::new(17));
    let (mut agent, mut version, mut by_hand, mut pauses) = (host.service(), 0, BTreeMap::new(), 0);
    for step in 0..200 {
        let name = format!("f{}", random.below(8));
        match random.pick(&["pause", "resume", "drift", "drift", "graph"]) {
            "pause" => {
                pauses += 1;
                while host.ok(&format!("pause {name}")).contains("still running") {
                    pauses += 1;
                }
                host.replace(&name, step.to_string());
                by_hand.insert(name, step.to_string());
            }
            "resume" if by_hand.remove(&name).is_some() => drop(host.ok(&format!("resume {name}"))),
            "drift" if !by_hand.contains_key(&name) => drop(host.replace(&name, "drift")),
            _ => {
                version += 1;
                host.replace("graph.yaml", graph(version));
            }
        }
        if random.chance(15) {
            drop(agent);
            agent = host.agent("agent --config . --graph graph.yaml --hostname h".split(' '));
        }
        by_hand.iter().for_each(|(name, text)| assert_eq!(host.read(name), *text, "step {step}"));
    }
    drop(agent);
    let _agent = host.service();
    for name in (0..8).map(|number| format!("f{number}")) {
        assert_eq!(host.read(&name), by_hand.remove(&name).unwrap_or(format!("v{version}")));
    }
    host.ok("audit verify");
    assert_eq!(host.ok("events --since 1h").matches(": paused by").count(), pauses);
}

/// `MGMT_SOAK_SECONDS=3600` makes it the test of an hour.
#[test]
#[ignore = "slow: .ci/run"]
fn memory_and_descriptors_stay_flat() {
    let seconds = std::env::var("MGMT_SOAK_SECONDS").map_or(0, |seconds| seconds.parse().unwrap());
    let rounds_min = if is_slow_run() { 100 } else { 6 };
    let host = site(&graph(0));
    host.write("agent.yaml", "metrics: {listen: 0}");
    let (agent, mut round) = (host.service(), 0);
    let address = metrics_address(&agent);
    let mut work_a_quarter = || {
        let (start, last_round, mut lowest) = (Instant::now(), round + rounds_min, [u64::MAX; 2]);
        while round < last_round || start.elapsed() < Duration::from_secs(seconds) / 4 {
            round += 1;
            host.ok("pause f0");
            host.replace("graph.yaml", graph(round));
            host.wait_for_file("f1", &format!("v{round}"));
            host.replace("f1", "drift");
            host.ok("resume");
            host.wait_until_idle();
            let text = http(&address, "GET /metrics", "");
            let figure = |name| text.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse::<u64>().unwrap();
            lowest = [figure("process_resident_memory_bytes ") >> 10, figure("process_open_fds ").min(lowest[1])];
        }
        println!("after {round} rounds: {} KiB, {} descriptors", lowest[0], lowest[1]);
        lowest
    };
    let quarters = [(); 4].map(|()| work_a_quarter());
    // The 4,096 events that an agent remembers take 2 MiB.
    assert!(quarters[3][0] < quarters[1][0] + 3072 && quarters[3][1] <= quarters[1][1] + 3, "{quarters:?}");
}
