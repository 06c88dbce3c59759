//! Decides what the page shows of the fleet: the state of each host, and which problems are equal. Pure.
//!
//! The state of a host only says which sort of its grade it has. It is `ok` only if all resources are known to be right.

use std::collections::BTreeMap;

use mgmt_agent::deploy::messages::SiteSnapshot;
use mgmt_base::control::health::{HealthGrade, HealthReason, HostHealth};
use mgmt_base::control::host_report::{HostSummary, PlacedProblem};
use mgmt_base::control::members::{Member, MemberRole, MemberState, PeerGraph, PeerStatus};
use mgmt_base::control::status::{AgentStatus, MeshStage};
use mgmt_base::verdict::{Consumer, Grade, ResourceFacts, health_of_agent, health_of_peer};
use mgmt_base::wording::without_word;
use mgmt_engine::report::VertexState;
use mgmt_fleet::advice::remote_form;
use serde::Serialize;

use super::waves::{DeployView, VersionNote};

/// The answer to `state`, which the script reads.
#[derive(Debug, Serialize)]
pub(super) struct FleetView {
    /// The host whose agent has collected this.
    via: String,
    /// The names of the sites that the hosts obey.
    pub(super) sites: Vec<String>,
    /// What is wrong with the mesh, or with this view of it.
    pub(super) notices: Vec<String>,
    pub(super) hosts: Vec<HostRow>,
    /// The worst first.
    problems: Vec<ProblemGroup>,
    deploys: Vec<DeployView>,
}

/// The state of a host, or the kind of a problem. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum HostState {
    #[serde(rename = "no answer")]
    Silent,
    #[serde(rename = "refused")]
    Refusing,
    #[serde(rename = "failed")]
    Failing,
    Waiting,
    Warning,
    Paused,
    #[serde(rename = "would change")]
    WouldChange,
    Working,
    Ok,
}

#[derive(Debug, Serialize)]
pub(super) struct HostRow {
    pub(super) host: String,
    health: HealthGrade,
    pub(super) state: HostState,
    /// What it is in the mesh. Not "role", which is a usual name of a label.
    mesh: String,
    labels: BTreeMap<String, String>,
    /// Why it has not answered.
    why: Option<String>,
    /// The numbers of resources; `None` if it has not answered.
    resources: Option<u64>,
    failed: Option<u64>,
    paused: Option<u64>,
    version: Option<String>,
    pub(super) site: Option<String>,
    deployed: Option<u64>,
    last_change: Option<String>,
    /// The problems that it has left out of its answer.
    more_problems: u64,
}

/// One problem, and the hosts that have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct ProblemGroup {
    #[serde(flatten)]
    problem: Problem,
    /// The word of the state of its resource on the first host.
    standing: Option<String>,
    /// The earliest of the hosts.
    since: Option<String>,
    /// The latest end of a pause.
    until: Option<String>,
    /// The file and line on the first host that names them.
    at: Option<String>,
    /// Each host, with the name that the resource has there.
    hosts: Vec<(String, String)>,
}

/// What equal problems have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Problem {
    kind: HostState,
    /// The resource, or the target of a pause. Empty if the problem is that of the whole host.
    subject: String,
    text: String,
}

impl FleetView {
    /// `own` is the summary of the agent's host. It counts only if that host is not among the peers.
    pub(super) fn new(mut status: AgentStatus, own: Option<HostSummary>) -> Self {
        let mut peers = status.peers.take().unwrap_or_default();
        if peers.iter().all(|peer| peer.member.host != status.hostname) {
            peers.push(own_peer(&status, own));
        }
        let is_member = status.mesh.as_ref().is_some_and(|mesh| mesh.stage == MeshStage::Member);
        let mut problems = group_problems(peers.iter().flat_map(problems_of).collect());
        let obey_a_site = peers.iter().any(|peer| peer.summary.as_ref().is_some_and(|summary| summary.site.is_some()));
        for ProblemGroup { problem, hosts, .. } in problems.iter_mut().filter(|_| is_member && obey_a_site) {
            let names: Vec<_> = hosts.iter().map(|(host, _)| host.as_str()).collect();
            problem.text = remote_form(&problem.text, &names);
        }
        Self {
            notices: mesh_notice(&status).into_iter().collect(),
            hosts: peers.iter().map(|peer| host_row(peer, is_member)).collect(),
            problems,
            deploys: Vec::new(),
            sites: Vec::new(),
            via: status.hostname,
        }
    }

    /// Adds the newest deploy of a site, and the labels of its hosts that are silent.
    pub(super) fn add_site(&mut self, name: String, snapshot: SiteSnapshot, version: VersionNote) {
        for row in self.hosts.iter_mut().filter(|row| row.labels.is_empty()) {
            row.labels = snapshot.hosts.get(&row.host).map(|host| host.labels.clone()).unwrap_or_default();
        }
        let is_silent = |host: &str| self.hosts.iter().any(|row| row.state == HostState::Silent && row.host == host);
        if version.number > 0 {
            self.deploys.push(DeployView::new(name, snapshot, version, is_silent));
        }
    }
}

fn mesh_notice(status: &AgentStatus) -> Option<String> {
    let (mesh, host) = (status.mesh.as_ref()?, &status.hostname);
    let why = mesh.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    match mesh.stage {
        MeshStage::Member if mesh.quorum => None,
        _ if let Some(progress) = &mesh.catching_up => Some(format!("{host} is catching up: {progress}.")),
        MeshStage::Member => Some(format!("{host} reports that the mesh has no quorum{why}. See `mgmt doctor`.")),
        _ => Some(format!("{host} is not connected to the mesh, so the other hosts cannot be shown{why}.")),
    }
}

fn own_peer(status: &AgentStatus, summary: Option<HostSummary>) -> PeerStatus {
    PeerStatus {
        member: Member { host: status.hostname.clone(), state: MemberState::Up, ..Member::default() },
        answered: true,
        version: Some(status.version.clone()),
        graph: Some(PeerGraph { vertices: status.graph.vertices, ..PeerGraph::default() }),
        converged: Some(status.converged),
        counts: status.counts.clone(),
        summary: summary.map(|summary| HostSummary { health: health_of_agent(status), ..summary }),
        ..PeerStatus::default()
    }
}

fn count(peer: &PeerStatus, states: &[VertexState]) -> u64 {
    states.iter().filter_map(|state| peer.counts.get(state.word())).fold(0, |sum, count| sum.saturating_add(*count))
}

fn problem_kind(standing: &str) -> HostState {
    let facts = ResourceFacts::of_standing(standing);
    match facts.grade(Consumer::Check) {
        Grade::Critical => HostState::Failing,
        _ if facts.state == VertexState::Waiting => HostState::Waiting,
        _ => HostState::Warning,
    }
}

fn host_state(peer: &PeerStatus, summary: &HostSummary, health: &HostHealth) -> HostState {
    let right = count(peer, &[VertexState::Clean, VertexState::Changed]);
    let all = peer.counts.values().fold(0, |sum: u64, count| sum.saturating_add(*count));
    let has_problem = |kind| summary.problems.iter().any(|problem| problem_kind(&problem.standing) == kind);
    let has_host_reason = health.host_reasons().any(|reason| reason.grade == health.grade);
    match health.grade {
        _ if !peer.answered => HostState::Silent,
        HealthGrade::Critical if has_host_reason => HostState::Refusing,
        HealthGrade::Critical => HostState::Failing,
        HealthGrade::Warning if has_problem(HostState::Waiting) => HostState::Waiting,
        HealthGrade::Warning if has_host_reason || has_problem(HostState::Warning) => HostState::Warning,
        HealthGrade::Warning if count(peer, &[VertexState::Paused]) > 0 => HostState::Paused,
        HealthGrade::Warning if count(peer, &[VertexState::WouldChange]) > 0 => HostState::WouldChange,
        HealthGrade::Warning | HealthGrade::Unknown => HostState::Warning,
        // The empty graph of a host that still compiles its first one is not right.
        HealthGrade::Ok if right < all || (all == 0 && peer.converged != Some(true)) => HostState::Working,
        HealthGrade::Ok => HostState::Ok,
    }
}

fn host_row(peer: &PeerStatus, is_member: bool) -> HostRow {
    let summary = peer.summary.clone().unwrap_or_default();
    let health = health_of_peer(peer);
    let role = match peer.leads {
        _ if !is_member => "",
        true => "leader",
        false if peer.member.role == MemberRole::Learner => "member",
        false => peer.member.role.word(),
    };
    HostRow {
        host: peer.member.host.clone(),
        health: health.grade,
        state: host_state(peer, &summary, &health),
        mesh: if peer.member.admin { format!("{role}, admin") } else { role.to_owned() },
        labels: summary.labels,
        why: peer.why.clone(),
        resources: peer.graph.as_ref().map(|graph| graph.vertices),
        failed: peer.answered.then_some(summary.failing),
        paused: peer.answered.then(|| count(peer, &[VertexState::Paused])),
        version: peer.version.clone(),
        site: summary.site,
        deployed: summary.deployed,
        last_change: summary.last_change,
        more_problems: summary.more_problems,
    }
}

/// The problems of one host, each as a group of its own.
fn problems_of(peer: &PeerStatus) -> Vec<ProblemGroup> {
    let group = |kind, subject: String, text: String| ProblemGroup {
        hosts: vec![(peer.member.host.clone(), subject.clone())],
        problem: Problem { kind, subject, text },
        standing: None,
        since: None,
        until: None,
        at: None,
    };
    if !peer.answered {
        let text = match &peer.member.state {
            _ if peer.member.away => "The host is away from the mesh.",
            MemberState::Down => "The mesh reports the host as down.",
            _ => "The host did not answer in time, so its state is unknown.",
        };
        let since = peer.member.last_seen.clone().filter(|_| peer.member.state != MemberState::Up);
        return vec![ProblemGroup { since, ..group(HostState::Silent, String::new(), text.to_owned()) }];
    }
    let summary = peer.summary.clone().unwrap_or_default();
    let of_reason = |reason: &HealthReason| {
        let kind = if reason.grade == HealthGrade::Critical { HostState::Refusing } else { HostState::Warning };
        group(kind, String::new(), reason.text.clone())
    };
    let mut groups: Vec<_> = health_of_peer(peer).host_reasons().map(of_reason).collect();
    groups.extend(summary.problems.into_iter().map(|PlacedProblem { resource, standing, fault, since, at }| {
        let kind = problem_kind(&standing);
        ProblemGroup { standing: Some(standing), since, at, ..group(kind, resource, fault.unwrap_or_default()) }
    }));
    groups.extend(summary.pauses.into_iter().map(|pause| ProblemGroup {
        since: Some(pause.since),
        until: Some(pause.until),
        ..group(HostState::Paused, pause.target, format!("by {}", pause.by))
    }));
    groups
}

fn merge_equal(groups: impl IntoIterator<Item = (Problem, ProblemGroup)>) -> Vec<ProblemGroup> {
    let mut merged = BTreeMap::<Problem, ProblemGroup>::new();
    for (key, group) in groups {
        let Some(first) = merged.get_mut(&key) else {
            merged.insert(key, group);
            continue;
        };
        first.since = first.since.take().into_iter().chain(group.since).min();
        first.until = first.until.take().max(group.until);
        first.at = first.at.take().or(group.at);
        first.hosts.extend(group.hosts);
        first.problem = key;
    }
    merged.into_values().collect()
}

/// Problems are equal if their texts are, or else if they differ only in the name of their own host.
fn group_problems(problems: Vec<ProblemGroup>) -> Vec<ProblemGroup> {
    let same = merge_equal(problems.into_iter().map(|group| (group.problem.clone(), group)));
    let mut groups = merge_equal(same.into_iter().map(|group| {
        let Problem { kind, subject, text } = &group.problem;
        let key = match &group.hosts[..] {
            [(host, _)] => {
                Problem { kind: *kind, subject: without_word(subject, host), text: without_word(text, host) }
            }
            _ => group.problem.clone(),
        };
        (key, group)
    }));
    groups.iter_mut().for_each(|group| group.hosts.sort());
    groups.sort_by_key(|group| (group.problem.kind, std::cmp::Reverse(group.hosts.len())));
    groups
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;
    use serde_json::{Value, json};

    use super::*;

    fn view(peers: &Value) -> FleetView {
        let status = json!({"hostname": "a", "mesh": {"stage": "member", "quorum": true}, "peers": peers});
        FleetView::new(AgentStatus::deserialize(status).unwrap(), None)
    }

    #[test]
    fn only_a_host_that_is_known_to_be_right_is_ok() {
        let graded = |grade: &str| json!({"health": {"grade": grade}});
        let with_reason =
            |grade: &str| json!({"health": {"grade": grade, "reasons": [{"grade": grade, "topic": "graph"}]}});
        let waiting = json!({"health": {"grade": "warning"}, "problems": [{"standing": "waiting"}]});
        let cases = [
            (json!({"answered": false, "state": "up"}), HostState::Silent),
            (json!({"counts": {"clean": 1}, "summary": with_reason("critical")}), HostState::Refusing),
            (json!({"counts": {"clean": 1}, "version": "0.3.0"}), HostState::Refusing),
            (json!({"counts": {"busy": 1}, "summary": graded("critical")}), HostState::Failing),
            (json!({"counts": {"waiting": 1}, "summary": waiting}), HostState::Waiting),
            (json!({"counts": {"clean": 1}, "summary": with_reason("warning")}), HostState::Warning),
            (json!({"counts": {"clean": 1}, "summary": null}), HostState::Warning),
            (json!({"counts": {"paused": 1}, "summary": graded("warning")}), HostState::Paused),
            (json!({"counts": {"would change": 1}, "summary": graded("warning")}), HostState::WouldChange),
            (json!({"counts": {"clean": 1, "a newer state": 1}, "converged": true}), HostState::Working),
            (json!({"converged": false}), HostState::Working),
            (json!({"counts": {"clean": 1, "changed": 1}, "version": "0.4.0"}), HostState::Ok),
        ];
        for (mut peer, state) in cases {
            peer["host"] = "a".into();
            peer.as_object_mut().unwrap().entry("answered").or_insert(true.into());
            peer.as_object_mut().unwrap().entry("summary").or_insert_with(|| graded("ok"));
            assert_eq!(view(&json!([peer])).hosts[0].state, state, "{peer}");
        }
    }

    #[test]
    fn equal_problems_are_one_group_with_the_earliest_time() {
        let problem = |fault: &str| json!({"resource": "exec[sync]", "standing": "failed", "fault": fault});
        let peer = |host: &str, fault: &str, since: &str| {
            let mut problem = problem(fault);
            (problem["since"], problem["at"]) = (since.into(), "graph.yaml:3".into());
            json!({"host": host, "answered": true, "summary": {"failing": 1, "problems": [problem]}})
        };
        let view = view(&json!([
            peer("a", "cannot reach db", "7"),
            peer("b", "cannot reach db", "3"),
            peer("db", "cannot reach db", "2"),
            peer("c", "no /srv/c", "5"),
            peer("d", "no /srv/d", "4"),
            peer("e", "e is full", "6"),
            {"host": "f", "state": "down", "last_seen": "1"},
        ]));
        let line = |group: &ProblemGroup| {
            let hosts: Vec<_> = group.hosts.iter().map(|(host, _)| host).collect();
            format!("{hosts:?} {} {:?} {:?}\n", group.problem.text, group.since, group.at)
        };
        expect_test::expect![[r#"
            ["f"] The mesh reports the host as down. Some("1") None
            ["a", "b", "db"] cannot reach db Some("2") Some("graph.yaml:3")
            ["c", "d"] no /srv/* Some("4") Some("graph.yaml:3")
            ["e"] e is full Some("6") Some("graph.yaml:3")
        "#]]
        .assert_eq(&view.problems.iter().map(line).collect::<String>());
        assert_eq!(view.hosts[6].failed, None);
    }
}
