//! The state of the store, compared with a simple model and with a second replica. After any commands, replicas agree,
//! a snapshot is complete, and the events report every change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mgmt_consensus::machine::FrozenState;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_store::command::{Compare, DecodeError, StoreRequest, Test, Txn, TxnOp};
use mgmt_store::model::key::Space;
use mgmt_store::model::outcome::{Clash, Denied, Missing};
use mgmt_store::state::snapshot::{FrozenStore, restore};
use mgmt_store::{
    Command, CommandBody, CommandEffect, CommandError, CommandOutcome, IdempotencyKey, Key, KeyChange, KeyEntry,
    KeyEvent, Keyspace, LeaseId, Revision,
};
use mgmt_testkit::random::first_seed;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::support::{self, Dice, admin, bodies, command, key, value};

/// A simple model of the state. Its registry is empty, and every sender is an admin.
#[derive(Default)]
struct Model {
    keys: BTreeMap<Key, KeyEntry>,
    leases: BTreeSet<LeaseId>,
    locks: BTreeMap<Key, Lock>,
}

#[derive(Clone)]
struct Lock {
    count: u32,
    /// The holders come first, with their fencing tokens.
    queue: Vec<(LeaseId, u64)>,
}

impl Model {
    fn ops(&mut self, revision: Revision, ops: &[TxnOp]) -> Result<u32, CommandError> {
        for op in ops {
            let space = match op {
                TxnOp::Put { key, .. } | TxnOp::Delete { key } => key.space(),
                TxnOp::DeletePrefix { prefix } => Space::of(prefix.as_str()).unwrap(),
            };
            if !matches!(space, Space::Keys | Space::Maps) {
                return Err(CommandError::NotAllowed(Denied::Space));
            }
            if let TxnOp::Put { lease: Some(lease), .. } = op
                && !self.leases.contains(lease)
            {
                return Err(CommandError::NotFound(Missing::Lease));
            }
        }
        let mut deleted = 0;
        for op in ops {
            let before = self.keys.len();
            match op {
                TxnOp::Put { key, value, lease } => {
                    let old = self.keys.get(key);
                    let (create, version) = old.map_or((revision, 1), |old| (old.create_revision, old.version + 1));
                    let entry = KeyEntry {
                        value: value.clone(),
                        create_revision: create,
                        mod_revision: revision,
                        version,
                        lease: *lease,
                    };
                    self.keys.insert(key.clone(), entry);
                    continue;
                }
                TxnOp::Delete { key } => _ = self.keys.remove(key),
                TxnOp::DeletePrefix { prefix } => self.keys.retain(|key, _| !key.as_str().starts_with(prefix.as_str())),
            }
            deleted += u32::try_from(before - self.keys.len()).unwrap();
        }
        Ok(deleted)
    }

    fn holds(&self, locks: &BTreeMap<Key, Lock>, compare: &Compare) -> bool {
        let (key, test) = match compare {
            Compare::Empty(prefix) => {
                let mut all = self.keys.keys().chain(locks.keys());
                return !all.any(|key| key.as_str().starts_with(prefix.as_str()));
            }
            Compare::Key(key, test) => (key, test),
        };
        // The value of a lock is a record, which the model does not have.
        let entry = self.keys.get(key);
        let numbers = entry
            .map_or((0, 0, 0, 0), |e| (e.version, e.mod_revision.0, e.create_revision.0, e.lease.map_or(0, |l| l.0)));
        match test {
            Test::Value(is, value) => (entry.map(|entry| &entry.value) == Some(value)) == *is,
            Test::Version(relation, number) => relation.holds(numbers.0, *number),
            Test::Modify(relation, revision) => relation.holds(numbers.1, revision.0),
            Test::Create(relation, revision) => relation.holds(numbers.2, revision.0),
            Test::Lease(relation, number) => relation.holds(numbers.3, *number),
            Test::Present(is) => entry.is_some() == *is,
        }
    }

    fn end_lease(&mut self, revision: Revision, lease: LeaseId) {
        if self.leases.remove(&lease) {
            self.keys.retain(|_, entry| entry.lease != Some(lease));
            let locks: Vec<Key> = self.locks.keys().cloned().collect();
            locks.iter().for_each(|lock| self.remove_claim(revision, lock, lease));
        }
    }

    fn remove_claim(&mut self, revision: Revision, key: &Key, lease: LeaseId) {
        let lock = self.locks.get_mut(key).unwrap();
        let held = |queue: &[(LeaseId, u64)]| queue.iter().filter(|(_, fence)| *fence > 0).count();
        lock.queue.retain(|(claim, _)| *claim != lease);
        while held(&lock.queue) < lock.count as usize
            && let Some((_, fence)) = lock.queue.iter_mut().find(|(_, fence)| *fence == 0)
        {
            *fence = revision.0;
        }
        self.locks.retain(|_, lock| !lock.queue.is_empty());
    }

    fn acquire(
        &mut self,
        revision: Revision,
        key: &Key,
        lease: LeaseId,
        count: u32,
        wait: bool,
    ) -> Result<CommandEffect, CommandError> {
        if key.space() != Space::Locks || count == 0 {
            return Err(CommandError::Malformed);
        }
        if !self.leases.contains(&lease) {
            return Err(CommandError::NotFound(Missing::Lease));
        }
        let lock = self.locks.get(key).cloned().unwrap_or(Lock { count, queue: Vec::new() });
        if lock.count != count {
            return Err(CommandError::Conflict(Clash::LockCount));
        }
        let holders = lock.queue.iter().filter(|(_, fence)| *fence > 0).count();
        if let Some(at) = lock.queue.iter().position(|(claim, _)| *claim == lease) {
            let fence = Revision(lock.queue[at].1);
            let before = u32::try_from(at.saturating_sub(holders)).unwrap();
            return Ok(if at < holders { CommandEffect::Held { fence } } else { CommandEffect::Waiting { before } });
        }
        if holders == lock.count as usize && !wait {
            return Err(CommandError::Conflict(Clash::Held));
        }
        let (before, lock) = (lock.queue.len(), self.locks.entry(key.clone()).or_insert(lock));
        lock.queue.push((lease, 0));
        if before < lock.count as usize {
            lock.queue[before].1 = revision.0;
            return Ok(CommandEffect::Held { fence: revision });
        }
        Ok(CommandEffect::Waiting { before: u32::try_from(before - lock.count as usize).unwrap() })
    }

    fn apply(&mut self, revision: Revision, body: &CommandBody) -> Result<CommandEffect, CommandError> {
        match body.clone() {
            CommandBody::Put { key, value, lease } => {
                self.ops(revision, &[TxnOp::Put { key: key.clone(), value, lease }])?;
                Ok(CommandEffect::Put { version: self.keys[&key].version })
            }
            CommandBody::Delete { key } => {
                Ok(CommandEffect::Deleted { count: self.ops(revision, &[TxnOp::Delete { key }])? })
            }
            CommandBody::DeletePrefix { prefix } => {
                Ok(CommandEffect::Deleted { count: self.ops(revision, &[TxnOp::DeletePrefix { prefix }])? })
            }
            CommandBody::Txn(Txn { compare, then, otherwise }) => {
                let held = compare.iter().all(|compare| self.holds(&self.locks, compare));
                let (run, other) = if held { (then, otherwise) } else { (otherwise, then) };
                // Permissions are also checked for the branch that does not apply; leases are not.
                let spaces = other.iter().map(|op| match op {
                    TxnOp::Put { key, .. } | TxnOp::Delete { key } => key.space(),
                    TxnOp::DeletePrefix { prefix } => Space::of(prefix.as_str()).unwrap(),
                });
                if spaces.into_iter().any(|space| !matches!(space, Space::Keys | Space::Maps)) {
                    return Err(CommandError::NotAllowed(Denied::Space));
                }
                Ok(CommandEffect::Txn { held, deleted: self.ops(revision, &run)? })
            }
            CommandBody::LeaseGrant { ttl_s } => {
                let lease = LeaseId(revision.0);
                self.leases.insert(lease);
                Ok(CommandEffect::Leased { lease, ttl_s: ttl_s.clamp(5, 86_400) })
            }
            CommandBody::LeaseRevoke { lease } if !self.leases.contains(&lease) => {
                Err(CommandError::NotFound(Missing::Lease))
            }
            CommandBody::LeaseRevoke { lease } => {
                self.end_lease(revision, lease);
                Ok(CommandEffect::Applied)
            }
            CommandBody::LeaseExpire { leases } => {
                leases.iter().for_each(|lease| self.end_lease(revision, *lease));
                Ok(CommandEffect::Expired { through: u32::try_from(leases.len()).unwrap() })
            }
            CommandBody::Acquire { lock, lease, count, wait } => self.acquire(revision, &lock, lease, count, wait),
            CommandBody::Release { lock, lease } => {
                let known = self.locks.get(&lock).is_some_and(|lock| lock.queue.iter().any(|(of, _)| *of == lease));
                if !known {
                    return Err(CommandError::NotFound(Missing::Lock));
                }
                self.remove_claim(revision, &lock, lease);
                Ok(CommandEffect::Applied)
            }
            other => panic!("the model does not support {other:?}"),
        }
    }
}

/// Applies events to a copy of the keys.
fn follow(copy: &mut BTreeMap<Key, KeyEntry>, events: &[KeyEvent]) {
    for event in events {
        match &event.change {
            KeyChange::Put(entry) => {
                assert_eq!(entry.mod_revision, event.revision);
                copy.insert(event.key.clone(), entry.clone());
            }
            KeyChange::Delete => assert!(copy.remove(&event.key).is_some(), "{} was there", event.key),
        }
    }
}

fn chunks(keyspace: &Keyspace) -> Vec<Bytes> {
    let mut frozen = FrozenStore::new(keyspace);
    std::iter::from_fn(|| frozen.next_chunk()).collect()
}

fn restore_state(chunks: Vec<Bytes>) -> std::io::Result<Keyspace> {
    restore(&mut chunks.into_iter().map(Ok))
}

fn same(keyspace: &Keyspace, copy: &BTreeMap<Key, KeyEntry>) {
    assert!(keyspace.prefix("").eq(copy.iter()), "the events lead to the same state");
}

fn dice(length: usize) -> impl Strategy<Value = Vec<u16>> {
    prop::collection::vec(any::<u16>(), 0..length)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::with_cases(256) })]

    #[test]
    fn the_state_equals_the_model(numbers in dice(600)) {
        let (mut dice, mut keyspace, mut model) = (Dice::new(numbers), Keyspace::default(), Model::default());
        let mut revision = 0;
        while dice.left() {
            revision += 1;
            let body = dice.client_command();
            let (mut events, at) = (Vec::new(), Revision(revision));
            // Comparisons can see the records of locks, which the model does not have.
            if let CommandBody::Txn(txn) = &body && txn.compare.iter().any(|c| matches!(c, Compare::Key(k, _) if k.space() == Space::Locks)) {
                continue;
            }
            let outcome = keyspace.apply(at, command(admin(), 0, body.clone()), &mut events);
            dice.record(&outcome);
            prop_assert_eq!(outcome.result, model.apply(at, &body), "{:?}", body);
            let without_locks = keyspace.prefix("").filter(|(key, _)| key.space() != Space::Locks);
            prop_assert!(without_locks.eq(model.keys.iter()));
            for (key, lock) in &model.locks {
                let record = keyspace.lock(key).unwrap();
                let claims = record.holders.iter().chain(&record.waiters).map(|claim| (claim.lease, claim.fence.0));
                prop_assert!(claims.eq(lock.queue.iter().copied()));
            }
            prop_assert_eq!(keyspace.prefix("l/").count(), model.locks.len());
            prop_assert!(keyspace.is_consistent());
        }
    }

    #[test]
    fn replicas_agree_after_any_commands(numbers in dice(4000)) {
        let mut dice = Dice::new(numbers);
        let (mut one, mut two, mut copy) = (Keyspace::default(), Keyspace::default(), BTreeMap::new());
        let (mut index, mut at_ms) = (0, 0);
        // Most cases begin with some hosts.
        let mut before = match dice.roll(5) {
            0 => Vec::new(),
            1 | 2 => support::first_commands(),
            _ => support::first_commands_with_ranges(),
        }.into_iter();
        while dice.left() {
            (index, at_ms) = (index + 1 + u64::from(dice.roll(2)), at_ms + u64::from(dice.roll(3000)) * u64::from(dice.roll(100)));
            let first_command = before.next();
            let origin = first_command.as_ref().map_or_else(|| dice.origin(), |(origin, _)| origin.clone());
            let manifest = one.manifest(&origin.host);
            dice.manifest = manifest.map_or((0, 0), |(revision, manifest)| (revision.0, manifest.generation));
            let request = match first_command {
                Some((_, body)) => StoreRequest::unnumbered(body),
                None => StoreRequest { idempotency_key: dice.idempotency_key(), body: dice.body() },
            };
            let bytes = Command { origin, at_ms, request }.encode();
            let (before, mut events, mut again) = (one.bytes(), Vec::new(), Vec::new());
            let outcome = one.apply_bytes(index, &bytes, &mut events).unwrap();
            prop_assert_eq!(&outcome, &two.apply_bytes(index, &bytes, &mut again).unwrap());
            prop_assert_eq!(&events, &again);
            let outcome = CommandOutcome::decode(&outcome).unwrap();
            dice.record(&outcome);
            if outcome.result.is_err() {
                prop_assert!(events.is_empty(), "a refused command changes nothing");
                prop_assert!(one.bytes() <= before);
            }
            follow(&mut copy, &events);
            if dice.roll(20) == 0 {
                // One of the two continues from a snapshot.
                let restored = restore_state(chunks(&two)).unwrap();
                prop_assert_eq!(restored.bytes(), two.bytes());
                two = restored;
            }
            prop_assert_eq!(one.digest(), two.digest());
        }
        same(&one, &copy);
        prop_assert!(one.is_consistent() && two.is_consistent());
        prop_assert_eq!(chunks(&one), chunks(&two));
    }

    #[test]
    fn random_bytes_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..300), index in 1u64..9) {
        let mut keyspace = Keyspace::default();
        let outcome = keyspace.apply_bytes(index, &bytes, &mut Vec::new()).unwrap();
        prop_assert_eq!(CommandOutcome::decode(&outcome).unwrap(), CommandOutcome { revision: Revision(index), result: Err(CommandError::Malformed) });
        prop_assert!(matches!(StoreRequest::decode(&bytes), Err(DecodeError::Refused(_))));
        prop_assert!(CommandOutcome::decode(&bytes).is_err());
        prop_assert!(restore_state(vec![bytes.into()]).is_err());
    }

    /// A frame with random changes and a correct checksum.
    #[test]
    fn changed_frames_do_no_harm(at in 0..bodies().len(), cut in any::<u16>(), bend in any::<(u16, u8)>()) {
        let (_, body) = &bodies()[at];
        let mut bytes = StoreRequest::unnumbered(body.clone()).encode().to_vec();
        let place = 10 + usize::from(bend.0) % (bytes.len() - 10);
        bytes[place] ^= bend.1;
        bytes.truncate(bytes.len() - usize::from(cut) % (bytes.len() - 10));
        let length = u32::try_from(bytes.len() - 10).unwrap();
        bytes[2..6].copy_from_slice(&length.to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..6]), &bytes[10..]);
        bytes[6..10].copy_from_slice(&checksum.to_le_bytes());
        if let Ok(request) = StoreRequest::decode(&bytes) {
            // It may still be a valid command, and then it can be applied.
            let mut keyspace = Keyspace::default();
            keyspace.apply(Revision(1), command(admin(), 0, CommandBody::FeatureLevel { level: request.body.level() }), &mut Vec::new());
            keyspace.apply(Revision(2), Command { origin: admin(), at_ms: 0, request }, &mut Vec::new());
        }
    }
}

/// A state with data in every table.
fn some_state() -> (Keyspace, u64) {
    let (mut keyspace, mut events) = (Keyspace::default(), Vec::new());
    let mut index = 0;
    let mut apply = |body| {
        index += 1;
        keyspace.apply(Revision(index), command(admin(), 1_000, body), &mut events);
    };
    apply(CommandBody::SessionOpen);
    apply(CommandBody::LeaseGrant { ttl_s: 9 });
    apply(CommandBody::Put { key: key("k/a"), value: value("1"), lease: Some(LeaseId(2)) });
    let stage = bodies().into_iter().find(|(name, _)| *name == "export stage").unwrap().1;
    apply(stage);
    for at in 0..3_000 {
        apply(CommandBody::Put { key: key(&format!("k/{at:06}")), value: vec![7; at % 700].into(), lease: None });
    }
    (keyspace, index)
}

#[test]
fn a_damaged_snapshot_is_refused() {
    let (keyspace, _) = some_state();
    let complete = chunks(&keyspace).concat();
    assert!(complete.len() > 4 * mgmt_consensus::limits::SNAPSHOT_CHUNK_BYTES_MAX, "{} bytes", complete.len());
    for piece in [1 << 9, 4_099, 1 << 20, complete.len()] {
        let pieces = complete.chunks(piece).map(Bytes::copy_from_slice).collect();
        assert_eq!(restore_state(pieces).unwrap().digest(), keyspace.digest(), "in pieces of {piece}");
    }
    let mut cuts = (0..complete.len()).step_by(9_973);
    assert!(cuts.all(|cut| restore_state(vec![Bytes::copy_from_slice(&complete[..cut])]).is_err()));
    for place in (0..complete.len()).step_by(19_937) {
        let mut damaged = complete.clone();
        damaged[place] ^= 0x10;
        assert!(restore_state(vec![damaged.into()]).is_err(), "byte {place}");
    }
    let twice = vec![Bytes::from(complete.clone()), Bytes::from(complete)];
    assert!(restore_state(twice).is_err());
}

#[test]
fn a_frozen_state_does_not_change() {
    let (mut keyspace, index) = some_state();
    let before = chunks(&keyspace);
    let mut frozen = FrozenStore::new(&keyspace);
    let mut written = vec![frozen.next_chunk().unwrap()];
    for at in 1..1_000 {
        let body = CommandBody::DeletePrefix { prefix: support::prefix(&format!("k/00{:02}", at % 40)) };
        keyspace.apply(Revision(index + at), command(admin(), 0, body), &mut Vec::new());
    }
    written.extend(std::iter::from_fn(|| frozen.next_chunk()));
    assert_eq!(written, before);
    assert_ne!(chunks(&keyspace), before);
}

#[test]
fn an_old_index_and_a_newer_version_stop_the_replica() {
    let mut keyspace = Keyspace::default();
    let bytes = command(admin(), 0, CommandBody::SessionOpen).encode();
    keyspace.apply_bytes(5, &bytes, &mut Vec::new()).unwrap();
    assert!(keyspace.apply_bytes(5, &bytes, &mut Vec::new()).is_err());
    let mut newer = bytes.to_vec();
    newer[1] += 1;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&newer[..6]), &newer[10..]);
    newer[6..10].copy_from_slice(&checksum.to_le_bytes());
    assert!(keyspace.apply_bytes(6, &newer, &mut Vec::new()).is_err());
    assert_eq!(keyspace.revision(), Revision(5));
}

/// Whether two replicas agree after the same commands. Shows what the tests above would find with a deliberate defect.
fn replicas_agree(snapshot: bool) -> bool {
    let (mut one, mut two) = (Keyspace::default(), Keyspace::default());
    let put = |sequence| {
        let body = CommandBody::Put { key: key("k/a"), value: value("1"), lease: None };
        Command {
            origin: admin(),
            at_ms: 1,
            request: StoreRequest { idempotency_key: Some(IdempotencyKey { session: 1, sequence }), body },
        }
    };
    let commands = [command(admin(), 0, CommandBody::SessionOpen), put(1), put(2), put(2)];
    for (at, command) in (1..).zip(commands) {
        one.apply(Revision(at), command.clone(), &mut Vec::new());
        two.apply(Revision(at), command, &mut Vec::new());
        if snapshot && at == 3 {
            let Ok(restored) = restore_state(chunks(&two)) else { return false };
            two = restored;
        }
    }
    one.digest() == two.digest() && one.get("k/a").unwrap().version == 2
}

#[test]
fn deliberate_defects_are_detected() {
    assert!(replicas_agree(false) && replicas_agree(true));
    for (defect, snapshot) in
        [(Mutant::ApplyReadsClock, false), (Mutant::RetryAppliedTwice, false), (Mutant::SnapshotMissesSpace, true)]
    {
        let _chosen = mutant::activate(Some(defect));
        assert!(!replicas_agree(snapshot), "{defect:?}");
    }
}
