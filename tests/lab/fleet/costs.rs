//! A fleet that works: its costs at two sizes, which are printed and not checked, and the verbs on all of its hosts.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use crate::exchange_many_hosts::{cpu, memory_kib};
use crate::fleet::hosts::{ADMINS, Fleet, full_size};
use crate::fleet::watchers::FleetWatchers;
use crate::mesh_support::pause_for;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;

/// The processor time that some work takes: of the leader, of all other feeders, and of the average agent.
fn cpu_during(fleet: &Fleet, work: impl FnOnce()) -> ([f64; 3], f64) {
    let leader = fleet.named_by(1, "/leader").unwrap();
    let read = || {
        let all: Vec<_> = fleet.all().map(|host| cpu(fleet.host(host).pid()).as_secs_f64()).collect();
        let (admins, agents) = all.split_at(ADMINS);
        [
            admins[leader - 1],
            admins.iter().sum::<f64>() - admins[leader - 1],
            agents.iter().sum::<f64>() / agents.len() as f64,
        ]
    };
    let (before, start) = (read(), Instant::now());
    work();
    let (seconds, after) = (start.elapsed().as_secs_f64(), read());
    ([0, 1, 2].map(|part| after[part] - before[part]), seconds)
}

fn percentiles(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    format!(
        "median {:.1?}, p99 {:.1?} of {}",
        times[times.len() / 2],
        times[(times.len() * 99).div_ceil(100) - 1],
        times.len()
    )
}

fn private_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1).unwrap().parse().unwrap()
}

fn measure(fleet: &Fleet) {
    let (rest, writes) =
        if full_size().is_some() { (Duration::from_secs(30), 100) } else { (Duration::from_secs(1), 5) };
    let say = |text: String| print_result(&format!("{} agents: {text}", fleet.agents().count()));
    pause_for(rest);
    let (idle, seconds) = cpu_during(fleet, || pause_for(2 * rest));
    let idle = idle.map(|time| time / seconds);
    say(format!(
        "idle, % of a core of the leader, the 4 other feeders, an agent: {:.3?}",
        idle.map(|share| share * 100.0)
    ));
    let (agent, feeders) =
        (fleet.host(fleet.hosts).pid(), (2..=ADMINS).map(|host| private_kib(fleet.host(host).pid())).sum::<u64>());
    say(format!(
        "an agent has {} KiB resident, {} of them its own; the 4 feeders {feeders} KiB of their own",
        memory_kib(agent),
        private_kib(agent)
    ));
    let per_write = |(busy, seconds): ([f64; 3], f64), writes: u32| {
        [0, 1, 2].map(|part| (busy[part] - idle[part] * seconds) * 1e6 / f64::from(writes))
    };
    let mut writer = FleetWatchers::start(fleet, []);
    let single = cpu_during(fleet, || {
        (0..writes).for_each(|_| {
            writer.write();
            pause_for(Duration::from_millis(200));
        })
    });
    say(format!("a single write, µs of the same three: {:.0?}", per_write(single, writes)));
    let stream = cpu_during(fleet, || (0..20 * writes).for_each(|_| writer.write()));
    say(format!(
        "one write after the other, {:.0} a second, µs: {:.0?}",
        f64::from(20 * writes) / stream.1,
        per_write(stream, 20 * writes)
    ));
    fleet.agents().for_each(|host| drop(fleet.run(host, &["kv", "get", "--latest", "lab/tick"])));
    let mut watchers = FleetWatchers::start(fleet, fleet.agents());
    let times = (0..writes).map(|_| {
        pause_for(Duration::from_millis(100));
        watchers.write();
        watchers.longest_delay()
    });
    say(format!("from a write to the last watch: {}", percentiles(times.collect())));
    drop(watchers);
    let changes = || fleet.agents().map(|host| fleet.status(host)["changes"].as_u64().unwrap()).sum::<u64>();
    let (before, mut times) = (changes(), Vec::new());
    let files = cpu_during(fleet, || {
        for number in 0..writes.min(20) {
            times.push(fleet.change_all(fleet.all(), &format!("{} {number}", fleet.hosts)));
            pause_for(rest / 15);
        }
    });
    let wanted = before + (times.len() * fleet.agents().count()) as u64;
    fleet.wait_for_each([1], "a change runs one resource on each host", |_| changes() == wanted);
    say(format!(
        "from the edit of an export to the last file: {}; µs: {:.0?}",
        percentiles(times),
        per_write(files, writes.min(20))
    ));
}

/// The verbs that cover all hosts, on a master and on an agent.
fn check_verbs(fleet: &Fleet) {
    for host in [1, fleet.hosts] {
        let took = fleet.wait_for_each([host], "all answer", |host| {
            fleet.count(host, ("status", "peers"), |row| row["answered"] == true) == fleet.hosts
        });
        print_result(&format!("status of {} hosts on p{host}: {took:.2?}", fleet.hosts));
        assert_eq!(
            fleet.count(host, ("members", "members"), |row| row["attached"] == true && row["role"] == "learner"),
            fleet.agents().count()
        );
        assert!(fleet.run(host, &["doctor"]).contains(&format!("all {} are up", fleet.hosts)));
        let backup = fleet.mesh.scratch.path(&format!("backup{host}")).display().to_string();
        fleet.run(host, &["snapshot", "save", &backup]);
        assert_eq!(fleet.host(host).recipe.run_plain_command(["snapshot", "inspect", &backup]).code, 0);
        let output = fleet.mesh.scratch.path(&format!("events{host}"));
        let hosts_in = |lines: &str| {
            let events = lines
                .lines()
                .flat_map(serde_json::from_str::<serde_json::Value>)
                .filter(|event| event["resource"].is_string());
            events.map(|event| event["host"].to_string()).collect::<BTreeSet<_>>().len()
        };
        assert_eq!(hosts_in(&fleet.run(host, &["events", "--json", "--last", "4000"])), fleet.hosts);
        let _follower = fleet.spawn(
            host,
            [&["events"], &["--json", "--follow", "--last", "1"]],
            fs::File::create(&output).unwrap(),
        );
        fleet.wait_for_each([host], "it follows", |_| output.metadata().unwrap().len() > 0);
        fleet.change_all(fleet.all(), &format!("for p{host}"));
        fleet.wait_for_each([host], "it shows new events of all", |_| {
            hosts_in(&fs::read_to_string(&output).unwrap()) == fleet.hosts
        });
    }
    let refused = fleet.host(fleet.hosts).recipe.run_command(["kv", "put", "other/key", "x"]);
    assert_eq!(refused.code, 77, "an agent must not have the rights of its feeder: {refused:?}");
}

/// A batch run with a semaphore waits for an attached host that does not answer, and then ends.
fn check_batch_run(fleet: &Fleet) {
    let recipe = fleet.new_recipe(fleet.hosts + 1).with_args(&["--mesh-converged", "--converged-timeout=1"]);
    let marker = fleet.mesh.scratch.path("ran");
    let exec = format!("{{name: one, cmd: 'touch {}', meta: {{sema: ['cluster/one:1']}}}}", marker.display());
    fs::write(&recipe.args[0], format!("resources:\n  exec:\n  - {exec}\n")).unwrap();
    fleet.host(fleet.hosts).signal(rustix::process::Signal::STOP);
    let mut batch = recipe.start();
    fleet.wait_for_each([1], "the batch run names the silent host", |_| {
        batch.log().contains(&format!("p{} does not answer", fleet.hosts))
    });
    fleet.host(fleet.hosts).signal(rustix::process::Signal::CONT);
    assert_eq!((batch.wait_for_exit(), marker.exists()), (0, true), "{}", batch.log_tail());
}

#[test]
fn hosts_join_with_one_token_and_all_verbs_cover_them() {
    needs!(NETWORK_NEEDS);
    let agents = full_size().unwrap_or(40);
    let mut fleet = Fleet::new(agents + 1, None);
    for more in [agents / 10, agents - agents / 10] {
        let took = fleet.grow(more);
        print_result(&format!("{more} more agents have joined and have their files after {took:.1?}"));
        fleet.wait_until_up(3);
        measure(&fleet);
    }
    check_verbs(&fleet);
    check_batch_run(&fleet);
}
