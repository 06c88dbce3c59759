//! Findings for each observation.

use expect_test::expect;

use super::*;
use crate::messages::HexId;

const OWN_CA: [u8; 32] = [1; 32];
const OTHER_CA: [u8; 32] = [2; 32];

fn answered(cluster: u128, ca_hash: [u8; 32], unix_ms: u64, expires_s: u64) -> ConnectionResult {
    let member = MemberInfo {
        cluster: HexId(cluster),
        peer: HexId(2),
        host: "b".to_owned(),
        unix_ms,
        version: "0.4.0".to_owned(),
        level_min: 0,
        level_max: 6,
    };
    let chain = vec![[9; 32], ca_hash];
    ConnectionResult::Answered {
        who: Box::new(member),
        chain,
        expires_s: Some(expires_s),
        latency_ms: 1,
        now_ms: 1_000_000_000,
    }
}

#[test]
fn every_problem_has_a_finding_with_a_remedy() {
    let address = SocketAddr::from(([192, 0, 2, 1], 6468));
    let trusted = TrustedCluster { cluster: Some(ClusterId(7)), ca_hashes: vec![OWN_CA], source: "this host" };
    let later = 2_000_000;
    let cases = [
        ("blocked", ConnectionResult::NoHandshake(ProbeResult::NoAnswer)),
        ("closed", ConnectionResult::NoHandshake(ProbeResult::Closed)),
        ("small", ConnectionResult::NoHandshake(ProbeResult::Answered)),
        ("strange", ConnectionResult::UnexpectedAnswer("no".to_owned())),
        ("impossible", ConnectionResult::CannotSend("no route".to_owned())),
        ("good", answered(7, OWN_CA, 1_000_000_500, later)),
        ("other cluster", answered(8, OTHER_CA, 1_000_000_000, later)),
        ("other authority", answered(7, OTHER_CA, 1_000_000_000, later)),
        ("clock ahead", answered(7, OWN_CA, 1_000_600_000, later)),
        ("expired", answered(7, OWN_CA, 1_000_000_000, 1_000_000 - 3 * 86_400)),
    ];
    let mut output = String::new();
    for (name, result) in cases {
        output += &format!("{name}\n");
        for Finding { check, ok, found, remedy } in diagnose(address, &result, &trusted) {
            assert_eq!(ok, remedy.is_none(), "{found}");
            let mark = if ok { "ok" } else { "BAD" };
            output += &format!("  {mark} {check}: {found}{}\n", remedy.map(|r| format!(" -> {r}")).unwrap_or_default());
        }
    }
    expect![[r#"
        blocked
          BAD network: no answer from 192.0.2.1:6468: UDP is blocked, or the host is down -> allow UDP port 6468 in both directions, and check that mgmt runs there: mgmt status
        closed
          BAD network: 192.0.2.1 is reachable, but nothing is listening on UDP port 6468 -> start mgmt there, or use the port that mgmt status shows there
        small
          ok network: 192.0.2.1:6468 answers small packets
          BAD mtu: packets of 1,200 bytes are lost -> raise the MTU of the links or tunnels between the two hosts to 1,280 or more
        strange
          BAD mesh: 192.0.2.1:6468 answers, but not like a mesh member: no -> check mgmt status there
        impossible
          BAD network: cannot send to 192.0.2.1:6468: no route -> check the routes of this host: ip route
        good
          ok network: 192.0.2.1:6468 answered in 2 ms: b with mgmt 0.4.0
          ok authority: b and this host trust the same CA
          ok clock: the clocks differ by 0.5 s
        other cluster
          ok network: 192.0.2.1:6468 answered in 2 ms: b with mgmt 0.4.0
          BAD authority: b is in cluster 00000000000000000000000000000008, but this host belongs to cluster 00000000000000000000000000000007: clusters cannot merge -> move one host to the other mesh (see mgmt join --help), or use a host other than b
          ok clock: the clocks differ by 0.0 s
        other authority
          ok network: 192.0.2.1:6468 answered in 2 ms: b with mgmt 0.4.0
          BAD authority: b claims to be in the same cluster, but this host does not trust its CA -> create a new token there and join again; if the CA was not rotated, the host may be an impostor
          ok clock: the clocks differ by 0.0 s
        clock ahead
          ok network: 192.0.2.1:6468 answered in 2 ms: b with mgmt 0.4.0
          ok authority: b and this host trust the same CA
          BAD clock: the clock of b is 600 s ahead of this host's -> use NTP on both hosts: timedatectl set-ntp true; tokens and certificates need accurate clocks
        expired
          ok network: 192.0.2.1:6468 answered in 2 ms: b with mgmt 0.4.0
          ok authority: b and this host trust the same CA
          ok clock: the clocks differ by 0.0 s
          BAD certificate: the certificate of b expired 3 days ago -> run mgmt doctor on that host; if this host's clock is wrong, correct the clock
    "#]].assert_eq(&output);
}

#[tokio::test]
async fn closed_and_silent_ports_have_different_results() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    assert_eq!(probe_network(socket.local_addr().unwrap()).await, ProbeResult::NoAnswer);
    let address = socket.local_addr().unwrap();
    drop(socket);
    assert_eq!(probe_network(address).await, ProbeResult::Closed);
}

#[tokio::test]
async fn a_quic_endpoint_answers_a_small_packet() {
    let options = QuicOptions { reset_secret: Some([7; 32]), ..QuicOptions::lan("127.0.0.1:0".parse().unwrap()) };
    let endpoint = Endpoint::bind(options).unwrap();
    assert_eq!(probe_network(endpoint.local_address()).await, ProbeResult::Answered);
    endpoint.close().await;
}

/// An endpoint answers one probe in 20 ms, so the last of a deploy's three witnesses needs three attempts.
#[tokio::test(start_paused = true)]
async fn a_probe_makes_three_attempts_in_its_first_100_ms() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut probe = std::pin::pin!(probe_network(silent.local_addr().unwrap()));
    tokio::select! {
        result = &mut probe => panic!("the probe ended early: {result:?}"),
        ready = silent.readable() => ready.unwrap(),
    }
    tokio::time::timeout(Duration::from_millis(100), probe).await.unwrap_err();
    let silent = silent.into_std().unwrap();
    assert_eq!(std::iter::from_fn(|| silent.recv(&mut [0; PROBE_BYTES]).ok()).count(), 3);
}

#[test]
fn a_host_of_an_unsupported_release_is_an_error() {
    let mut result = answered(1, OWN_CA, 0, u64::MAX);
    let ConnectionResult::Answered { who, .. } = &mut result else { unreachable!("it has answered") };
    who.version = "0.3.0".to_owned();
    let findings = diagnose("192.0.2.1:6468".parse().unwrap(), &result, &TrustedCluster::default());
    let finding = findings.iter().find(|finding| finding.check == "version").unwrap();
    assert_eq!((finding.ok, &*finding.found), (false, "b runs mgmt 0.3.0: upgrade it to 0.4.0 first"));
}
