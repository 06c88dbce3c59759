//! `mgmt edit`: opens a managed file in an editor, under a pause. A file with a `check` is edited as a draft beside it,
//! which takes its place only if the check accepts it.

use std::io::{self, IsTerminal, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_agent::run::signals::ProcessSignals;
use mgmt_agent::service::index::IndexedResource;
use mgmt_agent::service::limits::RetentionLimits;
use mgmt_agent::service::pauses::{BootMoment, HostPause};
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::time::unix_ms;
use mgmt_engine::resource::ContentChange;
use mgmt_fleet::caller::operator_name;
use mgmt_host::safety::undo::change::UndoChange;
use mgmt_host::safety::undo::{UndoStore, copy_beside};
use mgmt_host::system::files::ignore_missing;
use mgmt_host::system::files::is_world_readable;
use mgmt_host::system::paths::resolver::{self, ResolvedEntry};
use mgmt_resources::kinds::file::DRAFT_PREFIX;
use rustix::fs::{AtFlags, Mode, OFlags, fsync, openat, readlinkat, renameat, unlinkat};

use crate::cli::args::EditArgs;
use crate::cli::editor::editor_command;
use crate::cli::print::ResultStyle;

use super::dialog::{confirm, print_diff, print_line};
use super::local::{OperatedHost, no_such_resource, print_graph_reminder, refresh_services};
use super::pause::end_pauses;

/// A larger file is not compared.
const COMPARED_BYTES_MAX: u64 = 16 << 20;

pub(in crate::cli) fn run(args: &EditArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let host = OperatedHost::find_for_change(&args.host_dir)?;
    let index = host.index()?;
    let path = match args.target.select(&index) {
        named if named.is_empty() => return Err(no_such_resource(&args.target, &index)),
        named => single_file(&args.target, &named)?,
    };
    let target = ResourceSelector::Path(path.clone());
    let (resources, before) = (target.select(&index), ShownFile::read(&path)?);
    let has_check = resources.iter().any(|resource| resource.has_check);
    if has_check && !host.runs(&resources)? {
        let why = "has a `check` command, which needs a running agent that manages the file";
        let remedy = "see `mgmt status`, or use `mgmt pause`, and edit and check the file manually";
        return Err(Failure::new(Exit::Unavailable, format!("{} {why}: {remedy}", path.display())));
    }
    let message = args.terms.message.clone().or_else(|| Some("mgmt edit".to_owned()));
    let new_pause = || {
        HostPause::new(target.clone(), args.terms.length, operator_name(), message.clone(), &index).until_corrected()
    };
    let earlier = host.pauses.in_force()?.into_iter().find(|pause| pause.is_same(&new_pause()));
    let renew = || host.store_pause(new_pause(), true);
    host.record_pause(&renew()?)?;
    host.notify_agent()?;
    let edit = |file: &Path| run_editor(file, args.terms.length / 4, || renew().map(drop));
    let result = if has_check { edit_draft(&host, &path, &resources, edit) } else { edit(&path) };
    let (pause, after) = (renew()?, ShownFile::read(&path)?);
    let exit = match result {
        Ok(()) => Exit::Done,
        Err(failure) => print_line(failure.to_string()).map(|()| failure.exit)?,
    };
    let resume = |pause| -> Result<String, Failure> {
        end_pauses(&host, &[pause])?;
        let covers = |other: &HostPause| other.covered(&index).iter().any(|resource| resources.contains(resource));
        Ok(host
            .pauses
            .in_force()?
            .into_iter()
            .find(covers)
            .map_or("resumed".to_owned(), |other| format!("still {other}")))
    };
    if before == after {
        match earlier {
            Some(earlier) => print_line(format!("unchanged; still {}", host.store_pause(earlier, false)?))?,
            None => print_line(format!("unchanged; {}", resume(pause)?))?,
        }
        return Ok(exit);
    }
    host.record("edited", &target, vec![path.clone()], "by hand")?;
    print_diff(&before.diff(after, &path, &resources), style)?;
    let pending = host.preview(&resources, None)?;
    refresh_services(&host, &resources)?;
    let is_whole_file = resources.iter().all(|resource| resource.members.is_none());
    if host.runs(&resources)? && pending.is_empty() && earlier.is_none() && is_whole_file {
        return print_line(format!("your version matches the graph; {}", resume(pause)?)).map(|()| exit);
    }
    print_graph_reminder(&resources, pause.time_left(&BootMoment::now())).map(|()| exit)
}

/// Lets the operator edit a copy, and puts it into place if all checks accept it. No edited draft is ever removed.
fn edit_draft(
    host: &OperatedHost,
    path: &Path,
    resources: &[&IndexedResource],
    edit: impl Fn(&Path) -> Result<(), Failure>,
) -> Result<(), Failure> {
    // Editors choose their mode by the ending. Programs that include a directory leave hidden files out, and so do purges.
    let ending = path.extension().map(|ending| format!(".{:.20}", ending.to_string_lossy())).unwrap_or_default();
    let name = PathBuf::from(format!("{DRAFT_PREFIX}{}-{}{ending}", unix_ms(), std::process::id()));
    let (draft, before) = (path.with_file_name(&name), ShownFile::read(path)?);
    let file = ResolvedEntry::of(path).map_err(|error| Failure::path("edit", path, &error.into()))?;
    if before.contents.is_some() {
        copy_beside(&file, &name).map_err(|error| Failure::path("create a draft next to", path, &error))?;
    }
    let (copied, is_unchanged) =
        (ShownFile::read(&draft)?, |file: &Path, old: &ShownFile| ShownFile::read(file).map(|now| now == *old));
    let keep = |failure: Failure| {
        Failure::new(failure.exit, format!("{failure}. Your version is not installed; it is in {}", draft.display()))
    };
    loop {
        let edited = edit(&draft);
        if is_unchanged(&draft, &copied)? {
            return ignore_missing(unlinkat(file.directory(), &name, AtFlags::empty()).map_err(Into::into))
                .map_err(|error| Failure::path("remove", &draft, &error))
                .and(edited);
        }
        match edited.and_then(|()| check_draft(host, resources, &draft)) {
            Ok(()) if is_unchanged(path, &before)? => break,
            Ok(()) => {
                return Err(keep(Failure::new(
                    Exit::TryAgain,
                    "another program changed the file while you were editing",
                )));
            }
            Err(failure) if io::stdin().is_terminal() => {
                print_line(failure.to_string())?;
                confirm("Edit it again?", false).map_err(keep)?;
            }
            Err(failure) => return Err(keep(failure)),
        }
    }
    let store = UndoStore::in_directory(&host.directory);
    store.set_limits(RetentionLimits::load(&host.directory).undo);
    let change = UndoChange::begin(resources.iter().all(|resource| !resource.sensitive).then_some(&store));
    let install = || {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        fsync(openat(file.directory(), &name, flags, Mode::empty())?)?;
        let rename = || renameat(file.directory(), &name, file.directory(), file.name());
        change.replacing((file.directory(), file.name()), path, |_| Ok(()), rename)?;
        change.finish();
        file.sync_directory()
    };
    install().map_err(|error| keep(Failure::path("replace", path, &error)))
}

fn check_draft(host: &OperatedHost, resources: &[&IndexedResource], draft: &Path) -> Result<(), Failure> {
    let refused = host.preview(resources, Some(draft))?;
    match refused.iter().find_map(|work| Some((&work.resource, work.refusal.as_ref()?))) {
        Some((resource, refusal)) => Err(Failure::new(Exit::Failed, format!("{resource}: {refusal}"))),
        None if host.runs(resources)? => Ok(()),
        None => Err(Failure::new(
            Exit::Unavailable,
            "the check did not run, because the agent no longer runs the file's graph",
        )),
    }
}

fn single_file(target: &ResourceSelector, resources: &[&IndexedResource]) -> Result<PathBuf, Failure> {
    let path = match (target, resources) {
        (ResourceSelector::Path(path), _) => Some(path),
        (_, [resource]) if resource.paths.len() == 1 => resource.paths.first(),
        _ => None,
    };
    let is_file = |path: &&PathBuf| path.symlink_metadata().map_or(true, |entry| entry.is_file());
    path.filter(is_file)
        .cloned()
        .ok_or_else(|| Failure::new(Exit::Usage, "specify one regular file; for other resources, use `mgmt pause`"))
}

fn run_editor(path: &Path, interval: Duration, renew: impl Fn() -> Result<(), Failure>) -> Result<(), Failure> {
    let failure = |error| Failure::path("edit", path, &error);
    resolver::check(path).map_err(|link| failure(io::Error::other(link)))?;
    mgmt_agent::run::runtime()?.block_on(async {
        // ^C belongs to the editor.
        let _signals = ProcessSignals::listen().map_err(failure)?;
        let mut editor = tokio::process::Command::from(editor_command(path).1).spawn().map_err(failure)?;
        loop {
            if let Ok(status) = tokio::time::timeout(interval, editor.wait()).await {
                let status = status.map_err(failure)?;
                let why = || format!("the editor failed ({status}); set EDITOR to use another editor");
                return if status.success() { Ok(()) } else { Err(Failure::new(Exit::Failed, why())) };
            } else if let Err(failure) = renew() {
                tracing::warn!("cannot renew the pause: {failure}");
            }
        }
    })
}

/// A version of a path, for a diff.
#[derive(PartialEq)]
pub(super) struct ShownFile {
    contents: Option<Vec<u8>>,
    is_private: bool,
}

impl ShownFile {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let read = || -> io::Result<Self> {
            let found = ResolvedEntry::of(path).map_err(io::Error::from).and_then(|file| Ok((file.metadata()?, file)));
            let (entry, file) = match found {
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                    return Ok(Self { contents: None, is_private: false });
                }
                result => result?,
            };
            let mut contents = Vec::new();
            if entry.is_symlink() {
                let target = readlinkat(file.directory(), file.name(), Vec::new())?;
                contents = format!("(a symbolic link to {})\n", target.to_string_lossy()).into_bytes();
            } else if !entry.is_file() {
                contents = b"(not a regular file)\n".to_vec();
            } else if entry.len() > COMPARED_BYTES_MAX {
                contents =
                    format!("({} bytes, written {})\n", entry.len(), mgmt_base::time::rfc3339(entry.modified()?))
                        .into_bytes();
            } else {
                file.open(OFlags::NONBLOCK)?.take(COMPARED_BYTES_MAX).read_to_end(&mut contents)?;
            }
            Ok(Self { contents: Some(contents), is_private: !Mode::from_raw_mode(entry.mode()).contains(Mode::ROTH) })
        };
        read().map_err(|error| Failure::path("read", path, &error))
    }

    /// Hides what `plan` hides.
    pub(super) fn diff(self, after: Self, path: &Path, resources: &[&IndexedResource]) -> String {
        if resources.iter().any(|resource| resource.sensitive) {
            return "(contents hidden: sensitive resource)".to_owned();
        }
        format_diff(
            &ContentChange {
                hidden: self.is_private || after.is_private || !path.parent().is_none_or(is_world_readable),
                before: self.contents,
                after: after.contents,
            },
            DIFF_LINES_MAX,
        )
    }
}
