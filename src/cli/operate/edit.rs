//! `mgmt edit`: opens a managed file in an editor, under a pause.

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use mgmt_agent::run::signals::ProcessSignals;
use mgmt_agent::service::index::IndexedResource;
use mgmt_agent::service::pauses::{BootMoment, HostPause};
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::diff::{DIFF_LINES_MAX, format_diff};
use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::resource::ContentChange;
use mgmt_resources::system::files::if_present;

use crate::cli::args::EditArgs;
use crate::cli::editor::editor_command;
use crate::cli::print::ResultStyle;

use super::dialog::{print_diff, print_line};
use super::local::{OperatedHost, no_such_resource, operator_name, print_graph_reminder};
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
    let earlier = host.pauses.in_force()?.into_iter().find(|pause| pause.target == target);
    let message = args.terms.message.clone().or_else(|| Some("mgmt edit".to_owned()));
    let renew = || {
        host.store_pause(
            HostPause::new(target.clone(), args.terms.length, operator_name(), message.clone(), &index),
            true,
        )
    };
    host.record_pause(&renew()?)?;
    host.notify_agent()?;
    let status = run_editor(&path, args.terms.length / 4, || renew().map(drop))?;
    let (pause, after) = (renew()?, ShownFile::read(&path)?);
    let mut has_failed = !status.success();
    if has_failed {
        print_line(format!("the editor ended with {status}; set EDITOR to choose another one"))?;
    }
    if before == after {
        match earlier {
            Some(earlier) => print_line(format!("unchanged; still {}", host.store_pause(earlier, false)?))?,
            None => end_pauses(&host, &[pause]).and_then(|()| print_line("unchanged; resumed"))?,
        }
        return Ok(Exit::from_result(has_failed, false, false));
    }
    host.record("edited", &target, vec![path], "by hand")?;
    print_diff(&before.diff(after, &resources), style)?;
    let pending = host.preview(&resources, true)?;
    for (resource, refusal) in pending.iter().filter_map(|work| Some((&work.resource, work.refusal.as_ref()?))) {
        has_failed = true;
        print_line(format!("{resource}: your version is in place, but fails its check: {refusal}"))?;
    }
    if !host.has_agent() {
        print_line("no agent runs, so no check command has run")?;
    } else if pending.is_empty() && earlier.is_none() && resources.iter().all(|resource| resource.members.is_none()) {
        end_pauses(&host, &[pause])?;
        return print_line("the graph agrees with your version; resumed")
            .map(|()| Exit::from_result(has_failed, false, false));
    }
    print_graph_reminder(&resources, pause.time_left(&BootMoment::now()))?;
    Ok(Exit::from_result(has_failed, false, false))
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
        .ok_or_else(|| Failure::new(Exit::Usage, "name one regular file; for other resources, use `mgmt pause`"))
}

fn run_editor(path: &Path, interval: Duration, renew: impl Fn() -> Result<(), Failure>) -> Result<ExitStatus, Failure> {
    let failure = |error| Failure::path("edit", path, &error);
    mgmt_agent::run::runtime()?.block_on(async {
        // ^C belongs to the editor.
        let _signals = ProcessSignals::listen().map_err(failure)?;
        let mut editor = tokio::process::Command::from(editor_command(path).1).spawn().map_err(failure)?;
        loop {
            if let Ok(status) = tokio::time::timeout(interval, editor.wait()).await {
                return status.map_err(failure);
            } else if let Err(failure) = renew() {
                tracing::warn!("the pause is not renewed: {}", failure.message);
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
            let Some(entry) = if_present(path.symlink_metadata())? else {
                return Ok(Self { contents: None, is_private: false });
            };
            let mut contents = Vec::new();
            if entry.is_symlink() {
                contents = format!("(a symbolic link to {})\n", path.read_link()?.display()).into_bytes();
            } else if !entry.is_file() {
                contents = b"(no regular file)\n".to_vec();
            } else if entry.len() > COMPARED_BYTES_MAX {
                contents =
                    format!("({} bytes, written {})\n", entry.len(), mgmt_base::time::rfc3339(entry.modified()?))
                        .into_bytes();
            } else {
                std::fs::File::open(path)?.take(COMPARED_BYTES_MAX).read_to_end(&mut contents)?;
            }
            Ok(Self { contents: Some(contents), is_private: entry.mode() & 0o004 == 0 })
        };
        read().map_err(|error| Failure::path("read", path, &error))
    }

    /// Hides what `plan` hides.
    pub(super) fn diff(self, after: Self, resources: &[&IndexedResource]) -> String {
        if resources.iter().any(|resource| resource.sensitive) {
            return "(contents hidden: sensitive resource)".to_owned();
        }
        format_diff(
            &ContentChange {
                hidden: self.is_private || after.is_private,
                before: self.contents,
                after: after.contents,
            },
            DIFF_LINES_MAX,
        )
    }
}
