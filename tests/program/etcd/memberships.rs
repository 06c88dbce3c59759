//! Watches when their host joins a mesh, and when it starts again.

use mgmt_etcd::messages::WatchResponse;
use mgmt_testkit::grpc::{GrpcClient, GrpcError};

use super::access::{address_of, watch, watch_request};
use crate::site::{assert_has, site};

#[test]
fn a_watch_ends_at_a_join_and_resumes_after_the_restart_of_an_attached_host() {
    let (admin, host) = (site(""), site(""));
    let seed = "127.0.23.80:23800";
    let founder = admin.start(&format!("empty --hostname a --listen {seed} --etcd-listen 0"));
    address_of(&founder);
    let agent = host.start("empty --hostname b --etcd-listen 0");
    let (mut call, _) = watch(&mut GrpcClient::connect(&address_of(&agent)).unwrap(), "k");
    let token = admin.json("token create")["token"].as_str().unwrap().to_owned();
    let join = || host.ends(0, &format!("join --hostname b --seeds {seed} {token}")).err;
    assert_has(&join(), &["keys and leases are not carried over", "b/before-join-1"]);
    assert_eq!(join(), "");
    let compacted = "etcdserver: mvcc: required revision has been compacted".to_owned();
    assert_eq!(call.receive::<WatchResponse>(), Err(GrpcError::Status(11, compacted)));

    for line in ["k 1", "kk other", "k 2"] {
        admin.ok(&format!("kv put {line}"));
    }
    host.ok("kv get k");
    assert_eq!(agent.stop(), 0);
    let agent = host.start("empty --hostname b --etcd-listen 0");
    let mut call = GrpcClient::connect(&address_of(&agent)).unwrap().open("/etcdserverpb.Watch/Watch").unwrap();
    let mut request = watch_request("k");
    request.create_request.as_mut().unwrap().start_revision = 1;
    call.send(&request).unwrap();
    assert!(call.receive::<WatchResponse>().unwrap().created);
    admin.ok("kv put k 3");
    let answers =
        std::iter::repeat_with(|| call.receive::<WatchResponse>().unwrap()).take_while(|answer| !answer.canceled);
    let values: Vec<_> =
        answers.flat_map(|answer| answer.events).take(3).map(|event| event.kv.unwrap().value).collect();
    assert_eq!(values, ["1", "2", "3"]);
}
