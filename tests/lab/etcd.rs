//! The etcd API of real agents under kills and partitions, and with the programs of others as its clients.

mod cut_off;
pub(crate) mod endpoint;
mod histories;
mod judges;
mod load;
mod slow_links;
mod traefik;
mod watcher;

use mgmt_testkit::wait::wait_until;

use crate::rolling_upgrade::attached;
use crate::tools::test_mesh::TestMesh;

/// Three masters and an attached host.
const HOSTS: usize = 4;
const ATTACHED: usize = HOSTS;

/// A mesh whose hosts all answer on the API.
fn mesh_with_endpoints() -> TestMesh {
    let mut field = TestMesh::hosts(HOSTS);
    let recipe = |field: &TestMesh, host| {
        field.remote(host).with_args(&["--listen", &field.listen(host), "--etcd-listen", endpoint::ADDRESS])
    };
    field.peers.start(recipe(&field, 1));
    field.peers.wait_until_formed(1, 0);
    field.allow_test_keys();
    for host in 2..=HOSTS {
        let token = field.token(&["--role", if host == ATTACHED { "agent" } else { "master" }]);
        field.peers.start(recipe(&field, host).with_args(&["--seeds", &field.listen(1), "--token", &token]));
    }
    field.peers.wait_until_settled(3, 1);
    wait_until("the agent is attached", || attached(&field.recipes()) == [name(ATTACHED)]);
    for host in 1..=HOSTS {
        endpoint::when_available(field.network(), host, |api| api.get("lab/ready"));
    }
    field
}

fn name(host: usize) -> String {
    format!("p{host}")
}

/// The numbers of the leader and of another master.
fn leader_and_follower(field: &mut TestMesh) -> (usize, usize) {
    let leader = field.leader()[1..].parse().unwrap();
    (leader, leader % 3 + 1)
}
