//! The writes that a PostgreSQL has acknowledged to `writer.py`, and what they say about primaries.

use std::path::Path;
use std::time::Duration;

/// Values of `synchronous_commit`. A local write waits for no standby, so only Patroni's lock keeps two hosts from
/// acknowledging them.
pub(super) const SYNCHRONOUS: &str = "on";
pub(super) const LOCAL: &str = "local";

#[derive(Debug)]
pub(super) struct AcknowledgedWrite {
    pub(super) host: String,
    /// Each promotion begins a higher one.
    pub(super) timeline: u32,
    /// In nanoseconds, this is also the row that was written.
    pub(super) sent: Duration,
    pub(super) answered: Duration,
}

/// The writes of all hosts, in the order of their answers.
pub(super) fn read_writes(file: &Path) -> Vec<AcknowledgedWrite> {
    let text = std::fs::read_to_string(file).unwrap();
    let parse = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        let [sent, answered] = [words[2], words[3]].map(|word| Duration::from_nanos(word.parse().unwrap()));
        AcknowledgedWrite { host: words[0].to_owned(), timeline: words[1].parse().unwrap(), sent, answered }
    };
    let mut writes: Vec<_> = text.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(parse).collect();
    writes.sort_by_key(|write| write.answered);
    writes
}

/// The writes that were sent to a primary after its successor had acknowledged one.
pub(super) fn of_a_second_primary(writes: &[AcknowledgedWrite]) -> Vec<&AcknowledgedWrite> {
    let mut firsts: Vec<_> = writes.iter().collect();
    firsts.dedup_by(|one, other| (&one.host, one.timeline) == (&other.host, other.timeline));
    let is_late = |write: &&AcknowledgedWrite| {
        let mut successors = firsts.iter().filter(|first| first.host != write.host && first.timeline >= write.timeline);
        successors.any(|first| first.answered < write.sent)
    };
    writes.iter().filter(is_late).collect()
}
