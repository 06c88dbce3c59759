//! A watch that resumes gets all it has missed, or an error. It gets no error if it has missed nothing.

use mgmt_etcd::messages::{DeleteRangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use mgmt_testkit::grpc::{GrpcCall, GrpcClient, GrpcError};
use mgmt_testkit::wait::wait_until;

use super::access::{address_of, outcome, put, start};
use super::capacity::{LARGE_BYTES, two_hosts};
use super::limits::large_put;
use super::memberships::next_revision;
use crate::site::assert_has;

/// Watches the keys below a directory, with their previous values.
fn resume(address: &str, directory: &str, start_revision: i64) -> GrpcCall {
    let (key, range_end) = (format!("{directory}/").into(), format!("{directory}0").into());
    let create = WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..WatchCreateRequest::default() };
    let mut call = GrpcClient::connect(address).unwrap().open("/etcdserverpb.Watch/Watch").unwrap();
    call.send(&WatchRequest { create_request: Some(create), ..WatchRequest::default() }).unwrap();
    assert!(call.receive::<WatchResponse>().unwrap().created);
    call
}

fn delete(client: &mut GrpcClient, key: &'static str) {
    let request = DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() };
    assert_eq!(outcome(client, "KV/DeleteRange", &request), "ok");
}

fn assert_compacted(mut call: GrpcCall) {
    let end: WatchResponse = call.receive().unwrap();
    assert!(end.canceled && end.compact_revision > 0 && end.events.is_empty(), "{end:?}");
}

#[test]
fn only_a_watch_that_has_lost_changes_ends_after_many_other_writes_and_a_restart() {
    let (host, agent, address) = start();
    let mut client = GrpcClient::connect(&address).unwrap();
    for key in ["quiet/a", "written/a", "deleted/a"] {
        assert_eq!(outcome(&mut client, "KV/Put", &put(key)), "ok");
    }
    let from = next_revision(&address);
    assert_eq!(outcome(&mut client, "KV/Put", &put("written/a")), "ok");
    delete(&mut client, "deleted/a");
    // These are more than the history holds, and bring snapshots.
    for _ in 0..50 {
        assert_eq!(outcome(&mut client, "KV/Put", &large_put("busy", LARGE_BYTES)), "ok");
    }
    let check = |address: &str, directory: &str| {
        assert_compacted(resume(address, "written", from));
        assert_compacted(resume(address, "deleted", from));
        let mut call = resume(address, directory, from);
        host.ok(&format!("kv put {directory}/a new"));
        call.receive::<WatchResponse>().unwrap().events.remove(0)
    };
    assert_eq!(check(&address, "empty").kv.unwrap().value, "new");
    assert_eq!(agent.stop(), 0);
    let agent = host.service();
    assert_eq!(check(&address_of(&agent), "quiet").prev_kv.unwrap().value, "v");
}

#[test]
fn changes_from_before_a_restart_have_their_previous_values() {
    let [(_admin, _founder, at_founder), (host, agent, _)] = two_hosts("127.0.23.85:23800");
    let (mut client, from) = (GrpcClient::connect(&at_founder).unwrap(), next_revision(&at_founder));
    for bytes in [1, LARGE_BYTES, LARGE_BYTES - 1] {
        assert_eq!(outcome(&mut client, "KV/Put", &large_put("app/a", bytes)), "ok");
    }
    delete(&mut client, "app/a");
    host.ok("kv get k");
    assert_eq!(agent.stop(), 0);
    let agent = host.start("empty --hostname b --etcd-listen 0");
    let address = address_of(&agent);
    let (mut call, mut sizes, mut next) = (resume(&address, "app", from), Vec::new(), from);
    wait_until("the watch has all changes", || {
        match call.receive::<WatchResponse>() {
            // On a busy machine the master answers too late. Clients resume then.
            Err(GrpcError::Status(14, _)) => call = resume(&address, "app", next),
            answer => {
                let answer = answer.unwrap();
                assert!(!answer.canceled, "{answer:?}");
                for event in answer.events {
                    next = event.kv.unwrap().mod_revision + 1;
                    sizes.push(event.prev_kv.map(|previous| previous.value.len()));
                }
            }
        }
        sizes.len() >= 4
    });
    assert_eq!(sizes, [None, Some(1), Some(LARGE_BYTES), Some(LARGE_BYTES - 1)]);
}

#[test]
fn a_watch_from_a_revision_of_another_store_ends() {
    let (host, _agent, address) = start();
    let call = resume(&address, "app", 1_000);
    assert_has(&host.ends(75, "kv watch app --from 1000").err, &["the mesh is only at revision"]);
    assert_compacted(call);
}

#[test]
fn a_watch_from_before_a_restore_ends_also_when_the_new_mesh_has_written_as_much() {
    let (host, agent, address) = start();
    host.ok("snapshot save backup");
    let from = next_revision(&address);
    assert_eq!(agent.stop(), 0);
    host.ok("cluster init --listen 127.0.0.1:0 --hostname new");
    host.ok("snapshot restore backup --hostname new");
    let agent = host.start("empty --hostname new --etcd-listen 0");
    let address = address_of(&agent);
    while next_revision(&address) <= from {}
    assert_compacted(resume(&address, "app", from));
}
