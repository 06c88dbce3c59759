//! `mgmt metrics` and `mgmt status --check`, for monitoring systems.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use mgmt_base::control::health::{HealthGrade, HealthReason, HealthTopic, HostHealth};
use mgmt_base::control::host::HostControlRequest;
use mgmt_base::control::members::{MemberRole, PeerStatus};
use mgmt_base::control::status::AgentStatus;
use mgmt_base::control::{ControlClient, connect_to_agent, find_agent_of_other_user};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::plural::{counted, some_of};
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, health_of_agent, health_of_peer, verdict};
use mgmt_engine::report::VertexState;
use mgmt_fleet::advice::remote_form;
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
    if reach.via.via.is_some() {
        return report(HealthGrade::Unknown, "--check tests only the local agent, unless you add --fleet", "", out);
    }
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
                each host, or add --fleet for one grade of all hosts";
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
    report(grade, &text, &figures, out)
}

/// `status --check --fleet`.
pub(in crate::cli) fn check_fleet(reach: &ReachArgs, out: &mut dyn Write) -> ExitCode {
    let status = match reach.connect().and_then(|agent| agent.status::<AgentStatus>(false, false)) {
        Ok(status) => status,
        Err(failure) => return report(HealthGrade::Unknown, &failure.to_string(), "", out),
    };
    let peers = status.peers.as_deref().unwrap_or_default();
    // The agent that was asked knows its own state even if it is in no mesh, or was removed from it.
    let others = peers.iter().filter(|peer| peer.member.host != status.hostname);
    let mut hosts = vec![(&status.hostname, health_of_agent(&status))];
    hosts.extend(others.map(|peer| (&peer.member.host, health_in_fleet(peer))));
    // A host whose grade is unknown must not hide a critical one.
    hosts.sort_by_key(|(name, health)| (health.grade != HealthGrade::Critical, Reverse(health.grade), *name));
    let count = |grade| hosts.iter().filter(|(_, health)| health.grade == grade).count();
    let mut texts = vec![format!("{} of {} ok", count(HealthGrade::Ok), counted(hosts.len() as u64, "host"))];
    for (name, health) in hosts.iter().filter(|(_, health)| health.grade != HealthGrade::Ok) {
        let reason = health.reasons.first().map(|reason| format!(": {}", remote_form(&reason.text, &[name])));
        texts.push(format!("{name} {}{}", health.grade, reason.unwrap_or_default()));
    }
    let grades = [HealthGrade::Ok, HealthGrade::Warning, HealthGrade::Critical, HealthGrade::Unknown];
    let counts = grades.map(|grade| format!(" {}={}", grade.to_string().to_lowercase(), count(grade)));
    report(hosts[0].1.grade, &texts.join("; "), &format!(" | hosts={}{}", hosts.len(), counts.concat()), out)
}

/// Nothing repairs a host that does not respond, so that is critical.
fn health_in_fleet(peer: &PeerStatus) -> HostHealth {
    if peer.answered {
        return health_of_peer(peer);
    }
    let grade = HealthGrade::Critical;
    HostHealth { grade, reasons: vec![HealthReason { grade, topic: HealthTopic::Mesh, text: "no answer".to_owned() }] }
}

fn report(grade: HealthGrade, text: &str, figures: &str, out: &mut dyn Write) -> ExitCode {
    // A bar would begin the figures.
    let text = Escaped(&Vec::from_iter(text.lines().map(str::trim)).join(" ").replace('|', "/")).to_string();
    let printed = Failure::unless_closed(writeln!(out, "MGMT {grade}: {text:.900}{figures}"));
    ExitCode::from(if printed.is_ok() { grade } else { HealthGrade::Unknown } as u8)
}
