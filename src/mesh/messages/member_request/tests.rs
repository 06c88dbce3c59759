//! The exact bytes of requests and answers. A released form never changes.

use std::assert_matches;
use std::time::SystemTime;

use mgmt_base::event_log::{EventHistory, EventPage, EventPosition, EventRecord};
use mgmt_engine::report::{Report, ReportKind};
use mgmt_engine::{Id, Moment};

use super::*;
use crate::messages::join::IssuedCredentials;
use crate::messages::leader::{HealthReport, LeaderMemberView};
use crate::messages::peer_query::{CollectedExports, ConvergenceReport, EventSelection, HostStatus};
use crate::messages::{HexBlob, HexBytes};

fn text(message: &[u8]) -> String {
    String::from_utf8(message.to_vec()).unwrap()
}

fn requests() -> Vec<MemberRequest> {
    let health = HealthReport { sync_p99_ms: 4, uptime_ms: 5, prefer: true, signer: "ab".into(), ..Default::default() };
    let leader = [
        LeaderRequest::Health(health),
        LeaderRequest::Transfer { to: None },
        LeaderRequest::Transfer { to: Some("web1".into()) },
        LeaderRequest::Look {},
    ];
    let ca = [
        CaRequest::Authority { authorities: vec![HexBlob(vec![1, 171])], key: HexBlob(vec![2]) },
        CaRequest::Renew { public_key: HexBytes([3; 32]), unix_ms: None },
        CaRequest::Fetch,
        CaRequest::Authorities,
        CaRequest::Rotate,
    ];
    let events = EventSelection { after: Some(EventPosition { run: 7, seen: 9 }), last: 3, wait_ms: 5000 };
    let queries = [
        PeerQuery::Status {},
        PeerQuery::Standing {},
        PeerQuery::Events(events),
        PeerQuery::Collected {},
        PeerQuery::Farewell {},
    ];
    let renewal = MemberRequest::RenewLease { lease: 0x0102 };
    let leader = leader.into_iter().map(MemberRequest::Leader);
    let others = ca.into_iter().map(MemberRequest::Ca).chain(queries.into_iter().map(MemberRequest::Query));
    leader.chain([renewal]).chain(others).collect()
}

fn responses() -> Vec<MemberResponse> {
    let view = LeaderMemberView {
        host: "web1".into(),
        silent_ms: 3,
        revision: Some(8),
        catching_up: false,
        disk_full: false,
        disk_low: false,
    };
    let leader = [
        LeaderResponse::Yes,
        LeaderResponse::Alone,
        LeaderResponse::No("busy".into()),
        LeaderResponse::Seen(vec![view]),
    ];
    let authorities = || vec![HexBlob(vec![1, 171])];
    let credentials = IssuedCredentials {
        certificate: HexBlob(vec![4]),
        authorities: authorities(),
        members: Vec::new(),
        level: None,
        labels: Default::default(),
    };
    let ca = [
        CaResponse::Kept,
        CaResponse::Papers(credentials),
        CaResponse::Authorities { authorities: authorities() },
        CaResponse::Authority { authorities: authorities(), key: HexBlob(vec![2]) },
        CaResponse::refused(RejectionKind::TryAgain, "busy"),
    ];
    let report = ConvergenceReport { converged: true, quiet_ms: Some(7), settled: 8, ..Default::default() };
    let next = EventPosition { run: 7, seen: 9 };
    let queries = [
        PeerQueryAnswer::Status(Box::new(HostStatus { version: "0.4.0".into(), ..Default::default() })),
        PeerQueryAnswer::Standing(report),
        PeerQueryAnswer::Events(EventPage { next, missed: 1, more: true, events: Vec::new() }),
        PeerQueryAnswer::Collected(CollectedExports::default()),
        PeerQueryAnswer::Noted {},
        PeerQueryAnswer::refused(RejectionKind::TryAgain, "busy"),
    ];
    let leader = leader.into_iter().map(MemberResponse::Leader);
    let lease = [true, false].map(|renewed| MemberResponse::Lease { renewed });
    let ca = ca.into_iter().map(MemberResponse::Ca);
    let queries = queries.into_iter().map(MemberResponse::Query);
    leader.chain(lease).chain(ca).chain(queries).collect()
}

#[test]
fn requests_have_their_released_bytes() {
    let mut texts = Vec::new();
    for request in requests() {
        let bytes = request.encode().unwrap();
        assert_eq!(MemberRequest::decode(&bytes), Ok(request));
        texts.push(text(&bytes));
    }
    expect_test::expect![[r#"
        {"v":2,"request":{"leader":{"health":{"disk_low":false,"sync_p99_ms":4,"uptime_ms":5,"transient":false,"draining":false,"gone":false,"prefer":true,"signer":"ab"}}}}
        {"v":2,"request":{"leader":{"transfer":{"to":null}}}}
        {"v":2,"request":{"leader":{"transfer":{"to":"web1"}}}}
        {"v":2,"request":{"leader":{"look":{}}}}
        {"v":2,"request":{"renew-lease":{"lease":258}}}
        {"v":2,"request":{"ca":{"authority":{"authorities":["01ab"],"key":"02"}}}}
        {"v":2,"request":{"ca":{"renew":{"public_key":"0303030303030303030303030303030303030303030303030303030303030303"}}}}
        {"v":2,"request":{"ca":"fetch"}}
        {"v":2,"request":{"ca":"authorities"}}
        {"v":2,"request":{"ca":"rotate"}}
        {"v":2,"request":{"query":{"status":{}}}}
        {"v":2,"request":{"query":{"standing":{}}}}
        {"v":2,"request":{"query":{"events":{"after":{"run":7,"seen":9},"last":3,"wait_ms":5000}}}}
        {"v":2,"request":{"query":{"collected":{}}}}
        {"v":2,"request":{"query":{"farewell":{}}}}"#]].assert_eq(&texts.join("\n"));
}

#[test]
fn answers_have_their_released_bytes() {
    let mut texts = Vec::new();
    for response in responses() {
        let bytes = response.encode();
        assert_eq!(MemberResponse::decode(&bytes), Ok(response));
        texts.push(text(&bytes));
    }
    texts.push(text(&MemberResponse::Refused { why: "busy".into(), kind: RejectionKind::TryAgain }.encode()));
    expect_test::expect![[r#"
        {"v":2,"response":{"leader":"yes"}}
        {"v":2,"response":{"leader":"alone"}}
        {"v":2,"response":{"leader":{"no":"busy"}}}
        {"v":2,"response":{"leader":{"seen":[{"host":"web1","silent_ms":3,"revision":8}]}}}
        {"v":2,"response":{"lease":{"renewed":true}}}
        {"v":2,"response":{"lease":{"renewed":false}}}
        {"v":2,"response":{"ca":"kept"}}
        {"v":2,"response":{"ca":{"papers":{"certificate":"04","authorities":["01ab"],"members":[]}}}}
        {"v":2,"response":{"ca":{"authorities":{"authorities":["01ab"]}}}}
        {"v":2,"response":{"ca":{"authority":{"authorities":["01ab"],"key":"02"}}}}
        {"v":2,"response":{"ca":{"refused":{"why":"busy","kind":"try-again"}}}}
        {"v":2,"response":{"query":{"status":{"version":"0.4.0","started":"","role":"","leads":false,"revision":0,"settled":0,"graph":"","vertices":0,"edges":0,"graph_error":null,"converged":false,"converged_since":null,"changes":0,"failures":0,"counts":{},"troubles":[],"more_troubles":0}}}}
        {"v":2,"response":{"query":{"standing":{"converged":true,"quiet_ms":7,"settled":8,"publishing":false,"exports":0,"ended":false,"following":false}}}}
        {"v":2,"response":{"query":{"events":{"next":{"run":7,"seen":9},"missed":1,"more":true,"events":[]}}}}
        {"v":2,"response":{"query":{"collected":{"taken":[],"skipped":[],"more":0}}}}
        {"v":2,"response":{"query":{"noted":{}}}}
        {"v":2,"response":{"query":{"refused":{"why":"busy","kind":"try-again"}}}}
        {"v":2,"response":{"refused":{"why":"busy","kind":"try-again"}}}"#]].assert_eq(&texts.join("\n"));
}

#[test]
fn limits_depend_on_the_kind_and_are_checked_before_parsing() {
    let long = |bytes| HexBlob(vec![0; bytes / 2]);
    let delivery = |bytes| MemberRequest::Ca(CaRequest::Authority { authorities: Vec::new(), key: long(bytes) });
    let request = delivery(MESSAGE_BYTES_MAX - 200);
    assert_eq!(MemberRequest::decode(&request.encode().unwrap()).as_ref(), Ok(&request));
    assert_matches!(delivery(MESSAGE_BYTES_MAX).encode(), Err(MessageError::TooLong(..)));
    let message = format!(r#"{{"v":2,"request":{{"query":{}"#, " ".repeat(REQUEST_BYTES_MAX));
    assert_matches!(MemberRequest::decode(message.as_bytes()), Err(MessageError::TooLong(_, REQUEST_BYTES_MAX)));
    let status = |bytes| HostStatus { graph: "x".repeat(bytes), ..Default::default() };
    let answer = |bytes| MemberResponse::Query(PeerQueryAnswer::Status(Box::new(status(bytes))));
    let (fits, too_long) = (answer(QUERY_ANSWER_BYTES_MAX - 1000), answer(QUERY_ANSWER_BYTES_MAX));
    assert_eq!(MemberResponse::decode(&fits.encode()).as_ref(), Ok(&fits));
    let refusal = MemberResponse::decode(&too_long.encode());
    assert_matches!(refusal, Ok(MemberResponse::Refused { kind: RejectionKind::Other, .. }));
}

#[test]
fn newer_fields_are_ignored_and_missing_ones_claim_nothing() {
    let query = MemberRequest::decode(br#"{"v":2,"more":1,"request":{"query":{"status":{"more":1}}}}"#);
    assert_eq!(query, Ok(MemberRequest::Query(PeerQuery::Status {})));
    let answer = br#"{"v":2,"response":{"query":{"status":{"version":"9","more":1,"troubles":[{"resource":"a"}]}}}}"#;
    let Ok(MemberResponse::Query(PeerQueryAnswer::Status(status))) = MemberResponse::decode(answer) else {
        panic!("expected a status")
    };
    assert_eq!((status.version.as_str(), status.troubles[0].resource.as_str()), ("9", "a"));
    assert!(!status.converged);
}

#[test]
fn damaged_messages_never_panic() {
    for request in requests() {
        damage(&request.encode().unwrap(), |message| drop(MemberRequest::decode(message)));
    }
    for response in responses() {
        damage(&response.encode(), |message| drop(MemberResponse::decode(message)));
    }
}

/// Passes on all beginnings of a message, and the message with one changed byte.
fn damage(message: &[u8], decode: impl Fn(&[u8])) {
    for index in 0..message.len() {
        decode(&message[..index]);
        for flip in [1, 0x20, 0x80] {
            let mut damaged = message.to_vec();
            damaged[index] ^= flip;
            decode(&damaged);
        }
    }
}

#[test]
fn a_page_of_long_texts_fits_into_an_answer() {
    let report = Report { id: Id::new("noop", "a"), at: Moment::START, kind: ReportKind::Recovered, drift_start: None };
    let event = EventRecord::from_report(&report, SystemTime::UNIX_EPOCH);
    let events = EventHistory::new();
    for _ in 0..100 {
        let text = "\u{1}".repeat(100 << 10);
        events.push(EventRecord { drift: Some(text.as_str().into()), text: Some(text), ..event.clone() });
    }
    let page = events.page(None, usize::MAX);
    assert!(page.more && !page.events.is_empty());
    let answer = MemberResponse::Query(PeerQueryAnswer::Events(page));
    assert_eq!(MemberResponse::decode(&answer.encode()), Ok(answer));
}
