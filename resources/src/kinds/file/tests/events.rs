//! Checks after real events: they find what a comparison of everything finds, and read only what was touched.
//!
//! `MGMT_SEED` is the first seed, and `MGMT_SLOW=1` tries more of them.

use std::io;
use std::os::unix::fs::FileExt as _;

use mgmt_engine::resource::Resource;
use mgmt_testkit::proc_folder::number_after;
use mgmt_testkit::random::{Random, first_seed};

use super::*;
use crate::kinds::file::contents::CHUNK_BYTES;
use crate::kinds::file::tree::TreeAction;
use crate::kinds::file::tree::watched::TreeMutant;
use crate::kinds::file::{FileDrift, FileResource};

const LARGE_BYTES: usize = 2 * CHUNK_BYTES;

struct Unheard;

impl SignalReceiver for Unheard {
    fn raised(&self, _: &[VertexTicket]) {}

    fn ticked(&self, _: VertexTicket) {}
}

/// A resource with an armed watch. The test plays the engine.
struct WatchedFile {
    resource: FileResource,
    watch: ResourceWatch,
    epoch: u64,
    runtime: tokio::runtime::Runtime,
}

type FoundDrift = Result<Option<FileDrift>, String>;

impl WatchedFile {
    fn new(bench: &Bench, pairs: &[(&'static str, &str)]) -> Self {
        let any: Arc<dyn std::any::Any> =
            bench.resource(&[pairs, &[("state", "exists"), ("durable", "false")]].concat());
        let resource = any.downcast_ref::<FileResource>().unwrap().clone();
        let watch = resource.watch(&Signal::without_vertex(Arc::new(Unheard), 0)).unwrap();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().max_blocking_threads(1).thread_keep_alive(std::time::Duration::from_secs(3600));
        Self { resource, watch, epoch: 0, runtime: builder.build().unwrap() }
    }

    fn check(&self, purpose: Purpose) -> FoundDrift {
        let context = CheckContext { purpose, watch_epoch: Some(self.epoch), ..CheckContext::for_cause(Cause::Drift) };
        match self.runtime.block_on(self.resource.check(&context)).map_err(|fault| fault.to_string())? {
            CheckResult::Drifted(drift) => Ok(Some(drift)),
            // The copy of a private source may be world-readable.
            CheckResult::Converged | CheckResult::Deferred(_) => Ok(None),
            other => panic!("{other:?}"),
        }
    }

    fn repair(&self, drift: FileDrift) -> bool {
        self.runtime.block_on(self.resource.apply(drift, &ApplyContext::for_cause(Cause::Drift))).is_ok()
    }

    /// Checks, repairs, and checks again as for the events of the repair. Returns the drift, and how many large files
    /// that has read.
    fn converge(&self) -> (String, u64) {
        let before = self.bytes_read();
        let drift = self.check(Purpose::Converge).unwrap();
        let text = drift.as_ref().map(ToString::to_string).unwrap_or_default();
        assert!(drift.is_none_or(|drift| self.repair(drift)));
        (0..2).for_each(|_| assert_eq!(describe(&self.check(Purpose::Converge)), "right"));
        (text, (self.bytes_read() - before) / LARGE_BYTES as u64)
    }

    /// By this thread, and by the one that may block.
    fn bytes_read(&self) -> u64 {
        let of_thread = || number_after(&fs::read_to_string("/proc/thread-self/io").unwrap(), "rchar:").unwrap();
        of_thread() + self.runtime.block_on(self.runtime.spawn_blocking(of_thread)).unwrap()
    }
}

fn describe(found: &FoundDrift) -> String {
    let drift = match found {
        Ok(Some(drift)) => drift,
        Ok(None) => return "right".to_owned(),
        Err(fault) => return fault.clone(),
    };
    let steps = drift.steps.iter().map(|step| match &step.action {
        // Reading changes the times of the replaced file.
        TreeAction::Copy { mode, .. } => format!("{step} {mode:o}"),
        action => format!("{step} {action:?}"),
    });
    format!("{:?} {:?}", drift.differences, steps.collect::<Vec<_>>())
}

fn random_tree(bench: &mut Bench, random: &mut Random) -> WatchedFile {
    let (purge, source) = (("purge", "true"), ("source", "from/"));
    let mode = ("mode", random.pick(&["u=rwX,go=rX", "0750"]));
    let forms = [&[mode][..], &[purge], &[source], &[source, purge], &[source, mode], &[source, purge, mode]];
    let mut pairs = [&[("path", "to/"), ("recurse", "true")][..], random.pick(&forms)].concat();
    let ignored = bench.text("to/a/b");
    let options = [
        (70, ("force", "true")),
        (30, ("ignore", random.pick(&["c", &ignored]))),
        (20, ("depth", "2")),
        (15, ("replace", "false")),
        (15, ("keep_directories", "true")),
        (15, ("skip_managed", "true")),
        (15, ("directory_mode", "0711")),
    ];
    pairs.extend(options.into_iter().filter(|(percent, _)| random.chance(*percent)).map(|(_, pair)| pair));
    let mut graph = GraphPaths::default();
    for paths in [&mut graph.owned, &mut graph.used, &mut graph.attributed, &mut graph.homes] {
        paths.extend(random.chance(30).then(|| bench.path(random.pick(&["to/b/a", "to/c", "way/a", "way/b"]))));
    }
    graph.filled.extend(random.chance(20).then(|| {
        let outer = CopiedTree { source: bench.path("outer"), ..CopiedTree::default() };
        (bench.root.path().to_owned(), vec![Arc::new(outer)])
    }));
    bench.graph_paths = graph;
    bench.write("from/a/a", "0");
    WatchedFile::new(bench, &pairs)
}

fn random_path(bench: &Bench, random: &mut Random, side: &str) -> PathBuf {
    (0..random.pick(&[1, 1, 2, 2, 2, 3])).fold(bench.path(side), |path, _| path.join(random.pick(&["a", "b", "c"])))
}

fn edit_in_place(path: &Path, random: &mut Random) -> io::Result<()> {
    match random.chance(50) {
        true => fs::set_permissions(path, fs::Permissions::from_mode(random.pick(&[0o700, 0o755, 0o777]))),
        false => fs::File::options().write(true).open(path)?.write_all_at(random.pick(&[b"0", b"1"]), 0),
    }
}

/// Fails if the change does not fit what is there.
fn random_change(bench: &Bench, random: &mut Random, epoch: &mut u64) -> io::Result<()> {
    let [side, other_side] = [(); 2].map(|()| random.pick(&["to", "to", "to", "from", "from", "outer/to"]));
    let path = random_path(bench, random, side);
    let existing = if bench.exists(side) { random.pick(&walk(&bench.path(side))) } else { path.clone() };
    let regular_file =
        || if existing.symlink_metadata()?.is_file() { Ok(&existing) } else { Err(io::Error::other("")) };
    match random.below(40) {
        0..10 => {
            fs::create_dir_all(path.parent().unwrap())?;
            fs::write(path, random.pick(&["0", "1"]).repeat(random.pick(&[1, 1, 2, LARGE_BYTES])))
        }
        10..12 => fs::create_dir_all(path),
        12..20 => edit_in_place(&existing, random),
        20..25 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        25..31 => fs::rename(path, random_path(bench, random, other_side)),
        31 => symlink(random.pick(&["a", "b"]), path),
        32 => fs::rename(bench.path(side), bench.path(&format!("old{}", random.next_u64())))
            .and_then(|()| fs::create_dir(bench.path(side))),
        // Only a repair removes this name: a link that comes and goes between two checks leaves no trace.
        33..35 if side != "outer/to" => {
            let link = bench.path(side).join("link");
            fs::hard_link(regular_file()?, &link).and_then(|()| edit_in_place(&link, random))
        }
        35 => {
            let link = bench.path("unwatched");
            fs::hard_link(regular_file()?, &link)?;
            *epoch += 1;
            edit_in_place(&link, random).and(fs::remove_file(link))
        }
        _ => symlink(random.pick(&["to", "to/a", "to/b"]), bench.path("next"))
            .and_then(|()| fs::rename(bench.path("next"), bench.path("way"))),
    }
}

/// Replaces the top of a tree by two renames, as a release does.
fn swap_top(bench: &Bench, random: &mut Random) -> io::Result<()> {
    let (new, top) = (bench.path(&format!("new{}", random.next_u64())), bench.path(random.pick(&["to", "to", "from"])));
    fs::create_dir(&new)?;
    fs::write(new.join(random.pick(&["a", "b", "c"])), "released")?;
    fs::rename(&top, new.with_extension("old"))?;
    fs::rename(new, top)
}

/// Changes the tree after a check has opened it. Any result of that check is valid, but the next one must be exact.
fn change_during_check(bench: &Bench, tree: &mut WatchedFile, random: &mut Random) {
    let watched = tree.resource.flags.tree.lock().upgrade().unwrap();
    let (sender, receiver) = std::sync::mpsc::sync_channel(0);
    *watched.interruption.lock() = Some(sender);
    let (mut epoch, checked) = (tree.epoch, &mut *tree);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            drop(WatchedFile::check(checked, Purpose::Converge));
            // The check may have ended before it came to the members.
            watched.interruption.lock().take();
        });
        if receiver.recv().is_ok() {
            let _does_not_fit =
                if random.chance(50) { swap_top(bench, random) } else { random_change(bench, random, &mut epoch) };
            receiver.recv().unwrap();
        }
    });
    tree.epoch = epoch;
}

/// The first check whose result is not that of a plan, which compares everything.
fn first_wrong_check(seed: u64, mutant: Option<TreeMutant>) -> Option<String> {
    let (mut bench, mut random) = (Bench::new(), Random::new(seed));
    let mut tree = random_tree(&mut bench, &mut random);
    if let Some(mutant) = mutant {
        tree.resource.flags.tree.lock().upgrade().unwrap().mutant.set(mutant).unwrap();
    }
    for round in 0..40 {
        for _ in 0..random.pick(&[0, 1, 1, 2, 3, 8]) {
            let _does_not_fit = random_change(&bench, &mut random, &mut tree.epoch);
        }
        if random.chance(20) {
            change_during_check(&bench, &mut tree, &mut random);
        }
        let whole = describe(&tree.check(Purpose::Plan));
        let found = tree.check(Purpose::Converge);
        if describe(&found) != whole {
            return Some(format!("MGMT_SEED={seed}, round {round}: {} instead of {whole}", describe(&found)));
        }
        // A drift is dropped as in a pause, with noop or by a cancelled check. Or it is repaired, perhaps too late.
        if let (Ok(Some(drift)), true) = (found, random.chance(70)) {
            if random.chance(20) {
                let _does_not_fit = fs::remove_dir_all(random_path(&bench, &mut random, "to"));
            }
            tree.repair(drift);
        }
    }
    None
}

#[test]
fn after_any_events_a_tree_equals_one_that_was_compared_whole() {
    let count = if std::env::var_os("MGMT_SLOW").is_some() { 1_000 } else { 40 };
    let seeds = (0..count).map(|number| first_seed().wrapping_add(number));
    let wrong: Vec<_> = seeds.filter_map(|seed| first_wrong_check(seed, None)).take(5).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn random_events_catch_each_defect() {
    use TreeMutant::{
        DriftForgotten, EventsTakenLate, FailureForgets, NewHardLinkIgnored, OthersNotLookedUp, RecheckIgnored,
    };
    // To save time, each search starts at a seed that has caught the defect.
    for (mutant, start) in [
        (DriftForgotten, 0),
        (EventsTakenLate, 0),
        (FailureForgets, 12),
        (NewHardLinkIgnored, 3),
        (OthersNotLookedUp, 0),
        (RecheckIgnored, 22),
    ] {
        let caught = (start..500).find_map(|seed| first_wrong_check(seed, Some(mutant)));
        println!("{mutant:?}: {}", caught.unwrap_or_else(|| panic!("{mutant:?} is not caught")));
    }
}

const TREE: [(&str, &str); 4] = [("path", "to/"), ("source", "from/"), ("recurse", "true"), ("mode", "u=rwX,go=rX")];

#[test]
fn only_touched_members_are_read_while_the_watch_is_armed() {
    let bench = Bench::new();
    bench.write("from/d/large", &"x".repeat(LARGE_BYTES));
    let mut tree = WatchedFile::new(&bench, &[&TREE[..], &[("purge", "true")]].concat());
    tree.converge();
    bench.write("from/d/new/small", "x");
    assert_eq!(tree.converge(), ("d/new missing, d/new/small missing".to_owned(), 0));
    fs::rename(bench.path("to/d/new/small"), bench.path("to/d/moved")).unwrap();
    assert_eq!(tree.converge(), ("d/new/small missing, d/moved will be deleted".to_owned(), 0));
    for directory in ["to", "to/d"] {
        bench.set_mode(directory, 0o700);
        assert_eq!((tree.converge().1, bench.mode(directory)), (0, 0o755));
    }
    tree.epoch += 1;
    assert_eq!(tree.converge().1, 2, "the first of three checks reads both files");
    drop(std::mem::replace(&mut tree.watch, ResourceWatch::Nothing));
    assert_eq!(tree.converge().1, 6);
}

#[test]
fn a_changed_mode_costs_one_comparison_and_hides_no_write() {
    for pairs in [&TREE[..], &[("path", "to/large"), ("source", "from/large"), ("mode", "0644")]] {
        let bench = Bench::new();
        let [source, copy] = ["from/large", "to/large"].map(|name| bench.write(name, &"x".repeat(LARGE_BYTES)));
        let mut file = WatchedFile::new(&bench, pairs);
        file.converge();
        for name in ["from/large", "to/large"] {
            bench.set_mode(name, 0o600);
            assert!(file.converge().1 <= 2, "{name}");
            assert_eq!(bench.mode("to/large"), 0o644);
        }
        // The times do not show what a writer has done to its memory mapping.
        for path in [&source, &copy] {
            drop(fs::File::options().write(true).open(path).unwrap());
            assert_eq!(file.converge().1, 2);
        }
        file.epoch += 1;
        assert_eq!(file.converge().1, 2);
        bench.set_mode("to/large", 0o600);
        let drift = file.check(Purpose::Converge).unwrap().unwrap();
        let writer = fs::File::options().write(true).open(&copy).unwrap();
        writer.write_all_at(b"y", 0).unwrap();
        writer.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(file.repair(drift));
        assert!(file.converge().0.ends_with("differs"), "a write between check and repair, without an event");
    }
}

#[test]
fn an_upload_that_is_renamed_before_its_repair_is_no_failure() {
    let bench = Bench::new();
    bench.write("from/a", "a");
    let tree = WatchedFile::new(&bench, &[&TREE[..], &[("all_entries", "true")]].concat());
    tree.converge();
    let repair_after_move = |draft: &str, from: &str, to: &str| {
        bench.write(draft, "x");
        bench.set_mode(draft, 0o600);
        let drift = tree.check(Purpose::Converge).unwrap().unwrap();
        fs::rename(bench.path(from), bench.path(to)).unwrap();
        tree.repair(drift)
    };
    assert!(repair_after_move("from/draft", "from/draft", "from/b"));
    assert!(repair_after_move("to/draft", "to/draft", "to/c"));
    assert_eq!(tree.converge().0, "c has a different owner, group or mode");
    assert!(repair_after_move("from/drafts/deep/a", "from/drafts", "from/d"));
    assert!(repair_after_move("to/uploads/deep/a", "to/uploads", "to/e"));
    tree.converge();
    assert_eq!(fs::read_to_string(bench.path("to/d/deep/a")).unwrap(), "x");
    bench.set_mode("to/e/deep/a", 0o600);
    let drift = tree.check(Purpose::Converge).unwrap().unwrap();
    fs::remove_dir_all(bench.path("to/e")).and_then(|()| fs::write(bench.path("to/e"), "")).unwrap();
    assert!(tree.repair(drift), "a file has taken the place of its directory");
    assert!(!repair_after_move("from/draft", "from", "away"), "a missing source is one");
}

#[test]
fn a_purge_waits_for_a_new_check_if_the_files_that_replace_the_old_ones_have_gone() {
    let bench = Bench::new();
    bench.write("from/old/a", "a");
    let tree = WatchedFile::new(&bench, &[&TREE[..], &[("purge", "true")]].concat());
    tree.converge();
    fs::rename(bench.path("from/old"), bench.path("from/new")).unwrap();
    let drift = tree.check(Purpose::Converge).unwrap().unwrap();
    fs::rename(bench.path("from/new"), bench.path("away")).unwrap();
    assert!(tree.repair(drift) && bench.path("to/old/a").exists());
    tree.converge();
    assert!(!bench.path("to/old").exists());
}
