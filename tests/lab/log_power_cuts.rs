//! Power cuts during writes to the replicated log, on real file systems. Every acknowledged entry must be present
//! afterwards, and the log must open.
//!
//! `MGMT_SEED` selects the random times.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use mgmt_testkit::process::profile_directory;
use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::wait::delay_for;
use rustix::process::{Pid, Signal, kill_process};

use crate::tools::directory::LabDirectory;
use crate::tools::disk::{FileSystemKind, LabDisk};
use crate::tools::requirements::{self, EXT4_NEEDS, XFS_NEEDS};
use crate::tools::slots::MEDIUM;
use crate::tools::test_size::short_or_full;
use crate::tools::watchdog::SharedSetup;

/// The example program that appends entries, built with the profile of the tests.
static APPENDER: LazyLock<PathBuf> = LazyLock::new(build_appender);

fn build_appender() -> PathBuf {
    let _setup = SharedSetup::begin();
    let program = profile_directory();
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(env!("CARGO_MANIFEST_DIR")).args(["build", "--locked", "--quiet"]);
    command.args(["--example", "appender"]);
    if program.ends_with("release") {
        command.arg("--release");
    }
    // Build scripts depend on variables that describe a package. With those of this test, cargo would compile half of
    // the dependencies again.
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"CARGO_PKG_") || name.as_encoded_bytes().starts_with(b"CARGO_MANIFEST_")
        {
            command.env_remove(name);
        }
    }
    assert!(command.status().unwrap().success(), "the appender is built");
    program.join("examples/appender")
}

/// Opens the log after a power cut, and returns its first index and the next one.
fn check(program: &Path, directory: &Path, at: &str) -> (u64, u64) {
    let output = Command::new(program).arg(directory).arg("check").output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let numbers: Option<Vec<u64>> = stdout.split_whitespace().map(|word| word.parse().ok()).collect();
    let [first, next] = numbers.as_deref().unwrap_or_default() else {
        panic!("{at}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    };
    (*first, *next)
}

fn cut_under_the_log(kind: FileSystemKind) {
    let cuts: u64 = short_or_full(10, 50);
    let seed = first_seed();
    let mut chance = Random::new(seed);
    let program = APPENDER.as_path();
    let scratch = LabDirectory::new();
    let mut disk = LabDisk::new(&scratch, kind);
    let directory = disk.path().join("raft");
    let (mut written, mut more) = (0, 0);
    for cut in 0..cuts {
        let at = format!("{kind:?}, MGMT_SEED={seed}, cut {cut}");
        let mut child = Command::new(program)
            .arg(&directory)
            .arg("append")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        // The cut comes after a random number of acknowledged entries.
        let after = chance.below(400_usize);
        let mut promised = None;
        for line in lines.by_ref().take(after) {
            promised = Some(line.unwrap());
        }
        // The random moment is what the test varies, so it sleeps instead of waiting for a condition.
        delay_for(Duration::from_micros(chance.below(1500)));
        // A power cut stops the program too. A sync that overlaps the shutdown of a file system promises nothing.
        kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
        disk.cut_power();
        child.kill().unwrap();
        // Entries that were acknowledged before the cut may still be in the pipe.
        let rest: Vec<_> = lines.map_while(Result::ok).collect();
        let promised: Option<u64> = rest.last().or(promised.as_ref()).map(|line| line.parse().unwrap());
        child.wait().unwrap();
        disk.restore_power();
        if promised.is_none() && !directory.exists() {
            continue;
        }
        let (first, next) = check(program, &directory, &at);
        let needed = promised.map_or(written, |last| last + 1);
        assert!(first <= next && next >= needed, "{at}: {needed} entries were acknowledged, but there are {next}");
        more += next - needed;
        written = next;
    }
    requirements::print_result(&format!(
        "{kind:?}: {cuts} power cuts, seed {seed}: {written} entries, all acknowledged ones and {more} more"
    ));
}

#[test]
fn a_power_cut_on_ext4_leaves_every_entry_that_was_acknowledged() {
    needs!(MEDIUM, EXT4_NEEDS);
    cut_under_the_log(FileSystemKind::Ext4);
}

#[test]
fn a_power_cut_on_xfs_leaves_every_entry_that_was_acknowledged() {
    needs!(MEDIUM, XFS_NEEDS);
    cut_under_the_log(FileSystemKind::Xfs);
}
