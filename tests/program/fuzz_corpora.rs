//! Replays the fuzz corpora on stable Rust. Each corpus file and each seed goes through its target unchanged,
//! truncated, and with changed bytes. Another test limits the memory that decoders allocate for wrong lengths.
//!
//! With `UPDATE_EXPECT=1` the seeds are written into the corpora, as first inputs for libFuzzer.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use mgmt_testkit::is_slow_run;
use mgmt_testkit::random::Random;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[path = "../fuzz/seeds.rs"]
mod seeds;
#[path = "../fuzz/targets.rs"]
#[allow(dead_code, unreachable_pub, reason = "libFuzzer uses the rest")]
mod targets;

use targets::{TARGETS, Target};

/// Corpora without a target here, and the tests that replay them.
const REPLAYED_ELSEWHERE: [(&str, &str); 1] = [("graph", "src/graph/assemble/tests/hostile.rs")];
/// The largest size of all corpora together. Every clone of the repository contains them.
const CORPUS_BYTES_MAX: u64 = 300 << 10;
/// Mutations of one input, and of an input that is longer than 1 KiB. `MGMT_SLOW=1` multiplies both.
const MUTATIONS: usize = 30;
const MUTATIONS_OF_LONG: usize = 10;
const SLOW_FACTOR: usize = 4;
/// Bytes that decoding may allocate for each byte of input, and in addition to that.
const MEMORY_FACTOR: u64 = 8;
const MEMORY_BYTES: u64 = 64 << 10;
/// The most input for one child process.
const MEMORY_INPUTS_BYTES_MAX: usize = 1 << 20;
/// The unit of `/proc/self/statm` on the supported machines.
const PAGE_BYTES: u64 = 4096;
/// The environment variable that tells a child process its target, or [`GREEDY_TARGET`].
const CHILD_TARGET_VARIABLE: &str = "MGMT_FUZZ_CHILD";
/// A child that allocates too much. It must fail, or the measurement proves nothing.
const GREEDY_TARGET: &str = "greed";

fn corpus_root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus")
}

fn target(name: &str) -> Target {
    *TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| panic!("there is no target {name}"))
}

/// The files of a corpus, in the order of their names.
fn corpus(target: &str) -> Vec<(String, Vec<u8>)> {
    let folder = corpus_root().join(target);
    let entries = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{target} has no corpus: {error}"));
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files.into_iter().map(|path| (path.display().to_string(), fs::read(path).unwrap())).collect()
}

/// Returns the bytes truncated, or with a few changes.
fn mutate(random: &mut Random, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if bytes.is_empty() || random.below(4) == 0 {
        bytes.truncate(random.below(bytes.len().max(1)));
        return bytes;
    }
    for _ in 0..=random.below(3) {
        let at = random.below(bytes.len());
        match random.below(3) {
            0 => bytes[at] ^= 1 << random.below(8),
            1 => {
                let extreme = [0_u64, 1, 1 << 20, 1 << 32, 1 << 63, u64::MAX][random.below(6)].to_le_bytes();
                let length = [1, 4, 8][random.below(3)].min(bytes.len() - at);
                bytes[at..at + length].copy_from_slice(&extreme[..length]);
            }
            _ => {
                let (from, length) = (random.below(bytes.len()), random.below(40));
                let piece = bytes[from..(from + length).min(bytes.len())].to_vec();
                bytes.splice(at..at, piece);
            }
        }
    }
    bytes
}

/// Runs a target. If it panics, the message has the input in hexadecimal, ready to become a corpus file.
fn check(target: &Target, from: &str, bytes: &[u8]) {
    if std::panic::catch_unwind(|| (target.check)(bytes)).is_err() {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        panic!("{} fails on a mutation of {from}: {hex}", target.name);
    }
}

#[test]
fn every_target_has_a_corpus_and_every_corpus_a_target() {
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        for (target, name, bytes) in seeds::seeds().into_iter().filter(|(_, name, _)| !is_repeated_wrong_length(name)) {
            fs::create_dir_all(corpus_root().join(target)).unwrap();
            fs::write(corpus_root().join(target).join(name), bytes).unwrap();
        }
    }
    let folders: BTreeSet<_> =
        fs::read_dir(corpus_root()).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    let names = TARGETS.iter().map(|target| target.name).chain(REPLAYED_ELSEWHERE.map(|(name, _)| name));
    assert_eq!(folders, names.map(str::to_owned).collect());
    let mut bytes = 0;
    for folder in &folders {
        let files = corpus(folder);
        assert!(files.len() >= 3, "the corpus of {folder} has fewer than 3 files");
        bytes += files.iter().map(|(_, file)| file.len() as u64).sum::<u64>();
    }
    assert!(bytes <= CORPUS_BYTES_MAX, "all corpora together have {bytes} bytes: minimise them");
}

/// Whether a seed differs from another one only by its wrong length. The corpus needs one length of each.
fn is_repeated_wrong_length(name: &str) -> bool {
    ["-80000000", "-ffffffff", "-10000000000", "-8000000000000000", "-ffffffffffffffff"]
        .iter()
        .any(|end| name.ends_with(end))
}

#[test]
#[ignore = "slow: .ci/run"]
fn corpora_and_their_mutations_pass_all_targets() {
    let mut inputs: Vec<(Target, String, Vec<u8>)> = Vec::new();
    for target in TARGETS {
        inputs.extend(corpus(target.name).into_iter().map(|(name, bytes)| (*target, name, bytes)));
    }
    inputs.extend(seeds::seeds().into_iter().map(|(name, seed, bytes)| (target(name), seed, bytes)));
    let factor = if is_slow_run() { SLOW_FACTOR } else { 1 };
    let mut cases = 0;
    for (nth, (target, from, bytes)) in inputs.iter().enumerate() {
        check(target, from, bytes);
        let mut random = Random::new(nth as u64);
        let mutations = factor * if bytes.len() > 1024 { MUTATIONS_OF_LONG } else { MUTATIONS };
        for _ in 0..mutations {
            let spoilt = mutate(&mut random, bytes);
            check(target, from, &spoilt);
        }
        cases += 1 + mutations;
    }
    assert!(cases > factor * 2_500, "only {cases} cases");
}

/// The size of this process's address space, in bytes.
fn address_space() -> u64 {
    let statm = fs::read_to_string("/proc/self/statm").unwrap();
    let pages: u64 = statm.split(' ').next().unwrap().parse().unwrap();
    pages * PAGE_BYTES
}

/// Runs `read` with at most this much additional memory. The process aborts if it needs more.
fn with_memory_limit(bytes: u64, read: impl FnOnce()) {
    let before = getrlimit(Resource::As);
    let most = address_space() + bytes.next_multiple_of(PAGE_BYTES) + PAGE_BYTES;
    setrlimit(Resource::As, Rlimit { current: Some(most), ..before }).unwrap();
    read();
    setrlimit(Resource::As, before).unwrap();
}

/// The child process: decodes each input with the memory that its length allows. One buffer holds all inputs, so that
/// no freed memory is available for decoding.
fn read_all(name: &str) {
    let (target, mut all) = (target(name), Vec::with_capacity(MEMORY_INPUTS_BYTES_MAX));
    io::stdin().read_to_end(&mut all).unwrap();
    let mut rest = &all[..];
    while let Some((length, after)) = rest.split_first_chunk() {
        let (bytes, after) = after.split_at(u32::from_le_bytes(*length) as usize);
        rest = after;
        // A failed allocation aborts the process. This line then tells the parent which input caused it.
        io::stderr()
            .write_all(format!("{} bytes: {:x?}\n", bytes.len(), &bytes[..bytes.len().min(48)]).as_bytes())
            .unwrap();
        with_memory_limit(MEMORY_BYTES + MEMORY_FACTOR * bytes.len() as u64, (target.read)(bytes));
    }
}

/// Runs a child on these inputs. The error is its output, which ends with the input that failed.
fn decode_in_child(name: &str, inputs: &[Vec<u8>]) -> Result<(), String> {
    let mut child = Command::new(std::env::current_exe().unwrap());
    let test = "fuzz_corpora::decoding_allocates_in_proportion_to_the_input";
    child.args(["--exact", test, "--test-threads=1", "--nocapture"]);
    for (key, value) in [("ARENA_MAX", "1"), ("MMAP_THRESHOLD_", "16384"), ("TRIM_THRESHOLD_", "0"), ("TOP_PAD_", "0")]
    {
        child.env(format!("MALLOC_{key}"), value);
    }
    let pipes =
        child.env(CHILD_TARGET_VARIABLE, name).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = pipes.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let frames =
        inputs.iter().flat_map(|bytes| [&u32::try_from(bytes.len()).unwrap().to_le_bytes(), bytes.as_slice()].concat());
    let all: Vec<u8> = frames.collect();
    assert!(all.len() < MEMORY_INPUTS_BYTES_MAX);
    // Writing fails if the child has ended already. Its exit status is checked below.
    drop(stdin.write_all(&all));
    drop(stdin);
    let output = child.wait_with_output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy_owned(output.stderr)) }
}

/// A limit on the address space covers all allocated memory, touched or not. Each child has its own limit. Its
/// allocator returns freed memory at once, so that decoding cannot reuse it.
#[test]
fn decoding_allocates_in_proportion_to_the_input() {
    match std::env::var(CHILD_TARGET_VARIABLE) {
        Ok(name) if name == GREEDY_TARGET => {
            with_memory_limit(MEMORY_BYTES, || drop(std::hint::black_box(vec![0_u8; 128 << 10])));
        }
        Ok(name) => read_all(&name),
        Err(_) => decode_in_children(),
    }
}

fn decode_in_children() {
    assert!(decode_in_child(GREEDY_TARGET, &[]).is_err(), "the memory limit has no effect on this machine");
    let mut inputs: BTreeMap<&str, Vec<Vec<u8>>> = BTreeMap::new();
    for (name, _, bytes) in seeds::wrong_lengths().into_iter().chain(seeds::dense_inputs()) {
        inputs.entry(name).or_default().push(bytes);
    }
    assert!(inputs.len() >= 9, "only {:?}", inputs.keys());
    for (name, inputs) in inputs {
        if let Err(last) = decode_in_child(name, &inputs) {
            panic!("{name} takes too much memory: {last}");
        }
    }
}
