//! The control socket, through which other commands talk to a running agent on the same machine.
//!
//! The socket is `PREFIX/HOSTNAME/control.sock`, mode 0600. A client must run as the same user or as root. A request is
//! one JSON line, the answer is a sequence of JSON lines, and the end of the stream ends the answer. One request turns
//! the connection into a pipe of lines in both directions. Short requests and lasting ones (followers, locks, pipes)
//! have separate limits, so that lasting ones cannot block short ones. Must not know what an answer means.

pub mod admin;
mod client;
pub mod event_lines;
pub mod exports;
pub mod health;
pub mod host;
pub mod host_report;
pub mod keys;
pub mod members;
pub mod mesh;
pub mod pipe_ends;
pub mod status;

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;

use mgmt_host::system::files::ignore_missing;

use crate::control::event_lines::EventLine;
use crate::event_log::{EventHistory, EventRecord};
use crate::failure::{Exit, Failure};

use mesh::{MeshControlReply, MeshControlRequest};

pub use client::{ControlClient, ControlStream, connect_to_agent, find_agent_of_other_user};
pub use event_lines::EventLines;

/// Name of the socket in the state directory.
const SOCKET_NAME: &str = "control.sock";
/// Longest request, in bytes: the largest value of the store, in hexadecimal, and its key.
const CONTROL_REQUEST_BYTES_MAX: u64 = 4 << 20;
/// Longest line of an answer, in bytes.
const ANSWER_LINE_BYTES_MAX: u64 = 64 << 20;
/// Short requests that are answered at the same time. Further ones wait.
const SHORT_REQUESTS_MAX: usize = 32;
/// Lasting connections: followers of events and keys, locks, pipes. Further ones are refused.
const LASTING_REQUESTS_MAX: usize = 1024;
/// All connections, including those that have not sent a request yet or wait for their turn.
const CONNECTIONS_MAX: usize = LASTING_REQUESTS_MAX + 4 * SHORT_REQUESTS_MAX;
/// Longest time for a client to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest path of a socket: `sun_path` has 107 bytes and a final zero, see unix(7).
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// A request to an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case", deny_unknown_fields)]
pub enum ControlRequest {
    /// The status of the agent.
    Status {
        /// Include all resources, not only those that are not in the desired state.
        all: bool,
        /// Ask no other hosts.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        local: bool,
    },
    /// Recorded events.
    Events {
        /// Number of past events.
        last: usize,
        /// Continue with new events.
        follow: bool,
        /// Only events of this host.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        local: bool,
    },
    /// A request about this host, with a single answer.
    Host {
        /// The request.
        question: host::HostControlRequest,
    },
    /// A request about the mesh.
    Mesh {
        /// The request.
        question: MeshControlRequest,
    },
    /// A request about deploys, or a question to other hosts. It has a single answer.
    Fleet {
        /// The request.
        question: serde_json::Value,
    },
    /// A step of `mgmt apply --agent`, with many answers.
    Site {
        /// The request.
        question: serde_json::Value,
    },
}

impl ControlRequest {
    /// Whether the answer is one [`MeshControlReply`].
    pub fn has_single_reply(&self) -> bool {
        !self.is_lasting()
            && !matches!(
                self,
                Self::Status { .. } | Self::Events { .. } | Self::Mesh { question: MeshControlRequest::List { .. } }
            )
    }

    /// Whether the answer continues until the client disconnects.
    pub fn is_lasting(&self) -> bool {
        match self {
            Self::Status { .. } | Self::Host { .. } | Self::Fleet { .. } => false,
            Self::Events { follow, .. } => *follow,
            Self::Site { .. } => true,
            Self::Mesh { question } => matches!(
                question,
                MeshControlRequest::Watch { .. }
                    | MeshControlRequest::Pipe
                    | MeshControlRequest::PassPipes
                    | MeshControlRequest::Lock { .. }
            ),
        }
    }
}

/// A connection whose request has been read.
#[derive(Debug)]
pub struct ControlConnection {
    reader: BufReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
}

impl ControlConnection {
    /// Wraps a stream, in the current runtime.
    #[must_use]
    pub fn new(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        Self { reader: BufReader::new(reader), writer }
    }

    /// Sends a value as one line.
    ///
    /// # Errors
    /// The client has disconnected.
    pub async fn send_line(&mut self, value: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        self.writer.write_all(&line).await
    }

    /// Sends one line of the answer to a [`MeshControlRequest`].
    ///
    /// # Errors
    /// The client has disconnected.
    pub async fn reply(&mut self, answer: Result<serde_json::Value, Failure>) -> io::Result<()> {
        self.send_line(&answer.map_or_else(MeshControlReply::failed, MeshControlReply::Ok)).await
    }

    /// Sends the last events of this host, and new ones if `follow` is set.
    ///
    /// # Errors
    /// The client has disconnected.
    pub async fn send_host_events(
        &mut self,
        events: &EventHistory,
        hostname: &str,
        last: usize,
        follow: bool,
    ) -> io::Result<()> {
        let (past_events, mut new_events) = events.follow(last);
        let line = |event| EventLine::Event(EventRecord { host: Some(hostname.to_owned()), ..event });
        for event in past_events {
            self.send_line(&line(event)).await?;
        }
        if !follow {
            return Ok(());
        }
        loop {
            let line = tokio::select! {
                biased;
                () = self.disconnected() => return Ok(()),
                event = new_events.recv() => match event {
                    Ok(event) => line(event),
                    Err(RecvError::Lagged(missed)) => EventLine::Missed(missed),
                    Err(RecvError::Closed) => return Ok(()),
                },
            };
            self.send_line(&line).await?;
        }
    }

    /// Sends events of all hosts until there are no more.
    ///
    /// # Errors
    /// The client has disconnected.
    pub async fn send_mesh_events(&mut self, mut events: EventLines) -> io::Result<()> {
        loop {
            let line = tokio::select! {
                biased;
                () = self.disconnected() => return Ok(()),
                line = events.next() => line,
            };
            let Some(line) = line else { return Ok(()) };
            self.send_line(&line).await?;
        }
    }

    /// Waits until the client disconnects. The client sends nothing more, so any readable data is the end. Cancel safe.
    pub async fn disconnected(&mut self) {
        // An error means that the client is gone too.
        self.reader.fill_buf().await.ok();
    }

    /// Like [`ControlConnection::disconnected`]. Returns whether the client has announced its end, by sending anything.
    pub async fn finished(&mut self) -> bool {
        self.reader.fill_buf().await.is_ok_and(|sent| !sent.is_empty())
    }

    /// Reads one more line from the client. `None` if it disconnects before the end of the line.
    pub async fn read_line(&mut self) -> Option<String> {
        let mut line = String::new();
        (&mut self.reader).take(CONTROL_REQUEST_BYTES_MAX).read_line(&mut line).await.ok()?;
        line.ends_with('\n').then_some(line)
    }

    /// Returns the underlying connection, for another runtime and another protocol, and the data already read after the
    /// request.
    ///
    /// # Errors
    /// The stream cannot be converted.
    pub fn into_std(self) -> io::Result<(io::Cursor<Vec<u8>>, std::os::unix::net::UnixStream)> {
        let buffered = self.reader.buffer().to_vec();
        let stream = self.reader.into_inner().reunite(self.writer).map_err(io::Error::other)?;
        Ok((io::Cursor::new(buffered), stream.into_std()?))
    }
}

/// The listening socket. Dropping it removes the socket file and ends all answers.
#[derive(Debug)]
pub struct ControlSocket {
    path: PathBuf,
    listener: UnixListener,
    connections: JoinSet<()>,
    limits: Arc<RequestLimits>,
}

/// The limits for requests at the same time.
#[derive(Debug)]
struct RequestLimits {
    short: Semaphore,
    lasting: Semaphore,
}

impl ControlSocket {
    /// Opens the socket in a locked state directory. An existing socket file is left over from a process that has
    /// ended.
    ///
    /// # Errors
    /// The socket cannot be bound.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join(SOCKET_NAME);
        ignore_missing(std::fs::remove_file(&path))?;
        let listener = with_short_path(&path, |short| UnixListener::bind(short))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        let limits =
            RequestLimits { short: Semaphore::new(SHORT_REQUESTS_MAX), lasting: Semaphore::new(LASTING_REQUESTS_MAX) };
        Ok(Self { path, listener, connections: JoinSet::new(), limits: Arc::new(limits) })
    }

    /// Accepts the next connection, and calls `answer` with its request in a separate task. Cancel safe.
    pub async fn serve_next<A>(&mut self, answer: impl FnOnce(ControlRequest, ControlConnection) -> A + Send + 'static)
    where
        A: Future<Output = io::Result<()>> + Send,
    {
        while self.connections.try_join_next().is_some() {}
        if self.connections.len() >= CONNECTIONS_MAX {
            // A connection has to end first.
            self.connections.join_next().await;
            return;
        }
        let stream = match self.listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!("control socket: {error}");
                // Most likely, no file descriptors are left. The delay avoids a busy loop.
                tokio::time::sleep(Duration::from_millis(100)).await;
                return;
            }
        };
        let limits = Arc::clone(&self.limits);
        self.connections.spawn(async move {
            if let Err(error) = serve_connection(stream, &limits, answer).await {
                tracing::debug!("control socket: {error}");
            }
        });
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.path) {
            tracing::debug!("cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Reads the request, and answers it within the limits.
async fn serve_connection<A: Future<Output = io::Result<()>>>(
    stream: UnixStream,
    limits: &RequestLimits,
    answer: impl FnOnce(ControlRequest, ControlConnection) -> A,
) -> io::Result<()> {
    let (uid, own_uid) = (stream.peer_cred()?.uid(), rustix::process::geteuid().as_raw());
    if uid != own_uid && uid != 0 {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("user {uid} is not allowed to connect")));
    }
    let mut connection = ControlConnection::new(stream);
    let mut text = String::new();
    let line = async { (&mut connection.reader).take(CONTROL_REQUEST_BYTES_MAX).read_line(&mut text).await };
    tokio::time::timeout(REQUEST_TIMEOUT, line).await??;
    let request: ControlRequest = serde_json::from_str(&text)?;
    let _permit = if request.is_lasting() {
        let Ok(permit) = limits.lasting.try_acquire() else {
            let message =
                format!("this host already has {LASTING_REQUESTS_MAX} open pipes, locks and followers; close some");
            return connection.reply(Err(Failure::new(Exit::TryAgain, message))).await;
        };
        permit
    } else {
        limits.short.acquire().await.map_err(io::Error::other)?
    };
    answer(request, connection).await
}

/// Calls `call` with the path, or with a short one through the directory's descriptor if it is too long for a socket.
fn with_short_path<T>(path: &Path, call: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
        return call(path);
    }
    let directory = std::fs::File::open(path.parent().unwrap_or(Path::new("/")))?;
    call(&Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(path.file_name().unwrap_or_default()))
}
