//! Power cuts on real file systems. Unsynced data is lost, but every file keeps one complete version.
//!
//! `MGMT_SEED` selects the random times.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::wait::{self, delay_for};

use crate::tools::agent::LabAgent;
use crate::tools::directory::{LabDirectory, files, temporary_files};
use crate::tools::disk::{FileSystemKind, LabDisk};
use crate::tools::requirements::{self, EXT4_NEEDS, XFS_NEEDS};
use crate::tools::slots::MEDIUM;
use crate::tools::test_size::short_or_full;

const FILES: u64 = 120;

/// The content of a file in a version, from one line to some 40 KiB. No version is a prefix of another one.
fn content(number: u64, version: u64) -> String {
    let lines = 1 + (number * 37 + version * 11) % 900;
    let body = format!("file {number} in version {version}, and more of it\n");
    format!("version {version}\n{}end\n", body.repeat(usize::try_from(lines).unwrap()))
}

struct PowerCutFiles<'a> {
    scratch: &'a LabDirectory,
    directory: PathBuf,
}

impl PowerCutFiles<'_> {
    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("f{number}"))
    }

    fn graph(&self, version: u64) -> PathBuf {
        self.scratch.graph(&files((0..FILES).map(|n| (self.path(n), content(n, version)))))
    }

    /// The version of each file, which must be one of `whole` and complete.
    fn versions(&self, whole: &[u64], at: &str) -> Vec<u64> {
        let version = |number| {
            let text = fs::read_to_string(self.path(number)).unwrap_or_else(|e| panic!("{at}: file {number}: {e}"));
            let known = whole.iter().copied().find(|version| text == content(number, *version));
            known.unwrap_or_else(|| panic!("{at}: file {number} has {} bytes of no version", text.len()))
        };
        (0..FILES).map(version).collect()
    }

    /// Applies a version without a fault, and checks all files.
    fn apply(&self, version: u64, at: &str) -> Duration {
        let start = Instant::now();
        self.scratch.apply(&self.graph(version)).expect_code(0);
        let took = start.elapsed();
        self.versions(&[version], at);
        assert_eq!(temporary_files(&self.directory), Vec::<PathBuf>::new(), "{at}: temporary files are left");
        took
    }
}

fn cut_at_random(kind: FileSystemKind) {
    // A third of the cuts come during repairs, the others while all files are replaced.
    let cuts: u64 = short_or_full(6, 24);
    let seed = first_seed();
    let mut chance = Random::new(seed);
    let scratch = LabDirectory::new();
    let mut disk = LabDisk::new(&scratch, kind);
    let directory = disk.path().join("files");
    fs::create_dir(&directory).unwrap();
    let site = PowerCutFiles { scratch: &scratch, directory };
    site.apply(0, "before");
    let span = site.apply(1, "before");
    let (mut old, mut new) = (0, 0);
    for round in 0..cuts {
        let at = format!("{kind:?}, MGMT_SEED={seed}, round {round}");
        let (standing, next) = (round + 1, round + 2);
        let after = Duration::from_micros(chance.below(u64::try_from(span.as_micros()).unwrap() * 5 / 4));
        // The random moment is what the test varies, so it sleeps instead of waiting for a condition.
        if round % 3 == 2 {
            let agent = LabAgent::start_converged(site.scratch, &site.graph(standing));
            let spoilt: Vec<bool> = (0..FILES).map(|_| chance.chance(50)).collect();
            (0..FILES).filter(|n| spoilt[*n as usize]).for_each(|n| fs::write(site.path(n), "spoilt").unwrap());
            delay_for(after / 4);
            disk.cut_power();
            agent.kill();
            disk.restore_power();
            // Files that were overwritten by hand may have any content. All others must be unchanged.
            for number in (0..FILES).filter(|n| !spoilt[*n as usize]) {
                let text = fs::read_to_string(site.path(number)).unwrap();
                assert!(text == content(number, standing), "{at}: file {number} is damaged");
            }
        } else {
            let changed = || fs::metadata(&site.directory).unwrap().modified().unwrap();
            let before = changed();
            let agent = LabAgent::start_as(
                site.scratch,
                site.scratch.graph_command("apply", &site.graph(next)),
                Path::new("/"),
            );
            if round % 3 == 0 {
                delay_for(after);
            } else {
                // Wait for the first write, because most of the time is spent on starting and syncing.
                wait::wait_until("it has begun to write", || changed() != before);
                delay_for(after / 8);
            }
            disk.cut_power();
            agent.kill();
            disk.restore_power();
            let versions = site.versions(&[standing, next], &at);
            let updated = versions.iter().filter(|version| **version == next).count();
            (old, new) = (old + versions.len() - updated, new + updated);
        }
        site.apply(next, &at);
    }
    requirements::print_result(&format!(
        "{kind:?}: {cuts} power cuts, seed {seed}: {old} old and {new} new versions, all whole; a swap took {span:?}"
    ));
}

/// Another program's sync commits the names of new files, but not their contents.
fn cut_while_files_appear(kind: FileSystemKind) {
    let scratch = LabDirectory::new();
    let mut disk = LabDisk::new(&scratch, kind);
    let top = disk.path().to_owned();
    let source = top.join("source");
    fs::create_dir(&source).unwrap();
    (0..FILES).for_each(|number| fs::write(source.join(format!("f{number}")), content(number, 0)).unwrap());
    for copies_tree in [false, true] {
        let site = PowerCutFiles { scratch: &scratch, directory: top.join(format!("new-{copies_tree}")) };
        fs::create_dir(&site.directory).unwrap();
        rustix::fs::syncfs(fs::File::open(&top).unwrap()).unwrap();
        let tree = format!(
            "resources: {{file: [{{path: {}/, source: {}/, recurse: true}}]}}",
            site.directory.display(),
            source.display()
        );
        let graph = if copies_tree { scratch.graph(&tree) } else { site.graph(0) };
        let run = LabAgent::start_as(&scratch, scratch.graph_command("apply", &graph), Path::new("/"));
        wait::wait_until("a file has appeared", || (0..FILES).any(|number| site.path(number).exists()));
        fs::File::create(top.join(format!("database-{copies_tree}"))).unwrap().sync_all().unwrap();
        disk.cut_power();
        run.kill();
        disk.restore_power();
        for number in (0..FILES).filter(|number| site.path(*number).exists()) {
            let text = fs::read_to_string(site.path(number)).unwrap();
            assert!(text == content(number, 0), "{kind:?}: {:?} has {} bytes", site.path(number), text.len());
        }
    }
}

#[test]
fn after_a_power_cut_a_new_file_is_missing_or_complete() {
    needs!(MEDIUM, EXT4_NEEDS, XFS_NEEDS);
    [FileSystemKind::Ext4, FileSystemKind::Xfs].into_iter().for_each(cut_while_files_appear);
}

#[test]
fn a_power_cut_on_ext4_leaves_the_old_or_the_new_file() {
    needs!(MEDIUM, EXT4_NEEDS);
    cut_at_random(FileSystemKind::Ext4);
}

#[test]
fn a_power_cut_on_xfs_leaves_the_old_or_the_new_file() {
    needs!(MEDIUM, XFS_NEEDS);
    cut_at_random(FileSystemKind::Xfs);
}
