//! `mgmt undo`: lists, restores and deletes the versions in the undo store.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::service::index::{IndexedResource, MemberUse, REMOVAL_PLACE};
use mgmt_agent::service::limits::RetentionLimits;
use mgmt_agent::service::pauses::{BootMoment, HostPause};
use mgmt_agent::service::selector::{ResourceSelector, is_within};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use mgmt_base::time::rfc3339;
use mgmt_engine::Clock;
use mgmt_fleet::caller::operator_name;
use mgmt_host::safety::undo::UndoLimits;
use mgmt_host::safety::undo::change::{SENSITIVE_REFUSAL, UndoChange};
use mgmt_host::safety::undo::room::{BackupMethod, NoBackup};
use mgmt_host::safety::undo::{KeptVersion, UndoStore};
use mgmt_host::system::paths::{RealPaths, normalize_path, resolver};
use mgmt_host::system::systemd::unit_files;
use mgmt_resources::kinds::archive;
use serde::Serialize;

use crate::cli::args::UndoArgs;
use crate::cli::print::{self, ResultStyle};

use super::dialog::{confirm, print_diff, print_line};
use super::edit::ShownFile;
use super::local::{OperatedHost, print_graph_reminder, refresh_services};

const UNDO_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// With more files, only their names are shown.
const SHOWN_DIFFS_MAX: usize = 10;

pub(in crate::cli) fn run(args: &UndoArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let host = OperatedHost::find_for_change(&args.host_dir)?;
    let path = normalize_path(&std::path::absolute(&args.path).map_err(|error| Failure::new(Exit::Usage, error))?);
    let (store, real) = (UndoStore::in_directory(&host.directory), &mut RealPaths::default().for_managed_paths());
    store.set_limits(RetentionLimits::load(&host.directory).undo);
    let leftovers = DeployDirectory::new(&host.directory).leftovers();
    let secret_edits = UndoStore::for_secret_edits(&host.directory);
    let versions = store
        .prune(Clock::wall())
        .and(secret_edits.prune(Clock::wall()))
        .and_then(|()| Ok([store.versions()?, secret_edits.versions()?, leftovers.versions()?].concat()));
    let mut versions = versions.map_err(|error| Failure::path("read the undo store in", &host.directory, &error))?;
    versions.sort_by_key(|version| version.replaced_at);
    let (versions, others): (Vec<_>, Vec<_>) =
        versions.into_iter().partition(|version| is_within(&version.path, &path, real));
    if args.list {
        list(&versions, args)?;
    } else if args.output.is_data() {
        return Err(Failure::new(Exit::Usage, "--json and --format need --list"));
    } else if args.forget {
        let count = counted(versions.len() as u64, "version");
        confirm(&format!("Permanently delete {count}?"), args.yes || versions.is_empty())?;
        versions.iter().try_for_each(|version| {
            version.forget().map_err(|error| Failure::path("remove", &version.stored, &error))
        })?;
        host.record("forgotten", path.display(), vec![path.clone()], &count)?;
        print_line(format!("deleted {count}"))?;
    } else if versions.is_empty() {
        let days = store.limits().days;
        let rule = format!(
            "mgmt saves a file only when it overwrites or removes one. To delete a file that it created, declare \
             `state: absent`. Saved versions expire after {days} days (sooner on a nearly full disk). Sensitive files, \
             and large ones that mgmt wrote itself, are not saved"
        );
        return Err(Failure::new(Exit::Failed, format!("no saved version of {path:?}: {rule}")));
    } else {
        let (chosen, is_complete) = choose(&versions, args.to, store.limits())?;
        let exit = match chosen.first() {
            None => print_line("nothing to restore for that time; --list shows the versions").map(|()| Exit::Done)?,
            Some(first) => {
                let all = [missing_directories(&first.path, &others), chosen.clone()].concat();
                restore(&host, &store, &path, &all, args.yes, style)?
            }
        };
        return Ok(if is_complete { exit } else { Exit::Failed });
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
    if !args.output.is_data() && !versions.is_empty() {
        print_line(format!("{:24}  MODE {:>14}  PATH", "REPLACED AT", "SIZE"))?;
    }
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
        false if versions.is_empty() => print_line("no saved versions"),
        false => Ok(()),
    }
}

/// For each path, the version that was there at `time`, or before the last change. Directories precede their members.
/// Also returns whether all of them are kept.
fn choose(
    versions: &[KeptVersion],
    time: Option<SystemTime>,
    limits: UndoLimits,
) -> Result<(Vec<&KeptVersion>, bool), Failure> {
    let Some(time) = time.or_else(|| start_of_last_change(versions)) else { return Ok((Vec::new(), true)) };
    let mut later: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for version in versions.iter().filter(|version| version.replaced_at >= time) {
        later.entry(&version.path).or_default().push(version);
    }
    let (mut chosen, mut later_ones, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    let is_expired = Clock::wall().duration_since(time).is_ok_and(|age| age.as_secs() / 86_400 >= limits.days);
    for (path, later) in later {
        match version_at(&later, time).map_err(|error| Failure::path("read the versions of", path, &error))? {
            VersionAt::Kept(version) => chosen.push(version),
            // The limits may have removed a version that would tell otherwise.
            VersionAt::Present if later.len() as u64 >= limits.versions || is_expired => unknown.push(path.display()),
            VersionAt::Present => print_line(format!(
                "{}: nothing to restore: all edits since that time were already reverted",
                path.display()
            ))?,
            VersionAt::Later(version) => {
                later_ones.push(path.display());
                chosen.push(version);
            }
            VersionAt::Unknown => unknown.push(path.display()),
        }
    }
    if !later_ones.is_empty() {
        print_line(format!("{}: written after that time; using the oldest saved version", some_of(later_ones)))?;
    }
    if !unknown.is_empty() {
        print_line(format!(
            "{}: no saved version from that time: another program overwrote it, or it exceeded the retention limits. \
             Use --list to show later versions, and --to TIME to restore one",
            some_of(&unknown)
        ))?;
    }
    Ok((chosen, unknown.is_empty()))
}

/// The last versions of the missing directories above `path`, from the top down.
fn missing_directories<'v>(path: &Path, versions: &'v [KeptVersion]) -> Vec<&'v KeptVersion> {
    let missing = path.ancestors().skip(1).take_while(|directory| directory.symlink_metadata().is_err());
    let last_version = |directory| versions.iter().rfind(|it| it.path == directory && it.stored.is_dir());
    let mut found: Vec<_> = missing.filter_map(last_version).collect();
    found.reverse();
    found
}

/// Several resources may each revert their part of one edit. The versions between those repairs are nobody's work.
fn start_of_last_change(versions: &[KeptVersion]) -> Option<SystemTime> {
    let mut first = versions.last()?;
    for earlier in
        versions.iter().rev().skip(1).filter(|earlier| Some(&earlier.path) == versions.last().map(|it| &it.path))
    {
        if earlier.strayed_at.is_none() || first.strayed_at.is_none() || !first.took_place_of(earlier) {
            break;
        }
        first = earlier;
    }
    Some(first.replaced_at)
}

enum VersionAt<'v> {
    Kept(&'v KeptVersion),
    /// The repairs since then have only put it back.
    Present,
    /// The path had been written since, but not against the graph: this is what mgmt found there first.
    Later(&'v KeptVersion),
    Unknown,
}

/// Finds the version that a path had at `time`. `later` lists the versions replaced after that time, oldest first.
fn version_at<'v>(later: &[&'v KeptVersion], time: SystemTime) -> std::io::Result<VersionAt<'v>> {
    if later[0].in_place_since()? <= time {
        return Ok(VersionAt::Kept(later[0]));
    }
    // An edit has overwritten it, and the repair of that edit has written it again.
    for (number, edit) in later.iter().enumerate() {
        match later.get(number + 1) {
            _ if edit.strayed_at.is_none() && number == 0 => return Ok(VersionAt::Later(edit)),
            _ if edit.strayed_at.is_none() => return Ok(VersionAt::Unknown),
            Some(next) if next.took_place_of(edit) => return Ok(VersionAt::Kept(next)),
            _ => {}
        }
    }
    Ok(VersionAt::Present)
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
    let secret_edits = UndoStore::for_secret_edits(&host.directory);
    let has_secret = chosen.iter().any(|version| secret_edits.contains(version));
    let is_sensitive = has_secret || resources.iter().any(|resource| resource.sensitive);
    let room = store.room_for(path, BackupMethod::Link);
    let mut room = room.map_err(|error| Failure::path("examine the disk of", path, &error))?;
    for version in chosen {
        let mut refusal =
            |size| if is_sensitive { Some(SENSITIVE_REFUSAL) } else { room.refusal(size).map(NoBackup::text) };
        let refusal = version.path.symlink_metadata().ok().and_then(|present| refusal(present.len()));
        let loss = refusal.map(|why| format!("; the current version cannot be saved: {why}")).unwrap_or_default();
        print_line(format!(
            "{}: will restore the backup taken at {}{loss}",
            version.path.display(),
            rfc3339(version.replaced_at)
        ))?;
        // A path behind a refused link fails on its own below, and the others are still restored.
        let is_reachable = || version.path.parent().is_none_or(|directory| resolver::check(directory).is_ok());
        if chosen.len() <= SHOWN_DIFFS_MAX && !has_secret && is_reachable() {
            let kept = ShownFile::read(&version.stored)?;
            print_diff(&ShownFile::read(&version.path)?.diff(kept, &version.path, &resources), style)?;
        }
    }
    let is_inside_archive = is_inside_archive(&resources, chosen);
    if is_inside_archive && chosen.len() > 1 && chosen.iter().any(|it| it.path.is_file()) {
        tracing::warn!(
            "this may mix two versions of the archive. To restore only a file that was added or edited, give its own path"
        );
    }
    confirm(&format!("Restore {}, and pause {target} for 24 h?", counted(chosen.len() as u64, "path")), yes)?;
    let pause = host.store_pause(
        HostPause::new(target, UNDO_PAUSE, operator_name(), Some("mgmt undo".to_owned()), &index).until_corrected(),
        true,
    )?;
    host.record_pause(&pause)?;
    wait_for_repairs(host, &resources)?;
    let change = UndoChange::begin((!is_sensitive).then_some(store));
    let mut restored = 0;
    for version in chosen {
        let is_in_place = resources.iter().any(|resource| resource.in_place && resource.paths.contains(&version.path));
        match if is_in_place { version.restore_in_place(&change) } else { version.restore(&change) } {
            Ok(()) => restored += 1,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                tracing::error!("cannot restore {:?}: {error}. Undo or create its directory first", version.path)
            }
            Err(error) => tracing::error!("cannot restore {:?}: {error}", version.path),
        }
    }
    let summary = format!("restored {}", counted(restored as u64, "path"));
    host.record("undo", &pause.target, pause.paths(), &summary)?;
    print_line(format!("{summary}; repairs of {} are {pause}", pause.target))?;
    if restored > 0 && !resources.is_empty() {
        reload_unit_files(chosen)?;
        refresh_services(host, &resources)?;
    }
    // A removal is made only once.
    if restored > 0 && resources.iter().any(|resource| &*resource.at != REMOVAL_PLACE) {
        if is_inside_archive {
            print_line(
                "The restored files stay until the next extraction of the archive. To keep them, move them out of its \
                 directory.",
            )?;
        } else {
            print_graph_reminder(&resources, pause.time_left(&BootMoment::now()))?;
        }
    }
    Ok(Exit::from_result(restored < chosen.len(), false, false))
}

/// Makes systemd read the unit files among the restored versions.
fn reload_unit_files(versions: &[&KeptVersion]) -> Result<(), Failure> {
    if !versions.iter().any(|version| unit_files::is_read_by_systemd(&version.path)) {
        return Ok(());
    }
    let result = mgmt_agent::run::runtime()?.block_on(mgmt_host::system::tools::daemon_reload());
    result.map_err(|fault| Failure::new(Exit::Failed, fault).with_hint("Run `systemctl daemon-reload`"))
}

/// Whether these versions only put files back into an archive's directory. The archive does not see that as drift.
fn is_inside_archive(resources: &[&IndexedResource], versions: &[&KeptVersion]) -> bool {
    let keeps_marker = |directory: &PathBuf| {
        let marker = archive::marker_path(directory);
        marker.exists() && versions.iter().all(|version| version.path.file_name() != marker.file_name())
    };
    resources
        .iter()
        .any(|resource| resource.members == Some(MemberUse::Replaces) && resource.paths.iter().any(keeps_marker))
}

/// The resources that manage one of the restored paths.
fn affected<'i>(mut resources: Vec<&'i IndexedResource>, chosen: &[&KeptVersion]) -> Vec<&'i IndexedResource> {
    let mut real = RealPaths::default().for_managed_paths();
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
            "the path is now paused, but an earlier repair is still running: run the command again",
        ))
    })
}
