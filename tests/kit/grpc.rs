//! A blocking gRPC client. It runs only while its caller waits for an answer, so it needs no thread.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use http::HeaderMap;
use prost::Message;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

/// A flag for compression and the length precede each message.
const PREFIX_BYTES: usize = 5;

/// Why a call has no further message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GrpcError {
    /// The server has ended it, with a code and a text. 0 is no error.
    Status(u8, String),
    /// Nothing has arrived in time. The call is still open.
    Timeout,
    /// The connection has failed.
    Transport(String),
}

fn transport(error: impl std::fmt::Display) -> GrpcError {
    GrpcError::Transport(error.to_string())
}

/// One connection, which clones share.
#[derive(Debug, Clone)]
pub struct GrpcClient {
    runtime: Arc<Runtime>,
    sender: SendRequest<Bytes>,
    /// The time limit for each message of further calls.
    pub timeout: Duration,
    /// The metadata of further calls.
    pub metadata: Vec<(&'static str, &'static str)>,
}

/// One call. Dropping it cancels it.
#[derive(Debug)]
pub struct GrpcCall {
    runtime: Arc<Runtime>,
    requests: h2::SendStream<Bytes>,
    response: ResponseFuture,
    body: Option<h2::RecvStream>,
    received: BytesMut,
    /// The time limit for each message.
    pub timeout: Duration,
}

impl GrpcClient {
    /// Connects to `HOST:PORT`.
    pub fn connect(address: &str) -> Result<Self, GrpcError> {
        Self::over(std::net::TcpStream::connect(address).map_err(transport)?)
    }

    /// Uses an open connection, such as one from another network namespace.
    pub fn over(socket: std::net::TcpStream) -> Result<Self, GrpcError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(transport)?;
        Self::handshake(Arc::new(runtime), socket)
    }

    /// Opens another connection that runs whenever this one does.
    pub fn connect_another(&self, address: &str) -> Result<Self, GrpcError> {
        Self::handshake(Arc::clone(&self.runtime), std::net::TcpStream::connect(address).map_err(transport)?)
    }

    /// Runs tasks with such connections at once, on this thread.
    pub fn run_all<T: Send + 'static>(
        &self,
        tasks: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
    ) -> Vec<T> {
        let all = async { tokio::time::timeout(self.timeout, tasks.collect::<JoinSet<T>>().join_all()).await };
        self.runtime.block_on(all).expect("the tasks end in time")
    }

    fn handshake(runtime: Arc<Runtime>, socket: std::net::TcpStream) -> Result<Self, GrpcError> {
        socket.set_nodelay(true).and(socket.set_nonblocking(true)).map_err(transport)?;
        let (sender, connection) = runtime.block_on(async {
            let socket = tokio::net::TcpStream::from_std(socket).map_err(transport)?;
            // A call that is not read must not stop the others.
            h2::client::Builder::new()
                .initial_connection_window_size(1 << 30)
                .handshake(socket)
                .await
                .map_err(transport)
        })?;
        runtime.spawn(connection);
        Ok(Self { runtime, sender, timeout: Duration::from_secs(60), metadata: Vec::new() })
    }

    /// Sends one request to a path such as `/etcdserverpb.KV/Put`, and waits for its answer.
    pub fn call<A: Message + Default>(&mut self, path: &str, request: &impl Message) -> Result<A, GrpcError> {
        let mut call = self.open(path)?;
        call.send_last(request)?;
        call.receive_last()
    }

    /// Starts a call.
    pub fn open(&mut self, path: &str) -> Result<GrpcCall, GrpcError> {
        let headers = [("content-type", "application/grpc"), ("te", "trailers")].iter().chain(&self.metadata);
        let request = http::Request::post(format!("http://localhost{path}"));
        let request = headers.fold(request, |request, (name, value)| request.header(*name, *value));
        let (response, requests) =
            self.sender.clone().send_request(request.body(()).map_err(transport)?, false).map_err(transport)?;
        let (runtime, timeout) = (Arc::clone(&self.runtime), self.timeout);
        Ok(GrpcCall { runtime, requests, response, body: None, received: BytesMut::new(), timeout })
    }
}

impl GrpcCall {
    /// Queues a request. It leaves with the next wait or flush.
    pub fn send(&mut self, request: &impl Message) -> Result<(), GrpcError> {
        self.send_bytes(frame(request), false)
    }

    /// Queues the last request.
    pub fn send_last(&mut self, request: &impl Message) -> Result<(), GrpcError> {
        self.send_bytes(frame(request), true)
    }

    /// Queues any bytes.
    pub fn send_bytes(&mut self, bytes: Bytes, is_last: bool) -> Result<(), GrpcError> {
        self.requests.send_data(bytes, is_last).map_err(transport)
    }

    /// Sends the queued requests of the connection, as far as that needs no wait.
    pub fn flush(&self) {
        self.runtime.block_on(tokio::task::yield_now());
    }

    /// Waits for the next message.
    pub fn receive<A: Message + Default>(&mut self) -> Result<A, GrpcError> {
        wait(&Arc::clone(&self.runtime), self.timeout, self.next())
    }

    /// Waits for the next message, and for the end of the call.
    pub fn receive_last<A: Message + Default>(&mut self) -> Result<A, GrpcError> {
        wait(&Arc::clone(&self.runtime), self.timeout, self.last())
    }

    /// The same in a task of [`GrpcClient::run_all`].
    pub async fn last<A: Message + Default>(&mut self) -> Result<A, GrpcError> {
        let answer = self.next().await?;
        match self.next_message().await {
            Err(GrpcError::Status(0, _)) => Ok(answer),
            Err(error) => Err(error),
            Ok(_) => Err(transport("a second answer")),
        }
    }

    async fn next<A: Message + Default>(&mut self) -> Result<A, GrpcError> {
        A::decode(self.next_message().await?).map_err(transport)
    }

    async fn next_message(&mut self) -> Result<Bytes, GrpcError> {
        let body = match &mut self.body {
            Some(body) => body,
            body => {
                let (head, stream) = (&mut self.response).await.map_err(transport)?.into_parts();
                let body = body.insert(stream);
                status(&head.headers).map_or(Ok(body), Err)?
            }
        };
        loop {
            if let Some(&[_, a, b, c, d]) = self.received.first_chunk::<PREFIX_BYTES>()
                && let length = u32::from_be_bytes([a, b, c, d]) as usize
                && self.received.len() >= PREFIX_BYTES + length
            {
                self.received.advance(PREFIX_BYTES);
                return Ok(self.received.copy_to_bytes(length));
            }
            let Some(data) = body.data().await.transpose().map_err(transport)? else {
                let trailers = body.trailers().await.map_err(transport)?;
                return Err(trailers
                    .as_ref()
                    .and_then(status)
                    .unwrap_or_else(|| transport("the call ends without a status")));
            };
            body.flow_control().release_capacity(data.len()).map_err(transport)?;
            self.received.extend_from_slice(&data);
        }
    }
}

fn wait<T>(
    runtime: &Runtime,
    limit: Duration,
    work: impl Future<Output = Result<T, GrpcError>>,
) -> Result<T, GrpcError> {
    runtime.block_on(async { tokio::time::timeout(limit, work).await }).map_err(|_| GrpcError::Timeout)?
}

fn frame(message: &impl Message) -> Bytes {
    let bytes = message.encode_to_vec();
    [&[0], &u32::try_from(bytes.len()).expect("it is below 4 GiB").to_be_bytes()[..], &bytes].concat().into()
}

fn status(headers: &HeaderMap) -> Option<GrpcError> {
    let text = |name| headers.get(name)?.to_str().ok();
    Some(GrpcError::Status(text("grpc-status")?.parse().ok()?, text("grpc-message").unwrap_or_default().to_owned()))
}
