//! The server of `mgmt kv pipe`: one connection with many concurrent requests, answered in the order of completion.
//!
//! Each connection has one task. Requests are futures of that task, and all finished answers go out in one write. If a
//! client stops reading, the server stops reading its requests, and other clients are not affected.

pub mod connection;
pub mod line;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use mgmt_store::client::ReadConsistency;
use mgmt_store::client::watch::{Filter, WatchBatch, WatchError};
use mgmt_store::command::{Compare, Test, Txn, TxnOp};
use mgmt_store::model::event::KeyChange;
use mgmt_store::{
    CommandBody, CommandEffect, CommandError, Key, Proposer, ReplicatedStoreClient, Revision, Space, StoreCallError,
    StoreHandle, StoreWatch, ValueBytes,
};

use line::{InputLine, LineSplitter, PipeAnswer, PipeErrorCode, PipeRequest};

/// Limit for concurrent requests of one pipe.
pub const REQUESTS_MAX: usize = 256;
/// Limit for the watches of one pipe.
pub const WATCHES_MAX: usize = 64;
/// Answers that wait to be written. Above this limit, no request starts and no watch is read. Running requests may
/// still add their answers.
const ANSWER_BUFFER_BYTES: usize = 256 << 10;
/// Size of one read.
const READ_BYTES: usize = 16 << 10;
/// Time limit for a request, including retries: longer than an election.
pub const PIPE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Prefix of the store keys that people name.
pub const USER_KEY_PREFIX: &str = Space::Keys.prefix();

/// The store as pipes use it.
pub struct PipeStore<P> {
    /// A client for the pipes of this host only.
    pub client: ReplicatedStoreClient<P>,
    /// The local state of the store.
    pub local_state: Arc<StoreHandle>,
    /// The index of the leader in the sorted names of all members; -1 without a leader.
    pub leader: Box<dyn Fn() -> i64 + Send + Sync>,
}

impl<P> std::fmt::Debug for PipeStore<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// A request that takes time.
enum PipeOperation {
    Change(CommandBody),
    Read(Key, ReadConsistency),
}

/// The result of such a request.
enum OperationResult {
    At(Revision),
    Value(ValueBytes),
    Failed(PipeErrorCode, Cow<'static, str>),
}

/// A watch with the id of its request.
struct PipeWatch {
    id: Box<str>,
    watch: StoreWatch,
}

/// Serves a connection until the client has disconnected and all requests are answered.
///
/// # Errors
/// The connection is broken.
pub async fn serve_pipe<P: Proposer>(
    store: &PipeStore<P>,
    mut read: impl AsyncRead + Unpin,
    mut write: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut operations, mut watches) = (FuturesUnordered::new(), FuturesUnordered::new());
    let mut pipe =
        PipeConnection { store, lines: LineSplitter::default(), output: Vec::new(), watches: BTreeSet::new() };
    let mut is_open = true;
    loop {
        let mut needs_input = false;
        while operations.len() < REQUESTS_MAX && pipe.output.len() < ANSWER_BUFFER_BYTES {
            match pipe.next() {
                Some(NextStep::Call(id, operation)) => operations.push(run_operation(store, id, operation)),
                Some(NextStep::Watch(watch)) => watches.push(next_watch_batch(watch)),
                Some(NextStep::Done) => {}
                None => {
                    needs_input = true;
                    break;
                }
            }
        }
        if !is_open && needs_input && operations.is_empty() && pipe.output.is_empty() {
            return Ok(());
        }
        tokio::select! {
            biased;
            Some((id, result)) = operations.next() => pipe.write_result(&id, &result),
            Some((watch, batch)) = watches.next(), if pipe.output.len() < ANSWER_BUFFER_BYTES => {
                if let Some(watch) = pipe.write_changes(watch, batch) {
                    watches.push(next_watch_batch(watch));
                }
            }
            written = write.write(&pipe.output), if !pipe.output.is_empty() => {
                pipe.remove_written(written?)?;
            }
            count = async { read.read_buf(pipe.lines.read_buffer(READ_BYTES)).await }, if is_open && needs_input => {
                is_open = count? > 0;
                if !is_open {
                    pipe.handle_end_of_input();
                }
            }
        }
    }
}

async fn run_operation<P: Proposer>(
    store: &PipeStore<P>,
    id: Box<str>,
    operation: PipeOperation,
) -> (Box<str>, OperationResult) {
    let result = match operation {
        PipeOperation::Change(body) => match store.client.call(body, PIPE_REQUEST_TIMEOUT).await {
            Ok((_, CommandEffect::Txn { held: false, .. })) => {
                OperationResult::Failed(PipeErrorCode::ValueDiffers, "the value is different".into())
            }
            Ok((_, CommandEffect::Deleted { count: 0 })) => {
                OperationResult::Failed(PipeErrorCode::Missing, "there is no such key".into())
            }
            Ok((revision, _)) => OperationResult::At(revision),
            Err(error) => failed_result(error),
        },
        PipeOperation::Read(key, consistency) => match store.client.get(&key, consistency).await.map(|read| read.value)
        {
            Ok(Some(entry)) => OperationResult::Value(entry.value),
            Ok(None) => OperationResult::Failed(PipeErrorCode::Missing, "there is no such key".into()),
            Err(error) => failed_result(error),
        },
    };
    (id, result)
}

fn failed_result(error: StoreCallError) -> OperationResult {
    let code = match error {
        StoreCallError::Refused(CommandError::Busy { .. }) | StoreCallError::Unavailable | StoreCallError::Stopped => {
            PipeErrorCode::Unavailable
        }
        StoreCallError::Refused(_) => PipeErrorCode::Refused,
        StoreCallError::Unknown | StoreCallError::UnknownAnswer => PipeErrorCode::Unknown,
    };
    OperationResult::Failed(code, error.to_string().into())
}

async fn next_watch_batch(mut watch: PipeWatch) -> (PipeWatch, Result<WatchBatch, WatchError>) {
    let batch = watch.watch.next().await;
    (watch, batch)
}

/// The next step for a line.
enum NextStep {
    Call(Box<str>, PipeOperation),
    Watch(PipeWatch),
    Done,
}

struct PipeConnection<'a, P> {
    store: &'a PipeStore<P>,
    lines: LineSplitter,
    /// Answers that are not written yet.
    output: Vec<u8>,
    /// The ids of open watches.
    watches: BTreeSet<Box<str>>,
}

impl<P: Proposer> PipeConnection<'_, P> {
    /// Processes the next complete line.
    fn next(&mut self) -> Option<NextStep> {
        let Self { store, lines, output, watches } = self;
        let (id, request) = match lines.next_line()? {
            InputLine::Line(line) => line::parse_line(line),
            InputLine::TooLong(line) => (line::parse_line(line).0, Err("the line is too long")),
        };
        let mut answer = |answer| {
            line::print_answer(output, id, answer);
            NextStep::Done
        };
        let step = match request.and_then(|request| check_request(&request)) {
            Ok(PipeCommand::Work(operation)) => NextStep::Call(id.into(), operation),
            Ok(PipeCommand::Leader) => answer(PipeAnswer::LeaderIndex((store.leader)())),
            Ok(PipeCommand::Unwatch(watch_id)) => match watches.remove(watch_id) {
                true => answer(PipeAnswer::Done),
                false => answer(PipeAnswer::Failed(PipeErrorCode::Missing, "there is no such watch")),
            },
            Ok(PipeCommand::Watch(prefix, after)) => {
                let after = after.map_or_else(|| store.local_state.revision(), Revision);
                match store.client.watch(Filter::Prefix(prefix), after) {
                    _ if watches.contains(id) => {
                        answer(PipeAnswer::Failed(PipeErrorCode::Usage, "this id has a watch already"))
                    }
                    _ if watches.len() >= WATCHES_MAX => {
                        let message = format!("this connection already has {WATCHES_MAX} watches");
                        answer(PipeAnswer::Failed(PipeErrorCode::Unavailable, &message))
                    }
                    Ok(watch) => {
                        watches.insert(id.into());
                        answer(PipeAnswer::At(after.0));
                        NextStep::Watch(PipeWatch { id: id.into(), watch })
                    }
                    Err(error) => answer(PipeAnswer::Failed(PipeErrorCode::Unavailable, &error.to_string())),
                }
            }
            Err(why) => answer(PipeAnswer::Failed(PipeErrorCode::Usage, why)),
        };
        Some(step)
    }

    fn write_result(&mut self, id: &str, result: &OperationResult) {
        let answer = match result {
            OperationResult::At(revision) => PipeAnswer::At(revision.0),
            OperationResult::Value(value) => PipeAnswer::Value(value),
            OperationResult::Failed(code, text) => PipeAnswer::Failed(*code, text),
        };
        line::print_answer(&mut self.output, id, answer);
    }

    /// Writes the changes that a watch has seen. Returns the watch if it continues.
    fn write_changes(&mut self, watch: PipeWatch, batch: Result<WatchBatch, WatchError>) -> Option<PipeWatch> {
        // The client has closed it meanwhile.
        if !self.watches.contains(&watch.id) {
            return None;
        }
        let batch = match batch {
            Ok(batch) => batch,
            Err(error) => {
                self.watches.remove(&watch.id);
                line::print_answer(
                    &mut self.output,
                    &watch.id,
                    PipeAnswer::Failed(PipeErrorCode::Compacted, &error.to_string()),
                );
                return None;
            }
        };
        for event in &batch.events {
            let key = event.key.as_str().strip_prefix(USER_KEY_PREFIX).unwrap_or_default();
            let answer = match &event.change {
                KeyChange::Put(entry) => PipeAnswer::Put { key, value: &entry.value },
                KeyChange::Delete => PipeAnswer::Deleted { key },
            };
            line::print_answer(&mut self.output, &watch.id, answer);
        }
        Some(watch)
    }

    fn remove_written(&mut self, count: usize) -> io::Result<()> {
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.output.drain(..count);
        Ok(())
    }

    /// The client sends no more requests.
    fn handle_end_of_input(&mut self) {
        if self.lines.has_partial_line() {
            line::print_answer(
                &mut self.output,
                "?",
                PipeAnswer::Failed(PipeErrorCode::Usage, "the last line is incomplete"),
            );
        }
        self.lines = LineSplitter::default();
    }
}

/// A valid request.
enum PipeCommand<'a> {
    Work(PipeOperation),
    Leader,
    Unwatch(&'a str),
    Watch(String, Option<u64>),
}

fn check_request<'a>(request: &PipeRequest<'a>) -> Result<PipeCommand<'a>, &'static str> {
    let key = |key: &str| {
        Key::parse(&format!("{USER_KEY_PREFIX}{key}")).map_err(|_| "this is not a valid key: see `mgmt kv put --help`")
    };
    let value = |value: &[u8]| ValueBytes::from(value);
    let operation = match *request {
        PipeRequest::Put { key: name, value: bytes } => {
            PipeOperation::Change(CommandBody::Put { key: key(name)?, value: value(bytes), lease: None })
        }
        PipeRequest::Get { key: name } => {
            PipeOperation::Read(key(name)?, ReadConsistency::Linearizable(PIPE_REQUEST_TIMEOUT))
        }
        PipeRequest::Local { key: name } => PipeOperation::Read(key(name)?, ReadConsistency::Local),
        PipeRequest::Delete { key: name } => PipeOperation::Change(CommandBody::Delete { key: key(name)? }),
        PipeRequest::Swap { key: name, old, new } => {
            let key = key(name)?;
            let test = old.map_or(Test::Present(false), |old| Test::Value(true, value(old)));
            let compare = vec![Compare::Key(key.clone(), test)];
            let then = vec![TxnOp::Put { key, value: value(new), lease: None }];
            PipeOperation::Change(CommandBody::Txn(Txn { compare, then, otherwise: Vec::new() }))
        }
        PipeRequest::Leader => return Ok(PipeCommand::Leader),
        PipeRequest::Unwatch { id } => return Ok(PipeCommand::Unwatch(id)),
        PipeRequest::Watch { prefix, after } => {
            return Ok(PipeCommand::Watch(format!("{USER_KEY_PREFIX}{prefix}"), after));
        }
    };
    Ok(PipeCommand::Work(operation))
}
