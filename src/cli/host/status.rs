//! `mgmt status`: shows the state of a running agent and its mesh.

use std::collections::BTreeMap;
use std::io::Write;

use mgmt_agent::action::has_recheck_failed;
use mgmt_base::control::connect_to_agent;
use mgmt_base::control::health::{HealthGrade, HealthReason, HealthTopic};
use mgmt_base::control::host::HostControlRequest;
use mgmt_base::control::members::{MemberRole, MemberState, PeerStatus};
use mgmt_base::control::status::{
    AgentStatus, ExchangeStatus, HostUsage, MeshStage, MeshStatus, PublishStage, ResourceStatus, StoreUsage,
    WatchStatus,
};
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::Verbatim;
use mgmt_base::plural::{counted, some_of};
use mgmt_base::verdict::{Consumer, Grade, HealthFacts, ResourceFacts, health_of_agent, health_of_peer, verdict};
use mgmt_base::wording::{RecordedDrift, state_label};
use mgmt_engine::reason::Reason;
use mgmt_engine::report::VertexState;
use mgmt_fleet::advice::remote_form;
use mgmt_fleet::reach::Subject;

use crate::cli::args;
use crate::cli::graph::apply::agent::outcome::status_line;
use crate::cli::print::{Colour, OutputArgs, ResultStyle, cell};

/// Runs `mgmt status`.
///
/// # Errors
/// There is no agent, or output cannot be written.
pub fn run(args: &args::StatusArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let agent = if args.local { args.agent.reach_named()? } else { args.agent.reach_for(Subject::HostOrMesh)? };
    let status: Verbatim<AgentStatus> = agent.connect()?.status(args.all, args.local)?;
    print_status(&status, &args.output, args.all, agent.remote().is_some(), style).map(|()| Exit::Done)
}

/// Runs `mgmt recheck`.
///
/// # Errors
/// There is no agent, or output cannot be written.
pub fn recheck(args: &args::RecheckArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let agent = connect_to_agent(&args.host_dir).map_err(|failure| {
        if args::ReachArgs::knows_a_fleet() {
            failure.with_hint("For other hosts, use `mgmt on HOSTS -- recheck`")
        } else {
            failure
        }
    })?;
    tracing::info!("rechecking all resources; Ctrl-C stops waiting, and the agent continues");
    agent.request_host::<()>(HostControlRequest::Recheck)?;
    let status: Verbatim<AgentStatus> = connect_to_agent(&args.host_dir)?.status(false, true)?;
    print_status(&status, &args.output, false, false, style)?;
    Ok(if has_recheck_failed(&status) { Exit::Failed } else { Exit::Done })
}

fn print_status(
    status: &Verbatim<AgentStatus>,
    output: &OutputArgs,
    all: bool,
    is_remote: bool,
    style: ResultStyle,
) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let shown = || {
        let obeys_a_site = status.deploy.as_ref().is_some_and(|deploy| deploy.site.is_some());
        let text = text(status, all, style);
        // The advice of other members has its remote form already, which stays as it is.
        if is_remote && obeys_a_site { remote_form(&text, &[&status.hostname]) } else { text }
    };
    let result = if output.is_data() { output.write(status, &mut out) } else { write!(out, "{}", shown()) };
    result.map_err(|e| Failure::output(&e))
}

/// The status as text.
fn text(status: &AgentStatus, all: bool, style: ResultStyle) -> String {
    let graph = &status.graph;
    let facts = HealthFacts::of_status(status);
    let is_unsettled = verdict(&facts, Consumer::Run).is_stuck();
    let activity = match &status.quiet_since {
        Some(since) if is_unsettled => format!("not converged, idle since {since}"),
        Some(since) => format!("converged, idle since {since}"),
        None => "working".to_owned(),
    };
    let colour = if is_unsettled { Colour::Red } else { Colour::Green };
    let (host, version, pid) = (Printable(&status.hostname).to_string(), Printable(&status.version), status.pid);
    let build = status.build.as_ref().map_or(String::new(), |build| format!(", build {}", Printable(build)));
    let mut lines = vec![
        style.line(colour, &host, &format!(" (mgmt {version}{build}, process {pid}): {activity}")),
        style.fold(&format!(
            "graph {} from {}: {}, {}",
            Printable(&graph.name),
            Printable(&graph.file),
            counted(graph.vertices, "resource"),
            counted(graph.edges, "edge")
        )),
    ];
    lines.extend(status.site.iter().map(|site| style.fold(&Escaped(&status_line(site)).to_string())));
    lines.extend(status.last_rollback.iter().map(|text| style.fold(&Escaped(text).to_string())));
    lines.extend(health_lines(status, style));
    let deploy = status.deploy.iter().flat_map(crate::cli::deploy::obey::status_lines);
    lines.extend(deploy.map(|line| style.fold(&Escaped(&line).to_string())));
    lines.extend(pause_lines(status, style));
    let counts: Vec<_> = current_counts(status).iter().map(|(state, count)| format!("{count} {state}")).collect();
    let (changes, failures) = (counted(status.changes, "change"), counted(status.failures, "failure"));
    let total = format!("{changes} and {failures} since the agent started at {}", Printable(&status.started));
    let current = if counts.is_empty() { String::new() } else { format!("resources now: {}; ", counts.join(", ")) };
    lines.push(style.fold(&format!("{current}in total, {total}")));
    let details = [
        status.mesh.as_ref().map(mesh_line),
        status.mesh.as_ref().and_then(|mesh| usage_line(&mesh.node.as_ref()?.usage)),
        exchange_line(&status.exchange),
        watches_line(&status.watches),
        polled_line(&status.polled),
    ];
    lines.extend(details.into_iter().flatten().map(|line| style.fold(&line)));
    lines.extend(status.resources.iter().chain(&status.postponed).map(|resource| resource_line(resource, style)));
    lines.concat() + &members_table(status.peers.as_deref().unwrap_or_default(), all, style)
}

fn polled_line(polled: &[String]) -> Option<String> {
    (!polled.is_empty()).then(|| format!("polled, because changes cannot be watched: {}", Escaped(&some_of(polled))))
}

/// The number of resources in each state. A resource that mgmt has changed at some time is OK now.
fn current_counts(status: &AgentStatus) -> BTreeMap<&str, u64> {
    let mut counts = BTreeMap::new();
    for (state, count) in &status.counts {
        let state = if state == VertexState::Changed.word() { VertexState::Clean.word() } else { state };
        *counts.entry(state_label(state)).or_default() += count;
    }
    counts
}

/// The grade, and its reasons apart from the resources, which have lines of their own.
fn health_lines(status: &AgentStatus, style: ResultStyle) -> Vec<String> {
    let colour = |grade| match grade {
        HealthGrade::Ok => Colour::Green,
        HealthGrade::Warning => Colour::Yellow,
        HealthGrade::Critical | HealthGrade::Unknown => Colour::Red,
    };
    let health = health_of_agent(status);
    let reasons = health.host_reasons().map(|reason| {
        let is_error = matches!(reason.topic, HealthTopic::Graph | HealthTopic::Settings);
        let label = if is_error { "error".to_owned() } else { reason.label() };
        style.line(colour(reason.grade), &format!("{label}: "), &reason_text(reason))
    });
    let others = other_hosts_note(&status.hostname, status.peers.as_deref().unwrap_or_default());
    let grade = style.line(colour(health.grade), &format!("health: {}", health.grade), &others);
    [grade].into_iter().chain(reasons).collect()
}

/// Keeps the grade of `host` from being read as that of the mesh. Empty if all other members are OK.
fn other_hosts_note(host: &str, peers: &[PeerStatus]) -> String {
    let unwell = peers.iter().filter(|peer| peer.member.host != host && health_of_peer(peer).grade != HealthGrade::Ok);
    match &*some_of(unwell.map(|peer| Printable(&peer.member.host))) {
        "" => String::new(),
        names => format!(" on {}; other hosts need attention: {names} (see below)", Printable(host)),
    }
}

fn reason_text(reason: &HealthReason) -> String {
    let consequence = match reason.topic {
        HealthTopic::Graph => "cannot reload the graph: ",
        HealthTopic::Settings => "repairs are disabled: ",
        _ => "",
    };
    format!("{consequence}{}", Escaped(&reason.text))
}

/// The notes of the agent, and the pauses.
fn pause_lines(status: &AgentStatus, style: ResultStyle) -> Vec<String> {
    let line = |colour, mark: &str, text: &str| style.line(colour, mark, &Escaped(text).to_string());
    let pauses =
        status.pauses.iter().map(|pause| line(Colour::Yellow, &format!("{}: ", Printable(&pause.target)), &pause.text));
    let notes = status.notes.iter().map(|note| line(Colour::Cyan, "note: ", note));
    let etcd_api = status.etcd_api.iter().map(|url| line(Colour::Cyan, "etcd API: ", url));
    notes.chain(etcd_api).chain(pauses).collect()
}

fn resource_line(resource: &ResourceStatus, style: ResultStyle) -> String {
    let mut text = format!(" {}", Printable(&resource.resource));
    if let Some(ms) = resource.running_ms {
        text += &format!(" for {:.1} s", std::time::Duration::from_millis(ms).as_secs_f64());
    }
    if !resource.waits_for.is_empty() {
        text += &format!(", depends on {}", printable_list(&resource.waits_for));
    }
    if let Some(condition) = &resource.awaits {
        text += &format!(", waits for {}", Escaped(condition));
    }
    let facts = ResourceFacts::of_status(resource);
    if facts.reason.is_some_and(Reason::is_reported_only) {
        text += ", reported only";
    } else if facts.state == VertexState::Held {
        text += ", needs confirmation";
    }
    if let Some(fault) = &resource.fault {
        text += &format!(": {}", Escaped(fault));
    } else if let Some(drift) = &resource.drift {
        text += &format!(": {}", Escaped(&RecordedDrift::from(drift.as_str()).describe()));
    }
    if let Some(origin) = &resource.origin {
        text += &format!(": recently changed {}", Printable(&origin.to_string()));
    }
    let colour = match facts.grade(Consumer::Check) {
        Grade::Critical => Colour::Red,
        Grade::Ok if facts.state.is_right() => Colour::Green,
        _ => Colour::Yellow,
    };
    let standing = Printable(&resource.standing).to_string();
    let label = if facts.only_warns() { "warning" } else { state_label(&standing) };
    style.line(colour, &format!("  {label:<12}"), &text)
}

fn printable_list(names: &[String]) -> String {
    names.iter().map(|name| Printable(name).to_string()).collect::<Vec<_>>().join(", ")
}

/// Columns of the members that are left out first if the terminal is too narrow.
const LEAST_IMPORTANT_COLUMNS: [&str; 4] = ["revision", "resources", "changes", "graph"];

/// Without `--all`, the table has at most this many members.
const MEMBERS_SHOWN_MAX: usize = 20;

/// A table of members, followed by their problems. Of many members it has only those with problems. Empty without a mesh.
fn members_table(peers: &[PeerStatus], all: bool, style: ResultStyle) -> String {
    let mut shown: Vec<_> = peers.iter().map(|peer| (peer, member_problems(peer))).collect();
    let mut summary = None;
    if !all && peers.len() > MEMBERS_SHOWN_MAX {
        shown.retain(|(_, problems)| !problems.is_empty());
        // Many hosts that only warn or are off must not hide a master, or a host on which something fails.
        shown.sort_by_cached_key(|(peer, _)| {
            let only_warns = health_of_peer(peer).grade == HealthGrade::Warning
                && peer.resources.is_empty()
                && peer.standstill().is_none();
            (only_warns, peer.member.role != MemberRole::Master, !peer.answered)
        });
        let (well, more) = (peers.len() - shown.len(), shown.len().saturating_sub(MEMBERS_SHOWN_MAX));
        shown.truncate(MEMBERS_SHOWN_MAX);
        let parts = [(more, "with problems"), (well, "without problems")].into_iter().filter(|(count, _)| *count > 0);
        let parts: Vec<_> = parts.map(|(count, what)| format!("{} {what}", counted(count as u64, "host"))).collect();
        summary = Some(format!("not listed: {}; `mgmt status --all` lists all", parts.join(", ")));
    }
    let mut header =
        vec!["host", "role", "state", "revision", "graph", "resources", "idle since", "changes", "failures"];
    let has_versions = peers.iter().any(|peer| peer.summary.as_ref().is_some_and(|summary| summary.site.is_some()));
    header.extend(has_versions.then_some("version"));
    header.push("health");
    let header = header.into_iter().map(str::to_owned).collect();
    let rows = [header].into_iter().chain(shown.iter().map(|(peer, _)| member_row(peer, has_versions)));
    let table = if shown.is_empty() { String::new() } else { style.table(rows.collect(), &LEAST_IMPORTANT_COLUMNS) };
    let problems = shown.iter().flat_map(|(peer, problems)| {
        let obeys_a_site = peer.summary.as_ref().is_some_and(|summary| summary.site.is_some());
        problems.iter().map(move |problem| {
            let problem = if obeys_a_site { &remote_form(problem, &[&peer.member.host]) } else { problem };
            format!("  {}: {problem}", Printable(&peer.member.host))
        })
    });
    let lines: String = problems.chain(summary).map(|line| style.fold(&line)).collect();
    if peers.is_empty() { String::new() } else { format!("\n{table}{lines}") }
}

fn member_row(peer: &PeerStatus, has_version: bool) -> Vec<String> {
    let (member, graph) = (&peer.member, peer.graph.as_ref());
    let is_working = peer.answered && peer.converged != Some(true);
    let mut row = vec![
        member.host.clone(),
        if peer.leads { "leader" } else { member.role.word() }.to_owned(),
        if peer.answered || member.state == MemberState::Down { member.shown_state() } else { "no answer" }.to_owned(),
        cell(member.revision),
        cell(graph.map(|graph| &graph.name)),
        cell(graph.map(|graph| graph.vertices)),
        if is_working { "working".to_owned() } else { cell(peer.converged_since.as_ref()) },
        cell(peer.changes),
        cell(peer.failures),
    ];
    row.extend(has_version.then(|| cell(peer.summary.as_ref().and_then(|summary| summary.deployed))));
    row.push(health_of_peer(peer).grade.to_string());
    row
}

/// What needs attention on a member, as fragments that follow its name.
fn member_problems(peer: &PeerStatus) -> Vec<String> {
    let remedy = if peer.answered { "" } else { "; check that it is up, and run `systemctl status mgmt` there" };
    let mut problems = Vec::from_iter(peer.why.as_ref().map(|why| format!("{}{remedy}", Escaped(why))));
    problems.extend(health_of_peer(peer).host_reasons().map(reason_text));
    problems.extend(peer.standstill());
    for problem in &peer.resources {
        let (standing, name) = (Printable(state_label(&problem.standing)), Printable(&problem.resource));
        let fault = problem.fault.as_ref().map(|fault| format!(": {}", Escaped(fault))).unwrap_or_default();
        problems.push(format!("{standing} {name}{fault}"));
    }
    problems.extend((peer.more_resources > 0).then(|| format!("and {} more", peer.more_resources)));
    problems
}

/// The state of the exchange in one line; `None` if the graph neither exports nor collects.
fn exchange_line(exchange: &ExchangeStatus) -> Option<String> {
    let mut parts = Vec::new();
    let why = exchange.why.as_ref().map(|why| format!(" ({})", Escaped(why))).unwrap_or_default();
    let exports = counted(exchange.exports, "export");
    match exchange.publishing {
        PublishStage::Nothing => {}
        PublishStage::Published => parts.push(format!("{exports} published")),
        PublishStage::Refused => parts.push(format!("{exports} REFUSED{why}")),
        PublishStage::Pending | PublishStage::Unknown => parts.push(format!("{exports} being published{why}")),
    }
    if exchange.collected + exchange.skipped > 0 {
        let hosts = counted(exchange.hosts.len() as u64, "host");
        let collected = counted(exchange.collected, "resource");
        let source = if exchange.live { "" } else { ", from the cache" };
        parts.push(format!("{collected} collected from {hosts}, {} skipped{source}", exchange.skipped));
    }
    if !exchange.purges_waiting.is_empty() {
        let waiting = exchange.purges_waiting.join(", ");
        parts.push(format!("purge waits until other hosts' exports are known: {}", Printable(&waiting)));
    }
    let is_empty = parts.len() == usize::from(exchange.publishing == PublishStage::Published && exchange.exports == 0);
    (!is_empty).then(|| format!("exchange: {}", parts.join("; ")))
}

/// The size of the store, and the hosts that use most of it; `None` if no host uses its share.
fn usage_line(usage: &StoreUsage) -> Option<String> {
    const HOSTS_SHOWN_MAX: usize = 5;
    let bytes = |host: &HostUsage| host.bytes + host.export_bytes;
    let mut hosts: Vec<_> = usage.hosts.iter().filter(|host| bytes(host) + host.waiters > 0).collect();
    hosts.sort_by_key(|host| std::cmp::Reverse(bytes(host)));
    let describe = |host: &&HostUsage| {
        let size = format!("{} {} KiB", Printable(&host.host), bytes(host).div_ceil(1024));
        match host.waiters {
            0 => size,
            waiters => format!("{size} and {}", counted(waiters, "waiter")),
        }
    };
    let shown: Vec<_> = hosts.iter().take(HOSTS_SHOWN_MAX).map(describe).collect();
    let (used_kib, max_mib) = (usage.bytes.div_ceil(1024), usage.bytes_max >> 20);
    (!shown.is_empty()).then(|| format!("store: {used_kib} KiB of {max_mib} MiB; {}", shown.join(", ")))
}

/// How many paths are checked at intervals, if the kernel cannot watch all of them.
fn watches_line(watches: &WatchStatus) -> Option<String> {
    let shortage = watches.shortage.as_ref()?;
    let (polled, all) = (watches.polled, watches.subscriptions);
    Some(format!("files: {polled} of {all} watches fell back to polling: {}", Printable(shortage)))
}

/// The state of the mesh in one line.
fn mesh_line(mesh: &MeshStatus) -> String {
    let why = mesh.why.as_ref().map(|why| format!(": {}", Escaped(why))).unwrap_or_default();
    match mesh.stage {
        MeshStage::Joining => return format!("mesh: joining{why}"),
        MeshStage::Left => return "mesh: this host left the mesh".to_owned(),
        MeshStage::Member | MeshStage::Unknown if !mesh.is_removed() => {}
        _ => return format!("mesh: this host is not a member{why}"),
    }
    let leader = match &mesh.leader {
        Some(_) if mesh.leads => "leader".to_owned(),
        Some(leader) => format!("following {}", Printable(leader)),
        None => "no known leader".to_owned(),
    };
    let feeder = mesh.feed().and_then(|feed| feed.from.as_ref());
    let feeder = feeder.filter(|feeder| mesh.leader.as_ref().is_some_and(|leader| leader != *feeder));
    let leader = feeder.map_or(leader.clone(), |feeder| format!("{leader} through {}", Printable(feeder)));
    let quorum = match (mesh.quorum, mesh.age_ms) {
        (true, _) => "quorum ok".to_owned(),
        _ if let Some(progress) = &mesh.catching_up => format!("catching up: {}", Printable(progress)),
        (_, Some(age)) => {
            format!("NO QUORUM for {:.1} s, writes are waiting", std::time::Duration::from_millis(age).as_secs_f64())
        }
        (_, None) => "NO QUORUM yet, writes are waiting".to_owned(),
    };
    format!(
        "mesh: {}, {leader}, {quorum}; revision {}; masters: {} (at most {}); learners: {}{why}",
        Printable(mesh.role.as_ref().map_or("-", MemberRole::word)),
        mesh.revision,
        printable_list(&mesh.masters),
        mesh.ideal,
        mesh.learners
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read<T: serde::de::DeserializeOwned>(json: &Value) -> T {
        T::deserialize(json).unwrap()
    }

    #[test]
    fn the_mesh_is_a_line() {
        let mut status = json!({"stage": "member", "why": null, "role": "master", "leader": "b", "leads": false,
            "quorum": true, "age_ms": 20, "revision": 9, "ideal": 5, "masters": ["a", "b", "c"], "learners": 1});
        let line = mesh_line(&read(&status));
        assert_eq!(line, "mesh: master, following b, quorum ok; revision 9; masters: a, b, c (at most 5); learners: 1");
        status["quorum"] = false.into();
        status["age_ms"] = 61_000.into();
        status["leader"] = Value::Null;
        let line = mesh_line(&read(&status));
        assert!(line.starts_with("mesh: master, no known leader, NO QUORUM for 61.0 s, writes are waiting"), "{line}");
        assert_eq!(mesh_line(&read(&json!({"stage": "coming", "why": "waits"}))), "mesh: joining: waits");
        assert_eq!(mesh_line(&read(&json!({"stage": "left", "why": null}))), "mesh: this host left the mesh");
    }

    #[test]
    fn the_exchange_is_a_line() {
        let mut status = json!({"exports": 2, "publishing": "published", "why": null, "published": 5, "collected": 6,
            "hosts": {"a": 2, "b": 4}, "skipped": 1, "live": true, "purges_waiting": []});
        let mut line = |changes: Value| {
            status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            exchange_line(&read(&status)).unwrap_or_default()
        };
        let lines = [
            line(json!({})),
            line(json!({"publishing": "pending", "why": "no leader", "live": false})),
            line(json!({"publishing": "refused", "collected": 0, "skipped": 0, "purges_waiting": ["file[d]"]})),
            line(json!({"publishing": "nothing", "purges_waiting": []})),
            line(json!({"publishing": "published", "exports": 0})),
        ];
        expect_test::expect![[r#"
            exchange: 2 exports published; 6 resources collected from 2 hosts, 1 skipped
            exchange: 2 exports being published (no leader); 6 resources collected from 2 hosts, 1 skipped, from the cache
            exchange: 2 exports REFUSED (no leader); purge waits until other hosts' exports are known: file[d]

        "#]]
        .assert_eq(&(lines.join("\n")));
        assert_eq!(exchange_line(&ExchangeStatus::default()), None);
    }

    #[test]
    fn peers_are_a_table() {
        let silent = json!({"host": "b", "role": "learner", "state": "suspect", "leads": false, "answered": false,
            "why": "b cannot be reached", "revision": null, "graph": null, "resources": []});
        let mut down = silent.clone();
        (down["host"], down["state"], down["revision"]) = ("c".into(), "down".into(), 7.into());
        let up = json!({"host": "a", "role": "master", "state": "up", "leads": true, "answered": true, "why": null,
            "revision": 9, "graph": {"name": "site", "vertices": 12, "error": null}, "converged": true,
            "converged_since": "2026-07-24T12:00:00.123Z", "changes": 4, "failures": 1, "more_resources": 2,
            "summary": {"health": {"grade": "critical"}},
            "resources": [{"resource": "file[x\u{1b}[2J]", "standing": "failed", "fault": "no such user\nx"}]});
        let peers = [up, silent, down].each_ref().map(read::<PeerStatus>);
        assert_eq!(other_hosts_note("a", &peers[..2]), " on a; other hosts need attention: b (see below)");
        assert_eq!(other_hosts_note("a", &peers[..1]), "");
        let table = members_table(&peers, false, ResultStyle::default());
        expect_test::expect![[r#"

            HOST  ROLE     STATE      REVISION  GRAPH  RESOURCES  IDLE SINCE                CHANGES  FAILURES  HEALTH
            a     leader   up         9         site   12         2026-07-24T12:00:00.123Z  4        1         CRITICAL
            b     learner  no answer  -         -      -          -                         -        -         UNKNOWN
            c     learner  down       7         -      -          -                         -        -         UNKNOWN
              a: failed file[x\u{1b}[2J]: no such user\nx
              a: and 2 more
              b: b cannot be reached; check that it is up, and run `systemctl status mgmt` there
              c: b cannot be reached; check that it is up, and run `systemctl status mgmt` there
        "#]]
        .assert_eq(&table);
        assert_eq!(members_table(&[], false, ResultStyle::default()), "");
    }

    #[test]
    fn of_many_peers_only_those_with_problems_are_listed() {
        let healthy = json!({"health": {"grade": "ok"}});
        let up =
            |n| json!({"host": format!("h{n}"), "role": "agent", "state": "up", "answered": true, "summary": healthy});
        let mut peers: Vec<PeerStatus> = (0..100).map(|n| read(&up(n))).collect();
        let table = |peers: &[PeerStatus], all| members_table(peers, all, ResultStyle::default());
        assert_eq!(table(&peers[..MEMBERS_SHOWN_MAX], false), table(&peers[..MEMBERS_SHOWN_MAX], true));
        assert_eq!(table(&peers, false), "\nnot listed: 100 hosts without problems; `mgmt status --all` lists all\n");
        let reason =
            json!({"grade": "warning", "topic": "other", "text": "2 warnings (run `mgmt status` on that host)"});
        peers[0].summary = read(&json!({"health": {"grade": "warning", "reasons": [reason]}}));
        assert!(table(&peers, false).contains("h0: 2 warnings (run `mgmt status` on that host)\nnot listed: 99 hosts"));
        peers[0].summary = None;
        peers[99].summary = read(&json!({"health": {"grade": "critical"}}));
        peers[99].resources = read(&json!([{"resource": "file[x]", "standing": "failed"}]));
        let silence = |peer: &mut PeerStatus| (peer.answered, peer.why) = (false, Some("no answer".to_owned()));
        silence(&mut peers[0]);
        expect_test::expect![[r#"

            HOST  ROLE   STATE      REVISION  GRAPH  RESOURCES  IDLE SINCE  CHANGES  FAILURES  HEALTH
            h99   agent  up         -         -      -          working     -        -         CRITICAL
            h0    agent  no answer  -         -      -          -           -        -         UNKNOWN
              h99: failed file[x]
              h0: no answer; check that it is up, and run `systemctl status mgmt` there
            not listed: 98 hosts without problems; `mgmt status --all` lists all
        "#]]
        .assert_eq(&table(&peers, false));
        peers[..90].iter_mut().for_each(silence);
        let text = table(&peers, false);
        assert!(text.contains("h99: failed") && text.contains(": 71 hosts with problems, 9 hosts without"), "{text}");
        assert_eq!(table(&peers, true).lines().count(), 2 + 100 + 91);
    }
}
