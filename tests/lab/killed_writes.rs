//! Kills the program at every system call of a file write, and checks the remaining files.
//!
//! resources/tests/killed_repairs.rs kills only the code that writes. Here it is the whole program, with its threads,
//! its state and its start.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::tools::directory::{LabDirectory, file, temporary_files};
use crate::tools::requirements::{self, Requirement};
use crate::tools::slots::HEAVY;

/// The system calls of a write, with the number of each to try. strace counts calls for each thread from its start, so
/// some kills come before or after the write.
const KILLED_SYSCALLS: &[(&str, usize)] = &[
    ("openat", 12),
    ("write", 8),
    ("fchmod", 2),
    ("flock", 4),
    ("flistxattr", 2),
    ("fsync", 3),
    ("syncfs", 2),
    ("renameat", 2),
    ("rename", 2),
    ("linkat", 2),
    ("close", 10),
    ("statx", 10),
    ("newfstatat", 6),
    ("fstat", 6),
    ("futex", 8),
    ("exit_group", 1),
];

/// Runs the program under strace, which kills it at this call. Returns whether the program ended by itself.
fn run_and_kill(scratch: &LabDirectory, graph: &Path, call: &str, number: usize) -> bool {
    let inner = scratch.graph_command("apply", graph);
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null"]).arg(format!("-etrace=?{call}"));
    strace.arg(format!("-einject=?{call}:signal=KILL:when={number}")).arg(inner.get_program()).args(inner.get_args());
    strace.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success()
}

fn kill_everywhere(name: &str, old: Option<&str>) {
    let new = "the new version, which is longer\n";
    let (mut kills, mut left, mut unchanged, mut changed) = (0, 0, 0, 0);
    for (call, most) in KILLED_SYSCALLS {
        for number in 1..=*most {
            let at = format!("{name}, killed at {call} number {number}");
            let scratch = LabDirectory::new();
            let directory = scratch.directory("files");
            let path = directory.join("a");
            old.iter().for_each(|old| fs::write(&path, old).unwrap());
            let graph = scratch.graph(&file(&path, new));
            let survived = run_and_kill(&scratch, &graph, call, number);
            match fs::read_to_string(&path).ok() {
                Some(is) if is == new => changed += 1,
                is => {
                    assert_eq!(is.as_deref(), old, "{at}: neither the old file nor the new one");
                    assert!(!survived, "{at}: it succeeded without writing the file");
                    unchanged += 1;
                }
            }
            left += temporary_files(&directory).len();
            if survived {
                break;
            }
            kills += 1;
            scratch.apply(&graph).expect_code(0);
            assert_eq!(fs::read_to_string(&path).unwrap(), new, "{at}: the next run has not repaired the file");
            assert_eq!(
                temporary_files(&directory),
                Vec::<std::path::PathBuf>::new(),
                "{at}: temporary files after a new run"
            );
        }
    }
    requirements::print_result(&format!(
        "{name}: {kills} kills: {unchanged} times the old file, {changed} times the new one, {left} stray files removed"
    ));
    // A new file has no temporary name, if the file system allows that.
    let hit_temporary_file = left > 0 || old.is_none();
    assert!(kills >= 30 && unchanged > 0 && changed > 0 && hit_temporary_file, "the kills did not hit the write");
}

#[test]
fn a_kill_during_a_replacement_leaves_the_old_or_the_new_file() {
    needs!(HEAVY, &[Requirement::Strace]);
    kill_everywhere("replacement", Some("the old version\n"));
}

#[test]
fn a_kill_during_a_creation_leaves_no_file_or_the_new_one() {
    needs!(HEAVY, &[Requirement::Strace]);
    kill_everywhere("creation", None);
}
