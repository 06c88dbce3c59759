//! A gate that sees who makes a thing.
//!
//! A path that was missing when the graph was loaded may come from a package or a person before its resource has its
//! turn. So each new thing is looked at again right before its first repair. Settled things cost nothing.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::HashMap;
use mgmt_engine::Id;
use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{BoxedFuture, Drift, Fault};
use mgmt_host::HostServices;
use mgmt_host::system::files::FileStamp;
use mgmt_host::system::paths::remote_mounts;
use mgmt_resources::kind::FilePart;
use mgmt_resources::objects::{Evidence, ManagedObject, ObjectRole, Presence, PruneRule};
use mgmt_resources::remnants::{file_stamp, presence, presence_before};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::described::SiteTree;
use super::ledger::{Origin, Sighting};
use super::ledger_file::LedgerFile;

/// The time in which the agent records the new members of a tree, before they are copied.
const RECORDING_TIME: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Making {
    /// Its origin is known.
    Decided,
    Awaited,
    /// A repair has begun while it was missing.
    Begun,
}

#[derive(Debug)]
pub(super) struct Watched {
    pub(super) object: ManagedObject,
    pub(super) part: Option<Arc<dyn FilePart>>,
    pub(super) making: Making,
    pub(super) is_new: bool,
    /// That of a member of a copied tree. Without it, the copy is no longer kept as mgmt wrote it.
    pub(super) source: Option<PathBuf>,
}

/// An empty list only asks for [`CreationProbe::has_news`].
pub(super) type WatchedObjects = HashMap<Id, Vec<Watched>>;

#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) watched: WatchedObjects,
    /// Those that the ledger does not have yet.
    pub(super) sightings: Vec<(String, Sighting)>,
    /// The sources whose members the ledger has. No other event tells the agent when those change.
    pub(super) trees: Vec<SiteTree>,
    pub(super) has_changed_tree: bool,
}

#[derive(Debug)]
pub(super) struct CreationProbe {
    file: LedgerFile,
    host: Weak<HostServices>,
    observations: Mutex<Observations>,
    pub(super) has_news: Notify,
}

impl CreationProbe {
    pub(super) fn new(file: LedgerFile, host: &Arc<HostServices>) -> Self {
        Self { file, host: Arc::downgrade(host), observations: Mutex::default(), has_news: Notify::new() }
    }

    /// No repair begins or ends while this is locked.
    pub(super) fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock()
    }
}

impl Observations {
    /// Returns true once if the members of the tree that this resource copies have changed.
    fn notice_changed_tree(&mut self, id: &Id) -> bool {
        let has_changed = self.trees.extract_if(.., |tree| tree.resource == *id && tree.has_changed()).count() > 0;
        self.has_changed_tree |= has_changed;
        has_changed
    }

    /// Notes the things that this graph has not made. `is_running`: a repair that has begun may still do so.
    pub(super) fn note_missing(&mut self, is_running: bool, host: &Arc<HostServices>) {
        let is_missing = |it: &&Watched| match it.making {
            Making::Decided => false,
            Making::Awaited => true,
            Making::Begun => !is_running && presence(&it.object, host) == Presence::Gone,
        };
        let missing = self.watched.values().flatten().filter(is_missing);
        self.sightings.extend(missing.map(|it| (it.object.name.clone(), Sighting::Origin(Origin::Missing))));
    }
}

impl Watched {
    fn before_repair(&mut self, drift: &dyn Drift, host: &Arc<HostServices>) -> Option<Origin> {
        let origin = match (self.making, &self.object.evidence) {
            (Making::Decided, _) => return None,
            (_, Evidence::CheckOnly) => {
                Some(if drift.is_object_missing() { Origin::Created } else { Origin::PreExisting })
            }
            (_, Evidence::Contents(..)) if drift.is_object_missing() => None,
            _ => match presence_before(&self.object, self.part.as_deref(), host) {
                Presence::Gone => None,
                Presence::Intact if self.making == Making::Begun && self.object.evidence != Evidence::Entry => {
                    Some(Origin::Created)
                }
                _ => Some(Origin::PreExisting),
            },
        };
        self.making = if origin.is_some() { Making::Decided } else { Making::Begun };
        origin
    }

    /// Returns whether it has to be watched further.
    fn after_success(&mut self, host: &Arc<HostServices>, sightings: &mut Vec<(String, Sighting)>) -> bool {
        let name = &self.object.name;
        let mut note = |sighting| sightings.push((name.clone(), sighting));
        let is_gone = || presence(&self.object, host) == Presence::Gone;
        if self.object.role == ObjectRole::Unwanted {
            note(if self.object.path().is_none() || is_gone() { Sighting::Removed } else { Sighting::Applied });
            return false;
        } else if std::mem::take(&mut self.is_new) {
            note(Sighting::Applied);
        }
        match self.making {
            // Some resources are right without their thing, and only correct one that appears.
            Making::Awaited if is_gone() => return true,
            Making::Begun if self.source.is_some() && is_gone() => {
                self.making = Making::Awaited;
                return true;
            }
            Making::Awaited => {
                note(Sighting::Origin(Origin::PreExisting));
                file_stamp(&self.object).map(Sighting::Original).into_iter().for_each(&mut note);
            }
            Making::Begun => note(Sighting::Origin(Origin::Created)),
            Making::Decided => {}
        }
        self.making = Making::Decided;
        let Evidence::Stamp(last) = &mut self.object.evidence else { return false };
        let path = Some(Path::new(name)).filter(|path| !remote_mounts::is_remote(path));
        let path = path.filter(|_| self.source.as_ref().is_none_or(|source| source.symlink_metadata().is_ok()));
        if let Some(stamp) = path.and_then(FileStamp::of).filter(|stamp| last.replace(*stamp) != Some(*stamp)) {
            note(Sighting::Stamp(stamp));
        }
        true
    }
}

impl Gate for CreationProbe {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let (Stage::BeforeChange(Some(drift)), Some(_)) = (question.stage, question.signal) else {
            return GateAnswer::Open;
        };
        let mut observations = self.observations();
        if observations.notice_changed_tree(question.id) {
            self.has_news.notify_one();
            let deferral = Deferral::new(Reason::OpenWriter, "the edited site to load");
            return GateAnswer::Closed(Deferral { ask_again: Some(RECORDING_TIME), ..deferral });
        }
        let Observations { watched, sightings, .. } = &mut *observations;
        let Some((objects, host)) = watched.get_mut(question.id).zip(self.host.upgrade()) else {
            return GateAnswer::Open;
        };
        for watched in objects {
            let Some(sighting) = watched.before_repair(drift, &host).map(Sighting::Origin) else { continue };
            let ManagedObject { name, evidence, rule, .. } = &watched.object;
            sightings.push((name.clone(), sighting));
            sightings.extend(file_stamp(&watched.object).map(|stamp| (name.clone(), Sighting::Original(stamp))));
            // After a crash, the result of this repair would tell another origin.
            if (*evidence != Evidence::CheckOnly || *rule == PruneRule::IfCreated)
                && let Err(failure) = self.file.change_part(|open| open.note(&[(name.clone(), sighting)]))
            {
                tracing::warn!("{failure}");
            }
        }
        GateAnswer::Open
    }

    fn note_success(&self, id: &Id) -> Option<BoxedFuture<Result<(), Fault>>> {
        let mut observations = self.observations();
        if observations.notice_changed_tree(id) {
            self.has_news.notify_one();
        }
        let Observations { watched, sightings, .. } = &mut *observations;
        let (objects, host, known) = (watched.get_mut(id)?, self.host.upgrade()?, sightings.len());
        let is_removal = objects.is_empty();
        objects.retain_mut(|object| object.after_success(&host, sightings));
        if objects.is_empty() && !is_removal {
            watched.remove(id);
        }
        if is_removal || sightings.len() > known {
            self.has_news.notify_one();
        }
        None
    }
}
