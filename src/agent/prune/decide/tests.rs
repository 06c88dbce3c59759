//! The decision against a model of a host, on which people, crashes and several graphs act at random.

mod on_disk;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_engine::Id;

use super::*;
use crate::prune::ledger::{Confirmation, GraphInputs, Sighting};
use crate::service::index::StoredId;

#[derive(Debug, Clone, Copy)]
struct ModelFile {
    text: usize,
    is_made: bool,
    /// Whether a person has written it after mgmt.
    is_changed: bool,
}

#[derive(Default)]
struct ModelHost {
    files: BTreeMap<String, ModelFile>,
    /// For each file that names another one: that path. A site may manage both.
    references: BTreeMap<String, String>,
    is_being_copied: bool,
    /// Each way to become root, as the things that it needs. Without any, the host cannot tell.
    administrators: Vec<(&'static str, &'static str)>,
    /// The accounts with a key that no graph has.
    shared_accounts: Vec<&'static str>,
}

fn evidence(text: usize) -> Evidence {
    Evidence::Contents(text as u64, String::new())
}

impl HostView for ModelHost {
    fn presence(&self, object: &ManagedObject) -> Presence {
        match self.files.get(&object.name) {
            _ if object.evidence.account().is_some() => Presence::Intact,
            Some(file) if evidence(file.text) == object.evidence => Presence::Intact,
            Some(_) => Presence::Changed,
            None => Presence::Gone,
        }
    }
    fn presence_before(&self, described: &Entry) -> Presence {
        self.presence(&described.object)
    }
    fn line_takeover(&self, _: &ManagedObject, _: &Entry) -> Option<mgmt_resources::remnants::LineTakeover> {
        None
    }
    fn usage(&self, _: &Entry) -> Option<Usage> {
        None
    }
    fn is_waiting(&self, _: &StoredId) -> bool {
        false
    }
    fn is_behind_switched_link(&self, _: &Entry) -> bool {
        false
    }
    fn is_empty_without(&self, _: &ManagedObject, _: &[&ManagedObject]) -> bool {
        false
    }
    fn unit_files(&self, _: &str) -> Vec<PathBuf> {
        Vec::new()
    }
    fn units_of(&self, _: &Path) -> Vec<String> {
        Vec::new()
    }
    fn package_owners(&self, _: &[&Path]) -> Option<BTreeMap<PathBuf, String>> {
        Some(BTreeMap::new())
    }
    fn file_stamp(&self, _: &ManagedObject) -> Option<FileStamp> {
        None
    }
    fn real_path(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }
    fn is_public(&self, _: &Path) -> bool {
        false
    }
    fn gives_sudo(&self, rule: &ManagedObject, account: &str) -> bool {
        rule.name.strip_prefix("/etc/sudoers.d/") == Some(account)
    }
    fn paths_in(&self, _: &ManagedObject) -> Option<Vec<PathBuf>> {
        None
    }
    fn exists(&self, _: &Path) -> bool {
        true
    }
    fn grants_access(&self, object: &ManagedObject) -> bool {
        object.evidence.account().is_some()
    }
    fn references(&self, paths: &BTreeSet<&Path>, _: &[&Path]) -> Result<Vec<Reference>, SearchGap> {
        let all = self.references.iter().filter(|(_, target)| paths.contains(Path::new(target)));
        Ok(all.map(|(file, target)| Reference { file: file.into(), target: target.into(), is_exact: true }).collect())
    }
    fn reference_ends(&self, references: &[Reference], change: &HostChange<'_>) -> Vec<Option<Vec<StoredId>>> {
        let goes = |file: &Path| change.going.iter().any(|object| object.path() == Some(file));
        references.iter().map(|reference| goes(&reference.file).then(Vec::new)).collect()
    }
    fn administrators(&self, change: &HostChange<'_>) -> Option<BTreeSet<String>> {
        let stays = |name: &str| change.going.iter().all(|object| object.name != name);
        let ways = self.administrators.iter().filter(|(_, needs)| needs.split(' ').all(stays));
        Some(ways.map(|(account, _)| (*account).to_owned()).collect())
    }
    fn keeps_credentials(&self, account: &str, _: bool, _: &HostChange<'_>) -> bool {
        self.shared_accounts.contains(&account)
    }
    fn postponement(&self) -> Option<Postponement> {
        self.is_being_copied.then(|| Postponement::Changing { due_ms: 0, path: PathBuf::new() })
    }
}

fn described(object: ManagedObject) -> Described {
    let id = StoredId(Id::new("file", &object.name));
    Described { entry: Entry::new(object, id), is_noop: false }
}

/// The site 0 has no name. Each other `edit` is another text of the site.
fn run_of(site: usize, edit: usize) -> GraphRun {
    GraphRun {
        name: (site > 0).then(|| format!("site-{site}")),
        path: format!("/{site}/graph.yaml").into(),
        inputs: GraphInputs { files: [("graph.yaml".into(), edit.to_string())].into(), ..GraphInputs::default() },
        removals_max: 20,
        ..GraphRun::default()
    }
}

#[derive(Default)]
struct World {
    random: u64,
    host: ModelHost,
    ledger: Ledger,
    /// What each site has described in its last complete run.
    applied: [BTreeMap<String, usize>; 3],
    sites: [BTreeMap<String, usize>; 3],
    /// The things whose removals have entered a graph, and have not succeeded.
    begun: BTreeSet<String>,
    pruned: usize,
    kept_for_references: usize,
    postponed: usize,
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn path(&mut self) -> String {
        format!("/{}", self.below(6))
    }

    fn edit(&mut self, site: usize) {
        let (path, text) = (self.path(), self.below(3));
        if self.below(2) == 0 {
            self.sites[site].remove(&path)
        } else {
            self.sites[site].insert(path, text)
        };
    }

    /// A person's text differs from all of mgmt: an equal file would be no loss.
    fn meddle(&mut self) {
        let path = self.path();
        let file = self.host.files.entry(path).or_insert(ModelFile { text: 0, is_made: false, is_changed: true });
        (file.text, file.is_changed) = (99, true);
    }

    /// Lets a file of the host, or one of a site, name a path, or no longer name one.
    fn refer(&mut self) {
        let (own, target) = (self.path(), self.path());
        let file = if self.below(2) == 0 && self.host.files.contains_key(&own) { own } else { "/etc/job".to_owned() };
        if self.host.references.remove(&file).is_none() {
            self.host.references.insert(file, target);
        }
    }

    /// Fails if one of the removals must not be made.
    fn check_removals(&mut self, site: usize, run: &GraphRun, remnants: &[Remnant]) {
        let going = BTreeSet::from_iter(remnants.iter().filter(|it| it.verdict == Verdict::Prune).map(Remnant::name));
        for &name in &going {
            assert!(site > 0 && run.completeness == Completeness::Complete, "{name} is pruned by {run:?}");
            assert!(self.applied[1..].iter().all(|graph| !graph.contains_key(name)), "{name} is still wanted");
            assert!(self.host.files.get(name).is_none_or(|it| it.is_made && !it.is_changed), "{name} is not from mgmt");
            let mut users = self.host.references.iter().filter(|(_, target)| *target == name);
            assert!(users.all(|(file, _)| going.contains(&**file)), "{name} is in use");
            assert!(!self.host.is_being_copied || self.begun.contains(name), "{name} is pruned during a copy");
        }
        self.begun.extend(going.into_iter().map(str::to_owned));
        for remnant in remnants {
            self.kept_for_references +=
                usize::from(matches!(remnant.verdict, Verdict::Keep(KeepReason::Referenced(_))));
            self.postponed += usize::from(matches!(remnant.verdict, Verdict::Postponed(_)));
        }
    }

    /// With `has_faults`, values or files of the site are missing, repairs fail, people interfere, and the run may crash.
    fn apply(&mut self, site: usize, edit: usize, has_faults: bool) {
        let (mut run, mut wanted) = (run_of(site, edit), self.sites[site].clone());
        self.host.is_being_copied = has_faults && self.below(6) == 0;
        if self.host.is_being_copied {
            wanted.retain(|_, _| self.below(2) == 0);
        }
        if has_faults && self.below(5) == 0 {
            run.completeness = Completeness::Waiting;
            wanted.retain(|_, _| self.below(2) == 0);
        } else {
            self.applied[site] = wanted.clone();
        }
        let objects: Vec<_> =
            wanted.iter().map(|(path, text)| described(ManagedObject::at(path.as_ref(), evidence(*text)))).collect();
        let (_, remnants) = decide(&mut self.ledger, &run, &objects, &self.host);
        self.check_removals(site, &run, &remnants);
        let mut sightings = Vec::new();
        for name in remnants.iter().filter(|it| it.verdict == Verdict::Prune).map(Remnant::name) {
            if !has_faults || self.below(5) > 0 {
                self.pruned += usize::from(self.host.files.remove(name).is_some());
                self.host.references.remove(name);
                sightings.push((name.to_owned(), Sighting::Removed));
            }
        }
        if has_faults && self.below(4) == 0 {
            self.meddle();
        }
        for (path, text) in wanted {
            if has_faults && self.below(5) == 0 {
                sightings.push((path, Sighting::Origin(Origin::Missing)));
                continue;
            }
            // What the witness does before a repair.
            let present = self.host.files.get(&path).copied();
            present.iter().for_each(|_| self.ledger.note(&path, Sighting::Origin(Origin::PreExisting)));
            self.host.files.insert(
                path.clone(),
                ModelFile { text, is_made: present.is_none_or(|it| it.is_made), is_changed: false },
            );
            sightings.extend([(path.clone(), Sighting::Origin(Origin::Created)), (path, Sighting::Applied)]);
        }
        if !has_faults || self.below(4) > 0 {
            for (name, sighting) in sightings {
                self.ledger.note(&name, sighting);
                self.begun.retain(|begun| *begun != name);
            }
        }
    }
}

#[test]
fn only_unchanged_and_unused_files_of_mgmt_are_pruned_and_only_by_a_whole_site() {
    let mut counts = [0; 3];
    for seed in 0..500 {
        println!("seed {seed}");
        let mut world = World { random: seed, ..World::default() };
        for edit in 0..100 {
            let site = [0, 1, 1, 1, 1, 2][world.below(6)];
            match world.below(100) {
                0 => (world.ledger, world.applied) = Default::default(),
                1..4 => world.meddle(),
                4..9 => world.refer(),
                9..60 => world.edit(site),
                _ => world.apply(site, edit, true),
            }
        }
        counts = [counts[0] + world.pruned, counts[1] + world.kept_for_references, counts[2] + world.postponed];
    }
    assert!(counts.iter().all(|count| *count > 100), "too few files were pruned, kept or postponed: {counts:?}");
}

#[test]
fn an_undisturbed_host_equals_a_fresh_one_after_each_edit() {
    let mut world = World::default();
    for edit in 0..2000 {
        world.edit(1);
        world.apply(1, edit, false);
        assert!(
            world.host.files.keys().eq(world.sites[1].keys()) && world.ledger.entries.keys().eq(world.sites[1].keys())
        );
    }
}

#[test]
fn a_rollback_restores_what_the_ledger_knew_and_prunes_only_what_the_version_created() {
    let mut ledger = Ledger::default();
    let mut host = ModelHost::default();
    let file = |path: &str| described(ManagedObject::at(path.as_ref(), evidence(1)));
    let deploy = |ledger: &mut Ledger, version: u64, objects: &[Described], host: &ModelHost| {
        let run = GraphRun { runner: Runner::Service, version: Some(version), ..run_of(1, version as usize) };
        let remnants = decide(ledger, &run, objects, host).1;
        Vec::from_iter(remnants.iter().map(|it| format!("{} {:?}", it.name(), it.verdict)))
    };
    let create = |ledger: &mut Ledger, host: &mut ModelHost, path: &str| {
        host.files.insert(path.to_owned(), ModelFile { text: 1, is_made: true, is_changed: false });
        ledger.note(path, Sighting::Origin(Origin::Created));
    };
    deploy(&mut ledger, 1, &[file("/a")], &host);
    create(&mut ledger, &mut host, "/a");
    host.files.insert("/adopted".to_owned(), ModelFile { text: 1, is_made: false, is_changed: false });

    let copy = ledger.clone();
    assert_eq!(deploy(&mut ledger, 2, &[file("/adopted"), file("/new")], &host), ["/a Prune"]);
    ledger.note("/a", Sighting::Removed);
    create(&mut ledger, &mut host, "/new");

    // The restore point brings `/a` back.
    ledger.roll_back_to(copy, "/deploy".as_ref());
    assert_eq!(deploy(&mut ledger, 1, &[file("/a")], &host), ["/new Prune"]);
    ledger.note("/new", Sighting::Removed);
    assert_eq!(deploy(&mut ledger, 3, &[file("/b")], &host), ["/a Prune"]);
}

/// `anna` is a login, `anna:k` a key, and `anna+g` a membership.
fn access(word: &str) -> Described {
    let evidence = match (word.split_once(':'), word.split_once('+')) {
        (Some((user, key)), _) => Evidence::Key { user: user.into(), fingerprint: key.into(), comment: String::new() },
        (_, Some((user, group))) => Evidence::Member { user: user.into(), group: group.into() },
        _ if word.starts_with('/') => Evidence::Entry,
        _ => Evidence::Login(word.into()),
    };
    described(ManagedObject::new(word, evidence, PruneRule::Always))
}

#[test]
fn the_access_of_the_operator_is_doubtful_or_else_the_last_one() {
    let all = "anna anna:a anna:x anna+sudo ben ben:b ben+adm";
    for (account, key, staying, doubtful) in [
        (None, None, "anna anna:a anna+sudo", ""),
        (None, None, "ben ben:b", "anna anna:a anna:x anna+sudo"),
        (None, None, "ben ben:b ben+wheel", ""),
        (None, None, "ben ben:b keyless+sudo", "anna anna:a anna:x anna+sudo"),
        (None, None, "root:r", ""),
        (None, None, "ben ben:b ben+adm /etc/sudoers.d/%adm", ""),
        (None, None, "anna anna:a /etc/sudoers.d/%adm", "anna:x anna+sudo ben ben:b ben+adm"),
        (None, None, "anna anna+sudo ben ben+adm", "anna:a anna:x ben:b"),
        (None, Some("unlisted"), "ben ben:b", "anna anna:a anna:x anna+sudo"),
        (None, Some("a"), "root:r", "anna anna:a anna+sudo"),
        (Some("ben"), None, "", "ben ben:b ben+adm"),
        (Some("anna"), Some("x"), "anna anna:n anna+sudo", "anna:x"),
    ] {
        let (mut ledger, host) = (Ledger::default(), ModelHost::default());
        let objects = |words: &str| words.split_whitespace().map(access).collect::<Vec<_>>();
        decide(&mut ledger, &run_of(1, 0), &objects(all), &host);
        let operator = Operator { account: account.map(Into::into), keys: Vec::from_iter(key.map(Into::into)) };
        let (_, remnants) = decide(&mut ledger, &GraphRun { operator, ..run_of(1, 1) }, &objects(staying), &host);
        let held: BTreeSet<_> = remnants.iter().filter(|it| it.verdict != Verdict::Prune).map(Remnant::name).collect();
        assert_eq!(held, doubtful.split_whitespace().collect(), "{account:?} {key:?} leaves {staying}");
    }
}

#[test]
fn a_save_that_only_takes_away_waits_for_the_next_one() {
    let (mut ledger, host) = (Ledger::default(), ModelHost::default());
    let mut save = |now_ms: u64, occasion, words: &str| {
        let run = GraphRun { now_ms, delay_ms: 60, occasion, ..run_of(1, now_ms as usize) };
        let objects: Vec<_> = words.split(' ').map(access).collect();
        decide(&mut ledger, &run, &objects, &host).1.into_iter().map(|it| it.verdict).collect::<Vec<_>>()
    };
    save(1, Occasion::Other, "a b");
    assert_eq!(save(10, Occasion::Save, "a"), [Verdict::Wait(70)]);
    assert_eq!(save(20, Occasion::Other, "a"), [Verdict::Wait(70)], "a restart");
    assert_eq!(save(30, Occasion::Save, "a b"), []);
    assert_eq!(save(40, Occasion::Save, "a"), [Verdict::Wait(100)]);
    assert_eq!(save(100, Occasion::Other, "a"), [Verdict::Prune]);
    assert_eq!(save(110, Occasion::Save, "b c"), [Verdict::Prune]);
}

#[test]
fn an_access_is_the_last_one_when_its_successor_leaves_again() {
    let (mut ledger, host, mut verdicts) = (Ledger::default(), ModelHost::default(), Vec::new());
    for (edit, words) in ["x:k a+sudo", "x:k b+sudo", "x:k"].into_iter().enumerate() {
        let objects: Vec<_> = words.split(' ').map(access).collect();
        verdicts.extend(decide(&mut ledger, &run_of(1, edit), &objects, &host).1.first().map(|it| it.verdict.clone()));
    }
    assert_eq!(verdicts, [Verdict::Prune, Verdict::NeedsConfirmation(ConfirmationReason::LastAccess)]);
}

#[test]
fn the_host_decides_which_access_is_the_last() {
    let all = "anna anna:a anna+sudo ben ben:b /etc/sudoers.d/ben";
    let (anna, ben) = (("anna", "anna anna:a anna+sudo"), ("ben", "ben ben:b /etc/sudoers.d/ben"));
    let anna_with_own_key = ("anna", "anna anna+sudo");
    for (administrators, shared_accounts, staying, doubtful) in [
        (vec![anna, ben, ("installer", "")], vec![], "", ""),
        (vec![anna, ben], vec![], "ben ben:b /etc/sudoers.d/ben", ""),
        (vec![anna], vec![], "ben ben:b /etc/sudoers.d/ben", "anna anna:a anna+sudo"),
        (vec![ben], vec![], "anna anna:a anna+sudo ben ben:b", "/etc/sudoers.d/ben"),
        (vec![anna_with_own_key], vec![], "", "anna anna+sudo"),
        (vec![anna_with_own_key, ben], vec!["anna"], "anna+sudo", "anna"),
    ] {
        let mut host = ModelHost { administrators, shared_accounts, ..ModelHost::default() };
        let sudo_file = described(ManagedObject::new("/etc/sudoers.d/ben", evidence(0), PruneRule::Always));
        host.files.insert(sudo_file.entry.object.name.clone(), ModelFile { text: 0, is_made: true, is_changed: false });
        let object = |word: &str| if word.starts_with('/') { sudo_file.clone() } else { access(word) };
        let objects = |words: &str| words.split_whitespace().map(object).collect::<Vec<_>>();
        let mut ledger = Ledger::default();
        decide(&mut ledger, &run_of(1, 0), &objects(all), &host);
        let (_, remnants) = decide(&mut ledger, &run_of(1, 1), &objects(staying), &host);
        let held: BTreeSet<_> = remnants.iter().filter(|it| it.verdict != Verdict::Prune).map(Remnant::name).collect();
        assert_eq!(held, doubtful.split_whitespace().collect(), "{:?} leaves {staying}", host.administrators);
    }
}

#[test]
fn what_the_last_release_has_kept_goes_only_by_its_name() {
    let (mut ledger, mut host) = (Ledger::default(), ModelHost::default());
    decide(&mut ledger, &run_of(1, 0), &[described(ManagedObject::at("/a".as_ref(), evidence(1)))], &host);
    host.files.insert("/a".to_owned(), ModelFile { text: 1, is_made: true, is_changed: false });
    ledger.note("/a", Sighting::Origin(Origin::Created));
    let stored = r#"{"doubt":null,"due_ms":0,"consent":null,"usage":null,"is_begun":false}"#;
    for (confirmation, expected) in
        [(None, Verdict::Keep(KeepReason::BeforeUpgrade)), (Some(Confirmation::ExactName), Verdict::Prune)]
    {
        let departure = Departure { confirmation, ..serde_json::from_str(stored).unwrap() };
        ledger.entries.get_mut("/a").unwrap().set_claim(GraphNumber(0), Some(departure));
        let remnants = decide(&mut ledger, &run_of(1, 1), &[], &host).1;
        assert_eq!((&remnants[0].verdict, remnants[0].is_under_prune), (&expected, false));
    }
}
