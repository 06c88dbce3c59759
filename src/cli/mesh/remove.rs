//! `mgmt cluster remove`: chooses the hosts, shows what goes with them, and has the agent remove one after the other.

use std::io::Write;

use mgmt_base::control::admin::StoreChanged;
use mgmt_base::control::exports::ExportList;
use mgmt_base::control::members::{Member, MemberList, MemberRole, MemberState};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_name::normalize_hostname;
use mgmt_base::plural::{counted, some_of};
use mgmt_host::system::paths::glob;
use mgmt_store::HostName;

use crate::cli::args::mesh::ClusterRemoveArgs;
use crate::cli::mesh::losses;
use crate::cli::operate::dialog::{asks, confirm, print_list};
use crate::cli::print;

pub(super) fn run(args: &ClusterRemoveArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let agent = args.agent.reach()?;
    let list: MemberList = agent.connect()?.request_mesh(MeshControlRequest::Members)?;
    let members = choose(&list, &args.hosts)?;
    let hosts: Vec<_> = members.iter().map(|member| member.host.as_str()).collect();
    let own = agent.connect()?.local_status()?.hostname;
    if hosts.contains(&own.as_str()) {
        let others = if hosts.len() > 1 {
            format!(". Omit {own}, or run the command on another admin host")
        } else {
            String::new()
        };
        return Err(Failure::new(
            Exit::Usage,
            format!("cannot remove the local host: use `mgmt cluster leave`{others}"),
        ));
    }
    let describe = |member: &&Member| format!("{} ({}, {})", member.host, member.role.word(), member.state.word());
    let count = counted(hosts.len() as u64, "host");
    print_list(&format!("This removes {count} from the mesh"), &Vec::from_iter(members.iter().map(describe)));
    let mut lost = losses::of_departure(&list, &hosts);
    if args.forget_exports {
        let list: ExportList = agent.connect()?.request_mesh(MeshControlRequest::Exports)?;
        let exports = list.exports.iter().map(|stored| &stored.export).filter(|it| hosts.contains(&it.host.as_str()));
        lost.extend(exports.map(|export| format!("the export {}[{}] of {}", export.kind, export.name, export.host)));
    }
    if !lost.is_empty() {
        print_list("The mesh will lose", &lost);
    }
    confirm(&format!("Remove {count}?"), args.yes)?;
    if asks(args.yes) {
        let now: MemberList = agent.connect()?.request_mesh(MeshControlRequest::Members)?;
        if let Some(gone) = members.iter().find(|shown| now.members.iter().all(|it| it.peer != shown.peer)) {
            let why = format!("nothing was changed: {} was removed or replaced meanwhile", Escaped(&gone.host));
            return Err(Failure::new(Exit::TryAgain, why));
        }
    }
    for (done, host) in hosts.iter().enumerate() {
        let request = match args.forget_exports {
            true => MeshControlRequest::RemoveWithExports { host: (*host).to_owned() },
            false => MeshControlRequest::Remove { host: (*host).to_owned() },
        };
        let answer: StoreChanged = agent.connect().and_then(|agent| agent.request_mesh(request)).inspect_err(|_| {
            if done + 1 < hosts.len() {
                tracing::warn!("these hosts were skipped, and are still members: {}", some_of(&hosts[done + 1..]));
            }
        })?;
        let advice = answer.advice.map(|advice| advice + "\n").unwrap_or_default();
        let host = Escaped(host);
        let remedy =
            format!("to stop managing it, run `mgmt enroll --remove {host}`, or `mgmt obey --none` on that host");
        print::text(
            &format!(
                "{host} was removed. If the host is still running, it keeps enforcing its last graph; \
                 {remedy}\n{advice}"
            ),
            out,
        )?;
    }
    Ok(Exit::Done)
}

/// The members that these names and patterns mean, in the order with the fewest changes of masters: learners, masters
/// that are down, those that are up, the leader.
fn choose<'a>(list: &'a MemberList, words: &[String]) -> Result<Vec<&'a Member>, Failure> {
    // Without a leader the list may be old.
    let missing = |why: &str| {
        let exit = if list.leader.is_some() { Exit::Failed } else { Exit::TryAgain };
        Failure::new(exit, format!("{why}: see `mgmt members`. For a former member, use `mgmt exports --forget HOST`"))
    };
    let terms: Vec<_> =
        words.iter().flat_map(|word| word.split(',')).map(|term| normalize_hostname(term.trim())).collect();
    for term in &terms {
        // Otherwise `!db*` would be a pattern that fits nothing, and not protect anything.
        if HostName::parse(&term.replace(['*', '?'], "x")).is_err() {
            let why = format!("'{}' is not a host name or a pattern such as 'web*'", Escaped(term));
            return Err(Failure::new(Exit::Usage, why));
        }
        match list.members.iter().any(|member| glob::matches(term, &member.host)) {
            true => {}
            false if term.contains(['*', '?']) => tracing::warn!("'{term}' matches no host in the mesh"),
            false => return Err(missing(&format!("there is no host '{term}' in the mesh"))),
        }
    }
    let is_meant = |member: &&Member| terms.iter().any(|term| glob::matches(term, &member.host));
    let mut members: Vec<_> = list.members.iter().filter(is_meant).collect();
    members.sort_by_key(|it| {
        (it.role == MemberRole::Master, it.state == MemberState::Up, list.leader.as_ref() == Some(&it.host))
    });
    if members.is_empty() { Err(missing("no host was removed")) } else { Ok(members) }
}
