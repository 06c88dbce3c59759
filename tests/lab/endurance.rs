//! Long runs: no elections on a busy machine, and no growth of memory and descriptors.
//!
//! `MGMT_MINUTES=60 MGMT_SLOW=1 cargo test --release --test lab -- endurance` runs for longer.

use std::assert_matches;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mgmt_testkit::clients;
use mgmt_testkit::host_process::{HostProcess, HostRecipe};
use mgmt_testkit::kv_pipe::KvPipeAnswer;
use mgmt_testkit::proc_folder::{ProcFolder, ProcessResources};
use mgmt_testkit::process::MGMT;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until};

use crate::tools::requirements;
use crate::tools::slots::{ALONE, HEAVY, MEDIUM};
use crate::tools::test_mesh::{TestMesh, check_outcome, expect_success};
use crate::tools::test_size::{background_load, number_from, short_or_full};

/// The most memory that a process may gain, in KiB. Histories fill up to their limits.
const GROWTH_KIB_MAX: u64 = 64 << 10;

const VALUE_BYTES: usize = 105_000;

/// The number of values in a store of 100 MiB, or of 10 MiB in the short form.
fn value_count() -> usize {
    short_or_full(100, 1_000)
}

fn duration() -> Duration {
    number_from("MGMT_MINUTES").map_or(Duration::from_secs(short_or_full(6, 20)), Duration::from_mins)
}

fn term(recipe: &HostRecipe) -> u64 {
    recipe.status().expect("it runs")["mesh"]["term"].as_u64().expect("a term")
}

#[test]
fn busy_cores_cause_no_election() {
    needs!(ALONE);
    let mut field = TestMesh::formed_locally(3, 3);
    let recipe = field.local("p1");
    let before = (term(&recipe), field.leader());
    let busy = AtomicBool::new(true);
    let cores = std::thread::available_parallelism().unwrap().get();
    let start = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                while busy.load(Ordering::Relaxed) {
                    std::hint::spin_loop()
                }
            });
        }
        delay_for(duration());
        busy.store(false, Ordering::Relaxed);
    });
    assert_eq!((term(&recipe), field.leader()), before, "there was an election");
    requirements::print_result(&format!("{cores} busy cores for {:.0} s: no election", start.elapsed().as_secs_f64()));
}

#[test]
fn memory_and_descriptors_do_not_grow() {
    needs!(MEDIUM);
    let mut field = TestMesh::formed_locally(3, 3);
    let pids: Vec<u32> = field.peers.0.values().map(HostProcess::pid).collect();
    let look = || pids.iter().map(|pid| ProcFolder::new(*pid).resources()).collect::<Vec<_>>();
    let (mut first, mut last): (Vec<ProcessResources>, Vec<ProcessResources>) = (Vec::new(), Vec::new());
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        let start = Instant::now();
        while start.elapsed() < duration() {
            delay_for(duration() / 4);
            last = look();
            if first.is_empty() {
                first.clone_from(&last);
            }
        }
        progress.stop();
    });
    for (first, last) in first.iter().zip(&last) {
        requirements::print_result(&format!("under load: {first:?} first, {last:?} last"));
        assert!(last.private_kib < first.private_kib + GROWTH_KIB_MAX, "memory grows: {first:?}, {last:?}");
        assert!(last.descriptors < first.descriptors + 16, "descriptors grow: {first:?}, {last:?}");
    }
    check_outcome("memory and descriptors", &outcome);
    field.peers.wait_until_formed(3, 0);
}

/// Writes the values as an admin, whose rate is not limited.
fn fill(field: &mut TestMesh) {
    let mut pipe = field.admin().pipe().expect("it is there");
    let value = "x".repeat(VALUE_BYTES);
    for number in 0..value_count() {
        let answer = pipe.request(&format!("PUT lab/{number} {value}"));
        assert_matches!(answer, KvPipeAnswer::Ok(_), "{answer:?} to value {number}");
    }
}

#[test]
fn a_hundred_mebibytes_are_copied_while_others_write() {
    needs!(HEAVY);
    let mut field = TestMesh::formed_locally(3, 3);
    let mebibytes = (value_count() * VALUE_BYTES) >> 20;
    let begun = Instant::now();
    fill(&mut field);
    requirements::print_result(&format!("{mebibytes} MiB written in {:.1} s", begun.elapsed().as_secs_f64()));
    let (leader, file) = (field.leader(), field.scratch.path("snapshot"));
    let saver = field.recipes().into_iter().find(|recipe| recipe.host != leader).expect("three");
    let mut spans = Vec::new();
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        assert!(progress.wait_for_change(WAIT_MAX).is_some());
        let (at, begun) = (progress.elapsed(), Instant::now());
        expect_success(&saver.run_command(["snapshot", "save", file.to_str().unwrap()]));
        spans.push(("saved to a file", begun.elapsed(), at));
        // A new host gets the whole store over the network, because the log begins later.
        let (at, begun) = (progress.elapsed(), Instant::now());
        let recipe = field.local("p4");
        field.peers.start(recipe.clone());
        wait_until("the new host has all values", || {
            let last = recipe.run_command(["kv", "get", &format!("lab/{}", value_count() - 1)]);
            last.code == 0 && last.out.trim_end().len() == VALUE_BYTES
        });
        spans.push(("sent to a new host", begun.elapsed(), at));
        assert!(progress.wait_for_change(WAIT_MAX).is_some());
        progress.stop();
    });
    let sound = Command::new(&*MGMT).args(["snapshot", "inspect"]).arg(&file).output().unwrap();
    assert!(sound.status.success(), "{sound:?}");
    for (what, took, at) in spans {
        let gap = outcome.longest_gap(at, at + took);
        requirements::print_result(&format!(
            "{mebibytes} MiB {what} in {:.2} s; the longest time without a change {gap:.0?}",
            took.as_secs_f64()
        ));
    }
    check_outcome("copies of a large store", &outcome);
}
