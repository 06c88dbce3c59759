//! The files of a simulated host, with real restore points.
//!
//! Version N deletes the hand-made file `old-N`, creates `data-N`, and sets `conf`. An application appends to each
//! `data-N` that exists.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use mgmt_agent::change::machine::HostStep;
use mgmt_agent::deploy::host::directory::{DeployDirectory, RESTORE_POINT};
use mgmt_agent::deploy::host::machine::DeployAction;
use mgmt_agent::deploy::host::state::{HostDeployState, StateChange};
use mgmt_host::safety::restore_point::{PathChange, RestorePoint};

const VERSIONS: std::ops::RangeInclusive<u64> = 1..=4;

pub(crate) struct SimulatedDisk {
    scratch: tempfile::TempDir,
    directory: DeployDirectory,
    point: RestorePoint,
    /// The version whose graph the engine runs.
    running: Option<u64>,
    /// The lines that the application has written into the files that versions create.
    written: Vec<String>,
}

impl SimulatedDisk {
    pub(crate) fn new() -> Self {
        // Restore points sync, and the crashes here lose no cache.
        let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let directory = DeployDirectory::new(scratch.path());
        fs::create_dir(directory.path("")).unwrap();
        let disk = Self { scratch, directory, point: RestorePoint::default(), running: None, written: Vec::new() };
        VERSIONS.for_each(|number| fs::write(disk.path("old", number), "hand-made").unwrap());
        disk
    }

    fn path(&self, name: &str, number: u64) -> PathBuf {
        self.scratch.path().join(format!("{name}-{number}"))
    }

    /// The next change that the engine would make: a path, and its contents.
    fn drift(&self) -> Option<(PathBuf, Option<String>)> {
        let number = self.running?;
        let (old, data, conf) = (self.path("old", number), self.path("data", number), self.path("conf", 0));
        let is_stale = fs::read_to_string(&conf).ok() != Some(number.to_string());
        let changes = [
            (old.exists(), old, None),
            (!data.exists(), data, Some(String::new())),
            (is_stale, conf, Some(number.to_string())),
        ];
        changes.into_iter().find_map(|(differs, path, content)| differs.then_some((path, content)))
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.drift().is_none()
    }

    /// One repair of the engine, and one write of the application.
    pub(crate) fn work(&mut self) {
        if let Some((path, content)) = self.drift() {
            drop(self.point.keep_paths([(path.clone(), PathChange::Entry)]).unwrap());
            content.map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content)).unwrap();
        }
        for number in VERSIONS {
            if let Ok(mut file) = fs::OpenOptions::new().append(true).open(self.path("data", number)) {
                let line = format!("order {}", self.written.len());
                writeln!(file, "{line}").unwrap();
                self.written.push(line);
            }
        }
    }

    pub(crate) fn crash(&mut self) {
        (self.point, self.running) = (RestorePoint::default(), None);
    }

    pub(crate) fn load(&mut self, state: &HostDeployState) {
        self.running = state.active().map(|version| version.number);
    }

    /// Carries out the part of an action that concerns files.
    pub(crate) fn perform(&mut self, action: &DeployAction, state: &HostDeployState) {
        match action {
            DeployAction::ShelveRestorePoint(version) => self.directory.shelve_restore_point(*version).unwrap(),
            DeployAction::DiscardRestorePoints => self.directory.discard_restore_points().unwrap(),
            DeployAction::Host(HostStep::OpenRestorePoint) => {
                self.point.open(&self.directory.path(RESTORE_POINT)).unwrap()
            }
            DeployAction::Host(HostStep::CloseRestorePoint) => self.point.close(),
            DeployAction::Host(HostStep::StopRepairs) => self.running = None,
            DeployAction::LoadNewVersion | DeployAction::Host(HostStep::LoadPreviousVersion) => self.load(state),
            DeployAction::Host(HostStep::Restore) => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                let remarks = runtime.block_on(self.directory.restore(state, &[]));
                assert!(!format!("{remarks:?}").contains("not restored"), "{remarks:?}");
            }
            DeployAction::Save(StateChange::FinishRollback) => {
                let number = state.verification.as_ref().unwrap().manifest.number;
                let old = fs::read_to_string(self.path("old", number)).ok();
                assert_eq!(old.as_deref(), Some("hand-made"), "going back from {number} has lost a file");
                assert!(!self.path("data", number).exists(), "going back from {number} has left a file");
                self.check_nothing_is_lost();
            }
            _ => {}
        }
    }

    pub(crate) fn check_nothing_is_lost(&self) {
        let kept = self.directory.leftovers().versions().unwrap().into_iter().map(|version| version.stored);
        let files = kept.chain(VERSIONS.map(|number| self.path("data", number)));
        let texts: Vec<_> = files.filter_map(|path| fs::read_to_string(path).ok()).collect();
        let found: std::collections::BTreeSet<_> = texts.iter().flat_map(|text| text.lines()).collect();
        assert_eq!(self.written.iter().find(|line| !found.contains(line.as_str())), None, "a line is lost");
    }
}
