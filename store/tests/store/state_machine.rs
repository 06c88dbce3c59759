//! The state machine as the replica drives it and as readers see it, and limits that need too much data for a script.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use mgmt_consensus::StateMachine;
use mgmt_consensus::machine::FrozenState;
use mgmt_store::command::{Command, Prefix, StoreRequest};
use mgmt_store::model::limits::{CHANGES_MAX, LEASE_KEYS_MAX, LEVEL_SCALE, REQUEST_BYTES_MAX, STORE_BYTES_MAX};
use mgmt_store::model::outcome::{Large, Quota};
use mgmt_store::model::range::KeyRange;
use mgmt_store::model::record::FeatureLevels;
use mgmt_store::state::range_reads::unchanged_until;
use mgmt_store::{
    CommandBody, CommandEffect, CommandError, CommandOutcome, HistoryCompacted, Keyspace, LeaseId, Revision,
    StoreHandle, StoreMachine, ValueBytes,
};
use mgmt_testkit::random::{Random, first_seed};

use crate::support::{self, admin, command, key, prefix, value};

fn put(machine: &mut StoreMachine, index: u64) {
    let body = CommandBody::Put { key: key("k/a"), value: value("1"), lease: None };
    machine.apply(index, &command(admin(), 0, body).encode()).unwrap();
}

fn revisions(shared: &StoreHandle, after: u64) -> Result<Vec<u64>, HistoryCompacted> {
    let events = shared.events(Revision(after), usize::MAX)?;
    Ok(events.items.iter().map(|event| event.revision.0).collect())
}

#[test]
fn readers_are_notified_of_applied_batches() {
    let mut machine = StoreMachine::new();
    let shared = machine.shared();
    let mut context = Context::from_waker(Waker::noop());
    let mut early = pin!(shared.changed_since(Revision(0)));
    let mut late = pin!(shared.changed_since(Revision(3)));
    assert!(early.as_mut().poll(&mut context).is_pending() && late.as_mut().poll(&mut context).is_pending());
    put(&mut machine, 2);
    assert!(early.as_mut().poll(&mut context).is_pending(), "applied, but not settled");
    assert_eq!(revisions(&shared, 0).unwrap(), [] as [u64; 0]);
    machine.batch_applied(3);
    assert_eq!(early.poll(&mut context), Poll::Ready(Revision(3)));
    assert!(late.as_mut().poll(&mut context).is_pending());
    assert_eq!(shared.events(Revision(0), 9).unwrap().through, Revision(3), "also for entries without a command");
    assert_eq!(revisions(&shared, 0).unwrap(), [2]);
    put(&mut machine, 4);
    machine.batch_applied(4);
    assert_eq!(late.poll(&mut context), Poll::Ready(Revision(4)));
    assert_eq!(pin!(shared.changed_since(Revision(1))).poll(&mut context), Poll::Ready(Revision(4)), "long past");
}

#[test]
fn attached_hosts_are_not_woken_when_an_agent_comes_or_goes() {
    let (mut machine, web1) = (StoreMachine::new(), support::host("web1"));
    let agent = mgmt_store::Origin { host: web1.clone(), role: mgmt_store::PeerRole::Agent, ..admin() };
    let waiting = |machine: &StoreMachine, origin: &mgmt_store::Origin| {
        let may_wait = |body: &CommandBody| machine.may_wait(&command(origin.clone(), 0, body.clone()).encode());
        Vec::from_iter(support::bodies().into_iter().filter(|(_, body)| may_wait(body)).map(|(name, _)| name))
            .join(", ")
    };
    let of_all = "session open, session close, peer join, peer absent";
    assert_eq!(waiting(&machine, &admin()), of_all);
    assert_eq!(waiting(&machine, &agent), format!("peer update, peer remove, {of_all}"));
    let admit =
        CommandBody::PeerAdmit { host: web1, peer: support::peer(1, mgmt_store::PeerRole::Admin), replace: false };
    machine.apply(1, &command(admin(), 0, admit).encode()).unwrap();
    assert!(!waiting(&machine, &admin()).contains("peer join"), "it takes the place of a member");
}

#[test]
fn the_replica_stops_at_an_unsupported_feature_level() {
    let raise = command(admin(), 0, CommandBody::FeatureLevel { level: 2 }).encode();
    let old = FeatureLevels { min: 0, max: 1 };
    let mut machine = StoreMachine::restart(Arc::default(), old);
    put(&mut machine, 1);
    machine.batch_applied(1);
    let error = machine.apply(2, &raise).unwrap_err();
    assert_eq!(error.why, "the mesh uses feature level 2, but this mgmt supports 0 to 1");
    let shared = machine.shared();
    assert_eq!((shared.unsupported_level(), shared.revision()), (Some(2), Revision(1)));
    assert_eq!(revisions(&shared, 0).unwrap(), [1], "readers do not see the event");
    // The same with a snapshot: the old state stays.
    let mut newer = StoreMachine::new();
    newer.apply(1, &raise).unwrap();
    let mut frozen = newer.freeze();
    let chunks: Vec<Bytes> = std::iter::from_fn(|| frozen.next_chunk()).collect();
    let mut machine = StoreMachine::restart(Arc::default(), old);
    put(&mut machine, 1);
    let error = machine.restore(9, &mut chunks.iter().cloned().map(Ok)).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::Unsupported, "it is not reported as damaged");
    let shared = machine.shared();
    assert_eq!(shared.unsupported_level(), Some(2));
    assert!(shared.read(|store| store.get("k/a").is_some()));
    // A newer program in its place continues.
    let mut machine = StoreMachine::restart(shared, FeatureLevels { min: 1, max: 2 });
    machine.restore(9, &mut chunks.into_iter().map(Ok)).unwrap();
    assert_eq!((machine.shared().unsupported_level(), machine.shared().read(Keyspace::feature_level)), (None, 2));
}

#[test]
fn a_snapshot_replaces_the_whole_state_or_nothing() {
    let (mut machine, mut other) = (StoreMachine::new(), StoreMachine::new());
    (1..=9).for_each(|index| put(&mut machine, index));
    machine.batch_applied(9);
    let mut frozen = machine.freeze();
    let chunks: Vec<Bytes> = std::iter::from_fn(|| frozen.next_chunk()).collect();
    (1..=3).for_each(|index| put(&mut other, index));
    other.batch_applied(3);
    let shared: Arc<StoreHandle> = other.shared();
    let mut torn = vec![Ok(chunks[0].slice(..chunks[0].len() / 2)), Err(std::io::Error::other("torn"))].into_iter();
    assert!(other.restore(9, &mut torn).is_err());
    assert!(other.restore(8, &mut chunks.iter().cloned().map(Ok)).is_err(), "it contains a later revision");
    assert_eq!((shared.revision(), shared.read(|k| k.get("k/a").unwrap().version)), (Revision(3), 3));
    assert_eq!(revisions(&shared, 0).unwrap(), [1, 2, 3], "the old state is still there, with its history");
    // Log entries without a command may follow the last command.
    other.restore(10, &mut chunks.iter().cloned().map(Ok)).unwrap();
    assert_eq!((shared.revision(), shared.read(|k| k.get("k/a").unwrap().version)), (Revision(10), 9));
    assert_eq!(revisions(&shared, 3), Err(HistoryCompacted { oldest: Revision(11) }));
    put(&mut other, 11);
    other.batch_applied(11);
    assert_eq!(revisions(&shared, 10).unwrap(), [11]);
}

/// A state that commands are applied to without encoding them, so that large values are shared.
#[derive(Default)]
struct State(Keyspace, u64);

impl State {
    fn apply(&mut self, body: CommandBody) -> Result<CommandEffect, CommandError> {
        self.1 += 1;
        self.0.apply(Revision(self.1), command(admin(), 0, body), &mut Vec::new()).result
    }

    fn put(&mut self, name: &str, value: &ValueBytes, lease: Option<LeaseId>) -> Result<CommandEffect, CommandError> {
        self.apply(CommandBody::Put { key: key(name), value: value.clone(), lease })
    }
}

#[test]
fn a_full_store_accepts_only_deletions() {
    let (mut state, large) = (State::default(), ValueBytes::from(vec![0; 256 << 10]));
    let mut filled = 0;
    while state.put(&format!("k/{filled}"), &large, None).is_ok() {
        filled += 1;
    }
    assert!(state.0.bytes() <= STORE_BYTES_MAX && state.0.bytes() > STORE_BYTES_MAX - (257 << 10), "{filled} keys");
    assert!(state.0.fills("a").all(|fill| fill.is_filling() && fill.is_full));
    assert_eq!(state.put("k/more", &large, None), Err(CommandError::NoSpace));
    assert_eq!(state.put("k/0", &large, None), Ok(CommandEffect::Put { version: 2 }), "as large as before");
    assert_eq!(state.put("k/0", &value("1"), None), Ok(CommandEffect::Put { version: 3 }));
    assert_eq!(state.put("k/more", &ValueBytes::from(vec![0; 255 << 10]), None), Ok(CommandEffect::Put { version: 1 }));
    assert_eq!(state.put("k/0", &large, None), Err(CommandError::NoSpace));
    assert!(state.apply(CommandBody::Delete { key: key("k/1") }).is_ok());
    assert!(state.put("k/0", &large, None).is_ok());
    // Commands that the mesh needs to continue are not refused.
    while state.put(&format!("k/small/{}", state.1), &value(""), None).is_ok() {}
    assert_eq!(state.apply(CommandBody::IdealSize { masters: 3 }), Ok(CommandEffect::Applied));
    let admit = CommandBody::PeerAdmit {
        host: admin().host,
        peer: support::peer(1, mgmt_store::PeerRole::Admin),
        replace: false,
    };
    assert_eq!(state.apply(admit), Ok(CommandEffect::Applied));
    assert!(state.0.is_consistent());
}

#[test]
fn the_changes_of_one_command_are_limited() {
    let mut state = State::default();
    let leases: Vec<LeaseId> = (0..5)
        .map(|_| {
            assert!(state.apply(CommandBody::LeaseGrant { ttl_s: 9 }).is_ok());
            LeaseId(state.1)
        })
        .collect();
    for (at, lease) in leases.iter().enumerate() {
        for n in 0..LEASE_KEYS_MAX {
            state.put(&format!("k/{at}/{n}"), &value(""), Some(*lease)).unwrap();
        }
        let full = Err(CommandError::QuotaExceeded(Quota::LeaseKeys));
        assert_eq!(state.put(&format!("k/{at}/more"), &value(""), Some(*lease)), full);
    }
    let all = CommandBody::DeletePrefix { prefix: Prefix::parse("k/").unwrap() };
    assert_eq!(state.apply(all), Err(CommandError::TooLarge(Large::Changes)));
    let through = u32::try_from(CHANGES_MAX / LEASE_KEYS_MAX).unwrap();
    assert_eq!(
        state.apply(CommandBody::LeaseExpire { leases: leases.clone() }),
        Ok(CommandEffect::Expired { through })
    );
    assert_eq!(state.0.len(), LEASE_KEYS_MAX);
    assert_eq!(state.apply(CommandBody::LeaseExpire { leases }), Ok(CommandEffect::Expired { through: 5 }));
    assert_eq!(state.0.len(), 0);
    assert!(state.0.is_consistent());
}

#[test]
fn a_command_above_the_size_limit_is_refused() {
    let op = |at: u8| mgmt_store::command::TxnOp::Put {
        key: key(&format!("k/{at}")),
        value: vec![0; 256 << 10].into(),
        lease: None,
    };
    let txn = mgmt_store::command::Txn { then: (0..9).map(op).collect(), ..Default::default() };
    let bytes = StoreRequest::unnumbered(CommandBody::Txn(txn)).encode();
    assert!(bytes.len() > REQUEST_BYTES_MAX);
    assert_eq!(Command::attest(&bytes, &admin(), 0), Err(CommandError::TooLarge(Large::Command)));
    let mut machine = StoreMachine::new();
    let delete = CommandBody::DeletePrefix { prefix: prefix("k/") };
    let outcome = machine.apply(1, &command(admin(), 0, delete).encode()).unwrap();
    assert_eq!(CommandOutcome::decode(&outcome).unwrap().result, Ok(CommandEffect::Deleted { count: 0 }));
}

#[test]
fn a_range_is_called_unchanged_exactly_if_no_change_of_it_is_lost() {
    let (mut random, mut counts) = (Random::new(first_seed()), [0, 0]);
    let names = ["a/1", "a/2", "b/1", "b/2", "c"];
    for _ in 0..40 {
        let (mut machine, mut changes) = (StoreMachine::with_history(6, usize::MAX), Vec::new());
        machine.apply(1, &command(admin(), 0, CommandBody::FeatureLevel { level: LEVEL_SCALE }).encode()).unwrap();
        for index in 2..40 {
            let name = if random.chance(70) { "c" } else { random.pick(&names) };
            let (key, lease) = (key(&format!("k/{name}")), None);
            let deletes = machine.shared().read(|keyspace| keyspace.get(&key).is_some()) && random.chance(40);
            let body =
                if deletes { CommandBody::Delete { key } } else { CommandBody::Put { key, value: value("1"), lease } };
            machine.apply(index, &command(admin(), 0, body).encode()).unwrap();
            machine.batch_applied(index);
            changes.push((index, name));
            if random.chance(10) {
                let mut frozen = machine.freeze();
                machine = StoreMachine::with_history(6, usize::MAX);
                machine.restore(index, &mut std::iter::from_fn(|| frozen.next_chunk().map(Ok))).unwrap();
                machine.batch_applied(index);
            }
            let (shared, after, watched) = (machine.shared(), random.range(1..index), random.pick(&["a/", "b/1"]));
            let Err(HistoryCompacted { oldest }) = revisions(&shared, after) else { continue };
            let range =
                if watched == "a/" { KeyRange::with_prefix(watched) } else { KeyRange::single(watched.as_bytes()) };
            let next = changes.iter().find(|(at, name)| *at > after && name.starts_with(watched));
            let until = Revision(next.map_or(index, |(at, _)| at - 1));
            let expected = (until.next() >= oldest).then_some(until);
            assert_eq!(unchanged_until(&shared, &range, Revision(after)), expected, "{watched}, {after}: {changes:?}");
            counts[usize::from(expected.is_some())] += 1;
        }
    }
    assert!(counts.iter().all(|count| *count > 50), "{counts:?}");
}
