//! The trace of a run: one line for each event, and a hash of all lines. Two runs of a seed must have the same hash.
//! Otherwise something in the program depends on more than the seed.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use mgmt_consensus::testing::SimInstant;
use openraft::async_runtime::Instant as _;

use crate::checks::history::Nanos;

/// The last lines, which are printed with a failure.
const LINES_MAX: usize = 120;

/// The trace of one run. Clones share it.
#[derive(Clone)]
pub(crate) struct RunTrace(Arc<Mutex<Inner>>);

struct Inner {
    begun: SimInstant,
    hash: u64,
    events: u64,
    last: VecDeque<String>,
    /// Print each line at once.
    aloud: bool,
}

impl RunTrace {
    /// Starts a trace. Must be called within the runtime.
    pub(crate) fn start(aloud: bool) -> Self {
        let begun = SimInstant::now();
        Self(Arc::new(Mutex::new(Inner { begun, hash: HASH_START, events: 0, last: VecDeque::new(), aloud })))
    }

    /// Virtual time since the start of the run.
    pub(crate) fn now(&self) -> Nanos {
        let begun = self.inner().begun;
        Nanos::try_from((SimInstant::now() - begun).as_nanos()).expect("no run lasts for centuries")
    }

    /// Adds a line about one host, or about no host in particular.
    #[allow(clippy::print_stderr, reason = "asked for")]
    pub(crate) fn line(&self, host: Option<usize>, what: impl fmt::Display) {
        let now = self.now();
        let host = host.map_or_else(|| "    ".to_owned(), |host| format!("h{host:<3}"));
        let line = format!("{:>11.6} {host} {what}", now as f64 / 1e9);
        let mut inner = self.inner();
        inner.hash = extend_hash(inner.hash, line.as_bytes());
        inner.events += 1;
        if inner.aloud {
            eprintln!("{line}");
        }
        if inner.last.len() == LINES_MAX {
            inner.last.pop_front();
        }
        inner.last.push_back(line);
    }

    /// The hash and the number of all lines.
    pub(crate) fn hash(&self) -> (u64, u64) {
        let inner = self.inner();
        (inner.hash, inner.events)
    }

    /// The last lines of the trace.
    pub(crate) fn last(&self) -> Vec<String> {
        self.inner().last.iter().cloned().collect()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("held for a moment only")
    }
}

const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;

fn extend_hash(before: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(before, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// FNV-1a hash of some bytes. It finds differences, but does not resist deliberate collisions.
pub(crate) fn hash_of(bytes: &[u8]) -> u64 {
    extend_hash(HASH_START, bytes)
}
