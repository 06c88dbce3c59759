//! The pauses of a host: their file, their ends, and the resources and paths that they cover.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::control::status::PauseStatus;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::{rfc3339_of_ms, time_after, unix_ms};
use mgmt_engine::schedule::PausedVertices;
use mgmt_host::system::files::state::{Damage, StateError, StateFile};
use mgmt_host::system::files::{Durability, create_private_directories, ignore_missing, replace_file};
use mgmt_host::system::system_info::boot_id;
use mgmt_site::document::{self, GRAPH_FILE_BYTES_MAX};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::index::{HostIndex, IndexedResource, MemberUse, StoredId};
use super::selector::ResourceSelector;

const PAUSES_MAX: usize = 1000;
/// Files that hold room for the pauses of a time when the disk is full, and their size: about 50 pauses.
const SPARE_NAMES: [&str; 2] = [".pauses.spare1", ".pauses.spare2"];
const SPARE_BYTES: usize = 16 << 10;
pub const PAUSE_TIME_MAX: Duration = Duration::from_secs(30 * 86_400);

/// A moment on both clocks of the machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootMoment {
    boot: String,
    uptime_ms: u64,
    unix_ms: u64,
}

impl BootMoment {
    /// The present moment.
    pub fn now() -> Self {
        let uptime = clock_gettime(ClockId::Boottime);
        let uptime_ms = uptime.tv_sec.unsigned_abs() * 1000 + uptime.tv_nsec.unsigned_abs() / 1_000_000;
        Self { boot: boot_id().to_owned(), uptime_ms, unix_ms: unix_ms() }
    }

    pub fn is_in_boot_of(&self, other: &Self) -> bool {
        self.boot == other.boot
    }

    /// The time since an earlier moment. Within one boot, setting the clock changes nothing.
    pub fn since(&self, earlier: &Self) -> Duration {
        Duration::from_millis(if self.is_in_boot_of(earlier) {
            self.uptime_ms.saturating_sub(earlier.uptime_ms)
        } else {
            self.unix_ms.saturating_sub(earlier.unix_ms)
        })
    }

    /// The time since its boot.
    pub const fn uptime(&self) -> Duration {
        Duration::from_millis(self.uptime_ms)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPause {
    /// The choice of the operator.
    pub target: ResourceSelector,
    /// The operator.
    pub by: String,
    /// The reason that the operator gave.
    pub message: Option<String>,
    /// Whether it was ordered from another host. Only such a pause can be ended from there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remote: bool,
    /// Whether `mgmt undo` or `mgmt edit` set it, to protect a manual change until the site is corrected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_correction: bool,
    /// The resources whose correction an unattended apply has installed, and that this pause still holds back.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub corrected: BTreeSet<StoredId>,
    since: BootMoment,
    length_ms: u64,
    /// The resources that a name or pattern meant when the pause began.
    resources: Vec<IndexedResource>,
}

impl HostPause {
    /// A pause that begins now.
    pub fn new(
        target: ResourceSelector,
        length: Duration,
        by: String,
        message: Option<String>,
        index: &HostIndex,
    ) -> Self {
        let resources = match target {
            ResourceSelector::Name(_) => target.select(index).into_iter().cloned().collect(),
            _ => Vec::new(),
        };
        let length_ms = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        Self {
            target,
            by,
            message,
            is_remote: false,
            awaits_correction: false,
            corrected: BTreeSet::new(),
            since: BootMoment::now(),
            length_ms,
            resources,
        }
    }

    /// The same pause for `mgmt undo` or `mgmt edit`.
    #[must_use]
    pub fn until_corrected(self) -> Self {
        Self { awaits_correction: true, ..self }
    }

    /// The same pause, for only one of the resources that it covers.
    #[must_use]
    fn narrowed_to(&self, resource: &IndexedResource) -> Self {
        let target = ResourceSelector::Name(resource.id.0.to_string());
        Self { target, resources: vec![resource.clone()], corrected: BTreeSet::new(), ..self.clone() }
    }

    /// Those of these resources whose correction it awaits.
    pub fn awaited_among(&self, corrected: &BTreeSet<StoredId>, index: &HostIndex) -> BTreeSet<StoredId> {
        let covered = if self.awaits_correction { self.covered(index) } else { Vec::new() };
        covered.into_iter().map(|it| it.id.clone()).filter(|id| corrected.contains(id)).collect()
    }

    /// What is left of it when the pauses of these corrected resources end.
    pub fn without_corrected(self, corrected: &BTreeSet<StoredId>, index: &HostIndex) -> Vec<Self> {
        if self.awaited_among(corrected, index).is_empty() {
            return vec![self];
        }
        let others = self.covered(index).into_iter().filter(|resource| !corrected.contains(&resource.id));
        others.map(|resource| self.narrowed_to(resource)).collect()
    }

    /// The time until it ends. Within one boot, setting the clock changes nothing.
    pub fn time_left(&self, now: &BootMoment) -> Duration {
        Duration::from_millis(self.length_ms).saturating_sub(now.since(&self.since)).min(PAUSE_TIME_MAX)
    }

    /// Whether both are the pause of one operator for one target. Those of different operators exist side by side.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.target, &self.by, self.is_remote) == (&other.target, &other.by, other.is_remote)
    }

    /// Whether both come from one command, as a pause and its narrowed parts do.
    pub fn began_with(&self, other: &Self) -> bool {
        self.since == other.since && self.by == other.by
    }

    /// Takes the place of an earlier pause of the same target, whose resources may have other names by now.
    pub fn succeed(&mut self, earlier: Self) {
        self.resources.extend(earlier.resources);
        self.resources.sort_by(|one, other| (&one.id, &one.paths).cmp(&(&other.id, &other.paths)));
        self.resources.dedup_by(|one, other| (&one.id, &one.paths) == (&other.id, &other.paths));
    }

    /// The resources of a graph that it covers: the selected ones, and those that have taken over from them.
    pub fn covered<'i>(&self, index: &'i HostIndex) -> Vec<&'i IndexedResource> {
        let is_gone = |old: &&IndexedResource| index.get(&old.id.0).is_none_or(|new| new.subject() != old.subject());
        let orphans: BTreeSet<_> = self.resources.iter().filter(is_gone).filter_map(IndexedResource::subject).collect();
        let has_taken_over = |new: &&IndexedResource| {
            new.subject().is_some_and(|subject| {
                orphans.contains(subject)
                    || (new.members == Some(MemberUse::Replaces)
                        && orphans.iter().any(|old| Path::new(old).starts_with(subject)))
            })
        };
        let mut covered = self.target.select(index);
        if !orphans.is_empty() {
            covered.extend(index.resources.iter().filter(has_taken_over));
        }
        covered.sort_by_key(|resource| &resource.id);
        covered.dedup();
        covered
    }

    /// The paths that it protects from directory resources, even if no resource manages them any more.
    pub fn paths(&self) -> Vec<PathBuf> {
        match &self.target {
            ResourceSelector::Path(path) => vec![path.clone()],
            _ => self.resources.iter().flat_map(|resource| resource.paths.iter().cloned()).collect(),
        }
    }

    /// The pause as `--json` shows it.
    pub fn status(&self) -> PauseStatus {
        let until = mgmt_base::time::rfc3339(mgmt_engine::Clock::wall() + self.time_left(&BootMoment::now()));
        let (target, since) = (self.target.to_string(), rfc3339_of_ms(self.since.unix_ms));
        PauseStatus { target, by: self.by.clone(), message: self.message.clone(), since, until, text: self.to_string() }
    }
}

impl fmt::Display for HostPause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "paused until {} by {}", time_after(self.time_left(&BootMoment::now())), self.by)?;
        self.message.iter().try_for_each(|message| write!(f, " ({message})"))
    }
}

/// The vertices of a graph that these pauses cover.
pub fn paused_vertices(pauses: &[HostPause], index: &HostIndex) -> PausedVertices {
    if pauses.iter().any(|pause| pause.target == ResourceSelector::Everything) {
        return PausedVertices { everything: true, ids: BTreeSet::new() };
    }
    let ids = pauses.iter().flat_map(|pause| pause.covered(index)).map(|resource| resource.id.0.clone()).collect();
    PausedVertices { everything: false, ids }
}

/// The file `pauses` in the state directory of a host.
#[derive(Debug, Clone)]
pub struct PauseFile(pub PathBuf);

impl PauseFile {
    /// The file in this state directory.
    pub fn in_directory(directory: &Path) -> Self {
        Self(directory.join("pauses"))
    }

    /// All pauses, including those whose time is over.
    ///
    /// # Errors
    /// The file cannot be read, is damaged, or is too new.
    pub fn load(&self) -> Result<Vec<HostPause>, Failure> {
        self.read().or_else(|failure| {
            // Another operator may just have removed the file, or have reused it as a spare.
            let directory = self.0.parent().and_then(|directory| File::open(directory).ok());
            let _lock = directory.filter(|directory| directory.lock_shared().is_ok()).ok_or(failure)?;
            self.read()
        })
    }

    fn read(&self) -> Result<Vec<HostPause>, Failure> {
        Ok(self.file().load()?.unwrap_or_default())
    }

    pub(crate) fn file(&self) -> StateFile<Vec<HostPause>> {
        let decode = |bytes: &[u8]| {
            let text = document::decode(bytes).map_err(|problem| io::Error::other(problem.message))?;
            Ok(Vec::deserialize(&serde_json::from_str::<Value>(&text)?["pauses"])?)
        };
        let on_damage = Damage::Refuse("Run `mgmt resume` to remove the file and end all pauses");
        StateFile::with_layout(self.0.clone(), 1, on_damage, decode, |pauses, version| {
            Ok(format!("{}\n", json!({"format_version": version, "pauses": serde_json::to_value(pauses)?})).into())
        })
    }

    /// The pauses whose time is not over.
    ///
    /// # Errors
    /// As for [`PauseFile::load`].
    pub fn in_force(&self) -> Result<Vec<HostPause>, Failure> {
        self.load().map(without_ended)
    }

    /// Changes the pauses that are in force, and drops the others. The result is on stable storage when this returns.
    ///
    /// # Errors
    /// The file cannot be read or written, or there would be too many.
    pub fn change(&self, change: impl FnOnce(&mut Vec<HostPause>)) -> Result<(), Failure> {
        let failure = |error| Failure::path("write", &self.0, &error);
        let directory = self.0.parent().expect("the file is in a state directory");
        let lock = create_private_directories(directory).and_then(|()| File::open(directory)).map_err(failure)?;
        lock.lock().map_err(failure)?;
        let mut pauses = without_ended(self.read()?);
        change(&mut pauses);
        if pauses.is_empty() {
            return self.remove().and_then(|()| lock.sync_all()).map_err(failure);
        }
        let text = self.file().encode(&pauses)?;
        if pauses.len() > PAUSES_MAX || text.len() > GRAPH_FILE_BYTES_MAX {
            let limits = format!("{PAUSES_MAX} pauses in {} MiB", GRAPH_FILE_BYTES_MAX >> 20);
            return Err(Failure::new(
                Exit::Usage,
                format!("too many pauses (the limit is {limits}): pause a directory or the whole host instead"),
            ));
        }
        // Replacing a file that was a spare would give its room away, and the disk may be full again at the next change.
        if is_spare(&self.0) && self.write_into_spare(&text).is_ok() {
            return lock.sync_all().map_err(failure);
        }
        match self.file().save(&pauses) {
            Err(StateError::Io { error, .. })
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                self.write_into_spare(&text).and_then(|()| lock.sync_all()).map_err(|_| {
                    let remedy = "Free some space, or stop all repairs with `systemctl stop mgmt`";
                    Failure::new(Exit::Disk, failure(error)).with_hint(remedy)
                })
            }
            result => Ok(result?),
        }
    }

    fn spares(&self) -> impl Iterator<Item = PathBuf> {
        SPARE_NAMES.iter().map(|name| self.0.with_file_name(name))
    }

    /// Sets room aside, so that a pause can be set when the disk is full. That is when one is needed.
    pub fn reserve_room(&self) {
        for spare in self.spares().filter(|spare| !is_spare(spare)) {
            if let Err(error) =
                replace_file(&spare, 0o600, Durability::None, |file| file.write_all(&[b' '; SPARE_BYTES]))
            {
                tracing::debug!("no room for pauses on a full disk: {}: {error}", spare.display());
            }
        }
    }

    /// Overwrites a spare file, which needs no new block, and swaps it with the file of pauses.
    fn write_into_spare(&self, text: &[u8]) -> io::Result<()> {
        let spare = self.spares().find(|spare| is_spare(spare)).ok_or(ErrorKind::StorageFull)?;
        let mut file = File::options().write(true).open(&spare)?;
        file.write_all(&[text, &b" ".repeat(SPARE_BYTES.saturating_sub(text.len()))].concat())?;
        file.set_len(text.len().max(SPARE_BYTES) as u64)?;
        file.sync_all()?;
        let flags = if self.0.exists() { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        Ok(renameat_with(CWD, &spare, CWD, &self.0, flags)?)
    }

    /// Removes the file. One that was a spare becomes one again: another program would take its room at once.
    fn remove(&self) -> io::Result<()> {
        match self.spares().find(|spare| is_spare(&self.0) && !is_spare(spare)) {
            Some(spare) => std::fs::rename(&self.0, spare),
            None => ignore_missing(std::fs::remove_file(&self.0)),
        }
    }
}

fn without_ended(mut pauses: Vec<HostPause>) -> Vec<HostPause> {
    let now = BootMoment::now();
    pauses.retain(|pause| !pause.time_left(&now).is_zero());
    pauses
}

fn is_spare(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|file| file.is_file() && file.len() >= SPARE_BYTES as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_for_pauses_stays_when_the_disk_is_no_longer_full() {
        let directory = tempfile::tempdir().unwrap();
        let file = PauseFile::in_directory(directory.path());
        let add = |pauses: &mut Vec<HostPause>| {
            pauses.push(HostPause::new(
                ResourceSelector::Everything,
                PAUSE_TIME_MAX,
                String::new(),
                None,
                &HostIndex::default(),
            ));
        };
        file.reserve_room();
        file.change(add).unwrap();
        file.write_into_spare(&std::fs::read(&file.0).unwrap()).unwrap();
        file.change(add).unwrap();
        assert_eq!(file.load().unwrap().len(), 2);
        file.change(Vec::clear).unwrap();
        assert!(file.spares().all(|spare| is_spare(&spare)));
    }

    #[test]
    fn the_calendar_counts_only_after_a_reboot() {
        let at = |boot: &str, uptime_ms, unix_ms| BootMoment { boot: boot.to_owned(), uptime_ms, unix_ms };
        let pause = HostPause::new(
            ResourceSelector::Everything,
            Duration::from_secs(1),
            String::new(),
            None,
            &HostIndex::default(),
        );
        let pause = HostPause { since: at("a", 100, 50_000), ..pause };
        let moments =
            [at("a", 400, 999_999), at("a", 1100, 0), at("b", 9999, 50_400), at("b", 0, 51_000), at("b", 9999, 7)];
        assert_eq!(moments.map(|now| pause.time_left(&now).as_millis()), [700, 0, 600, 0, 1000]);
    }

    #[test]
    fn the_file_can_be_read_while_another_operator_ends_the_last_pause() {
        let directory = tempfile::tempdir().unwrap();
        let file = PauseFile::in_directory(directory.path());
        let (target, time) = (ResourceSelector::Everything, Duration::from_secs(3600));
        let pause = HostPause::new(target, time, "anna".to_owned(), None, &HostIndex::default());
        std::thread::scope(|scope| {
            let operator = scope.spawn(|| {
                for _ in 0..200 {
                    file.change(|pauses| pauses.push(pause.clone())).unwrap();
                    file.change(Vec::clear).unwrap();
                }
            });
            while !operator.is_finished() {
                file.load().unwrap();
            }
        });
    }
}
