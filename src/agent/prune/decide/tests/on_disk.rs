//! A ledger of which only a part is loaded and written, against one that is whole in memory.

use std::fs;

use super::*;
use crate::prune::LedgerFile;

const OBJECTS: usize = 24;

struct TwoLedgers {
    world: World,
    file: LedgerFile,
    directory: tempfile::TempDir,
    /// The things that decisions have not had to look at.
    skipped: usize,
}

fn object(number: usize, variant: usize) -> Described {
    let path = PathBuf::from(format!("/{number}"));
    let key = || Evidence::Key { user: "ann".into(), fingerprint: number.to_string(), comment: String::new() };
    let mut it = described(match number {
        0 | 1 => ManagedObject::new(format!("the key {number}"), key(), PruneRule::Always),
        2 | 3 => ManagedObject::at(format!("/etc/sudoers.d/{number}").as_ref(), evidence(0)),
        4 => ManagedObject::at(&path, Evidence::Stamp(None)),
        5 => ManagedObject::at("/6".as_ref(), Evidence::Directory).implied(),
        _ => ManagedObject::at(&path, evidence(usize::from(variant == 1))),
    });
    it.entry.object = it.entry.object.with_settings([("mode", variant == 2)]).unwanted_if(variant == 3);
    (it.is_noop, it.entry.is_sensitive) = (variant == 4, variant == 5);
    it.entry.notifies.extend((variant == 6).then(|| StoredId(Id::new("svc", "a"))));
    it
}

fn first_objects() -> Vec<Described> {
    (0..OBJECTS).map(|number| object(number, 0)).collect()
}

impl TwoLedgers {
    fn new(seed: u64) -> Self {
        let (directory, world) = (tempfile::tempdir().unwrap(), World { random: seed, ..World::default() });
        let mut both = Self { world, file: LedgerFile::in_directory(directory.path()), directory, skipped: 0 };
        both.decide(&run_of(1, 0), &first_objects());
        both.repair(&first_objects());
        both
    }

    fn compare(&mut self) {
        self.world.ledger.tidy();
        assert_eq!(self.file.load().unwrap(), self.world.ledger);
    }

    fn decide(&mut self, run: &GraphRun, objects: &[Described]) -> GraphNumber {
        let whole = decide(&mut self.world.ledger, run, objects, &self.world.host);
        let part = self.file.change_part(|open| {
            let changed = open.load_for(run, objects)?;
            self.skipped += objects.len() - changed.len();
            Ok(decide(&mut open.ledger, run, changed, &self.world.host))
        });
        assert_eq!(format!("{:?}", part.unwrap()), format!("{whole:?}"));
        self.compare();
        whole.0
    }

    fn repair(&mut self, objects: &[Described]) {
        let mut sightings = Vec::new();
        for ManagedObject { name, evidence: wanted, role, .. } in objects.iter().map(|it| &it.entry.object) {
            let file = ModelFile { text: usize::from(*wanted == evidence(1)), is_made: true, is_changed: false };
            self.world.host.files.insert(name.clone(), file);
            let end = if *role == ObjectRole::Unwanted { Sighting::Removed } else { Sighting::Applied };
            sightings.extend([Sighting::Origin(Origin::Created), end].map(|it| (name.clone(), it)));
        }
        sightings.iter().for_each(|(name, sighting)| self.world.ledger.note(name, *sighting));
        self.file.change_part(|open| open.note(&sightings)).unwrap();
        self.compare();
    }

    /// Gives one file other contents. Returns the ledger's bytes.
    fn edit(&mut self, edit: usize) -> Vec<u8> {
        let mut objects = first_objects();
        objects[9] = object(9, edit % 2);
        self.decide(&run_of(1, edit), &objects);
        fs::read(self.file.file().path()).unwrap()
    }
}

#[test]
fn a_ledger_that_is_loaded_in_part_equals_a_whole_one_after_each_step() {
    let mut skipped = 0;
    for seed in 0..8 {
        println!("seed {seed}");
        let (mut both, mut variants, mut version, mut last) = (TwoLedgers::new(seed), [0; OBJECTS], 0, None);
        let mut other_process = LedgerFile::in_directory(both.directory.path());
        for edit in 0..50 {
            let world = &mut both.world;
            variants[world.below(OBJECTS)] = 0;
            variants[world.below(OBJECTS)] = world.below(11);
            let objects = Vec::from_iter((0..OBJECTS).filter(|n| variants[*n] < 7).map(|n| object(n, variants[n])));
            let mut run = run_of([0, 2, 1][world.below(12).min(2)], edit);
            match world.below(16) {
                0 => std::mem::swap(&mut both.file, &mut other_process),
                1 => run.completeness = Completeness::Waiting,
                2 => run.completeness = Completeness::Partial,
                3 => version = world.below(3) as u64,
                4 => run.inputs.checkout = "/other".into(),
                5..9 => run.replaces = last,
                _ => world.meddle(),
            }
            last = Some(both.decide(&GraphRun { version: Some(version), ..run }, &objects));
            if both.world.below(4) > 0 {
                both.repair(&objects);
            }
        }
        skipped += both.skipped;
    }
    assert!(skipped > 1000, "only {skipped} things were skipped, which shows little");
}

#[test]
fn changes_are_appended_until_the_file_is_rewritten() {
    let mut both = TwoLedgers::new(0);
    let files = Vec::from_iter((1..60).map(|edit| both.edit(edit)));
    let rewrites = files.windows(2).filter(|pair| !pair[1].starts_with(&pair[0])).count();
    assert!((1..4).contains(&rewrites), "{rewrites}");
}

#[test]
fn an_interrupted_change_has_not_happened_and_damage_before_it_is_found() {
    let mut both = TwoLedgers::new(0);
    let (before, ledger) = (both.edit(1), both.world.ledger.clone());
    let (mut after, path) = (both.edit(2), both.file.file().path().to_owned());
    for length in (before.len()..after.len()).rev().step_by(37) {
        for size in [length, after.len()] {
            fs::write(&path, [&after[..length], &vec![0; size - length]].concat()).unwrap();
            assert_eq!(both.file.load().unwrap(), ledger, "{length} of {size}");
        }
    }
    (both.world.ledger, both.file) = (ledger, LedgerFile::in_directory(both.directory.path()));
    both.edit(2);
    after[before.len() - 2] = 0;
    fs::write(&path, after).unwrap();
    assert_eq!(both.file.load().unwrap(), Ledger::default());
}

#[test]
fn the_file_forgets_what_has_become_sensitive() {
    let (mut both, mut objects) = (TwoLedgers::new(0), first_objects());
    for (setting, is_sensitive) in [("hunter2=", false), ("other=", true)] {
        (objects[9].entry.object.settings, objects[9].entry.is_sensitive) = (vec![setting.into()], is_sensitive);
        both.decide(&run_of(1, 1), &objects);
        both.repair(&objects);
        assert_eq!(fs::read_to_string(both.file.file().path()).unwrap().contains("hunter2"), !is_sensitive);
    }
}
