//! The largest value on links where it takes longer than an election timeout.

use mgmt_etcd::messages::StatusResponse;
use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::wait::wait_until;

use super::endpoint::{Endpoint, expect_temporary, when_available};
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
    // The answer may be too late, but the write goes on.
    if let Err(error) = Endpoint::connect(network, leader).unwrap().put("lab/large", &value, 0) {
        expect_temporary(&error);
    }
    for host in 1..=HOSTS {
        let read = || when_available(network, host, |api| api.get("lab/large")).kvs;
        wait_until(&format!("host {host} has the value"), || read().first().is_some_and(|entry| entry.value == value));
    }
    assert_eq!(term(), before);
}
