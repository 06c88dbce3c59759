//! Hosts that bootstrap a mesh over a network in memory: everything but the sockets.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::discovery::seeds;
use crate::messages::HexId;
use crate::messages::bootstrap::{BootstrapHost, MeshInvitation};

/// The listeners by address, and the number of connections.
#[derive(Clone, Default)]
struct TestNetwork(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    listeners: BTreeMap<SocketAddr, mpsc::UnboundedSender<IncomingBootstrapRequest>>,
    connections: u8,
}

/// The network end of one host.
#[derive(Clone)]
struct HostNetwork(TestNetwork, SocketAddr);

struct Listener(mpsc::UnboundedReceiver<IncomingBootstrapRequest>);

impl TestNetwork {
    fn listen(&self, address: SocketAddr) -> Listener {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().unwrap().listeners.insert(address, sender);
        Listener(receiver)
    }
}

impl BootstrapNetwork for HostNetwork {
    async fn request(
        &self,
        address: SocketAddr,
        make_request: BootstrapRequestMaker,
        limit: Duration,
    ) -> BootstrapExchangeResult {
        let (listener, keying_material) = {
            let mut state = self.0.0.lock().unwrap();
            state.connections = state.connections.wrapping_add(1);
            (state.listeners.get(&address).cloned(), [state.connections; 32])
        };
        let (send_answer, answer) = oneshot::channel();
        let send_answer = Box::new(move |bytes| drop(send_answer.send(bytes)));
        let request = IncomingBootstrapRequest {
            from: self.1,
            keying_material,
            message: make_request(&keying_material),
            answer: send_answer,
        };
        listener.ok_or("no host listens there")?.send(request).map_err(|_| "the host has stopped")?;
        match tokio::time::timeout(limit, answer).await {
            Ok(Ok(bytes)) => Ok((bytes, keying_material)),
            _ => Err("no answer".to_owned()),
        }
    }
}

impl BootstrapListener for Listener {
    async fn next(&mut self) -> Option<IncomingBootstrapRequest> {
        self.0.recv().await
    }
}

fn address(host: u8) -> SocketAddr {
    ([10, 0, 0, host + 1], 6468).into()
}

fn bootstrap_config(expect: u16, secret: &str) -> BootstrapConfig {
    let seeds: Vec<_> = (0..u8::try_from(expect).unwrap()).map(|host| address(host).to_string()).collect();
    BootstrapConfig {
        seeds: seeds::parse_seeds(&seeds).unwrap(),
        expect,
        secret: SharedSecret::new(secret).unwrap(),
        admit_for: None,
    }
}

const SECRET: &str = "0123456789abcdef";

/// Bootstraps a mesh, reports its cluster, and then answers as a member.
async fn run_host(network: TestNetwork, host: u8, config: BootstrapConfig, sender: mpsc::UnboundedSender<(u8, u128)>) {
    let state = tempfile::tempdir().unwrap();
    let mesh_dir = MeshStateDir::open(state.path()).unwrap();
    let mut listener = network.listen(address(host));
    let host_network = HostNetwork(network, address(host));
    let bootstrap = Bootstrap {
        host: &format!("h{host}"),
        config: &config,
        vote_file: VoteFile::open(&mesh_dir, &config.secret).await.unwrap(),
        network: host_network.clone(),
        listener: &mut listener,
    };
    let cluster = match bootstrap.run(|_| {}).await.unwrap() {
        ElectionResult::CreateMesh => {
            let (_, candidate) = saved_vote(&mesh_dir).unwrap().unwrap();
            assert_eq!(candidate, format!("h{host}"), "the founder must have voted for itself");
            HexId(100 + u128::from(host))
        }
        ElectionResult::Join(mesh) | ElectionResult::JoinAsAgent(mesh) => mesh.cluster,
    };
    remove_vote(&mesh_dir).unwrap();
    assert_eq!(saved_vote(&mesh_dir).unwrap(), None);
    sender.send((host, cluster.0)).unwrap();
    let mesh = MeshInvitation {
        cluster,
        token: Some("token".to_owned()),
        addresses: vec![address(host)],
        seeds: None,
        agent_token: None,
    };
    let own_host = BootstrapHost { peer: HexId(1), host: format!("h{host}") };
    let announcements = announce_to_seeds(host_network, config.clone(), own_host, address(host), || mesh.clone());
    let answers = async {
        while let Some(IncomingBootstrapRequest { from, keying_material, message, answer }) = listener.next().await {
            answer(answer_as_member(&config.secret, from, &keying_material, &message, mesh.clone()));
        }
    };
    tokio::join!(announcements, answers);
}

#[tokio::test]
async fn five_hosts_found_one_mesh_without_a_host_that_has_another_secret() {
    let network = TestNetwork::default();
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut hosts = JoinSet::new();
    // This host is one of the others' seeds, but has another secret.
    hosts.spawn(run_host(network.clone(), 5, bootstrap_config(6, "another secret than theirs"), sender.clone()));
    for host in 0..5 {
        let mut config = bootstrap_config(6, SECRET);
        config.expect = 5;
        hosts.spawn(run_host(network.clone(), host, config, sender.clone()));
    }
    let mut clusters = BTreeMap::new();
    while clusters.len() < 5 {
        let (host, cluster) = receiver.recv().await.unwrap();
        clusters.insert(host, cluster);
    }
    assert!(!clusters.contains_key(&5), "{clusters:?}");
    assert_eq!(clusters.values().collect::<BTreeSet<_>>().len(), 1, "{clusters:?}");
    // A host that starts later joins as well.
    let mut config = bootstrap_config(6, SECRET);
    config.expect = 5;
    hosts.spawn(run_host(network, 6, config, sender));
    let (host, cluster) = receiver.recv().await.unwrap();
    assert_eq!((host, Some(&cluster)), (6, clusters.get(&0)));
}

#[tokio::test]
async fn a_vote_survives_restarts_and_does_not_count_under_another_secret() {
    let state = tempfile::tempdir().unwrap();
    let mesh_dir = MeshStateDir::open(state.path()).unwrap();
    let (secret, other_secret) =
        (SharedSecret::new(SECRET).unwrap(), SharedSecret::new("another secret it is").unwrap());
    let mut vote_file = VoteFile::open(&mesh_dir, &secret).await.unwrap();
    let other = BootstrapHost { peer: HexId(7), host: "h7".to_owned() };
    vote_file.save_vote(other.clone()).await.unwrap();
    let reopened = VoteFile::open(&mesh_dir, &secret).await.unwrap();
    assert_eq!(reopened, vote_file);
    assert_eq!(reopened.vote(), Some(other));
    assert_eq!(saved_vote(&mesh_dir).unwrap().unwrap().1, "h7");
    let under_other_secret = VoteFile::open(&mesh_dir, &other_secret).await.unwrap();
    assert_eq!(under_other_secret.vote(), None);
    assert_ne!(under_other_secret.own_host("a"), vote_file.own_host("a"));
    std::fs::write(mesh_dir.path(crate::state_dir::StateFile::BootstrapVote), "?").unwrap();
    let error = VoteFile::open(&mesh_dir, &secret).await.unwrap_err().to_string();
    assert!(error.contains("remove it if no mesh is being bootstrapped"), "{error}");
}
