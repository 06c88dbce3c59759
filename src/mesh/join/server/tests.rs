//! Join client and join server together, without a network: requests are passed by direct calls.

use std::assert_matches;
use std::sync::atomic::{AtomicU64, Ordering};

use expect_test::expect;
use tokio::time::advance;

use mgmt_consensus::ClusterId;
use mgmt_consensus::pki::token::JoinToken;
use mgmt_consensus::pki::{DAY_S, GRACE_DAYS, KeyPair};
use mgmt_consensus::quic::PreauthError;
use mgmt_store::model::record::FeatureLevels;

use super::*;
use crate::credentials::member_credentials;
use crate::join::client::{self, JoinError, JoinResult, PreauthClient};
use crate::members::versions::SUPPORTED_LEVELS;
use crate::messages::HexBytes;
use crate::replica::single_host::SingleHostLog;
use crate::state_dir::MeshStateDir;

const CLUSTER: ClusterId = ClusterId(0xc1);
const BOOTSTRAP_HOST: PeerId = PeerId(0xf0);
const NOW_S: u64 = 1_800_000_000;
const SEED: &str = "10.0.0.1:6468";

/// A mesh of one member with its join server.
struct TestMesh {
    log: SingleHostLog,
    server: JoinServer<SingleHostLog>,
    authority: CertificateAuthority,
    _state_dir: tempfile::TempDir,
    /// The last request, with its connection's keying material.
    last_request: Mutex<Option<([u8; 32], Bytes)>>,
    connections: AtomicU64,
    /// How many of the next answers are lost.
    lost_answers: AtomicU64,
}

impl TestMesh {
    async fn new() -> Self {
        Self::with_cluster(CLUSTER).await
    }

    async fn with_cluster(cluster: ClusterId) -> Self {
        let log = SingleHostLog::new("founder", BOOTSTRAP_HOST, NOW_S * 1000);
        let state_dir = tempfile::tempdir().unwrap();
        let mesh_dir = MeshStateDir::open(state_dir.path()).unwrap();
        let credentials = member_credentials::MemberCredentials::create_for_bootstrap_host(
            &mesh_dir,
            cluster,
            BOOTSTRAP_HOST,
            "founder",
        )
        .unwrap();
        let keyring = Arc::new(Keyring::open(mesh_dir, credentials));
        let authority = keyring.ca().unwrap();
        let host = HostName::parse("founder").unwrap();
        let own_host = OwnHost::in_test(cluster, BOOTSTRAP_HOST, "founder");
        let server = JoinServer::new(own_host, log.client(STEP_TIMEOUT), log.state().clone(), keyring);
        let mesh = Self {
            log,
            server,
            authority,
            _state_dir: state_dir,
            last_request: Mutex::default(),
            connections: AtomicU64::new(0),
            lost_answers: AtomicU64::new(0),
        };
        let bootstrap_host = PeerRecord {
            peer: BOOTSTRAP_HOST,
            role: PeerRole::Admin,
            addresses: vec![SEED.into()],
            zone: Vec::new(),
            versions: SUPPORTED_LEVELS,
            key_hash: [1; 32],
            admitted: Revision(0),
        };
        mesh.call(CommandBody::PeerAdmit { host, peer: bootstrap_host, replace: false }).await;
        mesh.call(CommandBody::FeatureLevel { level: SUPPORTED_LEVELS.max }).await;
        mesh
    }

    async fn call(&self, body: CommandBody) {
        self.server.client.call(body, STEP_TIMEOUT).await.unwrap();
    }

    async fn token(&self, change: impl FnOnce(&mut mgmt_store::model::record::TokenRecord)) -> JoinToken {
        let token = JoinToken::generate(self.server.host.cluster, self.authority.certificate().key_hash()).unwrap();
        let mut record = mgmt_store::model::record::TokenRecord {
            public_key: token.public_key(),
            role: PeerRole::Agent,
            host: None,
            replace: false,
            expires_ms: self.log.unix_ms() + 3_600_000,
            uses: Some(1),
            used: 0,
        };
        change(&mut record);
        self.call(CommandBody::TokenCreate { id: token.id.as_str().into(), token: record }).await;
        token
    }

    fn facts(&self) -> JoinServerFacts {
        JoinServerFacts {
            unix_ms: self.log.unix_ms(),
            masters: vec![BOOTSTRAP_HOST],
            members: self.log.state().read(|keyspace| keyspace.peers().map(|(_, peer)| peer.peer).collect()),
            is_local: true,
        }
    }

    fn uses(&self, token: &JoinToken) -> u32 {
        self.log.state().read(|keyspace| keyspace.tokens().find(|(id, _)| *id == token.id).unwrap().1.used)
    }

    async fn join(&self, token: &JoinToken, host: &str, peer: u128, key: &KeyPair) -> Result<JoinResult, JoinError> {
        let (seeds, timeout) = ([SEED.parse().unwrap()], Duration::from_millis(200));
        client::join(self, &seeds, token, (&joining_host(host, peer), key), timeout).await
    }

    /// The message of a refusal.
    async fn refusal(&self, token: &JoinToken, host: &str, peer: u128) -> String {
        // Late enough that earlier failures no longer count.
        advance(Duration::from_secs(61)).await;
        self.join(token, host, peer, &KeyPair::generate().unwrap())
            .await
            .unwrap_err()
            .to_string()
            .replace(&token.id, "ID")
    }
}

impl TestMesh {
    /// The message of a refusal of a request that the join client would not send.
    async fn refusal_of_request(&self, token: &JoinToken, host: &str) -> String {
        let request = join_request(token, host, 9, &KeyPair::generate().unwrap());
        let make_request = |keying_material: &[u8; 32]| {
            let signed = request.sign(keying_material, |message| token.sign(message)).unwrap();
            JoinServerRequest::Join(signed).write().unwrap()
        };
        let answer =
            self.request(SEED.parse().unwrap(), token.authority_key_hash, make_request, STEP_TIMEOUT).await.unwrap();
        match JoinServerReply::read(&answer).unwrap() {
            JoinServerReply::Refused { why, .. } => why,
            other => panic!("{other:?}"),
        }
    }
}

impl PreauthClient for TestMesh {
    async fn request(
        &self,
        address: SocketAddr,
        ca_hash: [u8; 32],
        make_request: impl FnOnce(&[u8; 32]) -> Bytes + Send,
        _: Duration,
    ) -> Result<Bytes, PreauthError> {
        if ca_hash != self.authority.certificate().key_hash() {
            return Err(PreauthError::Untrusted(address, "it has another CA".to_owned()));
        }
        let mut keying_material = [0; 32];
        keying_material[..8].copy_from_slice(&self.connections.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let message = make_request(&keying_material);
        *self.last_request.lock() = Some((keying_material, message.clone()));
        let answer =
            self.server.answer(&self.facts(), "10.0.0.9:1000".parse().unwrap(), &keying_material, &message).await;
        let lost = self.lost_answers.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok();
        if lost { Err(PreauthError::NoAnswer(address)) } else { Ok(answer) }
    }
}

fn joining_host(host: &str, peer: u128) -> OwnHost {
    OwnHost::in_test(CLUSTER, PeerId(peer), host)
}

fn join_request(token: &JoinToken, host: &str, peer: u128, key: &KeyPair) -> JoinRequest {
    JoinRequest {
        token: token.id.clone(),
        cluster: CLUSTER.into(),
        host: host.to_owned(),
        peer: PeerId(peer).into(),
        public_key: HexBytes(key.public_key()),
        replace: true,
        zone: Vec::new(),
        level_min: 0,
        level_max: SUPPORTED_LEVELS.max,
        admission: None,
        unix_ms: None,
        probe_level: None,
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_admits_a_host_once() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let token = mesh.token(|_| {}).await;
    let joined = mesh.join(&token, "web1", 7, &key).await.unwrap();
    let claims = joined.credentials.claims().unwrap();
    assert_eq!(
        (claims.cluster, claims.peer, &*claims.host, claims.role),
        (CLUSTER, PeerId(7), "web1", PeerRole::Agent)
    );
    assert_eq!(joined.credentials.ca_certificates, [mesh.authority.certificate().clone()]);
    assert_eq!(joined.members[0].host, "founder");
    let registered = mesh.log.state().read(|keyspace| keyspace.peer(&HostName::parse("web1").unwrap())).unwrap();
    assert_eq!((registered.peer, registered.role), (PeerId(7), PeerRole::Agent));
    assert_eq!(registered.key_hash, joined.credentials.certificate.key_hash());
    assert_eq!(&*registered.addresses, ["10.0.0.9:1000".into()]);
    assert_eq!(mesh.uses(&token), 1);
}

#[tokio::test(start_paused = true)]
async fn the_token_determines_the_role() {
    let mesh = TestMesh::new().await;
    for (n, role) in PeerRole::ALL.iter().enumerate() {
        let token = mesh.token(|token| token.role = *role).await;
        let key = KeyPair::generate().unwrap();
        let joined = mesh.join(&token, &format!("web{n}"), 10 + n as u128, &key).await.unwrap();
        assert_eq!(joined.credentials.claims().unwrap().role, *role);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_does_not_use_the_token_twice() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let token = mesh.token(|_| {}).await;
    mesh.lost_answers.store(2, Ordering::Relaxed);
    mesh.join(&token, "web1", 7, &key).await.unwrap();
    assert_eq!(mesh.uses(&token), 1);
    // Later as well, when the token has expired: it is the same peer with the same key.
    advance(Duration::from_secs(100_000)).await;
    mesh.join(&token, "web1", 7, &key).await.unwrap();
    assert_eq!(mesh.uses(&token), 1);
}

#[tokio::test(start_paused = true)]
async fn every_refusal_has_its_own_message() {
    let mesh = TestMesh::new().await;
    let mut messages = Vec::new();
    let unknown = JoinToken::generate(CLUSTER, mesh.authority.certificate().key_hash()).unwrap();
    messages.push(mesh.refusal(&unknown, "web1", 7).await);
    let for_web1 = mesh.token(|token| token.host = Some(HostName::parse("web1").unwrap())).await;
    messages.push(mesh.refusal(&for_web1, "web2", 7).await);
    let used_up = mesh.token(|_| {}).await;
    mesh.join(&used_up, "web1", 7, &KeyPair::generate().unwrap()).await.unwrap();
    messages.push(mesh.refusal(&used_up, "web2", 8).await);
    let reinstalled = mesh.refusal(&used_up, "web1", 8).await;
    assert!(reinstalled.contains("no uses left") && reinstalled.contains("--replace web1 --role"), "{reinstalled}");
    let unlimited = mesh.token(|token| token.uses = None).await;
    messages.push(mesh.refusal(&unlimited, "web1", 8).await);
    messages.push(mesh.refusal(&unlimited, "web1", 7).await);
    messages.push(mesh.refusal(&unlimited, "web2", 7).await);
    messages.push(mesh.refusal_of_request(&unlimited, "web_2").await);
    let expiring = mesh.token(|_| {}).await;
    advance(Duration::from_secs(3600)).await;
    // The store's clock only advances with commands.
    mesh.call(CommandBody::SessionOpen).await;
    messages.push(mesh.refusal(&expiring, "web3", 9).await);
    mesh.call(CommandBody::TokenRevoke { id: expiring.id.as_str().into() }).await;
    messages.push(mesh.refusal(&expiring, "web3", 9).await);
    let replacing = mesh.token(|token| token.replace = true).await;
    messages.push(mesh.refusal(&replacing, "founder", 9).await);
    expect![[r#"
        there is no token ID: it was revoked, or expired long ago; create a new token with `mgmt token create` on an admin
        token ID is for host web1, not for web2: run with `--hostname web1`, or create a new token with `mgmt token create --host web2` on an admin
        token ID has no uses left: create a new token with `mgmt token create` on an admin
        the name web1 belongs to another peer of this mesh: choose another name with `--hostname`. If you reinstalled this host, use a token from `mgmt token create --replace web1 --role ROLE`, with the role that `mgmt members` shows for it
        peer 00000000000000000000000000000007 of web1 is a member with another key: run `mgmt cluster remove web1` first
        this peer is a member under another name, not web2: start web2 with another state directory
        "web_2" is not a valid host name: use 1 to 253 of a-z, 0-9, '.' and '-', beginning with a letter or digit
        token ID has expired: create a new token with `mgmt token create` on an admin
        there is no token ID: it was revoked, or expired long ago; create a new token with `mgmt token create` on an admin
        founder is the last admin of this mesh: make another host an admin first, or use a `--role admin` token"#]].assert_eq(&messages.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn a_replacing_token_gives_the_name_to_another_peer() {
    let mesh = TestMesh::new().await;
    let (first, second) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    mesh.join(&mesh.token(|_| {}).await, "web1", 7, &first).await.unwrap();
    mesh.join(&mesh.token(|token| token.replace = true).await, "web1", 8, &second).await.unwrap();
    let registered = mesh.log.state().read(|keyspace| keyspace.peer(&HostName::parse("web1").unwrap())).unwrap();
    assert_eq!(registered.peer, PeerId(8));
}

#[tokio::test(start_paused = true)]
async fn client_and_server_refuse_another_cluster() {
    let (mesh, other_mesh) = (TestMesh::new().await, TestMesh::with_cluster(ClusterId(0xc2)).await);
    let token = other_mesh.token(|_| {}).await;
    // The client notices it first: the answering host has another CA.
    let error = mesh.join(&token, "web1", 7, &KeyPair::generate().unwrap()).await.unwrap_err().to_string();
    assert_eq!(
        error,
        format!(
            "no member admitted this host within 0 s: {SEED}: the host at {SEED} is not trusted: it has another CA; `mgmt doctor {SEED}` checks firewall, MTU and clocks"
        )
    );
    // If the token names the wrong CA, the server notices it.
    let mut changed_token = token;
    changed_token.authority_key_hash = mesh.authority.certificate().key_hash();
    let error = mesh.refusal(&changed_token, "web1", 7).await;
    expect!["this is cluster 000000000000000000000000000000c1, but the token is for cluster 000000000000000000000000000000c2: clusters cannot merge; use that cluster's addresses, or a token for this cluster"].assert_eq(&error);
}

#[tokio::test(start_paused = true)]
async fn a_request_is_only_valid_on_its_own_connection() {
    let mesh = TestMesh::new().await;
    let token = mesh.token(|token| token.uses = None).await;
    mesh.join(&token, "web1", 7, &KeyPair::generate().unwrap()).await.unwrap();
    let (_, message) = mesh.last_request.lock().clone().unwrap();
    let answer = mesh.server.answer(&mesh.facts(), "10.6.6.6:6".parse().unwrap(), &[9; 32], &message).await;
    let Ok(JoinServerReply::Refused { kind: RejectionKind::Signature, why }) = JoinServerReply::read(&answer) else {
        panic!("{answer:?}")
    };
    expect!["the signature does not match token ID and this connection: the token was altered, or another host replayed an old message; copy the token again, then join again"].assert_eq(&why.replace(&token.id, "ID"));
}

#[tokio::test(start_paused = true)]
async fn a_changed_request_has_an_invalid_signature() {
    let mesh = TestMesh::new().await;
    let token = mesh.token(|token| token.uses = None).await;
    mesh.join(&token, "web1", 7, &KeyPair::generate().unwrap()).await.unwrap();
    let (keying_material, message) = mesh.last_request.lock().clone().unwrap();
    let text = String::from_utf8(message.to_vec()).unwrap();
    for (from, to) in [("web1", "web9"), (r#"\"replace\":true"#, r#"\"replace\":false"#)] {
        let changed = text.replace(from, to);
        assert_ne!(changed, text);
        let answer = mesh
            .server
            .answer(&mesh.facts(), "10.6.6.6:6".parse().unwrap(), &keying_material, changed.as_bytes())
            .await;
        assert!(
            matches!(
                JoinServerReply::read(&answer),
                Ok(JoinServerReply::Refused { kind: RejectionKind::Signature, .. })
            ),
            "{to}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_with_too_many_failures_must_wait() {
    let mesh = TestMesh::new().await;
    let (token, key) = (mesh.token(|_| {}).await, KeyPair::generate().unwrap());
    let unknown_token = JoinToken::generate(CLUSTER, token.authority_key_hash).unwrap();
    for _ in 0..5 {
        let error = mesh.join(&unknown_token, "web1", 7, &key).await.unwrap_err();
        assert_matches!(error, JoinError::Refused { kind: RejectionKind::NoToken, .. });
    }
    let error = mesh.join(&token, "web1", 7, &key).await.unwrap_err().to_string();
    let expected = "no member admitted this host within 0 s: 10.0.0.1:6468: too many failed attempts from 10.0.0.9: try again in 60 s; `mgmt doctor 10.0.0.1:6468` checks firewall, MTU and clocks";
    assert_eq!(error, expected);
    advance(Duration::from_secs(60)).await;
    mesh.join(&token, "web1", 7, &key).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn checking_a_token_does_not_count_as_a_failed_attempt() {
    let mesh = TestMesh::new().await;
    let (token, key) = (mesh.token(|_| {}).await, KeyPair::generate().unwrap());
    let expired = mesh.token(|token| token.expires_ms = NOW_S * 1000 + 1).await;
    advance(Duration::from_secs(1)).await;
    // Like the doctor: no mesh has such a level.
    let versions = FeatureLevels { min: u32::MAX, max: u32::MAX };
    let host = OwnHost { versions, ..joining_host("web9", 9) };
    for _ in 0..4 {
        for (token, expected) in [(&token, RejectionKind::Level), (&expired, RejectionKind::Expired)] {
            let (seeds, timeout) = ([SEED.parse().unwrap()], Duration::from_millis(200));
            let error = client::join(&mesh, &seeds, token, (&host, &key), timeout).await.unwrap_err();
            assert_matches!(error, JoinError::Refused { kind, .. } if kind == expected);
        }
    }
    mesh.join(&token, "web1", 7, &key).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_client_retries_while_there_is_no_quorum() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let token = mesh.token(|_| {}).await;
    mesh.log.set_leader(false);
    let error = mesh.join(&token, "web1", 7, &key).await.unwrap_err();
    assert!(matches!(&error, JoinError::Timeout { .. }) && error.to_string().contains("no quorum"), "{error}");
    let seeds = [SEED.parse().unwrap()];
    let host = joining_host("web1", 7);
    let joining = client::join(&mesh, &seeds, &token, (&host, &key), Duration::from_secs(60));
    let election = async {
        tokio::time::sleep(Duration::from_secs(40)).await;
        mesh.log.set_leader(true);
    };
    let (joined, ()) = tokio::join!(joining, election);
    joined.unwrap();
    assert_eq!(mesh.uses(&token), 1);
}

#[tokio::test(start_paused = true)]
async fn many_hosts_can_join_at_once_with_one_token() {
    let mesh = TestMesh::new().await;
    let token = mesh.token(|token| token.uses = Some(20)).await;
    let keys: Vec<KeyPair> = (0..20).map(|_| KeyPair::generate().unwrap()).collect();
    let hosts: Vec<String> = (0..20).map(|n| format!("web{n}")).collect();
    let requests = keys.iter().zip(&hosts).zip(100..).map(|((key, host), peer)| mesh.join(&token, host, peer, key));
    for joined in futures_util::future::join_all(requests).await {
        joined.unwrap();
    }
    assert_eq!(mesh.uses(&token), 20);
}

#[tokio::test(start_paused = true)]
async fn a_member_without_the_ca_key_refers_to_the_masters() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let token = mesh.token(|_| {}).await;
    assert!(mesh.server.keyring.ca().is_some());
    mesh.server.keyring.delete_ca_key().unwrap();
    let error = mesh.join(&token, "web1", 7, &key).await.unwrap_err();
    assert!(error.to_string().contains("knows no master"), "{error}");
    let peer = PeerRecord {
        peer: PeerId(9),
        ..mesh.log.state().read(|s| s.peer(&HostName::parse("founder").unwrap())).unwrap()
    };
    let peer = PeerRecord { addresses: vec!["10.0.0.2:6468".into(), "10.0.0.3:1".into()], ..peer };
    mesh.call(CommandBody::PeerAdmit { host: HostName::parse("second").unwrap(), peer, replace: false }).await;
    let JoinServerReply::Elsewhere { addresses } =
        JoinServer { host: OwnHost { peer: PeerId(1), ..mesh.server.host.clone() }, ..mesh.server }
            .refer_to_masters(&[BOOTSTRAP_HOST])
    else {
        panic!("it must name other members")
    };
    assert_eq!(addresses, [SEED.parse().unwrap()]);
}

#[tokio::test(start_paused = true)]
async fn member_info_needs_no_token() {
    let mesh = TestMesh::new().await;
    let answer = mesh
        .server
        .answer(&mesh.facts(), "10.6.6.6:6".parse().unwrap(), &[9; 32], &JoinServerRequest::Who.write().unwrap())
        .await;
    let Ok(JoinServerReply::Who(member)) = JoinServerReply::read(&answer) else { panic!("{answer:?}") };
    assert_eq!((member.host.as_str(), member.unix_ms, member.cluster), ("founder", NOW_S * 1000, CLUSTER.into()));
}

#[tokio::test(start_paused = true)]
async fn an_expired_certificate_can_be_renewed_for_some_days() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let joined = mesh.join(&mesh.token(|_| {}).await, "web1", 7, &key).await.unwrap();
    let seeds = [SEED.parse().unwrap()];
    let timeout = Duration::from_millis(200);
    advance(Duration::from_secs(joined.credentials.certificate.not_after_s() + (GRACE_DAYS - 1) * DAY_S - NOW_S)).await;
    let renewed = client::renew_expired(&mesh, &seeds, &joined.credentials, timeout).await.unwrap();
    let now_s = mesh.log.unix_ms() / 1000;
    assert!(!joined.credentials.certificate.is_valid_at(now_s) && renewed.credentials.certificate.is_valid_at(now_s));
    assert_eq!(renewed.credentials.claims().unwrap(), joined.credentials.claims().unwrap());
    // A client that has the certificate but not its key.
    let without_key =
        member_credentials::MemberCredentials { key: KeyPair::generate().unwrap(), ..joined.credentials.clone() };
    let error = client::renew_expired(&mesh, &seeds, &without_key, timeout).await.unwrap_err();
    assert_matches!(error, JoinError::Refused { kind: RejectionKind::Signature, .. });
    advance(Duration::from_secs(2 * DAY_S)).await;
    let error = client::renew_expired(&mesh, &seeds, &joined.credentials, timeout).await.unwrap_err();
    assert_eq!(error.to_string(), "the certificate expired more than 30 days ago: join again with a token");
    mesh.call(CommandBody::PeerRemove { host: HostName::parse("web1").unwrap() }).await;
    let error = client::renew_expired(&mesh, &seeds, &renewed.credentials, timeout).await.unwrap_err();
    let expected = "web1 was removed from the mesh, or replaced: join again with a new token (`mgmt join`)";
    assert_eq!(error.to_string(), expected);
}

#[tokio::test(start_paused = true)]
async fn only_a_token_raises_the_role() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let joined = mesh.join(&mesh.token(|_| {}).await, "web1", 7, &key).await.unwrap();
    // A self-made certificate with a higher role.
    let own_ca = CertificateAuthority::create(CLUSTER, NOW_S).unwrap();
    let claims = CertificateClaims { role: PeerRole::Master, ..joined.credentials.claims().unwrap() };
    let forged = member_credentials::MemberCredentials {
        certificate: own_ca.issue(&claims, &key.public_key(), NOW_S).unwrap(),
        ..joined.credentials.clone()
    };
    let seeds = [SEED.parse().unwrap()];
    let error = client::renew_expired(&mesh, &seeds, &forged, Duration::from_millis(200)).await.unwrap_err();
    assert_matches!(error, JoinError::Refused { kind: RejectionKind::Unknown, .. });
    let renewed = client::renew_expired(&mesh, &seeds, &joined.credentials, Duration::from_millis(200)).await.unwrap();
    assert_eq!(renewed.credentials.claims().unwrap().role, PeerRole::Agent);
    // A token with a higher role promotes a member that has the same key.
    let token = mesh.token(|token| token.role = PeerRole::Master).await;
    let again = mesh.join(&token, "web1", 7, &key).await.unwrap();
    assert_eq!(again.credentials.claims().unwrap().role, PeerRole::Master);
    assert_eq!(mesh.uses(&token), 1);
    let renewed = client::renew_expired(&mesh, &seeds, &joined.credentials, Duration::from_millis(200)).await.unwrap();
    assert_eq!(renewed.credentials.claims().unwrap().role, PeerRole::Agent, "the old certificate proves no more");
}

/// A member that signs with a CA of its own.
struct UntrustedMember(CertificateAuthority);

impl PreauthClient for UntrustedMember {
    async fn request(
        &self,
        _: SocketAddr,
        _: [u8; 32],
        make_request: impl FnOnce(&[u8; 32]) -> Bytes + Send,
        _: Duration,
    ) -> Result<Bytes, PreauthError> {
        let Ok(JoinServerRequest::Join(signed)) = JoinServerRequest::read(&make_request(&[0; 32])) else {
            panic!("expected a join request")
        };
        let request = signed.join_request().unwrap();
        let claims = CertificateClaims {
            cluster: CLUSTER,
            peer: request.peer.into(),
            host: request.host,
            role: PeerRole::Admin,
        };
        let certificate = self.0.issue(&claims, &request.public_key.0, NOW_S).unwrap();
        let credentials = IssuedCredentials {
            level: None,
            labels: Default::default(),
            certificate: HexBlob(certificate.der().to_vec()),
            authorities: vec![HexBlob(self.0.certificate().der().to_vec())],
            members: Vec::new(),
        };
        Ok(JoinServerReply::Joined(credentials).write().unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_of_an_untrusted_ca_are_rejected() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let token = mesh.token(|_| {}).await;
    let untrusted = UntrustedMember(CertificateAuthority::create(CLUSTER, NOW_S).unwrap());
    let seeds = [SEED.parse().unwrap()];
    let joined =
        client::join(&untrusted, &seeds, &token, (&joining_host("web1", 7), &key), Duration::from_secs(1)).await;
    expect!["the member at 10.0.0.1:6468 sent invalid credentials: the certificate is not signed by a CA that this host trusts"].assert_eq(&joined.unwrap_err().to_string());
}

#[tokio::test(start_paused = true)]
async fn a_host_without_the_last_feature_level_is_told_to_upgrade_and_uses_no_token() {
    let (mesh, key) = (TestMesh::new().await, KeyPair::generate().unwrap());
    let token = mesh.token(|_| {}).await;
    let host = OwnHost { versions: FeatureLevels { min: 0, max: 5 }, ..joining_host("web3", 7) };
    let (seeds, timeout) = ([SEED.parse().unwrap()], Duration::from_millis(200));
    let error = client::join(&mesh, &seeds, &token, (&host, &key), timeout).await.unwrap_err();
    assert_matches!(error, JoinError::Refused { kind: RejectionKind::Level, .. });
    assert_eq!(error.to_string(), "web3 runs mgmt 0.1.0: upgrade it to 0.4.0 first");
    assert_eq!(mesh.uses(&token), 0);
}
