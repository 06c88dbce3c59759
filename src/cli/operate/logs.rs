//! `mgmt logs`: runs journalctl for the service, or for some of its resources.

use std::os::unix::process::CommandExt;
use std::process::Command;

use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::failure::{Exit, Failure};

use crate::cli::args::LogsArgs;

use super::local::{OperatedHost, no_such_resource};

pub(in crate::cli) fn run(args: &LogsArgs) -> Result<Exit, Failure> {
    let mut command = Command::new("journalctl");
    command.arg("--unit=mgmt.service").args(args.follow.then_some("--follow")).args(&args.journalctl);
    let names = match &args.target {
        None => Vec::new(),
        // The resource may have left the graph.
        Some(ResourceSelector::Name(name)) if !name.contains(['*', '?']) => vec![name.clone()],
        Some(target) => {
            let index = OperatedHost::find(&args.host_dir)?.index()?;
            let names: Vec<_> = target.select(&index).iter().map(|resource| resource.id.0.to_string()).collect();
            Some(names).filter(|names| !names.is_empty()).ok_or_else(|| no_such_resource(target, &index))?
        }
    };
    let error = command.args(names.iter().map(|name| format!("MGMT_RESOURCE={name}"))).exec();
    Err(Failure::new(
        Exit::Unavailable,
        format!("cannot run journalctl: {error}. `mgmt events --since 1d` needs no journal"),
    ))
}
