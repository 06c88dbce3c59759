//! Random sequences of changes, tested against one rule: an observer that reads a path only when its signal is raised
//! has seen its latest state once all changes are over.

use std::collections::{BTreeMap, HashMap};

use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::wait::wait_until;

use super::*;

/// The number of scripts, from the seed `MGMT_SEED` on.
const SCRIPTS: u64 = 100;
const SCRIPTS_SLOW: u64 = 2_000;
/// Seeds that once failed. 87 makes three links into a loop through `..`.
const FAILED_SEEDS: [u64; 1] = [87];

fn random_path(random: &mut Random, directory: &Path) -> PathBuf {
    let mut path = directory.to_path_buf();
    for _ in 0..=random.below(3) {
        path.push(random.pick(&["a", "b", "c"]));
    }
    path
}

/// The state of `path` as an observer sees it. The times of a directory are left out, because they depend on its
/// entries.
fn state_of(path: &Path, tree: bool) -> String {
    // A symbolic link at the root of a tree is followed if it leads to a directory.
    let link_target = fs::metadata(path).ok().filter(|metadata| tree && metadata.is_dir());
    let metadata = link_target.map_or_else(|| fs::symlink_metadata(path), Ok);
    let Ok(metadata) = metadata else { return "nothing".into() };
    let mut text = format!("{}:{:o}", metadata.ino(), metadata.mode());
    if metadata.is_file() {
        text += &fs::read_to_string(path).unwrap_or_default();
    } else if metadata.is_symlink() {
        text += &format!("{:?}", fs::read_link(path).ok());
    } else if tree {
        let names: BTreeMap<_, _> = fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| {
                let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
                (entry.file_name(), state_of(&entry.path(), is_directory))
            })
            .collect();
        text += &format!("{names:?}");
    }
    text
}

/// An observer that reads each path as soon as its signal is raised.
#[derive(Debug, Default)]
struct Observer {
    probes: Mutex<HashMap<VertexTicket, Probe>>,
    changed: Condvar,
}

#[derive(Debug, Clone)]
struct Probe {
    path: PathBuf,
    tree: bool,
    seen_state: Option<String>,
}

impl SignalReceiver for Observer {
    fn raised(&self, tickets: &[VertexTicket]) {
        let mut probes = self.probes.lock().expect("unpoisoned");
        for ticket in tickets {
            if let Some(probe) = probes.get_mut(ticket) {
                probe.seen_state = Some(state_of(&probe.path, probe.tree));
            }
        }
        self.changed.notify_all();
    }

    fn ticked(&self, _: VertexTicket) {}
}

struct RandomTest {
    directory: PathBuf,
    marker: PathBuf,
    watches: FileWatches,
    observer: Arc<Observer>,
    guards: Vec<(VertexTicket, FileWatchGuard)>,
    next_number: u32,
}

impl RandomTest {
    /// Subscribes first and reads afterwards, as the engine does.
    fn watch(&mut self, path: &Path, tree: bool) -> (VertexTicket, FileWatchGuard) {
        self.next_number += 1;
        let signal = Signal::without_vertex(Arc::clone(&self.observer) as Arc<dyn SignalReceiver>, self.next_number);
        let ticket = ticket(self.next_number);
        let probe = Probe { path: path.to_path_buf(), tree, seen_state: None };
        self.observer.probes.lock().expect("unpoisoned").insert(ticket, probe);
        let guard = if tree { self.watches.watch_tree(path, &signal) } else { self.watches.watch_path(path, &signal) };
        signal.raise();
        (ticket, guard.expect("a good path"))
    }

    fn add(&mut self, random: &mut Random) {
        let path = random_path(random, &self.directory);
        let watched = self.watch(&path, random.below(6) == 0);
        self.guards.push(watched);
    }

    fn remove(&mut self, random: &mut Random) {
        if !self.guards.is_empty() {
            let (ticket, guard) = self.guards.swap_remove(random.below(self.guards.len()));
            drop(guard);
            self.observer.probes.lock().expect("unpoisoned").remove(&ticket);
        }
    }

    /// Makes one random change inside the test directory. Links may lead out of it, but changes stay inside.
    fn change(&self, random: &mut Random, number: usize) {
        let path = random_path(random, &self.directory);
        let other = random_path(random, &self.directory);
        let inside = |path: &Path| {
            path.parent()
                .and_then(|parent| parent.canonicalize().ok())
                .is_some_and(|real| real.starts_with(&self.directory))
        };
        if !inside(&path) || !inside(&other) {
            return;
        }
        let targets = ["a", "b", "../a", "../b", "c/a", "a/../b", ".", "..", "../c/b"];
        let _may_fail = match random.below(12) {
            0 | 1 => fs::create_dir(&path),
            2 => {
                let deep = path.join("a/b");
                // There may be a link that leads out of the directory.
                if fs::symlink_metadata(&path).is_ok() {
                    Ok(())
                } else {
                    fs::create_dir_all(&deep).and_then(|()| fs::write(deep.join("c"), "deep"))
                }
            }
            3 => fs::remove_dir(&path),
            4 if fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir()) => fs::remove_dir_all(&path),
            5 => fs::remove_file(&path),
            6 if random.below(2) == 0 => symlink(targets[random.below(targets.len())], &path),
            6 => symlink(&other, &path),
            7..=9 => fs::rename(&path, &other),
            10 if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_symlink()) => fs::set_permissions(
                &path,
                fs::Permissions::from_mode(0o700 + u32::try_from(number % 8).expect("small")),
            ),
            _ if fs::symlink_metadata(&path).is_ok_and(|found| found.is_symlink()) => Ok(()),
            _ => fs::write(&path, format!("content {number}")),
        };
    }

    /// Waits until the observer has seen a marker that was created after all other changes.
    fn wait_for_earlier_events(&mut self, text: &str) {
        let marker = self.marker.clone();
        let (ticket, _guard) = self.watch(&marker, false);
        fs::write(&marker, text).expect("written");
        let expected = state_of(&marker, false);
        let probes = self.observer.probes.lock().expect("unpoisoned");
        let waiting =
            |probes: &mut HashMap<VertexTicket, Probe>| probes[&ticket].seen_state.as_ref() != Some(&expected);
        let (mut probes, wait) =
            self.observer.changed.wait_timeout_while(probes, WAIT_MAX, waiting).expect("unpoisoned");
        assert!(!wait.timed_out(), "the marker was not raised");
        probes.remove(&ticket);
    }

    fn unseen(&self) -> Vec<Probe> {
        let probes = self.observer.probes.lock().expect("unpoisoned");
        probes
            .values()
            .filter(|probe| probe.seen_state.as_ref() != Some(&state_of(&probe.path, probe.tree)))
            .cloned()
            .collect()
    }
}

fn run(seed: u64) {
    let temporary = TempDir::new().expect("a temporary directory");
    let directory = temporary.path().canonicalize().expect("it exists").join("r/w");
    fs::create_dir_all(&directory).expect("made");
    let watches = FileWatches::start_with(3600, Inotify::init).expect("an instance");
    let watches_before = watches.counts().watches;
    let marker = temporary.path().join("marker");
    let mut test =
        RandomTest { directory, marker, watches, observer: Arc::default(), guards: Vec::new(), next_number: 0 };
    let mut random = Random::new(seed).fork();
    for _ in 0..12 {
        test.add(&mut random);
    }
    for round in 0..4 {
        // In half of the rounds, the reader thread gets all changes at once.
        let at_once = random.below(2) == 0;
        {
            let watches = test.watches.clone();
            let _held = at_once.then(|| watches.0.0.registry());
            for number in 0..20 {
                test.change(&mut random, number + 100 * round);
            }
        }
        for _ in 0..3 {
            test.add(&mut random);
            test.remove(&mut random);
            test.change(&mut random, round);
        }
        test.wait_for_earlier_events(&format!("{seed} {round}"));
        let unseen = test.unseen();
        assert!(unseen.is_empty(), "seed {seed}, round {round}: not raised after its last change: {unseen:#?}");
    }
    test.guards.clear();
    assert_eq!(test.watches.counts().subscriptions, 0);
    let watches_after = test.watches.counts().watches;
    assert!(watches_after == watches_before, "seed {seed}: {watches_after} watches left, {watches_before} before");
}

#[test]
fn every_last_change_of_a_random_sequence_is_seen() {
    let count = if mgmt_testkit::is_slow_run() { SCRIPTS_SLOW } else { SCRIPTS };
    for seed in (0..count).map(|number| first_seed().wrapping_add(number)).chain(FAILED_SEEDS) {
        // A reader thread that never ends its turn holds the lock, so the script would wait for it forever.
        let script = thread::spawn(move || run(seed));
        wait_until(&format!("the script of seed {seed} ends"), || script.is_finished());
        script.join().expect("the script passes");
    }
}
