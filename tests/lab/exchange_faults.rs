//! Exports and collects while networks, hosts and masters fail. No file is removed, no resource runs without need, and
//! all hosts converge in the end. All directories are purged, so any export that is lost from view would show.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};
use rustix::process::Signal;

use crate::exchange::{ExchangeHosts, FILES_PER_HOST, assert_never_removed, export_name};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements;
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::test_mesh::{expect_success, format_times};

/// The pause between two changes. The exporter repairs its own copy too, and more than 20 repairs in 10 seconds would
/// be contested, which is not tested here.
const CHANGE_DELAY: Duration = Duration::from_millis(120);
const OBSERVATION_TIME: Duration = Duration::from_secs(2);

fn number(host: &str) -> usize {
    host[1..].parse().unwrap()
}

/// The files of all exports on all hosts.
fn all_files(exchange: &ExchangeHosts) -> Vec<PathBuf> {
    let hosts: Vec<usize> = exchange.graphs.keys().copied().collect();
    let wanted = exchange.wanted(&hosts);
    let of = |host: &usize| wanted.keys().map(|name| exchange.directory(*host).join(name)).collect::<Vec<_>>();
    hosts.iter().flat_map(of).collect()
}

/// The number of changes that each host has made.
fn changes(exchange: &ExchangeHosts) -> BTreeMap<usize, u64> {
    exchange.graphs.keys().map(|host| (*host, exchange.status_number(*host, "/changes"))).collect()
}

#[track_caller]
fn no_failures(exchange: &mut ExchangeHosts) {
    for host in exchange.graphs.keys().copied().collect::<Vec<_>>() {
        assert_eq!(exchange.status_number(host, "/failures"), 0, "{}", exchange.peer(host).log_tail());
    }
}

#[test]
fn changes_on_both_sides_of_a_partition_are_merged() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut exchange = ExchangeHosts::started(5, 5);
    let before = changes(&exchange);
    let first = exchange.wanted(&[1, 2, 3, 4, 5]);
    let leader = number(&exchange.field.leader());
    let others = exchange.field.network().others(&[leader]);
    let (few, many) = ([leader, others[0]], others[1..].to_vec());
    let files = all_files(&exchange);
    assert_never_removed(&files, || {
        exchange.field.network().partition(&[&few, &many]);
        for host in 1..=5 {
            exchange.export(host, 1, "changed while apart\n");
        }
        // Hosts with a quorum get each other's changes. Of all others a host keeps the last known exports.
        for host in 1..=5 {
            let mut wanted = first.clone();
            let known = if many.contains(&host) { many.clone() } else { vec![host] };
            for exporter in known {
                wanted.insert(export_name(exporter, 1), "changed while apart\n".to_owned());
            }
            let there = wait_within(WAIT_MAX, || exchange.files(host) == wanted);
            assert!(there.is_some(), "p{host}: {:#?}\n{}", exchange.files(host), exchange.field.peers.describe());
        }
        for host in few {
            let pending = || exchange.status(host).is_some_and(|status| status["exchange"]["publishing"] == "pending");
            assert!(wait_within(WAIT_MAX, pending).is_some(), "p{host} does not report pending exports");
        }
        exchange.field.network().heal();
        let took = exchange.wait_for_all_files("all changes are everywhere");
        requirements::print_result(&format!(
            "partition of five healed: all copies are right after {:.2} s",
            took.as_secs_f64()
        ));
    });
    for (host, after) in changes(&exchange) {
        assert_eq!(after - before[&host], 5, "p{host} must apply one change for each of five hosts\n");
    }
    no_failures(&mut exchange);
}

#[test]
fn a_leader_killed_in_the_middle_of_an_exchange_loses_nothing() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut exchange = ExchangeHosts::started(3, 3);
    let files = all_files(&exchange);
    let mut took = Vec::new();
    assert_never_removed(&files, || {
        for round in 0..4 {
            let leader = exchange.field.leader();
            for host in 1..=3 {
                for export in 1..=FILES_PER_HOST {
                    exchange.export(host, export, &format!("{round} of {host}\n"));
                }
                if host == 2 {
                    // Agents read edits after 50 ms, so only some of them do before the leader dies.
                    delay_for(Duration::from_millis(30 + 20 * round));
                    exchange.field.peers.get(&leader).kill();
                }
            }
            let left: Vec<usize> = (1..=3).filter(|host| *host != number(&leader)).collect();
            let dead = number(&leader);
            // The last exports of the dead leader may be missing.
            let start = Instant::now();
            let there = |exchange: &ExchangeHosts| {
                let wanted = exchange.wanted(&left);
                left.iter().all(|host| {
                    let files = exchange.files(*host);
                    wanted.iter().all(|(name, content)| files.get(name) == Some(content))
                        && (1..=FILES_PER_HOST).all(|export| files.contains_key(&export_name(dead, export)))
                })
            };
            assert!(wait_within(WAIT_MAX, || there(&exchange)).is_some(), "{}", exchange.field.peers.describe());
            took.push(start.elapsed());
            exchange.field.peers.get(&leader).restart();
            exchange.wait_for_all_files("the dead leader has caught up");
            exchange.field.peers.wait_until_formed(3, 0);
        }
    });
    requirements::print_result(&format!(
        "leader killed in the middle of changes: copies on the others after {}",
        format_times(&took)
    ));
    no_failures(&mut exchange);
}

#[test]
fn exports_of_a_lost_host_are_removed_on_request() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut exchange = ExchangeHosts::started(4, 3);
    exchange.peer(4).kill();
    exchange.field.peers.0.remove("p4");
    let all: Vec<usize> = vec![1, 2, 3, 4];
    exchange.wait_for_files("its exports stay", &[1, 2, 3], &all);
    let files: Vec<_> =
        all_files(&exchange).into_iter().filter(|file| !file.starts_with(exchange.directory(4))).collect();
    assert_never_removed(&files, || {
        // This also holds for runs that start without the dead host.
        for host in 1..=3 {
            assert_eq!(exchange.peer(host).stop_with(Signal::TERM), 0, "{}", exchange.peer(host).log_tail());
            exchange.peer(host).restart();
        }
        exchange.field.peers.wait_for_members(WAIT_MAX, "three are up", |members| {
            members.members.iter().filter(|member| member.state == "up").count() == 3 && members.leader.is_some()
        });
        // It also holds after the dead host was removed from the mesh.
        expect_success(&exchange.field.admin().run_command(["cluster", "remove", "p4"]));
        exchange.export(1, 1, "after\n");
        exchange.wait_for_files("its exports stay after its removal", &[1, 2, 3], &all);
        delay_for(OBSERVATION_TIME);
    });
    let told = exchange.field.admin().query_json(&["exports"]).expect("it answers");
    let of = |told: &serde_json::Value| {
        let exports = told["exports"].as_array().unwrap();
        exports
            .iter()
            .filter(|export| export["host"] == "p4")
            .map(|export| export["collected"].as_array().unwrap().len())
            .collect::<Vec<_>>()
    };
    assert_eq!(of(&told), [3, 3], "{told:#}");
    let forgotten = exchange.field.admin().run_command(["exports", "--forget", "p4"]);
    expect_success(&forgotten);
    let took = exchange.wait_for_files("the copies are purged", &[1, 2, 3], &[1, 2, 3]);
    requirements::print_result(&format!(
        "exports --forget: the copies are purged after {:.0} ms",
        took.as_secs_f64() * 1e3
    ));
    no_failures_of(&mut exchange, &[1, 2, 3]);
}

#[track_caller]
fn no_failures_of(exchange: &mut ExchangeHosts, hosts: &[usize]) {
    for host in hosts {
        assert_eq!(exchange.status_number(*host, "/failures"), 0, "{}", exchange.peer(*host).log_tail());
    }
}

#[test]
fn a_collector_that_starts_without_a_mesh_removes_nothing() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut exchange = ExchangeHosts::started(3, 3);
    for host in 1..=3 {
        exchange.peer(host).kill();
    }
    let files: Vec<_> = exchange.wanted(&[1, 2, 3]).keys().map(|name| exchange.directory(2).join(name)).collect();
    let memory = exchange.peer(2).recipe.state_dir().join("collected");
    let purges = |exchange: &ExchangeHosts| {
        let status = exchange.status(2);
        status.map(|status| status["exchange"]["purges_waiting"].as_array().map_or(0, Vec::len))
    };
    // With its cache, the host repairs copies as before.
    fs::remove_file(&files[0]).unwrap();
    fs::write(&files[1], "spoilt\n").unwrap();
    exchange.peer(2).restart();
    exchange.wait_for_files("the cached exports are restored", &[2], &[1, 2, 3]);
    assert_never_removed(&files, || delay_for(OBSERVATION_TIME));
    assert_eq!(purges(&exchange), Some(0));
    // Without the cache, the exports of others are unknown. That must not count as "no exports".
    exchange.peer(2).kill();
    fs::remove_file(&memory).unwrap();
    let stray = exchange.directory(2).join("stray");
    fs::write(&stray, "nobody's").unwrap();
    assert_never_removed(&files, || {
        exchange.peer(2).restart();
        assert!(wait_within(WAIT_MAX, || purges(&exchange) == Some(1)).is_some(), "{:#?}", exchange.status(2));
        delay_for(OBSERVATION_TIME);
    });
    assert!(stray.exists(), "it purges although the exports are unknown");
    // With one more host there is a quorum. The exports are known then, and the purge runs.
    let start = Instant::now();
    assert_never_removed(&files, || {
        exchange.peer(3).restart();
        exchange.wait_for_files("it purges again", &[2, 3], &[1, 2, 3]);
    });
    requirements::print_result(&format!(
        "a quorum is back: the purge that waited is done after {:.2} s",
        start.elapsed().as_secs_f64()
    ));
    exchange.peer(1).restart();
    exchange.wait_for_all_files("all are back");
    no_failures(&mut exchange);
}

#[test]
fn changes_of_masters_do_not_disturb_exports() {
    needs!(MEDIUM, NETWORK_NEEDS);
    let mut exchange = ExchangeHosts::new(5).purge();
    let sources: Vec<PathBuf> = (1..=5).map(|host| exchange.field.scratch.path(&format!("source{host}"))).collect();
    for (host, source) in (1..=5).zip(&sources) {
        fs::write(source, "first\n").unwrap();
        let export = format!("state: exists, source: {}", source.display());
        exchange.graphs.get_mut(&host).unwrap().exports.insert(export_name(host, 1), export);
        exchange.write(host);
    }
    (1..=5).for_each(|host| exchange.start(host, &[]));
    exchange.field.peers.wait_until_formed(5, 0);
    exchange.wait_for_all_files("everything is exchanged");
    let before = changes(&exchange);
    let files = all_files(&exchange);
    let directories: Vec<PathBuf> = (1..=5).map(|host| exchange.directory(host)).collect();
    let stop = AtomicBool::new(false);
    // Changes one export after another, each when the one before it has arrived everywhere.
    let change = || {
        let mut took = Vec::new();
        for number in 0.. {
            if stop.load(Ordering::Acquire) {
                break;
            }
            let host = number % 5 + 1;
            let (source, content) = (&sources[host - 1], format!("change {number}\n"));
            let new = source.with_extension("new");
            fs::write(&new, &content).unwrap();
            let start = Instant::now();
            fs::rename(&new, source).unwrap();
            let copies: Vec<PathBuf> = directories.iter().map(|it| it.join(export_name(host, 1))).collect();
            let there = || copies.iter().all(|copy| fs::read_to_string(copy).is_ok_and(|is| is == content));
            while !there() {
                assert!(start.elapsed() < WAIT_MAX, "change {number} of p{host} is missing on some hosts");
                delay_for(Duration::from_millis(1));
            }
            took.push(start.elapsed());
            delay_for(CHANGE_DELAY);
        }
        took
    };
    let took = assert_never_removed(&files, || {
        std::thread::scope(|scope| {
            let changing = scope.spawn(change);
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                for size in [3, 1, 3, 5] {
                    let admin = exchange.field.admin();
                    expect_success(&admin.run_command(["cluster", "size", &size.to_string()]));
                    exchange.field.peers.wait_until_formed(size, 5 - size);
                    let members = exchange.field.peers.members();
                    let leads = members.leader.clone();
                    if let Some(other) = members.masters().into_iter().find(|host| Some(*host) != leads.as_deref()) {
                        // Exit code 75 means that the next leader has not answered yet.
                        let done =
                            wait_within(WAIT_MAX, || admin.run_command(["cluster", "transfer", other]).code == 0);
                        assert!(done.is_some(), "leadership stays with {leads:?}");
                    }
                }
            }));
            stop.store(true, Ordering::Release);
            let took = changing.join().unwrap();
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            took
        })
    });
    let count = u64::try_from(took.len()).unwrap();
    requirements::print_result(&format!(
        "{count} changes while masters go 5, 3, 1, 3, 5: each in all copies after {}",
        format_times(&took)
    ));
    for (host, after) in changes(&exchange) {
        assert_eq!(after - before[&host], count, "p{host} has made other changes\n{}", exchange.peer(host).log_tail());
    }
    no_failures(&mut exchange);
}
