//! Data of the store: requests, commands, outcomes, snapshots, keys, host names.

use bytes::Bytes;
use mgmt_consensus::identity::check_host_name;
use mgmt_consensus::machine::FrozenState;
use mgmt_consensus::wire::envelope::{checksum, continue_checksum};
use mgmt_consensus::{PeerId, StateMachine};
use mgmt_store::command::{DecodeError, Prefix};
use mgmt_store::model::host::pattern_matches;
use mgmt_store::model::limits::{KEY_BYTES_MAX, LEVEL_SCALE};
use mgmt_store::{
    Command, CommandBody, CommandOutcome, HostName, IdempotencyKey, Key, Keyspace, Origin, PeerRole, Space,
    StoreMachine, StoreRequest,
};

/// Bytes of a frame before its payload: kind, version, length, checksum.
const HEAD: usize = 10;

/// Corrects the length and the checksum of a frame.
pub fn correct_checksum(frame: &mut [u8]) {
    let Some(length) = frame.len().checked_sub(HEAD).and_then(|length| u32::try_from(length).ok()) else { return };
    frame[2..6].copy_from_slice(&length.to_le_bytes());
    let sum = continue_checksum(checksum(&frame[..6]), &frame[HEAD..]);
    frame[6..HEAD].copy_from_slice(&sum.to_le_bytes());
}

/// A frame unchanged, and with its length and checksum corrected.
fn original_and_sealed(bytes: &[u8]) -> [Vec<u8>; 2] {
    let mut sealed = bytes.to_vec();
    correct_checksum(&mut sealed);
    [bytes.to_vec(), sealed]
}

/// A command with corrected checksums, also of the request in it.
fn sealed_command(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut frame = bytes.to_vec();
    let host = usize::try_from(u64::from_le_bytes(frame.get(HEAD..HEAD + 8)?.try_into().ok()?)).ok()?;
    // After the host: peer, role, time, length of the request.
    let request = host.checked_add(HEAD + 8 + 16 + 1 + 8)?;
    let length = u64::try_from(frame.len().checked_sub(request)?.checked_sub(8)?).ok()?;
    frame[request..request + 8].copy_from_slice(&length.to_le_bytes());
    correct_checksum(&mut frame[request + 8..]);
    correct_checksum(&mut frame);
    Some(frame)
}

fn origin() -> Origin {
    Origin { host: HostName::parse("boss").expect("a name"), peer: PeerId(1), role: PeerRole::Admin }
}

/// A readable request survives encoding, and so does the command that a leader makes of it.
pub fn request(bytes: &[u8]) {
    for bytes in original_and_sealed(bytes) {
        let attested = Command::attest(&bytes, &origin(), 5);
        let Ok(request) = StoreRequest::decode(&bytes) else {
            assert!(attested.is_err(), "an unreadable request must not reach the log");
            continue;
        };
        assert_eq!(StoreRequest::decode(&request.encode()), Ok(request.clone()));
        let command = Command::decode(&attested.expect("it can be read")).expect("it was made by this program");
        assert_eq!(command, Command { origin: origin(), at_ms: 5, request });
        apply_in_session(command.request.body);
    }
}

/// Applies a command at the feature level of ranges. A snapshot must be able to hold its outcome.
fn apply_in_session(body: CommandBody) {
    let put = CommandBody::Put { key: Key::parse("k/a").expect("a key"), value: b"one".as_slice().into(), lease: None };
    let bodies = [CommandBody::SessionOpen, CommandBody::FeatureLevel { level: LEVEL_SCALE }, put, body];
    let mut machine = StoreMachine::new();
    for (index, body) in (1_u64..).zip(bodies) {
        let idempotency_key = (index > 1).then_some(IdempotencyKey { session: 1, sequence: index });
        let command = Command { origin: origin(), at_ms: 5, request: StoreRequest { idempotency_key, body } };
        machine.apply(index, &command.encode()).expect("this program knows its own commands");
    }
    assert!(machine.shared().read(Keyspace::is_consistent));
    assert!(restore_chunks(&snapshot_chunks(&machine)).is_some(), "a state can be restored from its own snapshot");
}

/// A readable command survives encoding. Applying any bytes succeeds, unless their version is unknown.
pub fn command(bytes: &[u8]) {
    let [plain, sealed] = original_and_sealed(bytes);
    for bytes in [Some(plain), Some(sealed), sealed_command(bytes)].into_iter().flatten() {
        let decoded = Command::decode(&bytes);
        if let Ok(command) = &decoded {
            assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(command));
        }
        let (mut keyspace, mut twin, mut events) = (Keyspace::default(), Keyspace::default(), Vec::new());
        let outcome = keyspace.apply_bytes(1, &bytes, &mut events);
        let same = twin.apply_bytes(1, &bytes, &mut Vec::new());
        assert_eq!(outcome.as_ref().ok(), same.as_ref().ok(), "replicas agree");
        assert_eq!(keyspace.digest(), twin.digest(), "replicas agree");
        assert_eq!(outcome.is_err(), matches!(decoded, Err(DecodeError::Unknown(_))), "only unknown versions fail");
        if let Ok(outcome) = outcome {
            let refused = CommandOutcome::decode(&outcome).expect("it was made by this program").result.is_err();
            assert!(!refused || events.is_empty(), "a rejected command changes nothing");
        }
    }
}

/// A readable outcome survives encoding.
pub fn outcome(bytes: &[u8]) {
    for bytes in original_and_sealed(bytes) {
        if let Ok(outcome) = CommandOutcome::decode(&bytes) {
            assert_eq!(CommandOutcome::decode(&outcome.encode()), Ok(outcome));
        }
    }
}

/// The snapshot of a state, in chunks.
pub fn snapshot_chunks(machine: &StoreMachine) -> Vec<Bytes> {
    let mut frozen = machine.freeze();
    std::iter::from_fn(|| frozen.next_chunk()).collect()
}

/// Restores a state from chunks, at the highest possible revision.
pub fn restore_chunks(chunks: &[Bytes]) -> Option<StoreMachine> {
    let mut machine = StoreMachine::new();
    machine.restore(u64::MAX, &mut chunks.iter().cloned().map(Ok)).ok()?;
    Some(machine)
}

/// The sections of a snapshot with corrected checksums. Their lengths stay, because they locate the next section.
fn sealed_sections(bytes: &[u8]) -> Vec<u8> {
    let mut all = bytes.to_vec();
    let mut rest = &mut all[..];
    while let Some(length) = rest.get(2..6).map(|word| u32::from_le_bytes(word.try_into().expect("four bytes"))) {
        let end = HEAD.saturating_add(length as usize).min(rest.len());
        let (frame, after) = rest.split_at_mut(end);
        correct_checksum(frame);
        rest = after;
    }
    all
}

/// A snapshot is either rejected, or gives a state that can be restored from its own snapshot. The size of the chunks
/// does not matter.
pub fn snapshot(bytes: &[u8]) {
    for bytes in [bytes.to_vec(), sealed_sections(bytes)] {
        let whole = Bytes::from(bytes);
        let size = 1 + usize::from(whole.first().copied().unwrap_or_default());
        let pieces: Vec<Bytes> = whole.chunks(size).map(Bytes::copy_from_slice).collect();
        let (at_once, in_pieces) = (restore_chunks(&[whole]), restore_chunks(&pieces));
        assert_eq!(at_once.is_some(), in_pieces.is_some(), "the size of the chunks does not matter");
        let (Some(machine), Some(other)) = (at_once, in_pieces) else { continue };
        let chunks = snapshot_chunks(&machine);
        assert_eq!(snapshot_chunks(&other), chunks, "the size of the chunks does not matter");
        let again = restore_chunks(&chunks).expect("a state can be restored from its own snapshot");
        let digest = |machine: &StoreMachine| machine.shared().read(|keyspace| (keyspace.digest(), keyspace.bytes()));
        assert_eq!(digest(&again), digest(&machine));
        assert_eq!(snapshot_chunks(&again), chunks);
    }
}

fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

/// A key has the space that its text names, and can be built again from its parts.
pub fn key(bytes: &[u8]) {
    let Some(text) = text(bytes) else { return };
    if let Some(prefix) = Prefix::parse(text) {
        assert!(prefix.as_str() == text && Space::of(text).is_some());
    }
    let Ok(key) = Key::parse(text) else { return };
    assert!(key.as_str() == text && text.len() <= KEY_BYTES_MAX && !text.chars().any(char::is_control));
    assert_eq!(Space::of(text), Some(key.space()));
    assert!(Prefix::parse(text).is_some(), "every key is a prefix");
    let host = key.host().map(|host| HostName::parse(host).expect("the host in a key is one"));
    assert!(host.as_ref().is_none_or(|host| Some(host.as_str()) == key.host()), "the host is in lower case");
    match (key.space(), key.export(), host) {
        (Space::Exports, Some((kind, name)), Some(host)) => {
            assert_eq!(Key::export_of(&host, kind, name), Ok(key.clone()));
        }
        (Space::Exports, None, Some(host)) => assert_eq!(Key::manifest_of(&host), key),
        (Space::Exports, _, None) => panic!("an export without a host"),
        (space, export, host) => assert!(export.is_none() && host.is_some() == (space == Space::Maps)),
    }
}

/// Whether a host matches a pattern, computed in the simplest way.
fn matches_simply(pattern: &[u8], host: &[u8]) -> bool {
    // `reached[n]` is true if the pattern up to here matches the first n bytes of the host.
    let mut reached = vec![false; host.len() + 1];
    reached[0] = true;
    for byte in pattern {
        if *byte == b'*' {
            let first = reached.iter().position(|is| *is).unwrap_or(reached.len());
            reached[first..].fill(true);
        } else {
            for at in (1..reached.len()).rev() {
                reached[at] = reached[at - 1] && host[at - 1] == *byte;
            }
            reached[0] = false;
        }
    }
    reached[host.len()]
}

/// The store and the consensus crate accept the same host names. Patterns match as the simple algorithm says.
pub fn host_name(bytes: &[u8]) {
    let Some(text) = text(bytes) else { return };
    let lowered = text.to_ascii_lowercase();
    assert_eq!(HostName::parse(text).is_ok(), check_host_name(&lowered).is_ok());
    if let Ok(host) = HostName::parse(text) {
        assert_eq!(host.as_str(), lowered);
    }
    if let Some((pattern, host)) = text.split_once('\n').filter(|_| text.len() < 4096) {
        assert_eq!(
            pattern_matches(pattern, host),
            matches_simply(pattern.as_bytes(), host.as_bytes()),
            "{pattern:?} {host:?}"
        );
    }
}

pub fn read_request(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(StoreRequest::decode(&bytes)))
}

pub fn read_command(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(Command::decode(&bytes)))
}

pub fn read_outcome(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(CommandOutcome::decode(&bytes)))
}

pub fn read_snapshot(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(restore_chunks(&[bytes])))
}

pub fn read_key(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(text(&bytes).map(Key::parse)))
}

pub fn read_host_name(bytes: &[u8]) -> Box<dyn FnOnce()> {
    let bytes = Bytes::copy_from_slice(bytes);
    Box::new(move || drop(text(&bytes).map(HostName::parse)))
}
