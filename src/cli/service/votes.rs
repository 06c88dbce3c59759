//! Hands over the vote of a master before `setup --remove` stops its service for good.

use mgmt_agent::service::record::ServiceRecord;
use mgmt_base::control::connect_to_agent;
use mgmt_base::control::members::MemberList;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDirArgs, system_prefix};
use mgmt_host::system::files::paths_in;
use mgmt_mesh::state_dir::was_master;

use crate::cli::args::SetupArgs;
use crate::cli::mesh::losses;
use crate::cli::operate::dialog::Loss;

pub(super) fn hand_over(args: &SetupArgs) -> Result<(), Failure> {
    // A dry run of another user, who cannot read the state.
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let prefix = system_prefix();
    for state in paths_in(&prefix).map_err(|error| Failure::path("read", &prefix, &error))? {
        // A damaged record is that of a service too.
        if was_master(&state) && !matches!(ServiceRecord::load(&state), Ok(None)) {
            let host = state.file_name().unwrap_or_default().to_string_lossy().into_owned();
            hand_over_as(&host, &HostDirArgs { hostname: Some(host.clone()), prefix: Some(prefix.clone()) }, args)?;
        }
    }
    Ok(())
}

fn hand_over_as(host: &str, agent: &HostDirArgs, args: &SetupArgs) -> Result<(), Failure> {
    let confirm = |items| {
        let headline =
            format!("{host} remains a member until you run `mgmt cluster remove {host}`, and its mesh loses");
        Loss { headline, items, question: "Remove the agent?".to_owned() }.confirm(args.yes || args.dry_run)
    };
    let list: MemberList = match connect_to_agent(agent).and_then(|it| it.request_mesh(MeshControlRequest::Members)) {
        Err(failure) if failure.exit == Exit::Unavailable => {
            return confirm(vec![
                "this master's vote, which can only be transferred while the agent is running".to_owned(),
            ]);
        }
        list => list?,
    };
    if list.members.len() == 1 {
        return Ok(());
    }
    confirm(losses::of_departure(&list, &[host]))?;
    if args.dry_run {
        return Ok(());
    }
    let remedy = "To remove the agent even though the mesh will stop accepting writes, run `systemctl stop mgmt` first";
    connect_to_agent(agent)?.request_mesh(MeshControlRequest::HandOverVote).map_err(|failure| failure.with_hint(remedy))
}
