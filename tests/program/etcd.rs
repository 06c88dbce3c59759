//! etcd's v3 API on the agents.

mod access;
mod capacity;
mod etcdctl;
mod judge;
mod limits;
mod locks;
mod memberships;
mod resumed_watches;

use mgmt_testkit::process::TestProcess;

/// Waits until an agent listens, and returns `HOST:PORT`.
fn api_address(agent: &TestProcess) -> String {
    const BEFORE: &str = "etcd API: http://";
    agent.wait_for_log(BEFORE, 1);
    agent.log().rsplit(BEFORE).next().unwrap().split([' ', ',', '\n']).next().unwrap().to_owned()
}
