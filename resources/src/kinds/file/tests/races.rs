//! Another thread keeps exchanging a directory, or the target itself, with a symbolic link that leads outside, while a
//! confined resource is checked and repaired. Nothing outside may ever change.
//!
//! `MGMT_SLOW=1` makes 100,000 attempts instead of a few. It also runs them on a resource that is not confined, to show
//! that the race is real.

use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::AtomicBool;

use mgmt_testkit::is_slow_run;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, mkdirat, openat, renameat_with, symlinkat};

use super::*;

/// The number of attempts of all races together with `MGMT_SLOW`.
const ATTEMPTS: usize = 100_000;
const ATTEMPTS_FEW: usize = 2_000;
/// After how many checks the directory outside is compared. Comparing takes as long as several checks.
const CHECKS_COMPARED: usize = 20;
/// A race is given up after this many checks for one attempt, because the other thread does not get to run.
const CHECKS_MAX: usize = 100;

/// What is exchanged, and what the resources do meanwhile.
struct Race {
    name: &'static str,
    /// The two names that are exchanged, below the confining directory. The second is a link to this path outside.
    exchanged: (&'static str, &'static str),
    target: &'static str,
    /// Two resources that undo each other's changes.
    resources: [&'static [(&'static str, &'static str)]; 2],
}

/// `out` looks like `p/a`, so that every repair would find something to change there.
const RACES: &[Race] = &[
    Race {
        name: "a file is written, the way goes elsewhere",
        exchanged: ("a", "link"),
        target: "../out",
        resources: [&[("path", "p/a/f"), ("content", "x")], &[("path", "p/a/f"), ("content", "y")]],
    },
    Race {
        name: "a file is made and removed, the way goes elsewhere",
        exchanged: ("a", "link"),
        target: "../out",
        resources: [
            &[("path", "p/a/f"), ("content", "x"), ("state", "exists")],
            &[("path", "p/a/f"), ("state", "absent")],
        ],
    },
    Race {
        name: "a mode is set, the way goes elsewhere",
        exchanged: ("a", "link"),
        target: "../out",
        resources: [&[("path", "p/a/f"), ("mode", "0600")], &[("path", "p/a/f"), ("mode", "0604")]],
    },
    Race {
        name: "a link is made, the way goes elsewhere",
        exchanged: ("a", "link"),
        target: "../out",
        resources: [
            &[("path", "p/a/l"), ("source", "/x"), ("symlink", "true"), ("state", "exists")],
            &[("path", "p/a/l"), ("source", "/y"), ("symlink", "true"), ("state", "exists")],
        ],
    },
    Race {
        name: "directories are made and removed, the way goes elsewhere",
        exchanged: ("a", "link"),
        target: "../out",
        resources: [
            &[("path", "p/a/d/e/n/"), ("state", "exists"), ("recurse", "true"), ("mode", "0700")],
            &[("path", "p/a/d/"), ("state", "absent"), ("recurse", "true"), ("force", "true")],
        ],
    },
    Race {
        name: "a tree is copied and purged, the way goes elsewhere",
        exchanged: ("a", "link"),
        target: "../out",
        resources: [
            &[("path", "p/a/d/"), ("source", "one/"), ("recurse", "true"), ("purge", "true"), ("state", "exists")],
            &[("path", "p/a/d/"), ("source", "two/"), ("recurse", "true"), ("purge", "true"), ("state", "exists")],
        ],
    },
    Race {
        name: "a file is written durably, the way goes elsewhere",
        exchanged: ("a", "link"),
        target: "../out",
        resources: [
            &[("path", "p/a/f"), ("content", "x"), ("durable", "true")],
            &[("path", "p/a/f"), ("content", "y"), ("durable", "true")],
        ],
    },
    Race {
        name: "a file is written, it becomes a link",
        exchanged: ("a/f", "a/link"),
        target: "../../out/f",
        resources: [&[("path", "p/a/f"), ("content", "x")], &[("path", "p/a/f"), ("content", "y")]],
    },
    Race {
        name: "a mode is set, the file becomes a link",
        exchanged: ("a/f", "a/link"),
        target: "../../out/f",
        resources: [&[("path", "p/a/f"), ("mode", "0600")], &[("path", "p/a/f"), ("mode", "0604")]],
    },
    Race {
        name: "a mode is set, the directory becomes a link",
        exchanged: ("a/d", "a/link"),
        target: "../../out/d",
        resources: [&[("path", "p/a/d/"), ("mode", "0700")], &[("path", "p/a/d/"), ("mode", "0705")]],
    },
    Race {
        name: "a tree is copied and purged, its directory becomes a link",
        exchanged: ("a/d", "a/link"),
        target: "../../out/d",
        resources: [
            &[("path", "p/a/d/"), ("source", "one/"), ("recurse", "true"), ("purge", "true"), ("state", "exists")],
            &[("path", "p/a/d/"), ("source", "two/"), ("recurse", "true"), ("purge", "true"), ("state", "exists")],
        ],
    },
    Race {
        name: "a tree is removed, a directory in it becomes a link",
        exchanged: ("a/d/e", "a/link"),
        target: "../../out/d",
        resources: [
            &[("path", "p/a/d/"), ("source", "two/"), ("recurse", "true"), ("force", "true"), ("state", "exists")],
            &[("path", "p/a/d/"), ("state", "absent"), ("recurse", "true"), ("force", "true")],
        ],
    },
];

/// The result of a race. Only a started repair counts as an attempt, not a check that failed or found no drift.
#[derive(Debug, Default)]
struct Outcome {
    checks: usize,
    repaired: usize,
    refused: usize,
    /// How often something outside has changed.
    escapes: usize,
}

/// Ends the other thread, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn create_files(bench: &Bench, directory: &str) {
    for name in ["f", "d/f", "d/e/f"] {
        bench.write(&format!("{directory}/{name}"), "sentinel");
        bench.set_mode(&format!("{directory}/{name}"), 0o640);
    }
}

/// The metadata and contents of everything outside.
fn outside(bench: &Bench) -> Vec<(PathBuf, EntryMetadata, Option<Vec<u8>>)> {
    let paths = walk(&bench.path("out")).into_iter();
    paths.map(|path| (path.clone(), entry_metadata(&path), fs::read(&path).ok())).collect()
}

impl Race {
    fn run(&self, confining_dir: Option<&'static str>, attempts: usize) -> Outcome {
        let mut bench = Bench::new();
        bench.confining_dir = confining_dir;
        ["p/a", "out"].into_iter().for_each(|directory| create_files(&bench, directory));
        bench.write("one/f", "one");
        bench.write("two/e/f", "two");
        let link = bench.path(&format!("p/{}", self.exchanged.1));
        symlink(self.target, &link).unwrap();
        let resources = self.resources.map(|pairs| {
            let quick = [("durable", "false")].into_iter().filter(|_| !pairs.contains(&("durable", "true")));
            bench.resource(&quick.chain(pairs.iter().copied()).collect::<Vec<_>>())
        });
        let directory = fs::File::open(bench.path("p/a")).unwrap().into();
        let (finished, exchanges) = (AtomicBool::new(false), AtomicUsize::new(0));
        let (first, second) = (bench.path(&format!("p/{}", self.exchanged.0)), link);
        std::thread::scope(|scope| {
            let _stop_on_drop = StopOnDrop(&finished);
            scope.spawn(|| {
                while !finished.load(Ordering::Relaxed) {
                    // One of them may have been removed just now.
                    let exchanged = renameat_with(CWD, &first, CWD, &second, RenameFlags::EXCHANGE).is_ok();
                    exchanges.fetch_add(exchanged.into(), Ordering::Relaxed);
                }
            });
            while exchanges.load(Ordering::Relaxed) == 0 {
                std::thread::yield_now();
            }
            self.run_attempts(&bench, &resources, &directory, attempts)
        })
    }

    fn run_attempts(
        &self,
        bench: &Bench,
        resources: &[AnyResource; 2],
        directory: &OwnedFd,
        attempts: usize,
    ) -> Outcome {
        let runtime = runtime();
        let mut outcome = Outcome::default();
        let mut before = outside(bench);
        while outcome.repaired + outcome.refused < attempts && outcome.checks < attempts * CHECKS_MAX {
            self.reset(directory);
            let resource = &resources[outcome.checks % 2];
            outcome.checks += 1;
            match runtime.block_on(Arc::clone(resource).check(CheckContext::for_cause(Cause::First))) {
                Ok(CheckResult::Drifted(repair)) => {
                    match runtime.block_on(repair.apply(ApplyContext::for_cause(Cause::First))) {
                        Ok(_) => outcome.repaired += 1,
                        Err(_) => outcome.refused += 1,
                    }
                }
                // The other thread may be interrupted while the link is in place.
                _ => std::thread::yield_now(),
            }
            if outcome.checks % CHECKS_COMPARED == 0 && outside(bench) != before {
                outcome.escapes += 1;
                create_files(bench, "out");
                before = outside(bench);
            }
        }
        outcome.escapes += usize::from(outside(bench) != before);
        outcome
    }

    /// Restores what a repair has removed, without using any of the exchanged names.
    fn reset(&self, directory: &OwnedFd) {
        let create_and_open = |parent: &OwnedFd, name: &str| {
            // The directory may exist, or a link in its place.
            let _may_exist = mkdirat(parent, name, Mode::RWXU);
            openat(parent, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
        };
        if let Some(name) = self.exchanged.1.strip_prefix("a/") {
            let _may_exist = symlinkat(self.target, directory.as_fd(), name);
        }
        let Ok(subdirectory) = create_and_open(directory, "d") else { return };
        let Ok(_subdirectory) = create_and_open(&subdirectory, "e") else { return };
    }
}

/// Runs all races one after the other, because each one needs two threads.
fn all(confining_dir: Option<&'static str>, attempts: usize) -> (usize, usize) {
    let (mut total, mut escapes) = (0, 0);
    for race in RACES {
        let outcome = race.run(confining_dir, attempts.div_ceil(RACES.len()));
        println!("{}: {outcome:?}", race.name);
        total += outcome.repaired + outcome.refused;
        escapes += outcome.escapes;
    }
    (total, escapes)
}

#[test]
fn no_race_changes_files_outside() {
    let attempts = if is_slow_run() { ATTEMPTS } else { ATTEMPTS_FEW };
    let (total, escapes) = all(Some("p"), attempts);
    assert_eq!(escapes, 0, "in {total} attempts");
    assert!(total > 0, "no repair was started");
    if is_slow_run() {
        assert!(total >= attempts, "only {total} attempts");
        let (total, escapes) = all(None, attempts / 10);
        assert!(escapes > 0, "the unconfined resource never escaped in {total} attempts, so the test proves nothing");
    }
}
