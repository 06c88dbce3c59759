//! `mgmt undo`: lists, restores and deletes the versions in the undo store.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use mgmt_agent::service::index::IndexedResource;
use mgmt_agent::service::limits::RetentionLimits;
use mgmt_agent::service::pauses::{BootMoment, HostPause};
use mgmt_agent::service::selector::{ResourceSelector, is_within};
use mgmt_base::control::host::HostControlRequest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_base::time::rfc3339;
use mgmt_resources::safety::undo::{KeptVersion, UndoChange, UndoStore};
use mgmt_resources::system::paths::{RealPaths, normalize_path};
use serde::Serialize;

use crate::cli::args::UndoArgs;
use crate::cli::print::{self, ResultStyle};

use super::dialog::{confirm, print_diff, print_line};
use super::edit::ShownFile;
use super::local::{OperatedHost, operator_name, print_graph_reminder};

const UNDO_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// With more files, only their names are shown.
const SHOWN_DIFFS_MAX: usize = 10;

pub(in crate::cli) fn run(args: &UndoArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let host = OperatedHost::find_for_change(&args.host_dir)?;
    let path = normalize_path(&std::path::absolute(&args.path).map_err(|error| Failure::new(Exit::Usage, error))?);
    let (store, real) = (UndoStore::in_directory(&host.directory), &mut RealPaths::default());
    store.set_limits(RetentionLimits::load(&host.directory).undo);
    let versions = store.prune(mgmt_engine::Clock::wall()).and_then(|()| store.versions());
    let mut versions = versions.map_err(|error| Failure::path("read the undo store in", &host.directory, &error))?;
    versions.retain(|version| is_within(&version.path, &path, real));
    if args.list {
        list(&versions, args)?;
    } else if args.output.is_data() {
        return Err(Failure::new(Exit::Usage, "--json and --format need --list"));
    } else if args.forget {
        let count = counted(versions.len() as u64, "version");
        confirm(&format!("Delete {count} for good?"), args.yes || versions.is_empty())?;
        versions.iter().try_for_each(|version| {
            version.forget().map_err(|error| Failure::path("remove", &version.stored, &error))
        })?;
        host.record("forgotten", path.display(), vec![path.clone()], &count)?;
        print_line(format!("deleted {count}"))?;
    } else if versions.is_empty() {
        let (size, days) = (store.limits().file_size >> 10, store.limits().days);
        let rule = format!(
            "replaced files of up to {size} KiB are kept for {days} days, unless they are sensitive or the disk is nearly full"
        );
        return Err(Failure::new(Exit::Failed, format!("no earlier version of {path:?} is kept: {rule}")));
    } else {
        return restore(&host, &store, &path, &choose(&versions, args.to)?, args.yes, style);
    }
    Ok(Exit::Done)
}

/// What `--list --json` prints.
#[derive(Serialize)]
struct VersionListRecord {
    versions: Vec<ListedVersion>,
}

#[derive(Serialize)]
struct ListedVersion {
    replaced: String,
    mode: String,
    bytes: u64,
    path: String,
    /// Its path in the undo store.
    copy: String,
}

fn list(versions: &[KeptVersion], args: &UndoArgs) -> Result<(), Failure> {
    let mut records = Vec::new();
    for version in versions.iter().rev() {
        let file = version.stored.symlink_metadata().map_err(|error| Failure::path("read", &version.stored, &error))?;
        let (time, mode, path) =
            (rfc3339(version.replaced_at), format!("{:04o}", file.mode() & 0o7777), version.path.to_string_lossy());
        match args.output.is_data() {
            true => records.push(ListedVersion {
                replaced: time,
                mode,
                bytes: file.len(),
                path: path.into_owned(),
                copy: version.stored.to_string_lossy().into_owned(),
            }),
            false => print_line(format!("{time}  {mode} {:>8} bytes  {path}", file.len()))?,
        }
    }
    match args.output.is_data() {
        true => args.output.print(&print::versioned(VersionListRecord { versions: records }), &mut std::io::stdout()),
        false if versions.is_empty() => print_line("no earlier version is kept"),
        false => Ok(()),
    }
}

/// For each path, the version that was there at `time`, or before the last change. Directories precede their members.
fn choose(versions: &[KeptVersion], time: Option<SystemTime>) -> Result<Vec<&KeptVersion>, Failure> {
    let time = time.or(versions.last().map(|last| last.replaced_at));
    let mut chosen = BTreeMap::new();
    for version in versions.iter().filter(|version| Some(version.replaced_at) >= time) {
        chosen.entry(&version.path).or_insert(version);
    }
    if chosen.is_empty() {
        return Err(Failure::new(
            Exit::Failed,
            "nothing was replaced there since that time: --list shows the versions",
        ));
    }
    Ok(chosen.into_values().collect())
}

fn restore(
    host: &OperatedHost,
    store: &UndoStore,
    path: &Path,
    chosen: &[&KeptVersion],
    yes: bool,
    style: ResultStyle,
) -> Result<Exit, Failure> {
    let (index, target) = (host.index()?, ResourceSelector::Path(path.to_owned()));
    let resources = affected(target.select(&index), chosen);
    let is_sensitive = resources.iter().any(|resource| resource.sensitive);
    let room = UndoChange::begin(Some(store).filter(|_| !is_sensitive));
    for version in chosen {
        let is_lost = version.path.symlink_metadata().is_ok_and(|present| !room.reserve(present.len()));
        let loss = if is_lost { "; the present one cannot be kept" } else { "" };
        print_line(format!(
            "{}: the version replaced at {}{loss}",
            version.path.display(),
            rfc3339(version.replaced_at)
        ))?;
        if chosen.len() <= SHOWN_DIFFS_MAX {
            print_diff(&ShownFile::read(&version.path)?.diff(ShownFile::read(&version.stored)?, &resources), style)?;
        }
    }
    confirm(&format!("Restore {}, and pause {target} for 24 h?", counted(chosen.len() as u64, "path")), yes)?;
    let pause = host
        .store_pause(HostPause::new(target, UNDO_PAUSE, operator_name(), Some("mgmt undo".to_owned()), &index), true)?;
    host.record_pause(&pause)?;
    wait_for_repairs(host, &resources)?;
    let (change, mut restored) = (UndoChange::begin(Some(store).filter(|_| !is_sensitive)), 0);
    for version in chosen {
        match version.restore(&change) {
            Ok(()) => restored += 1,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                tracing::error!("cannot restore {:?}: {error}. Undo or create its directory first", version.path)
            }
            Err(error) => tracing::error!("cannot restore {:?}: {error}", version.path),
        }
    }
    let summary = format!("restored {}", counted(restored as u64, "path"));
    host.record("undo", &pause.target, pause.paths(), &summary)?;
    print_line(format!("{summary}; {pause}"))?;
    if restored > 0 && !resources.is_empty() {
        refresh_services(host, &resources)?;
        print_graph_reminder(&resources, pause.time_left(&BootMoment::now()))?;
    }
    Ok(Exit::from_result(restored < chosen.len(), false, false))
}

/// The resources that manage one of the restored paths.
fn affected<'i>(mut resources: Vec<&'i IndexedResource>, chosen: &[&KeptVersion]) -> Vec<&'i IndexedResource> {
    let mut real = RealPaths::default();
    let paths: BTreeSet<_> =
        chosen.iter().flat_map(|version| [version.path.clone(), real.of_entry(&version.path)]).collect();
    resources.retain(|resource| {
        resource.paths.iter().any(|own| {
            paths.contains(&real.of_entry(own))
                || (resource.members.is_some() && paths.iter().any(|path| path.starts_with(own)))
        })
    });
    resources
}

/// A repair that began before the pause would replace the restored version.
fn wait_for_repairs(host: &OperatedHost, resources: &[&IndexedResource]) -> Result<(), Failure> {
    let names: BTreeSet<_> = resources.iter().map(|resource| resource.id.0.to_string()).collect();
    mgmt_agent::run::runtime()?.block_on(async {
        for _ in 0..200 {
            if !host.notify_agent()?.into_iter().flatten().any(|name| names.contains(&name)) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(Failure::new(
            Exit::TryAgain,
            "the path is paused now, but an earlier repair still runs: repeat the command",
        ))
    })
}

fn refresh_services(host: &OperatedHost, resources: &[&IndexedResource]) -> Result<(), Failure> {
    let notified = resources.iter().flat_map(|resource| &resource.notifies).map(|id| &id.0);
    let (services, mut others): (BTreeSet<_>, BTreeSet<_>) = notified.partition(|id| id.kind.as_str() == "svc");
    if !services.is_empty() {
        match host.ask::<()>(HostControlRequest::Refresh(services.iter().map(ToString::to_string).collect()))? {
            Some(()) => print_line(format!("refreshing {}", some_of(services)))?,
            None => others.extend(services),
        }
    }
    if others.is_empty() {
        Ok(())
    } else {
        print_line(format!("not refreshed, do it by hand if needed: {}", some_of(others)))
    }
}
