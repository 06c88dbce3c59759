//! Answers to queries, and their limits.

use std::assert_matches;
use std::sync::atomic::{AtomicU64, Ordering};

use mgmt_base::event_log::{EventPosition, EventRecord};
use mgmt_engine::report::{Report, ReportKind};
use mgmt_engine::{Id, Moment};

use super::*;
use crate::messages::peer_query::ConvergenceReport;
use crate::queries::convergence_report::ExchangeProgress;

#[derive(Default)]
struct Agent {
    events: Arc<EventHistory>,
    asked: AtomicU64,
}

impl StatusProvider for Agent {
    fn facts(&self) -> serde_json::Value {
        serde_json::Value::Null
    }

    fn status(&self) -> HostStatus {
        HostStatus { changes: self.asked.fetch_add(1, Ordering::Relaxed), revision: 5, ..HostStatus::default() }
    }

    fn convergence(&self) -> HostConvergence {
        HostConvergence { converged: true, quiet_ms: Some(7) }
    }

    fn is_following_mesh(&self) -> bool {
        false
    }

    fn events(&self) -> &Arc<EventHistory> {
        &self.events
    }

    fn collected_exports(&self) -> crate::messages::peer_query::CollectedExports {
        Default::default()
    }

    fn forget_exports(&self, _: &str) -> bool {
        false
    }
}

fn host() -> (Arc<PeerQueryServer>, Arc<Agent>) {
    let server = Arc::new(PeerQueryServer::new(Arc::default()));
    let agent = Arc::new(Agent::default());
    server.set_status_provider(Arc::<Agent>::downgrade(&agent));
    (server, agent)
}

fn member(number: u64) -> RaftMember {
    RaftMember { peer: PeerId(number.into()), incarnation: Incarnation(1), host: format!("web{number}") }
}

async fn ask(server: &PeerQueryServer, from: u64, query: PeerQuery) -> PeerQueryAnswer {
    server.answer(&member(from), query).await
}

fn event(name: &str) -> EventRecord {
    let report =
        Report { id: Id::new("noop", name), at: Moment::START, kind: ReportKind::Recovered, drift_start: None };
    EventRecord::from_report(&report, std::time::SystemTime::UNIX_EPOCH)
}

#[tokio::test]
async fn the_agent_answers_for_the_host() {
    let (server, agent) = host();
    assert!(
        matches!(ask(&server, 1, PeerQuery::Status {}).await, PeerQueryAnswer::Status(status) if status.revision == 5)
    );
    // A second query right after it gets the cached status.
    assert!(
        matches!(ask(&server, 2, PeerQuery::Status {}).await, PeerQueryAnswer::Status(status) if status.changes == 0)
    );
    server.exchanged().set_probe(Box::new(|| Some(ExchangeProgress { settled: 3, publishing: true })));
    let PeerQueryAnswer::Standing(report) = ask(&server, 1, PeerQuery::Standing {}).await else { panic!("no report") };
    let expected = ConvergenceReport {
        converged: true,
        quiet_ms: Some(7),
        settled: 3,
        publishing: true,
        following: false,
        ..ConvergenceReport::default()
    };
    assert_eq!((report, Some(report)), (expected, server.convergence_report()));
    drop(agent);
    let answer = ask(&server, 1, PeerQuery::Standing {}).await;
    assert_matches!(answer, PeerQueryAnswer::Refused { kind: RejectionKind::TryAgain, .. });
}

#[tokio::test]
async fn a_member_counts_as_ended_until_it_is_seen_again() {
    let (server, _agent) = host();
    assert_eq!(ask(&server, 1, PeerQuery::Farewell {}).await, PeerQueryAnswer::Noted {});
    assert!(server.has_ended(&member(1)) && !server.has_ended(&member(2)));
    assert!(!server.has_ended(&RaftMember { incarnation: Incarnation(2), ..member(1) }), "it has joined again");
    ask(&server, 1, PeerQuery::Standing {}).await;
    assert!(server.has_ended(&member(1)), "its last queries do not mean that it is back");
    server.clear_ended(&member(1));
    assert!(!server.has_ended(&member(1)));
    server.set_ending();
    assert!(server.convergence_report().unwrap().ended);
}

#[tokio::test(start_paused = true)]
async fn waiting_queries_have_a_limit_of_their_own() {
    let (server, agent) = host();
    let events_query = |wait_ms| PeerQuery::Events(EventSelection { wait_ms, ..EventSelection::default() });
    let mut waiting = tokio::task::JoinSet::new();
    for _ in 0..WAITING_QUERIES_PER_MEMBER_MAX {
        let server = server.clone();
        waiting.spawn(async move { ask(&server, 1, events_query(9_000)).await });
    }
    tokio::task::yield_now().await;
    // One query too many of the same member is answered at once and without events. Other members can still wait.
    let start = Instant::now();
    let PeerQueryAnswer::Events(page) = ask(&server, 1, events_query(9_000)).await else { panic!("no events") };
    assert!(page.events.is_empty());
    ask(&server, 2, events_query(100)).await;
    assert!(start.elapsed() >= Duration::from_millis(100));
    assert_matches!(ask(&server, 1, PeerQuery::Status {}).await, PeerQueryAnswer::Status(_), "it has another limit");
    agent.events.push(event("a"));
    while let Some(answer) = waiting.join_next().await {
        let PeerQueryAnswer::Events(page) = answer.unwrap() else { panic!("no events") };
        assert_eq!((page.events.len(), page.next), (1, EventPosition { seen: 1, ..page.next }));
    }
    assert!(start.elapsed() < Duration::from_secs(9), "the event must end the wait");
}

#[tokio::test]
async fn one_member_cannot_use_all_permits() {
    let (server, _agent) = host();
    let permits: Vec<_> =
        (0..QUERIES_PER_MEMBER_MAX).map(|_| server.running_queries.acquire(PeerId(1)).unwrap()).collect();
    let answer = ask(&server, 1, PeerQuery::Standing {}).await;
    assert_matches!(answer, PeerQueryAnswer::Refused { kind: RejectionKind::TryAgain, .. });
    assert_matches!(ask(&server, 2, PeerQuery::Standing {}).await, PeerQueryAnswer::Standing(_));
    drop(permits);
    assert_matches!(ask(&server, 1, PeerQuery::Standing {}).await, PeerQueryAnswer::Standing(_));
}
