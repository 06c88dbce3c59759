//! Brings back what a restore point has recorded. It can be repeated after a crash, and needs no running agent.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::resource::Fault;

use super::LIST_FILE;
use super::entry::{EarlierState, EarlierUnit, read_list};
use super::leftovers::set_aside;
use super::paths::PathRestorer;
use super::reloads::may_have_reloaded;
use crate::system::blocking::run_blocking;
use crate::system::systemd::unit_files::is_read_by_systemd;
use crate::system::tools::Tool;

/// Longer than systemd waits for a unit to stop and to start.
const TOOL_TIMEOUT: Duration = Duration::from_secs(200);
/// The states of a unit file that a repair can change.
const LINKED_STATES: [&str; 7] =
    ["enabled", "enabled-runtime", "disabled", "linked", "linked-runtime", "masked", "masked-runtime"];
const RELOAD_VERB: &str = "reload-or-restart";

/// What going back has achieved.
#[derive(Debug, Default)]
pub struct RestoreOutcome {
    /// The failures, and the differences that remain.
    pub problems: Vec<Fault>,
    /// The paths at which the work of other programs was in the way. [`RestoreLeftovers`](super::RestoreLeftovers) has it.
    pub kept: BTreeSet<PathBuf>,
    /// The new directories that stay, because other programs have put files there. It omits their parents.
    pub occupied: BTreeSet<PathBuf>,
    /// The paths that have their earlier state again.
    pub restored: BTreeSet<PathBuf>,
    /// `None` if the list cannot be read.
    entries: Option<Vec<EarlierState>>,
    /// The numbers of the entries to try again.
    failed: BTreeSet<usize>,
}

impl RestoreOutcome {
    /// Moves the restore point to the leftovers if it is still needed.
    ///
    /// # Errors
    /// The disk fails.
    pub fn keep_unrestored(&self, directory: &Path) -> io::Result<()> {
        match &self.entries {
            Some(_) if self.failed.is_empty() => Ok(()),
            entries => set_aside(directory, entries.as_deref().unwrap_or_default(), &self.failed),
        }
    }
}

/// Restores everything but the paths at or below `paused`.
///
/// New units stop while their files are there. Old ones are refreshed when their files are back, if a repair has
/// reloaded or restarted them.
pub async fn restore(directory: &Path, paused: &[PathBuf]) -> RestoreOutcome {
    let unreadable =
        |error| RestoreOutcome { problems: vec![Fault::path("read", directory, error)], ..RestoreOutcome::default() };
    let entries = match read_list(&directory.join(LIST_FILE)) {
        Ok((entries, _)) => entries,
        Err(error) => return unreadable(error),
    };
    let units =
        || entries.iter().filter_map(|entry| if let EarlierState::Unit(unit) = entry { Some(unit) } else { None });
    let (mut results, mut failed, mut restored) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for unit in units().rev() {
        results.push(withdraw_unit(unit).await);
    }
    let mut occupied = BTreeSet::<PathBuf>::new();
    let restorer = PathRestorer::new(directory, &entries);
    let mut restorer = match restorer.and_then(|restorer| restorer.keep_overwritten().map(|()| restorer)) {
        Ok(restorer) => restorer,
        Err(error) => return unreadable(error),
    };
    // A file that another program has made in a removed directory can only come back after that directory.
    let is_orphan = |entry: &EarlierState| matches!(entry, EarlierState::Copy(path, _) if path.parent().is_some_and(|parent| !parent.exists()));
    let mut queue: VecDeque<_> =
        entries.iter().enumerate().rev().map(|(number, entry)| (number, entry, true)).collect();
    while let Some((number, entry, may_wait)) = queue.pop_front() {
        if may_wait && is_orphan(entry) {
            queue.push_back((number, entry, false));
            continue;
        }
        let path = entry.subject().1;
        let mut result = match entry {
            _ if paused.iter().any(|top| path.starts_with(top)) => Err(Fault::path("restore", &path, "it is paused")),
            EarlierState::Unmounted(_) => unmount(&path).await.map(|()| Vec::new()),
            EarlierState::Mounted(_, arguments) => mount(&path, arguments).await,
            EarlierState::Sysctl(_, value) => set_sysctl(&path, value).map_err(|e| Fault::path("restore", &path, e)),
            _ => {
                let own = entry.clone();
                let result;
                (result, restorer) = match run_blocking(move || (restorer.restore(&own), restorer)).await {
                    Ok(ended) => ended,
                    Err(fault) => return RestoreOutcome { problems: vec![fault], ..RestoreOutcome::default() },
                };
                if is_occupied(entry, &result) {
                    if !occupied.iter().any(|member| member.starts_with(&path)) {
                        occupied.insert(path);
                    }
                    continue;
                }
                result.map_err(|error| Fault::path("restore", &path, error))
            }
        };
        // A new directory that cannot be removed, such as a mount point, stays for good.
        let has_retry = matches!(entry, EarlierState::Copy(..) | EarlierState::Attributes(..))
            || (matches!(entry, EarlierState::Absent(_)) && !path.is_dir());
        failed.extend((result.is_err() && has_retry).then_some(number));
        if result.is_ok() && !matches!(entry, EarlierState::Unit(_) | EarlierState::Restarted(_)) {
            restored.insert(path.clone());
        }
        if let Some(names) = result.as_ref().ok().filter(|names| !names.is_empty()) {
            result = Err(Fault::new(format!("{} was restored, but differs in: {}", path.display(), names.join(", "))));
        }
        results.push(result.map(drop));
    }
    results.extend(reload_managers(&entries).await);
    // A service gets its port from its socket when it starts.
    let (sockets, others): (Vec<_>, Vec<_>) = units().partition(|unit| unit.name.ends_with(".socket"));
    for socket in &sockets {
        results.push(stop_service_of(socket, &others).await);
    }
    for unit in sockets.into_iter().chain(others) {
        let verb = revival_verb(directory, &entries, &unit.name);
        results.push(revive_unit(unit, verb.as_deref().unwrap_or(RELOAD_VERB)).await);
        results.push(verb.map(drop).map_err(|error| Fault::path("read", directory, error)));
    }
    let problems = results.into_iter().filter_map(Result::err).collect();
    RestoreOutcome { problems, kept: restorer.kept.take(), occupied, restored, entries: Some(entries), failed }
}

/// The units that [`restore`] would stop or restart.
///
/// # Errors
/// The list cannot be read.
pub fn interrupted_units(directory: &Path) -> io::Result<Vec<EarlierUnit>> {
    let (entries, _) = read_list(&directory.join(LIST_FILE))?;
    let units = entries.iter().filter_map(|entry| if let EarlierState::Unit(unit) = entry { Some(unit) } else { None });
    let is_restarted = |unit: &EarlierUnit| entries.contains(&EarlierState::Restarted(unit.name.clone()));
    Ok(units.filter(|unit| !unit.was_running || is_restarted(unit)).cloned().collect())
}

fn is_occupied(entry: &EarlierState, result: &io::Result<Vec<String>>) -> bool {
    matches!(entry, EarlierState::Absent(_))
        && result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::DirectoryNotEmpty)
}

/// Makes systemd read the restored files. It also has a unit for each line of `/etc/fstab`.
async fn reload_managers(entries: &[EarlierState]) -> Vec<Result<(), Fault>> {
    let is_in_session = |entry: &EarlierState| match entry {
        EarlierState::Unit(unit) => Some(unit.session),
        _ => {
            let path = entry.subject().1;
            let is_fstab = path == Path::new("/etc/fstab") && Path::new("/run/systemd/system").exists();
            (is_fstab || is_read_by_systemd(&path)).then_some(false)
        }
    };
    let sessions: BTreeSet<_> = entries.iter().filter_map(is_in_session).collect();
    let mut results = Vec::new();
    for session in sessions {
        results.push(systemctl(session).arg("daemon-reload").run_successfully().await.map(drop));
    }
    results
}

fn systemctl(session: bool) -> Tool {
    Tool::new("systemctl").args(session.then_some("--user")).within(TOOL_TIMEOUT)
}

async fn command_unit(unit: &EarlierUnit, verb: &str) -> Result<(), Fault> {
    systemctl(unit.session).args([verb, "--", &unit.name]).run_successfully().await.map(drop)
}

async fn unit_property(unit: &EarlierUnit, name: &str) -> Result<String, Fault> {
    let output = systemctl(unit.session)
        .args(["show", "--value", "--property", name, "--", &unit.name])
        .run_successfully()
        .await?;
    Ok(output.stdout.trim().to_owned())
}

async fn withdraw_unit(unit: &EarlierUnit) -> Result<(), Fault> {
    if !unit.was_running && !["inactive", "failed"].contains(&&*unit_property(unit, "ActiveState").await?) {
        command_unit(unit, "stop").await?;
    }
    if unit.file_state != "enabled" && unit_property(unit, "UnitFileState").await? == "enabled" {
        command_unit(unit, "disable").await?;
    }
    Ok(())
}

/// systemd refuses to start a socket while its service runs. Only a recorded service is stopped, because it is revived.
async fn stop_service_of(socket: &EarlierUnit, recorded: &[&EarlierUnit]) -> Result<(), Fault> {
    let triggers = unit_property(socket, "Triggers").await?;
    match recorded.iter().find(|unit| unit.name == triggers && unit.session == socket.session) {
        Some(service) if socket.was_running => command_unit(service, "stop").await,
        _ => Ok(()),
    }
}

/// The `systemctl` command that brings back a unit which was running.
pub(super) fn revival_verb(directory: &Path, entries: &[EarlierState], unit: &str) -> io::Result<&'static str> {
    if entries.contains(&EarlierState::Restarted(unit.to_owned())) {
        return Ok("restart");
    }
    // A reload of systemd alone can close the port of a socket.
    let is_touched = unit.ends_with(".socket") || may_have_reloaded(directory, unit)?;
    // `start` leaves a running unit alone. It still has its old configuration, and might not survive reading the files.
    Ok(if is_touched { RELOAD_VERB } else { "start" })
}

async fn revive_unit(unit: &EarlierUnit, verb: &str) -> Result<(), Fault> {
    if unit.file_state == "enabled" && unit_property(unit, "UnitFileState").await? != "enabled" {
        command_unit(unit, "enable").await?;
    }
    // Even starts that worked count toward `StartLimitBurst=`. A unit that systemd has unloaded has no count.
    let state = unit_property(unit, "ActiveState").await?;
    let has_failed = state == "failed";
    // Starting an active wrapper would start the parts that somebody has stopped.
    let needs_job = unit.was_running && (verb, &*state) != ("start", "active");
    if has_failed || needs_job {
        command_unit(unit, "reset-failed").await.or_else(|fault| if has_failed { Err(fault) } else { Ok(()) })?;
    }
    if needs_job {
        // A start or reload would wait for `RestartSec=`.
        let awaits_restart = unit_property(unit, "SubState").await?.starts_with("auto-restart");
        command_unit(unit, if awaits_restart { "restart" } else { verb }).await?;
    }
    match unit_property(unit, "UnitFileState").await? {
        // The version has brought the unit file, which has gone again.
        state if state.is_empty() && unit.file_state == "disabled" => Ok(()),
        state if state != unit.file_state && LINKED_STATES.contains(&&*unit.file_state) => {
            Err(Fault::new(format!("{} was {}, and is {state:?} now", unit.name, unit.file_state)))
        }
        _ => Ok(()),
    }
}

fn set_sysctl(path: &Path, value: &str) -> io::Result<Vec<String>> {
    std::fs::write(path, format!("{value}\n"))?;
    let is_back = std::fs::read_to_string(path)?.split_whitespace().eq(value.split_whitespace());
    Ok(Vec::from_iter((!is_back).then(|| "value".to_owned())))
}

/// The options of the file system at the path; `None` if it is no mount point.
async fn mount_options(path: &Path) -> Result<Option<String>, Fault> {
    let output = Tool::new("findmnt").args(["-n", "-o", "OPTIONS", "--mountpoint"]).arg(path).run().await?;
    Ok(output.stdout.lines().last().map(|line| line.trim().to_owned()))
}

async fn unmount(path: &Path) -> Result<(), Fault> {
    match mount_options(path).await? {
        Some(_) => Tool::new("umount").arg("--").arg(path).within(TOOL_TIMEOUT).run_successfully().await.map(drop),
        None => Ok(()),
    }
}

/// Returns the options that differ afterwards.
async fn mount(path: &Path, arguments: &[String]) -> Result<Vec<String>, Fault> {
    let is_mounted = mount_options(path).await?.is_some();
    let tool = || Tool::new("mount").args(is_mounted.then_some(["-o", "remount"]).into_iter().flatten());
    if let Err(fault) = tool().args(arguments).arg(path).within(TOOL_TIMEOUT).run_successfully().await {
        // The kernel shows no credentials, nor the type of a helper. The line of fstab, which is back, has them.
        tool().arg("--target").arg(path).within(TOOL_TIMEOUT).run_successfully().await.map_err(|_| fault)?;
    }
    let wanted = arguments.iter().skip_while(|word| *word != "-o").nth(1).map_or("", String::as_str);
    Ok(other_options(wanted, &mount_options(path).await?.unwrap_or_default()))
}

fn other_options(wanted: &str, present: &str) -> Vec<String> {
    let [wanted, present] = [wanted, present].map(|options| options.split(',').collect::<BTreeSet<_>>());
    // These are instructions to `mount`, which the kernel does not show as they were given.
    let is_shown = |option: &&&str| match option.split('=').next() {
        Some("bind" | "loop" | "offset" | "sizelimit") => false,
        Some("size") => !wanted.contains("size=50%"),
        Some("rw") => !wanted.contains("ro"),
        _ => true,
    };
    // A bind mount shows the options of its file system too.
    let added = present.difference(&wanted).filter(|_| !wanted.contains("bind"));
    wanted.difference(&present).chain(added).filter(is_shown).map(|option| format!("the option {option}")).collect()
}
