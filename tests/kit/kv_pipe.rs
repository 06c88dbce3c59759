//! A client of `mgmt kv pipe`, the line protocol of the store, with time limits.

use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::process::TestProcess;

/// The longest wait for an answer. After that the outcome is unknown, and the connection is not used again.
pub const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvPipeAnswer {
    /// Done, with the text of the answer.
    Ok(String),
    /// The key does not exist.
    Missing,
    /// The key has another value.
    ValueDiffers,
    /// Certainly not done, with the reason.
    NotDone(String),
    /// The connection failed or was too slow, or the host does not know: the request took effect once or never.
    Unknown(String),
}

impl KvPipeAnswer {
    fn of(kind: &str, rest: &str) -> Self {
        let (word, text) = rest.split_once(' ').unwrap_or((rest, ""));
        match (kind, word) {
            ("OK", _) => Self::Ok(rest.to_owned()),
            ("ERR", "missing") => Self::Missing,
            ("ERR", "other") => Self::ValueDiffers,
            ("ERR", "unavailable" | "refused") => Self::NotDone(rest.to_owned()),
            ("ERR", "unknown") => Self::Unknown(text.to_owned()),
            _ => panic!("not of the protocol: {kind} {rest}"),
        }
    }
}

/// One connection. Answers may come in any order, but this client sends one request at a time.
pub struct KvPipeClient {
    _process: TestProcess,
    to: UnixStream,
    from: BufReader<UnixStream>,
    number: u64,
    line: String,
    broken: bool,
}

impl KvPipeClient {
    /// Starts a command that reads requests and writes answers. Returns `None` if there is no socket for it.
    pub fn open(mut command: Command) -> Option<Self> {
        let (ours, theirs) = UnixStream::pair().ok()?;
        let also = theirs.try_clone().ok()?;
        command.stdin(Stdio::from(OwnedFd::from(theirs))).stdout(Stdio::from(OwnedFd::from(also)));
        let process = TestProcess::spawn(command.stderr(Stdio::null()));
        // Now only the child holds the other end, so ours breaks when the child ends.
        drop(command);
        ours.set_read_timeout(Some(ANSWER_TIME_MAX)).ok()?;
        ours.set_write_timeout(Some(ANSWER_TIME_MAX)).ok()?;
        let from = BufReader::new(ours.try_clone().ok()?);
        Some(Self { _process: process, to: ours, from, number: 0, line: String::new(), broken: false })
    }

    /// Whether the connection has failed.
    pub fn is_broken(&self) -> bool {
        self.broken
    }

    /// Sends a request and waits for its answer.
    pub fn request(&mut self, request: &str) -> KvPipeAnswer {
        let answer = if self.broken { None } else { self.try_request(request) };
        self.broken |= answer.is_none();
        answer.unwrap_or_else(|| KvPipeAnswer::Unknown("the connection is gone".to_owned()))
    }

    fn try_request(&mut self, request: &str) -> Option<KvPipeAnswer> {
        self.number += 1;
        let number = self.number.to_string();
        self.to.write_all(format!("{number} {request}\n").as_bytes()).ok()?;
        let until = Instant::now() + ANSWER_TIME_MAX;
        loop {
            self.read_line(until)?;
            let mut words = self.line.trim_end_matches('\n').splitn(3, ' ');
            // Answers to requests that were given up are skipped.
            if words.next() != Some(&number) {
                continue;
            }
            return Some(KvPipeAnswer::of(words.next()?, words.next().unwrap_or_default()));
        }
    }

    fn read_line(&mut self, until: Instant) -> Option<()> {
        self.line.clear();
        loop {
            let left = until.checked_duration_since(Instant::now())?;
            self.to.set_read_timeout(Some(left.max(Duration::from_millis(1)))).ok()?;
            match self.from.read_line(&mut self.line) {
                Ok(0) => return None,
                Ok(_) if self.line.ends_with('\n') => return Some(()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return None,
            }
        }
    }
}
