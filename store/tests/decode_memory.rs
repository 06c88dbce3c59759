//! Decoding allocates at most 64 KiB, and eight bytes for each byte of the input, whatever lengths the input claims.
//! The parts of a transaction on ranges, or of its answer, may take [`RANGE_PARTS_BYTES`] instead of the 64 KiB.

#![allow(clippy::unwrap_used, reason = "a test")]

#[path = "store/support.rs"]
mod support;

use mgmt_store::command::range_txn::{RangeOp, RangeTxn};
use mgmt_store::command::{Command, ExportChange, StoreRequest, Txn, TxnOp};
use mgmt_store::model::limits::{LEASES_EXPIRED_MAX, STAGED_MAX, TXN_OPS_MAX};
use mgmt_store::model::range::{KeyRange, OpAnswer, TxnAnswer};
use mgmt_store::state::snapshot;
use mgmt_store::{CommandBody, CommandEffect, CommandOutcome, LeaseId, Revision};
use mgmt_testkit::random::first_seed;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use support::{admin, bodies, key};

/// A part may have a few bytes only, but their number is limited.
const RANGE_PARTS_BYTES: u64 = 192 << 10;

/// The largest amount of memory that was allocated at one time.
fn bytes_allocated(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).bytes_max
}

fn check(bytes: &[u8]) {
    check_with(64 << 10, bytes);
}

fn check_with(fixed_bytes: u64, bytes: &[u8]) {
    let allowed = fixed_bytes + 8 * bytes.len() as u64;
    let allocated = [
        bytes_allocated(|| drop(StoreRequest::decode(bytes))),
        bytes_allocated(|| drop(Command::decode(bytes))),
        bytes_allocated(|| drop(CommandOutcome::decode(bytes))),
        bytes_allocated(|| drop(snapshot::restore(&mut std::iter::once(Ok(bytes.to_vec().into()))))),
    ];
    assert!(allocated.iter().all(|allocated| *allocated <= allowed), "{allocated:?} for {} bytes", bytes.len());
}

/// Corrects the checksum of a frame.
fn correct_all_checksums(mut bytes: Vec<u8>) -> Vec<u8> {
    let length = u32::try_from(bytes.len() - 10).unwrap();
    bytes[2..6].copy_from_slice(&length.to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..6]), &bytes[10..]);
    bytes[6..10].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Every eight bytes of every command in turn claim to be a length.
#[test]
fn a_claimed_length_allocates_no_memory() {
    for (name, body) in bodies() {
        let bytes = StoreRequest::unnumbered(body).encode();
        for at in 10..bytes.len().saturating_sub(8) {
            for claimed in [1 << 9, 1 << 20, 1 << 40, u64::MAX] {
                let mut damaged = bytes.to_vec();
                damaged[at..at + 8].copy_from_slice(&u64::to_le_bytes(claimed));
                check(&correct_all_checksums(damaged));
            }
        }
        assert!(StoreRequest::decode(&bytes).is_ok(), "{name}");
    }
}

/// The largest number of items in the fewest bytes.
#[test]
fn many_small_items_allocate_little() {
    let delete = || TxnOp::Delete { key: key("k/a") };
    let then: Vec<TxnOp> = (0..TXN_OPS_MAX).map(|_| delete()).collect();
    let change = |_| ExportChange { kind: "".into(), name: "".into(), value: None };
    let worst = [
        CommandBody::Txn(Txn { compare: Vec::new(), otherwise: then.clone(), then }),
        CommandBody::LeaseExpire { leases: vec![LeaseId(1); LEASES_EXPIRED_MAX] },
        CommandBody::ExportStage { generation: 1, changes: (0..STAGED_MAX).map(change).collect() },
    ];
    for body in worst {
        let request = StoreRequest::unnumbered(body);
        check(&request.encode());
        check(&support::command(admin(), 1, request.body).encode());
    }
}

#[test]
fn many_small_ranges_allocate_little() {
    let delete = RangeOp::Delete { range: KeyRange { start: [].into(), end: None }, wants_previous: false };
    let txn = RangeTxn { then: vec![delete; TXN_OPS_MAX], ..RangeTxn::default() };
    check_with(RANGE_PARTS_BYTES, &StoreRequest::unnumbered(CommandBody::RangeTxn(txn)).encode());
}

#[test]
fn many_small_answers_allocate_little() {
    let answer = TxnAnswer { held: true, answers: vec![OpAnswer::Put(None); TXN_OPS_MAX] };
    let outcome = CommandOutcome { revision: Revision(1), result: Ok(CommandEffect::RangeTxn(answer.into())) };
    check_with(RANGE_PARTS_BYTES, &outcome.encode());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_allocate_little(bytes in prop::collection::vec(any::<u8>(), 0..4_000), kind in 1u8..40) {
        let mut bytes = bytes;
        check(&bytes);
        bytes.splice(0..0, [kind, 1, 0, 0, 0, 0, 0, 0, 0, 0]);
        check(&correct_all_checksums(bytes));
    }
}
