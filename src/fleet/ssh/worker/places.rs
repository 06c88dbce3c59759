//! Where a worker keeps its files, and when they are removed.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::host_dir::HostDir;
use mgmt_engine::Clock;
use mgmt_host::system::files::{create_private_directories, ignore_missing, paths_in};

use crate::advice::PROGRAM_LINK;

pub(super) const PREFIX: &str = "/var/lib/mgmt";
/// For the locks, copies of sites that are not applied yet, and the results of runs.
pub(super) const WORK_DIRECTORY: &str = "/var/lib/mgmt/.ssh";
/// Results, and what a killed worker or upload has left, are removed after this time.
const KEPT_TIME: Duration = Duration::from_secs(86_400);

pub(super) fn host_dir_of(name: &str) -> HostDir {
    HostDir { hostname: name.to_owned(), prefix: PREFIX.into() }
}

fn age(path: &Path) -> Duration {
    let modified = path.metadata().and_then(|file| file.modified()).ok();
    modified.and_then(|time| Clock::wall().duration_since(time).ok()).unwrap_or_default()
}

pub(super) fn remove_old_directories() -> io::Result<()> {
    let mut old =
        paths_in(Path::new(WORK_DIRECTORY))?.into_iter().filter(|path| path.is_dir() && age(path) > KEPT_TIME);
    old.try_for_each(|path| ignore_missing(std::fs::remove_dir_all(path)))
}

pub(super) fn link_program() -> io::Result<()> {
    let own = std::env::current_exe()?;
    if std::fs::read_link(PROGRAM_LINK).is_ok_and(|target| target == own) {
        return Ok(());
    }
    create_private_directories(Path::new(WORK_DIRECTORY))?;
    let link = tempfile::Builder::new().make_in(WORK_DIRECTORY, |path| std::os::unix::fs::symlink(&own, path))?;
    Ok(link.persist(PROGRAM_LINK).map(drop)?)
}

/// Keeps this program and the newest other one.
pub(super) fn remove_old_programs() -> io::Result<()> {
    let own = std::env::current_exe()?;
    let is_named_by_hash = |path: &PathBuf| path.file_name().is_some_and(|name| name.len() == 64);
    let is_draft = |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"draft-"));
    let Some(directory) = own.parent().filter(|_| is_named_by_hash(&own)) else { return Ok(()) };
    let (mut programs, rest): (Vec<_>, Vec<_>) =
        paths_in(directory)?.into_iter().filter(|path| *path != own).partition(is_named_by_hash);
    programs.sort_by_cached_key(|path| age(path));
    let drafts = rest.into_iter().filter(|path| is_draft(path) && age(path) > KEPT_TIME);
    programs.into_iter().skip(1).chain(drafts).try_for_each(|path| ignore_missing(std::fs::remove_file(path)))
}
