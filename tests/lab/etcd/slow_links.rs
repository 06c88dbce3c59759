//! The largest value on links where it takes longer than an election timeout.

use mgmt_etcd::messages::StatusResponse;
use mgmt_testkit::random::{Random, first_seed};

use super::endpoint::{Endpoint, when_available};
use super::{HOSTS, leader_and_follower, mesh_with_endpoints};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::slots::ALONE;

#[test]
fn a_large_value_reaches_all_hosts_over_slow_links_without_an_election() {
    needs!(ALONE, NETWORK_NEEDS);
    let mut field = mesh_with_endpoints();
    let (leader, _) = leader_and_follower(&mut field);
    let (network, mut random) = (field.network(), Random::new(first_seed()));
    let term = || {
        let status = |api: &mut Endpoint| api.0.call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &());
        when_available(network, leader, status).raft_term
    };
    let value: String = (0..1_570_000).map(|_| char::from(random.below(128_u8))).collect();
    let before = term();
    (1..=HOSTS).for_each(|host| network.limit_rate(host, "10mbit"));
    when_available(network, leader, |api| api.put("lab/large", &value, 0));
    for host in 1..=HOSTS {
        assert!(when_available(network, host, |api| api.get("lab/large")).kvs[0].value == value, "host {host}");
    }
    assert_eq!(term(), before);
}
