//! Random operations on a service: with kills, and for a long time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mgmt_testkit::random::{Random};

use super::helpers::{host, http, metrics_address};

/// The limit replaces the detection of fights, which would delay repairs.
fn graph(version: usize) -> String {
    format!(
        "meta: {{limit: 1000, burst: 1000}}\nresources:\n  file:\n  - {{for: n in range(8), path: 'f{{{{ n }}}}', content: 'v{version}'}}"
    )
}

#[test]
fn kills_amid_200_operations_lose_no_pause_and_break_no_history() {
    let (host, mut random) = (host(&graph(0)), Random::new(17));
    let (mut agent, mut version, mut by_hand, mut pauses) = (host.service(), 0, BTreeMap::new(), 0);
    for step in 0..200 {
        let name = format!("f{}", random.below(8));
        match random.pick(&["pause", "resume", "drift", "drift", "graph"]) {
            "pause" => {
                pauses += 1;
                while host.ok(&format!("pause {name}")).contains("still running") {
                    pauses += 1;
                }
                host.replace(&name, &step.to_string());
                by_hand.insert(name, step.to_string());
            }
            "resume" if by_hand.remove(&name).is_some() => drop(host.ok(&format!("resume {name}"))),
            "drift" if !by_hand.contains_key(&name) => host.replace(&name, "drift"),
            _ => {
                version += 1;
                host.replace("graph.yaml", &graph(version));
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
fn memory_and_descriptors_stay_flat() {
    let length = Duration::from_secs(std::env::var("MGMT_SOAK_SECONDS").map_or(12, |seconds| seconds.parse().unwrap()));
    let host = host(&graph(0));
    host.write("agent.yaml", "metrics: {listen: 0}");
    let (agent, mut round) = (host.service(), 0);
    let address = metrics_address(&agent);
    let mut work_for = |time: Duration| {
        let (start, mut lowest) = (Instant::now(), [u64::MAX; 2]);
        while start.elapsed() < time {
            round += 1;
            host.ok("pause f0");
            host.replace("graph.yaml", &graph(round));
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
    let quarters = [(); 4].map(|()| work_for(length / 4));
    // The 4,096 events that an agent remembers take 2 MiB.
    assert!(quarters[3][0] < quarters[1][0] + 3072 && quarters[3][1] <= quarters[1][1] + 3, "{quarters:?}");
}
