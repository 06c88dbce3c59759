//! `mgmt metrics` and `mgmt status --check`, for monitoring systems.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use mgmt_base::control::health::HealthGrade;
use mgmt_base::control::host::HostControlRequest;
use mgmt_base::control::members::MemberRole;
use mgmt_base::control::status::AgentStatus;
use mgmt_base::control::{ControlClient, connect_to_agent, find_agent_of_other_user};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::plural::some_of;
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, health_of_agent, verdict};
use mgmt_engine::report::VertexState;
use mgmt_fleet::options::ReachArgs;

use crate::cli::{advice, print};

pub(in crate::cli) fn metrics(args: &HostDirArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let text: String = connect_to_agent(args)?.request_host(HostControlRequest::Metrics)?;
    // `node_exporter` has series of these names itself, and refuses them from a text file.
    let own: String = text
        .split_inclusive('\n')
        .filter(|line| !line.split(' ').take(3).any(|word| word.starts_with("process_")))
        .collect();
    print::text(&own, out).map(|()| Exit::Done)
}

/// Whether a command line, which may be wrong, asks for `status --check`.
pub(in crate::cli) fn is_check(arguments: &[OsString]) -> bool {
    advice::command_path(arguments) == "status" && arguments.iter().any(|argument| argument == "--check")
}

/// A monitoring system knows four exit codes, and reads standard output.
pub(in crate::cli) fn refuse_usage() -> ExitCode {
    drop(writeln!(std::io::stdout(), "MGMT UNKNOWN: invalid arguments; see mgmt status --help"));
    ExitCode::from(HealthGrade::Unknown as u8)
}

/// Routine waits, the notes of the agent, and the other hosts that repair less than they seem to.
pub(super) fn notes(args: &HostDirArgs, status: &AgentStatus) -> Vec<String> {
    // If every host asked every other one at each check, the cost would grow with the square of their number.
    let is_master = status.mesh.as_ref().is_some_and(|mesh| mesh.quorum && mesh.role == Some(MemberRole::Master));
    let hosts = match is_master.then(|| connect_to_agent(args).and_then(ControlClient::mesh_status)) {
        None => Vec::new(),
        Some(Err(failure)) => vec![format!("cannot query the other hosts: {failure}")],
        Some(Ok(mesh)) => {
            let others = mesh.peers.iter().flatten().filter(|peer| peer.member.host != status.hostname);
            others.filter_map(|peer| Some(format!("{}: {}", peer.member.host, peer.standstill()?))).collect()
        }
    };
    let (facts, mut waits) = (HealthFacts::of_status(status), BTreeMap::<_, Vec<_>>::new());
    for resource in verdict(&facts, Consumer::Check).resources_with(Grade::Note) {
        waits.entry(resource.description()).or_default().push(&resource.name);
    }
    let waits = waits.into_iter().map(|(text, names)| format!("{}: {text}", some_of(names)));
    waits.chain(status.notes.iter().cloned()).chain((!hosts.is_empty()).then(|| some_of(hosts))).collect()
}

pub(in crate::cli) fn check(reach: &ReachArgs, out: &mut dyn Write) -> ExitCode {
    let args = &reach.host_dir;
    let agent = reach.check_local_site().and_then(|()| connect_to_agent(args));
    let (grade, text, figures) = match agent.and_then(ControlClient::local_status) {
        Err(failure) if !rustix::process::geteuid().is_root() && find_agent_of_other_user().is_some() => {
            let program = std::env::current_exe().unwrap_or_else(|_| "/usr/bin/mgmt".into());
            let rule = format!("USER ALL=(root) NOPASSWD: {} status --check", program.display());
            (
                HealthGrade::Unknown,
                format!("{failure}. To allow the check, add this line to sudoers: {rule}"),
                String::new(),
            )
        }
        Err(failure) if failure.exit == Exit::Unavailable && ReachArgs::knows_a_fleet() => {
            let text = "no agent is running on this machine, and --check tests only the local agent. Run the check on \
                each host, or `mgmt status` here for an overview";
            (HealthGrade::Unknown, text.to_owned(), String::new())
        }
        Err(failure) => (HealthGrade::Unknown, failure.to_string(), String::new()),
        Ok(status) => {
            let right = status.count(VertexState::Clean) + status.count(VertexState::Changed);
            let all = status.graph.vertices;
            let health = health_of_agent(&status);
            let texts = health.reasons.into_iter().map(|reason| reason.text).chain([format!("{right} of {all} ok")]);
            let texts: Vec<_> = texts.chain(notes(args, &status).iter().map(|note| format!("note: {note}"))).collect();
            let figures = [VertexState::Failed, VertexState::Held, VertexState::Paused, VertexState::Contested]
                .map(|state| format!(" {}={}", state.word(), status.count(state)))
                .concat();
            (health.grade, texts.join("; "), format!(" | resources={all} right={right}{figures}"))
        }
    };
    // A bar would begin the figures.
    let text = Escaped(&text.replace('|', "/")).to_string();
    let printed = Failure::unless_closed(writeln!(out, "MGMT {grade}: {text:.900}{figures}"));
    ExitCode::from(if printed.is_ok() { grade } else { HealthGrade::Unknown } as u8)
}
