//! The server of `mgmt kv pipe`: one connection with many concurrent requests, answered in the order of completion.
//!
//! Each connection has one task. Requests are futures of that task, and all finished answers go out in one write. If a
//! client stops reading, the server stops reading its requests, and other clients are not affected.

pub mod connection;
pub mod line;
#[cfg(test)]
mod tests;
mod watches;

use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use mgmt_store::client::{ReadConsistency, ReadResult};
use mgmt_store::command::{Compare, Test, Txn, TxnOp};
use mgmt_store::{
    CommandBody, CommandEffect, CommandError, Key, Proposer, ReplicatedStoreClient, Revision, Space, StoreCallError,
    StoreHandle, ValueBytes,
};

use crate::control::key_watch::{CUT_OFF_AFTER, KeyWatches};

use line::{InputLine, LineSplitter, PipeAnswer, PipeErrorCode, PipeRequest};
use watches::{PipeWatches, user_key};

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
    pub local_state: Arc<StoreHandle>,
    /// Opens watches.
    pub watches: KeyWatches<P>,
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
    /// Lists the keys with a prefix. Later requests wait, so that one list at a time is in memory.
    List(String),
    /// The first watch for new changes since the start. Later requests wait, so that it misses none of their changes.
    ConfirmAndWatch(WatchRequest),
}

struct WatchRequest {
    prefix: String,
    after: Option<Revision>,
    has_marks: bool,
}

/// The result of such a request.
enum OperationResult {
    At(Revision),
    Value(ValueBytes),
    Failed(PipeErrorCode, Cow<'static, str>),
    Listed(Result<ReadResult<Vec<(Key, ValueBytes)>>, StoreCallError>),
    Confirmed(Result<WatchRequest, StoreCallError>),
}

/// A list that is being written.
struct Listing {
    id: Box<str>,
    entries: std::vec::IntoIter<(Key, ValueBytes)>,
    revision: Revision,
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
    let mut operations = FuturesUnordered::new();
    let mut pipe = PipeConnection {
        store,
        lines: LineSplitter::default(),
        output: Vec::new(),
        watches: PipeWatches::default(),
        listing: None,
        is_blocked: false,
    };
    let mut is_open = true;
    loop {
        let mut needs_input = false;
        while !pipe.is_blocked && operations.len() < REQUESTS_MAX && pipe.output.len() < ANSWER_BUFFER_BYTES {
            match pipe.next() {
                Some(NextStep::Call(id, operation)) => operations.push(run_operation(store, id, operation)),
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
            Some((id, result)) = operations.next() => pipe.write_result(id, result),
            item = pipe.watches.next(), if pipe.output.len() < ANSWER_BUFFER_BYTES => {
                pipe.watches.print(item, &mut pipe.output);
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
        PipeOperation::List(prefix) => {
            let list = store.client.read(ReadConsistency::Linearizable(PIPE_REQUEST_TIMEOUT), |keyspace| {
                keyspace.prefix(&prefix).map(|(key, entry)| (key.clone(), entry.value.clone())).collect()
            });
            OperationResult::Listed(list.await)
        }
        PipeOperation::ConfirmAndWatch(request) => {
            OperationResult::Confirmed(store.watches.confirm(PIPE_REQUEST_TIMEOUT).await.map(|()| request))
        }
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

/// The next step for a line.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and a box would cost each request an allocation")]
enum NextStep {
    Call(Box<str>, PipeOperation),
    Done,
}

struct PipeConnection<'a, P> {
    store: &'a PipeStore<P>,
    lines: LineSplitter,
    /// Answers that are not written yet.
    output: Vec<u8>,
    watches: PipeWatches<'a>,
    listing: Option<Listing>,
    /// A request runs that later ones wait for.
    is_blocked: bool,
}

impl<P: Proposer> PipeConnection<'_, P> {
    /// Writes the next line of a list, or processes the next complete line of the input.
    fn next(&mut self) -> Option<NextStep> {
        let Self { store, lines, output, watches, listing, is_blocked } = self;
        if let Some(Listing { id, entries, revision }) = listing {
            if let Some((key, value)) = entries.next() {
                line::print_answer(output, id, PipeAnswer::Put { key: user_key(&key), value: &value });
            } else {
                line::print_answer(output, id, PipeAnswer::At(revision.0));
                *listing = None;
            }
            return Some(NextStep::Done);
        }
        let (id, request) = match lines.next_line()? {
            InputLine::Line(line) => line::parse_line(line),
            InputLine::TooLong(line) => (line::parse_line(line).0, Err("the line is too long")),
        };
        let answer = match request.and_then(|request| check_request(&request, store.client.local_state())) {
            Ok(PipeCommand::Work(operation)) => {
                *is_blocked = matches!(operation, PipeOperation::List(_));
                return Some(NextStep::Call(id.into(), operation));
            }
            Ok(PipeCommand::Watch(request)) if request.after.is_none() && !store.watches.is_confirmed() => {
                *is_blocked = true;
                return Some(NextStep::Call(id.into(), PipeOperation::ConfirmAndWatch(request)));
            }
            Ok(PipeCommand::Watch(request)) => {
                let id = id.to_owned();
                self.open_watch(&id, request);
                return Some(NextStep::Done);
            }
            Ok(PipeCommand::Leader)
                if store.watches.age_ms().is_some_and(|ms| Duration::from_millis(ms) > CUT_OFF_AFTER) =>
            {
                PipeAnswer::LeaderIndex(-1)
            }
            Ok(PipeCommand::Leader) => PipeAnswer::LeaderIndex((store.leader)()),
            Ok(PipeCommand::Age) => {
                PipeAnswer::Age { age_ms: store.watches.age_ms(), revision: store.local_state.revision().0 }
            }
            Ok(PipeCommand::Unwatch(watch_id)) if watches.remove(watch_id) => PipeAnswer::Done,
            Ok(PipeCommand::Unwatch(_)) => PipeAnswer::Failed(PipeErrorCode::Missing, "there is no such watch"),
            Err(why) => PipeAnswer::Failed(PipeErrorCode::Usage, why),
        };
        line::print_answer(output, id, answer);
        Some(NextStep::Done)
    }

    fn open_watch(&mut self, id: &str, WatchRequest { prefix, after, has_marks }: WatchRequest) {
        let mut answer = |answer: PipeAnswer<'_>| line::print_answer(&mut self.output, id, answer);
        if self.watches.contains(id) {
            return answer(PipeAnswer::Failed(PipeErrorCode::Usage, "this id has a watch already"));
        }
        if self.watches.len() >= WATCHES_MAX {
            let message = format!("this connection already has {WATCHES_MAX} watches");
            return answer(PipeAnswer::Failed(PipeErrorCode::Unavailable, &message));
        }
        match self.store.watches.open(prefix, after) {
            Ok(watch) => {
                answer(PipeAnswer::At(watch.revision().0));
                self.watches.insert(id, watch, has_marks);
            }
            Err(error) => answer(PipeAnswer::Failed(PipeErrorCode::Unavailable, &error.to_string())),
        }
    }

    fn write_result(&mut self, id: Box<str>, result: OperationResult) {
        self.is_blocked &= !matches!(result, OperationResult::Listed(_) | OperationResult::Confirmed(_));
        let mut answer = |answer: PipeAnswer<'_>| line::print_answer(&mut self.output, &id, answer);
        match result {
            OperationResult::At(revision) => answer(PipeAnswer::At(revision.0)),
            OperationResult::Value(value) => answer(PipeAnswer::Value(&value)),
            OperationResult::Failed(code, text) => answer(PipeAnswer::Failed(code, &text)),
            OperationResult::Listed(Ok(ReadResult { revision, value })) => {
                self.listing = Some(Listing { id, entries: value.into_iter(), revision });
            }
            OperationResult::Confirmed(Ok(request)) => self.open_watch(&id, request),
            OperationResult::Listed(Err(error)) | OperationResult::Confirmed(Err(error)) => {
                self.write_result(id, failed_result(error));
            }
        }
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
    Age,
    Watch(WatchRequest),
}

/// A prefix is text. One that is copied from the name of a binary key would miss that key, without a word.
pub(super) fn user_prefix(store: &StoreHandle, start: &str) -> Result<String, &'static str> {
    let text = format!("{USER_KEY_PREFIX}{start}");
    let Some(binary) = Key::binary_shown_as(&text) else { return Ok(text) };
    let is_misread = store.read(|keyspace| {
        let mut nearby = keyspace.prefix(text.split('\\').next().unwrap_or_default());
        nearby.any(|(key, _)| key.as_bytes().starts_with(binary.as_bytes()))
    });
    if is_misread {
        Err("a prefix cannot name the bytes of a binary key: end it before the first \\x")
    } else {
        Ok(text)
    }
}

fn check_request<'a>(request: &PipeRequest<'a>, state: &StoreHandle) -> Result<PipeCommand<'a>, &'static str> {
    let key = |key: &str| {
        let text = format!("{USER_KEY_PREFIX}{key}");
        let binary = text.contains('\\').then(|| state.read(|keyspace| keyspace.binary_key_shown_as(&text))).flatten();
        binary.map_or_else(|| Key::parse(&text), Ok).map_err(|_| "this is not a valid key: see `mgmt kv put --help`")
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
        PipeRequest::Age => return Ok(PipeCommand::Age),
        PipeRequest::List { prefix } => PipeOperation::List(user_prefix(state, prefix)?),
        PipeRequest::Watch { prefix, after, has_marks } => {
            let (prefix, after) = (user_prefix(state, prefix)?, after.map(Revision));
            return Ok(PipeCommand::Watch(WatchRequest { prefix, after, has_marks }));
        }
    };
    Ok(PipeCommand::Work(operation))
}
