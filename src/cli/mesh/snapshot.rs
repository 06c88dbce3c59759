//! `mgmt snapshot`: saves the data of the mesh to a file, and loads it into a new mesh.

use std::io::Write;

use mgmt_base::control::connect_to_agent;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, LockedHostDir};
use mgmt_mesh::admin::backup::{self, RestoreReport};
use serde_json::Value;

use crate::cli::args::mesh;
use crate::cli::print;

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
            let answer = connect_to_agent(&args.host_dir)?
                .request_mesh::<serde_json::Value>(MeshControlRequest::Save { file })?;
            print_summary(args.output, answer, "saved", out)
        }
        mesh::SnapshotCommand::Inspect(args) => {
            let header = backup::inspect(&args.file).map_err(|e| backup::backup_failure(&e))?;
            print_summary(args.output, backup::header_output(&header), "intact", out)
        }
        mesh::SnapshotCommand::Restore(args) => {
            let host_dir = HostDir::from_args(&args.host_dir)?;
            let state = LockedHostDir::acquire(&host_dir, None)?;
            mgmt_mesh::members::versions::check_formats(state.directory())?;
            let result = crate::cli::mesh::join::block_on(backup::restore(state.directory(), &args.file))?;
            let RestoreReport { header, first_revision, old_files } = result.map_err(|e| backup::backup_failure(&e))?;
            let mut value = backup::header_output(&header);
            value["goes_on_at"] = first_revision.into();
            value["aside"] = old_files.display().to_string().into();
            print_summary(args.output, value, "restored", out)
        }
    }
}

fn print_summary(output: print::OutputArgs, value: Value, action: &str, out: &mut dyn Write) -> Result<Exit, Failure> {
    if output.is_data() {
        output.print(&print::versioned(value), out)?;
        return Ok(Exit::Done);
    }
    let text = |name: &str| value[name].as_str().unwrap_or_default().to_owned();
    let mut message = format!(
        "{action}: revision {} of cluster {}, from {} at {}; keys: {}, map entries: {}, exports: {}, bytes: {}\n",
        value["revision"],
        text("cluster"),
        text("host"),
        text("at"),
        value["keys"],
        value["maps"],
        value["exports"],
        value["bytes"]
    );
    if !value["goes_on_at"].is_null() {
        message +=
            &format!("revisions continue at {}; the previous data is in {}\n", value["goes_on_at"], text("aside"));
    }
    print::text(&message, out)?;
    Ok(Exit::Done)
}
