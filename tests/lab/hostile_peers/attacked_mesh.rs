//! A mesh with a member that is attacked, an honest client beside, and the credentials of an attacker.

use std::assert_matches;

use super::*;

/// A mesh of three hosts, the host that is attacked, and its memory before the attacks.
pub(crate) struct AttackedMesh {
    pub(crate) field: TestMesh,
    pub(crate) victim: HostRecipe,
    pub(crate) process: ProcFolder,
    pub(crate) victim_address: SocketAddr,
    pub(crate) victim_identity: PeerIdentity,
    pub(crate) before_kib: u64,
    pub(crate) runtime: tokio::runtime::Runtime,
}

/// The credentials of a member, used by an attacker.
pub(crate) struct StolenCredentials {
    pub(crate) credentials: MemberCredentials,
    pub(crate) identity: PeerIdentity,
}

pub(crate) fn load_identity(recipe: &HostRecipe) -> PeerIdentity {
    match identity::load(&FsDisk::open(&recipe.state_dir()).unwrap()).unwrap() {
        IdentityFile::Valid(identity) => identity,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn load_credentials(recipe: &HostRecipe) -> MemberCredentials {
    MemberCredentials::load(&MeshStateDir::open(&recipe.state_dir()).unwrap())
        .unwrap()
        .expect("a member has credentials")
}

impl AttackedMesh {
    pub(crate) fn new() -> Self {
        let mut field = TestMesh::formed_locally(3, 3);
        let leader = field.leader();
        let members = field.peers.members();
        let victim_address =
            members.members.iter().find(|member| member.host == leader).unwrap().address.parse().unwrap();
        let peer = field.peers.get(&leader);
        let (victim, process) = (peer.recipe.clone(), ProcFolder::new(peer.pid()));
        let victim_identity = load_identity(&victim);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let before_kib = process.resources().private_kib;
        Self { field, victim, process, victim_address, victim_identity, before_kib, runtime }
    }

    /// Lets a host join, kills it, and takes its credentials.
    pub(crate) fn steal(&mut self, host: &str, role: &str) -> StolenCredentials {
        let token = self.field.token(&["--role", role, "--uses", "1"]);
        let recipe = lab_recipe(&self.field.scratch.path(host), host);
        let recipe = recipe.with_args(&["--seeds", &self.victim_address.to_string(), "--token", &token]);
        self.field.peers.start(recipe.clone());
        StolenCredentials::take(&mut self.field, &recipe)
    }

    /// The certificate authority, as an attacker gets it from a master.
    pub(crate) fn authority(&self) -> CertificateAuthority {
        let place = MeshStateDir::open(&self.victim.state_dir()).unwrap();
        load_ca(&place, &load_credentials(&self.victim)).unwrap().expect("masters have the key of the CA")
    }

    pub(crate) fn log(&mut self) -> String {
        let host = self.victim.host.clone();
        self.field.peers.get(&host).log()
    }

    /// Runs an attack while an honest client writes, and prints its effect.
    pub(crate) fn attack<T>(&mut self, what: &str, attack: impl AsyncFnOnce(&Self) -> T) -> T {
        self.process.reset_peak();
        let honest = HonestClient::begin(&self.victim);
        let done = self.runtime.block_on(attack(self));
        let (writes, slowest) = honest.end();
        let (now, most) = (self.process.resources().private_kib, self.process.private_peak_kib());
        let more = most.saturating_sub(self.before_kib);
        let mib = |kib: u64| kib as f64 / 1024.0;
        requirements::print_result(&format!(
            "hostile: {what}: {:.1} MiB private before all attacks, {:.1} at most, {:.1} after; {writes} honest \
             writes, the slowest {:.0} ms",
            mib(self.before_kib),
            mib(most),
            mib(now),
            slowest.as_secs_f64() * 1e3
        ));
        assert!(more < GROWTH_KIB_MAX, "{what}: {more} KiB of memory");
        done
    }

    /// Checks that the mesh is unchanged, and that each of these texts was logged once or twice.
    pub(crate) fn check_unharmed(mut self, messages: &[&str]) {
        let log = self.log();
        for words in messages {
            let times = log.lines().filter(|line| line.contains(words)).count();
            assert!((1..=2).contains(&times), "{words:?} {times} times in\n{log}");
        }
        let lines = log.lines().count();
        requirements::print_result(&format!("hostile: the log has {lines} lines after all attacks"));
        assert!(lines < 100, "{log}");
        let members = self.field.peers.members();
        assert_eq!(members.masters(), ["p1", "p2", "p3"]);
    }
}

/// An honest client that writes all the time.
pub(crate) struct HonestClient {
    pub(crate) stop: Arc<AtomicBool>,
    pub(crate) thread: std::thread::JoinHandle<(usize, Duration)>,
}

impl HonestClient {
    pub(crate) fn begin(recipe: &HostRecipe) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut pipe = recipe.pipe().expect("it runs");
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let (mut writes, mut slowest) = (0, Duration::ZERO);
            while !stopped.load(Ordering::Relaxed) || writes == 0 {
                let start = Instant::now();
                let answer = pipe.request(&format!("PUT lab/honest v{writes}"));
                assert_matches!(answer, Told::Ok(_));
                (writes, slowest) = (writes + 1, slowest.max(start.elapsed()));
                delay_for(Duration::from_millis(20));
            }
            (writes, slowest)
        });
        Self { stop, thread }
    }

    pub(crate) fn end(self) -> (usize, Duration) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

impl StolenCredentials {
    /// Kills a new host when it has joined, and takes its credentials.
    pub(crate) fn take(field: &mut TestMesh, recipe: &HostRecipe) -> Self {
        let has_joined = || recipe.status().is_some_and(|status| status["mesh"]["quorum"] == true);
        assert!(wait_within(WAIT_MAX, has_joined).is_some(), "{}", field.peers.describe());
        field.peers.get(&recipe.host).kill();
        field.peers.0.remove(&recipe.host);
        Self { credentials: load_credentials(recipe), identity: load_identity(recipe) }
    }

    pub(crate) fn envelope(&self, to: &PeerIdentity) -> Envelope {
        let PeerIdentity { cluster, incarnation, raft, .. } = self.identity;
        Envelope { cluster, from: raft.unwrap_or(wire::NO_RAFT_ID), incarnation, to: to.raft.unwrap() }
    }

    /// A request of this host, which is attached.
    pub(crate) fn attached(&self, request: FeedRequest) -> WireRequest {
        WireRequest::Attached { host: self.identity.host.clone(), request }
    }

    pub(crate) fn rogue(&self) -> MaliciousPeer {
        MaliciousPeer::new(LOOPBACK, Some(&self.credentials.transport_credentials()), MEMBER_ALPN)
    }
}

pub(crate) fn proposal(body: CommandBody) -> LeaderCall {
    let message = mgmt_store::StoreRequest::unnumbered(body).encode();
    LeaderCall { is_proposal: true, message, deadline: Duration::from_secs(5) }
}

pub(crate) async fn send_request(
    stream: &mut MaliciousStream,
    envelope: &Envelope,
    request: &WireRequest,
) -> WireAnswer {
    let answer = stream.request(&wire::encode_request(envelope, request).unwrap()).await.expect("an answer");
    wire::decode_answer(&answer).unwrap().1
}
