//! `mgmt snapshot`: saves the data of the mesh to a file, and loads it into a new mesh.

use std::io::Write;
use std::path::Path;

use mgmt_base::control::admin::BackupSummary;
use mgmt_base::control::keys::{KeyPage, KeyRecord};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, LockedHostDir};
use mgmt_base::json::Verbatim;
use mgmt_fleet::reach::{RelayRequest, RelayedAgent};
use mgmt_host::system::files::sync_directory;
use mgmt_mesh::admin::backup::{self, RestoreReport};
use mgmt_store::{Key, ValueBytes};

use crate::cli::args::mesh;
use crate::cli::print;

const AGENT_RUNS: &str = "cannot restore: the agent is running. Stop the agent to restore into a new, empty mesh. \
    To restore keys into the running mesh, use `mgmt kv restore FILE --starting-with PREFIX`";

/// Runs a `mgmt snapshot` command.
///
/// # Errors
/// There is no agent or mesh, the request failed, or output cannot be written.
pub fn run(verb: &mesh::SnapshotCommand, out: &mut dyn Write) -> Result<Exit, Failure> {
    match verb {
        mesh::SnapshotCommand::Save(args) => {
            // The agent has another working directory.
            let file = std::path::absolute(&args.file)
                .map_err(|e| Failure::new(Exit::Usage, format!("{}: {e}", args.file.display())))?;
            let agent = args.agent.reach()?;
            let answer = match agent.remote() {
                Some(agent) => fetch(agent, &file)?,
                None => agent.connect()?.request_mesh(MeshControlRequest::Save { file })?,
            };
            print_summary(args.output, answer, "saved", out)
        }
        mesh::SnapshotCommand::Inspect(args) if args.keys || args.starting_with.is_some() => list_keys(args, out),
        mesh::SnapshotCommand::Inspect(args) => {
            let header = backup::inspect(&args.file).map_err(|e| backup::backup_failure(&e))?;
            print_summary(args.output, backup::header_output(header).into(), "intact", out)
        }
        mesh::SnapshotCommand::Restore(args) => {
            let host_dir = HostDir::from_args(&args.host_dir)?;
            let state = LockedHostDir::acquire(&host_dir, None).map_err(|failure| match failure.exit {
                Exit::TryAgain => Failure::new(failure.exit, AGENT_RUNS),
                _ => failure,
            })?;
            mgmt_mesh::members::versions::check_formats(state.directory())?;
            let result = crate::cli::mesh::join::block_on(backup::restore(state.directory(), &args.file))?;
            let RestoreReport { header, first_revision, old_files } = result.map_err(|e| backup::backup_failure(&e))?;
            let (goes_on_at, aside) = (Some(first_revision), Some(old_files.display().to_string()));
            let summary = BackupSummary { goes_on_at, aside, ..backup::header_output(header) };
            print_summary(args.output, summary.into(), "restored", out)
        }
    }
}

fn list_keys(args: &mesh::SnapshotInspectArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let prefix = args.starting_with.as_deref().unwrap_or_default();
    let (_, keys) = backup::read_keys(&args.file, prefix).map_err(|e| backup::backup_failure(&e))?;
    if args.output.is_data() {
        let record = |(key, value): (&Key, &ValueBytes)| KeyRecord {
            binary: key.is_binary(),
            ..KeyRecord::with_value(key.name().unwrap_or_default(), value)
        };
        let keys = keys.iter().map(record).collect();
        args.output.print(&print::versioned(KeyPage { position: None, keys }), out)?;
    } else {
        keys.keys().filter_map(Key::name).try_for_each(|key| print::text(&format!("{}\n", Escaped(key)), out))?;
    }
    Ok(Exit::Done)
}

/// Saves a backup from another machine. The file appears only when it is complete.
fn fetch(agent: &RelayedAgent, file: &Path) -> Result<Verbatim<BackupSummary>, Failure> {
    if file.symlink_metadata().is_ok() {
        return Err(Failure::new(Exit::Usage, format!("{} already exists: choose another name", file.display())));
    }
    let (unwritable, directory) = (|error| Failure::path("write", file, &error), file.parent().unwrap_or(file));
    let mut draft = tempfile::NamedTempFile::new_in(directory).map_err(unwritable)?;
    let (summary, text) = agent.ask(&RelayRequest::Snapshot)?;
    let bytes = str::from_utf8(text.trim_ascii_end()).ok().and_then(mgmt_base::hex::unhex);
    let bytes = bytes.ok_or_else(|| Failure::new(Exit::Unavailable, "the host did not send a backup"))?;
    draft.write_all(&bytes).and_then(|()| draft.as_file().sync_all()).map_err(unwritable)?;
    backup::inspect(draft.path()).map_err(|error| backup::backup_failure(&error))?;
    draft.persist_noclobber(file).map_err(|error| unwritable(error.error))?;
    sync_directory(directory).map(|()| summary).map_err(unwritable)
}

fn print_summary(
    output: print::OutputArgs,
    summary: Verbatim<BackupSummary>,
    action: &str,
    out: &mut dyn Write,
) -> Result<Exit, Failure> {
    let BackupSummary { cluster, host, revision, keys, maps, exports, bytes, at, goes_on_at, aside } = &*summary;
    let mut message = format!(
        "{action}: revision {revision} of cluster {cluster}, from {host} at {at}; \
         keys: {keys}, map entries: {maps}, exports: {exports}, bytes: {bytes}\n"
    );
    if let (Some(revision), Some(aside)) = (goes_on_at, aside) {
        message += &format!("revisions continue at {revision}; the previous data is in {aside}\n");
    }
    output.show(summary, &message, out)
}
