//! Malicious peers against a mesh of real processes: false identities, members without the needed role, misused tokens,
//! invalid frames, and floods. Each is rejected and logged once, the mesh continues, and its memory is bounded.
//!
//! `consensus/tests/quic_hostile.rs` has the same tests inside one process.

mod attacked_mesh;

use std::assert_matches;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{self, IdentityFile, PeerIdentity};
use mgmt_consensus::limits::{FRAME_BYTES_MAX, HANDSHAKE_DEADLINE, PREAUTH_DEADLINE};
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::pki::{CertificateAuthority, CertificateClaims, KeyPair, PeerRole};
use mgmt_consensus::quic::{Endpoint, PreauthProtocol, QuicOptions, ServerPin, TlsCredentials};
use mgmt_consensus::transport::Lane;
use mgmt_consensus::types::Vote;
use mgmt_consensus::wire::envelope::Envelope;
use mgmt_consensus::wire::feed::{FeedPoll, FeedRequest, LeaderCall, PollPurpose};
use mgmt_consensus::wire::{
    self, AppendMessage, RequestMismatch, TransferMessage, VoteMessage, WireAnswer, WireRequest,
};
use mgmt_consensus::{ClusterId, Incarnation, PeerId};
use mgmt_mesh::credentials::member_credentials::{MemberCredentials, load_ca};
use mgmt_mesh::messages::HexBytes;
use mgmt_mesh::messages::join::{JoinRequest, JoinServerReply, JoinServerRequest, RejectionKind, SignedRequest};
use mgmt_mesh::state_dir::MeshStateDir;
use mgmt_store::model::key::Key;
use mgmt_store::model::outcome::{CommandError, CommandOutcome};
use mgmt_store::{CommandBody, HostName};
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::kv_pipe::KvPipeAnswer as Told;
use mgmt_testkit::proc_folder::ProcFolder;
use mgmt_testkit::random::Random;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until, wait_within};

use crate::tools::requirements;
use crate::tools::rogue_client::{
    MEMBER_ALPN, MaliciousPeer, MaliciousStream, PREAUTH_ALPN, closed_with, frame, hello, send_garbage,
    wait_until_closed,
};
use crate::tools::slots::HEAVY;
use crate::tools::test_mesh::{TestMesh, expect_success, lab_recipe};
use crate::tools::test_size::short_or_full;
use attacked_mesh::AttackedMesh;

pub(crate) use attacked_mesh::{StolenCredentials, load_identity, proposal, send_request};

/// The most memory in KiB that all attacks of a test may add to the process. Handshakes, windows and queues fill up to
/// their limits, and the allocator keeps freed memory.
const GROWTH_KIB_MAX: u64 = 48 << 10;
/// The duration of each flood.
const FLOOD_TIME: Duration = Duration::from_secs(2);
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The codes with which the server closes a connection.
const REFUSED: u32 = 2;
const PROTOCOL_VIOLATION: u32 = 3;
const TOO_SLOW: u32 = 6;

fn unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Requests that only a leader, a candidate or a feeder may send.
fn leader_requests(term: u64, me: u64) -> Vec<WireRequest> {
    let vote = Vote::new(term, me);
    let ballot = VoteMessage { vote, last: None, transfer: true };
    vec![
        WireRequest::Relayed { peer: PeerId(1), host: "p1".to_owned(), call: proposal(CommandBody::SessionOpen) },
        WireRequest::FeederReport(Vec::new()),
        WireRequest::Vote(ballot),
        WireRequest::PreVote(ballot),
        WireRequest::Append(AppendMessage {
            vote: Vote::new_committed(term, me),
            prev: None,
            entries: Vec::new(),
            commit: None,
        }),
        WireRequest::Transfer(TransferMessage { from: vote, to: me, last: None }),
        WireRequest::SnapshotOffer { vote, meta: Default::default(), transfer: 1, bytes: 1 << 20 },
    ]
}

#[test]
fn invalid_certificates_and_removed_members_are_rejected() {
    needs!(HEAVY);
    let mut scene = AttackedMesh::new();
    let gone = scene.steal("gone", "master");
    let (real, at) = (scene.authority(), scene.victim_address);
    let badge = |cluster: ClusterId, role: PeerRole| CertificateClaims {
        cluster,
        peer: PeerId(77),
        host: "mallory".to_owned(),
        role,
    };
    let made = |authority: &CertificateAuthority, now_s: u64| {
        let key = KeyPair::generate().unwrap();
        let badge = badge(authority.cluster(), PeerRole::Master);
        let certificate = authority.issue(&badge, &key.public_key(), now_s).unwrap().der().to_vec();
        TlsCredentials { certificate, key: key.pkcs8().to_vec(), authorities: Vec::new() }
    };
    let foreign = CertificateAuthority::create(ClusterId(99), unix_s()).unwrap();
    let alike = CertificateAuthority::create(real.cluster(), unix_s()).unwrap();
    let wrong = [
        ("of another cluster", made(&foreign, unix_s())),
        ("of another authority with the same name", made(&alike, unix_s())),
        ("expired", made(&real, unix_s() - 200 * 24 * 3600)),
        ("of tomorrow", made(&real, unix_s() + 2 * 24 * 3600)),
    ];
    scene.attack("400 handshakes with invalid certificates", async |_| {
        for (what, credentials) in &wrong {
            let rogue = MaliciousPeer::new(LOOPBACK, Some(credentials), MEMBER_ALPN);
            for _ in 0..100 {
                let error = rogue.connection_error(at).await;
                assert_matches!(error, quinn::ConnectionError::ConnectionClosed(_), "{what}: {error}");
            }
        }
    });
    let live = scene.runtime.block_on(async {
        let connection = gone.rogue().connected(at).await;
        let mut stream = MaliciousStream::open(&connection, 2).await;
        let answer = send_request(&mut stream, &gone.envelope(&scene.victim_identity), &WireRequest::Status).await;
        assert_matches!(answer, WireAnswer::Status(_));
        (connection, stream)
    });
    let removed = scene.field.admin().run_command(["cluster", "remove", "gone"]);
    expect_success(&removed);
    scene.attack("a removed member, and clients without credentials", async |scene| {
        let error = wait_until_closed(&live.0).await;
        assert!(closed_with(&error, REFUSED), "its open connection is closed: {error}");
        for _ in 0..100 {
            let error = gone.rogue().connection_error(at).await;
            assert!(closed_with(&error, REFUSED), "{error}");
            let error = MaliciousPeer::new(LOOPBACK, None, MEMBER_ALPN).connection_error(scene.victim_address).await;
            assert!(closed_with(&error, REFUSED), "{error}");
        }
    });
    scene.check_unharmed(&["a handshake failed", "rejected a peer"]);
}

#[test]
fn a_member_without_the_needed_role_is_rejected() {
    needs!(HEAVY);
    let mut scene = AttackedMesh::new();
    let agent = scene.steal("agent", "agent");
    let term = || scene.victim.status().unwrap()["mesh"]["term"].as_u64().unwrap();
    let before = term();
    let lied = Envelope { from: scene.victim_identity.raft.unwrap(), ..agent.envelope(&scene.victim_identity) };
    let unborn = Envelope { from: 1 << 40, ..agent.envelope(&scene.victim_identity) };
    scene.attack("an agent that speaks as a leader or a feeder, 2,100 times", async |scene| {
        let connection = agent.rogue().connected(scene.victim_address).await;
        let mut stream = MaliciousStream::open(&connection, 0).await;
        for round in 0..100 {
            for request in leader_requests(before + 1000 + round, unborn.from) {
                let answer = send_request(&mut stream, &unborn, &request).await;
                let reason = "the sender is not allowed to be the leader";
                assert_matches!(&answer, WireAnswer::Unavailable { why } if why == reason);
                let answer = send_request(&mut stream, &agent.envelope(&scene.victim_identity), &request).await;
                assert_matches!(&answer, WireAnswer::Mismatch(_), "without an id: {answer:?}");
                let answer = send_request(&mut stream, &lied, &request).await;
                assert_eq!(answer, WireAnswer::Mismatch(RequestMismatch::Incarnation), "with the leader's own id");
            }
        }
    });
    let host = || HostName::parse("agent").unwrap();
    let bodies = [
        CommandBody::IdealSize { masters: 1 },
        CommandBody::TokenRevoke { id: "x".into() },
        CommandBody::PeerRemove { host: HostName::parse("p1").unwrap() },
        CommandBody::Allow { hosts: "*".into(), prefix: "".into() },
        CommandBody::ExportForget { host: HostName::parse("p1").unwrap() },
        CommandBody::FeatureLevel { level: 1 },
        CommandBody::TokenConsume { id: "x".into(), host: host(), used: 0 },
        CommandBody::Put { key: Key::parse("k/theirs").unwrap(), value: (&b"mine"[..]).into(), lease: None },
        CommandBody::Put { key: Key::parse("m/x/p1").unwrap(), value: (&b"mine"[..]).into(), lease: None },
    ];
    scene.attack("an agent that sends admin commands, 900 times", async |scene| {
        let connection = agent.rogue().connected(scene.victim_address).await;
        let mut stream = MaliciousStream::open(&connection, 2).await;
        let routes = [FeedRequest::Relay, FeedRequest::Direct];
        for (body, route) in bodies.iter().cycle().zip(routes.iter().cycle()).take(900) {
            let request = agent.attached(route(proposal(body.clone())));
            let answer = send_request(&mut stream, &agent.envelope(&scene.victim_identity), &request).await;
            let WireAnswer::Proposed { outcome, .. } = &answer else { panic!("{body:?}: {answer:?}") };
            let refusal = CommandOutcome::decode(outcome).unwrap().result.unwrap_err();
            assert!(
                matches!(refusal, CommandError::NotAllowed(_) | CommandError::Busy { .. }),
                "{body:?}: {refusal:?}"
            );
        }
        let transfer = agent.attached(FeedRequest::Direct(LeaderCall {
            is_proposal: false,
            message: Bytes::from_static(br#"{"v":2,"request":{"leader":{"transfer":{"to":null}}}}"#),
            deadline: WAIT_MAX,
        }));
        let answer = send_request(&mut stream, &agent.envelope(&scene.victim_identity), &transfer).await;
        let WireAnswer::LeaderAnswer { answer } = answer else { panic!("{answer:?}") };
        assert_eq!(&answer[..], br#"{"v":2,"response":{"leader":{"no":"only an admin may transfer leadership"}}}"#);
    });
    let after = scene.victim.status().unwrap()["mesh"]["term"].as_u64().unwrap();
    assert_eq!((after, scene.field.leader()), (before, scene.victim.host.clone()), "the leader has changed");
    scene.check_unharmed(&["its certificate does not allow it to lead"]);
}

/// Sends one join request from an address, and returns its result.
async fn request_join(
    from: u8,
    at: SocketAddr,
    token: &JoinToken,
    say: impl FnOnce(&[u8; 32]) -> SignedRequest,
) -> Result<(), RejectionKind> {
    let endpoint = Endpoint::bind(QuicOptions::lan((Ipv4Addr::new(127, 0, 0, from), 0).into())).unwrap();
    let say = |exporter: &[u8; 32]| JoinServerRequest::Join(say(exporter)).write().unwrap();
    let visited = endpoint
        .send_preauth_request(at, PreauthProtocol::Join, ServerPin::Authority(token.authority_key_hash), say, WAIT_MAX)
        .await
        .unwrap();
    endpoint.close().await;
    match JoinServerReply::read(&visited.answer).unwrap() {
        JoinServerReply::Joined(_) => Ok(()),
        JoinServerReply::Refused { kind, .. } => Err(kind),
        other => panic!("{other:?}"),
    }
}

fn join_request(token: &JoinToken, host: &str) -> JoinRequest {
    let key = KeyPair::generate().unwrap().public_key();
    let (first, _) = key.split_first_chunk::<16>().unwrap();
    let (name, peer) = (mgmt_store::HostName::parse(host).unwrap(), PeerId(u128::from_be_bytes(*first)));
    let admission = mgmt_store::command::admission_statement(&name, peer, &mgmt_consensus::pki::key_hash(&key));
    JoinRequest {
        token: token.id.clone(),
        cluster: token.cluster.into(),
        host: host.to_owned(),
        peer: peer.into(),
        public_key: HexBytes(key),
        replace: true,
        zone: Vec::new(),
        level_min: 0,
        level_max: mgmt_mesh::members::versions::SUPPORTED_LEVELS.max,
        admission: Some(HexBytes(token.sign(&admission))),
        unix_ms: None,
        probe_level: None,
    }
}

#[test]
fn misused_tokens_are_rejected() {
    needs!(HEAVY);
    let mut scene = AttackedMesh::new();
    let mut token = |options: &[&str]| scene.field.token(options).parse::<JoinToken>().unwrap();
    let (once, only, brief) = (token(&["--uses", "1"]), token(&["--host", "three"]), token(&["--ttl", "1s"]));
    let (revoked, copied) = (token(&[]), token(&["--uses", "2"]));
    expect_success(&scene.field.admin().run_command(["token", "revoke", &revoked.id]));
    // The id of an existing token, with another secret.
    let mut guessed = JoinToken::generate(once.cluster, once.authority_key_hash).unwrap();
    guessed.id.clone_from(&copied.id);
    let (at, admin) = (scene.victim_address, scene.field.admin());
    wait_until("the short-lived token has expired", || {
        let list = admin.run_command(["token", "list"]).out;
        list.lines().any(|line| line.starts_with(brief.id.as_str()) && line.contains("expired"))
    });
    scene.attack("used-up, bound, expired, copied and guessed tokens", async |_| {
        let sign = |token: &JoinToken, wish: &JoinRequest, exporter: &[u8; 32]| {
            wish.sign(exporter, |words| token.sign(words)).unwrap()
        };
        let own = |token: JoinToken, host: &str| {
            let wish = join_request(&token, host);
            move |exporter: &[u8; 32]| sign(&token, &wish, exporter)
        };
        let mut heard = None;
        let first = join_request(&once, "one");
        let result = request_join(2, at, &once, |exporter| heard.insert(sign(&once, &first, exporter)).clone()).await;
        assert_eq!(result, Ok(()));
        let replayed = heard.unwrap();
        assert_eq!(
            request_join(3, at, &once, |_| replayed).await,
            Err(RejectionKind::Signature),
            "a repeated request on another connection"
        );
        assert_eq!(
            request_join(3, at, &once, own(once.clone(), "two")).await,
            Err(RejectionKind::UsedUp),
            "a second host"
        );
        assert_eq!(
            request_join(3, at, &once, own(once.clone(), "one")).await,
            Err(RejectionKind::UsedUp),
            "with the name of the first host"
        );
        assert_eq!(request_join(3, at, &only, own(only.clone(), "four")).await, Err(RejectionKind::OtherHost));
        assert_eq!(request_join(4, at, &revoked, own(revoked.clone(), "five")).await, Err(RejectionKind::NoToken));
        assert_eq!(request_join(4, at, &guessed, own(guessed.clone(), "six")).await, Err(RejectionKind::Signature));
        assert_eq!(request_join(4, at, &brief, own(brief.clone(), "seven")).await, Err(RejectionKind::Expired));
        assert_eq!(
            request_join(5, at, &copied, own(copied.clone(), "p1")).await,
            Err(RejectionKind::HostTaken),
            "a name that is taken"
        );
        for _ in 0..20 {
            let refused = request_join(6, at, &guessed, own(guessed.clone(), "eight")).await;
            assert_matches!(refused, Err(RejectionKind::Signature | RejectionKind::Slow));
        }
        assert_eq!(
            request_join(6, at, &copied, own(copied.clone(), "nine")).await,
            Err(RejectionKind::Slow),
            "the address is limited"
        );
        assert_eq!(request_join(7, at, &copied, own(copied.clone(), "nine")).await, Ok(()), "other addresses are not");
    });
    let tries = scene.log().lines().filter(|line| line.contains("mesh: rejected a join request")).count();
    assert!(tries <= 13, "{tries} of 28 rejected requests are in the log");
    scene.check_unharmed(&["has expired: create a new token", "has no uses left: create a new token"]);
}

#[test]
fn invalid_and_slow_frames_close_the_connection() {
    needs!(HEAVY);
    let mut scene = AttackedMesh::new();
    let agent = scene.steal("agent", "agent");
    let (other, third) = (scene.steal("other", "agent"), scene.steal("third", "agent"));
    scene.attack("invalid frames, 300 times", async |scene| {
        let too_long = u32::try_from(FRAME_BYTES_MAX + 1).unwrap();
        let says: [(&str, Vec<u8>); 3] = [
            ("one byte too long", [&hello(0)[..], &too_long.to_le_bytes(), &[0; 8]].concat()),
            ("the largest number", [&hello(0)[..], &u32::MAX.to_le_bytes(), &[0; 8]].concat()),
            ("an unknown lane", hello(9)),
        ];
        let rogue = agent.rogue();
        for (what, bytes) in says.iter().cycle().take(300) {
            let connection = rogue.connected(scene.victim_address).await;
            let (mut sender, _receiver) = connection.open_bi().await.unwrap();
            sender.write_all(bytes).await.unwrap();
            let error = wait_until_closed(&connection).await;
            assert!(closed_with(&error, PROTOCOL_VIOLATION), "{what}: {error}");
        }
    });
    let slow = async |connection: quinn::Connection, bytes: Vec<u8>| {
        let start = Instant::now();
        let (mut sender, _receiver) = connection.open_bi().await.unwrap();
        let drip = async {
            for byte in bytes {
                if sender.write_all(&[byte]).await.is_err() {
                    return;
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        let (error, ()) = tokio::join!(wait_until_closed(&connection), drip);
        (error, start.elapsed())
    };
    scene.attack(
        "a byte a second: members and other clients; the largest frames, all but their last byte",
        async |scene| {
            let at = scene.victim_address;
            let member = async { slow(other.rogue().connected(at).await, hello(2)).await };
            let client = async {
                slow(MaliciousPeer::new(LOOPBACK, None, PREAUTH_ALPN).connected(at).await, vec![b'{'; 60]).await
            };
            let rogue = third.rogue();
            let unfinished = async {
                let connection = rogue.connected(at).await;
                let large = frame(1, &vec![1; FRAME_BYTES_MAX]);
                let mut streams = Vec::new();
                for lane in 0..4 {
                    let mut stream = connection.open_bi().await.unwrap();
                    stream.0.write_all(&hello(lane)).await.unwrap();
                    stream.0.write_all(&large[..large.len() - 1]).await.unwrap();
                    streams.push(stream);
                }
                (connection, streams)
            };
            let ((member, after), (client, later), _held) = tokio::join!(member, client, unfinished);
            assert!(
                closed_with(&member, TOO_SLOW) && after > HANDSHAKE_DEADLINE / 2,
                "a member after {after:?}: {member}"
            );
            assert!(
                closed_with(&client, TOO_SLOW) && later > PREAUTH_DEADLINE / 2,
                "a client after {later:?}: {client}"
            );
        },
    );
    scene.check_unharmed(&["a peer violated the protocol", "rejected a pre-auth request"]);
}

#[test]
fn floods_use_bounded_memory() {
    needs!(HEAVY);
    let mut scene = AttackedMesh::new();
    let agent = scene.steal("agent", "agent");
    let at = scene.victim_address;
    let batches = short_or_full(40, 250);
    let addresses: u8 = short_or_full(5, 20);
    scene.attack("20,000 packets of garbage", async |_| {
        tokio::task::spawn_blocking(move || send_garbage(at, 20_000)).await.unwrap();
    });
    let packets =
        scene.runtime.block_on(async { MaliciousPeer::new(LOOPBACK, None, PREAUTH_ALPN).first_packets(2_000).await });
    scene.attack("2,000 unfinished handshakes", async |_| {
        let socket = std::net::UdpSocket::bind((LOOPBACK, 0)).unwrap();
        for packet in packets {
            let _dropped = socket.send_to(&packet, at);
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(FLOOD_TIME).await;
    });
    scene.attack(&format!("{} connections of one member", 8 * batches), async |_| {
        let rogue = agent.rogue();
        let mut last = Vec::new();
        for _ in 0..batches {
            let many: Vec<_> = (0..8).map(|_| rogue.connect(at)).collect();
            last.clear();
            for connecting in many {
                let Ok(connection) = connecting.await else { continue };
                if let Ok((mut sender, receiver)) = connection.open_bi().await {
                    let _replaced = sender.write_all(&hello(2)).await;
                    last.push((connection, sender, receiver));
                }
            }
        }
    });
    scene.attack(&format!("50 silent pre-auth clients from each of {addresses} addresses"), async |_| {
        let mut held = Vec::new();
        for from in 10..10 + addresses {
            let rogue = MaliciousPeer::new(Ipv4Addr::new(127, 0, 0, from).into(), None, PREAUTH_ALPN);
            for _ in 0..50 {
                held.extend(rogue.connect(at).await);
            }
        }
        tokio::time::sleep(FLOOD_TIME).await;
    });
    scene.attack("messages of garbage on four lanes", async |_| {
        let connection = agent.rogue().connected(at).await;
        flood(&connection, &[0, 1, 2, 3], |noise| {
            let mut body = vec![0; 32 << 10];
            noise.fill(&mut body[..64]);
            body
        })
        .await;
    });
    let envelope = agent.envelope(&scene.victim_identity);
    let request = agent.attached(FeedRequest::Relay(proposal(CommandBody::IdealSize { masters: 1 })));
    let (propose, standing) =
        (wire::encode_request(&envelope, &request), wire::encode_request(&envelope, &WireRequest::Status));
    let (propose, standing) = (propose.unwrap(), standing.unwrap());
    scene.attack("rejected commands, and answers that are not read", async |_| {
        let rogue = MaliciousPeer::with_window(
            LOOPBACK,
            Some(&agent.credentials.transport_credentials()),
            MEMBER_ALPN,
            16 << 10,
        );
        let connection = rogue.connected(at).await;
        flood(&connection, &[Lane::Client as u8], |_| propose.to_vec()).await;
        let connection = rogue.connected(at).await;
        flood(&connection, &[Lane::Client as u8, Lane::Control as u8], |_| standing.to_vec()).await;
    });
    flood_with_polls(&mut scene, &agent);
    scene.check_unharmed(&["rejected a pre-auth request"]);
}

fn flood_with_polls(scene: &mut AttackedMesh, agent: &StolenCredentials) {
    let envelope = agent.envelope(&scene.victim_identity);
    let poll = FeedPoll { position: None, purpose: PollPurpose::Follow, is_candidate: true, uptime_ms: 0 };
    let request = agent.attached(FeedRequest::Poll(poll));
    scene.attack("polls for the whole log under many identities, whose answers are not read", async |scene| {
        let connection = agent.rogue().connected(scene.victim_address).await;
        let mut starts = (1..).map(|start| Envelope { incarnation: Incarnation(start), ..envelope });
        let next = |_: &mut Random| wire::encode_request(&starts.next().unwrap(), &request).unwrap().to_vec();
        flood(&connection, &[Lane::Append as u8], next).await;
    });
}

/// Sends as fast as the connection allows on all these lanes, and reads nothing.
async fn flood(connection: &quinn::Connection, lanes: &[u8], mut body: impl FnMut(&mut Random) -> Vec<u8>) {
    let mut noise = Random::new(7);
    let bodies: Vec<Vec<u8>> = (0..16).map(|number| frame(number, &body(&mut noise))).collect();
    let bodies = Arc::new(bodies);
    let mut tasks = tokio::task::JoinSet::new();
    for lane in lanes {
        let (mut sender, receiver) = connection.open_bi().await.unwrap();
        sender.write_all(&hello(*lane)).await.unwrap();
        let bodies = bodies.clone();
        tasks.spawn(async move {
            let _unread = receiver;
            for body in bodies.iter().cycle() {
                if sender.write_all(body).await.is_err() {
                    return;
                }
            }
        });
    }
    tokio::time::sleep(FLOOD_TIME).await;
    tasks.shutdown().await;
}
