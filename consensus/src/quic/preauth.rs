//! Pre-auth requests: a host without a certificate sends one message and receives one response.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::limits::{PREAUTH_BYTES_MAX, PREAUTH_CONCURRENT_MAX, PREAUTH_DEADLINE, PREAUTH_PER_HOST_MAX};
use crate::quic::throttled_log::{ThrottledKind, ThrottledLog};
use crate::quic::{CloseReason, PreauthProtocol, TlsExporter, tls_exporter};

/// A received pre-auth request.
pub struct PreauthRequest {
    /// The purpose of the request.
    pub protocol: PreauthProtocol,
    /// Source address of the client. It proves nothing about its identity.
    pub from: SocketAddr,
    /// Keying material that only the two ends of this connection know.
    pub exporter: TlsExporter,
    /// The request, at most [`PREAUTH_BYTES_MAX`] bytes.
    pub message: Bytes,
    respond: oneshot::Sender<Bytes>,
}

impl fmt::Debug for PreauthRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Visit").field("errand", &self.protocol).field("from", &self.from).finish_non_exhaustive()
    }
}

impl PreauthRequest {
    /// Sends the response, which may have at most [`PREAUTH_BYTES_MAX`] bytes. If the request is dropped without a
    /// response, or the response is too large, the client is refused.
    pub fn answer(self, answer: Bytes) {
        if answer.len() > PREAUTH_BYTES_MAX {
            tracing::error!(bytes = answer.len(), "discarded a response to a pre-auth client: it is too large");
            return;
        }
        // The client may have disconnected.
        let _gone = self.respond.send(answer);
    }
}

/// The stream of received pre-auth requests.
#[derive(Debug)]
pub struct PreauthRequests(pub(super) mpsc::Receiver<PreauthRequest>);

impl PreauthRequests {
    /// Returns the next request, or `None` once the endpoint is closed. Cancel safe.
    pub async fn next(&mut self) -> Option<PreauthRequest> {
        self.0.recv().await
    }
}

/// Receives pre-auth requests and counts them by source address.
pub(super) struct PreauthServer {
    preauth_requests: mpsc::Sender<PreauthRequest>,
    active: Mutex<BTreeMap<IpAddr, usize>>,
    throttled_log: Arc<ThrottledLog>,
}

/// Why a request got no response.
enum ExchangeError {
    TooLarge,
    /// One of the two hosts is stopping, or no longer needs the response. That is routine between batch runs.
    Abandoned(&'static str),
}

/// Counts one request until it is dropped.
struct PreauthSlot<'a> {
    server: &'a PreauthServer,
    from: IpAddr,
}

impl Drop for PreauthSlot<'_> {
    fn drop(&mut self) {
        let mut present = self.server.active.lock();
        if let Some(count) = present.get_mut(&self.from) {
            *count -= 1;
            if *count == 0 {
                present.remove(&self.from);
            }
        }
    }
}

impl PreauthServer {
    pub(super) fn new(throttled_log: Arc<ThrottledLog>) -> (Self, PreauthRequests) {
        let (preauth_requests, coming) = mpsc::channel(PREAUTH_CONCURRENT_MAX);
        (Self { preauth_requests, active: Mutex::default(), throttled_log }, PreauthRequests(coming))
    }

    fn acquire_slot(&self, from: IpAddr) -> Option<PreauthSlot<'_>> {
        let mut present = self.active.lock();
        if present.values().sum::<usize>() >= PREAUTH_CONCURRENT_MAX {
            return None;
        }
        let count = present.entry(from).or_default();
        if *count >= PREAUTH_PER_HOST_MAX {
            return None;
        }
        *count += 1;
        Some(PreauthSlot { server: self, from })
    }

    /// Receives one request from a connection and sends its response.
    pub(super) async fn serve(&self, protocol: PreauthProtocol, connection: quinn::Connection) {
        let from = connection.remote_address();
        let Some(_present) = self.acquire_slot(from.ip()) else {
            self.throttled_log.report(ThrottledKind::PreauthRejected, from, &"too many at once");
            return CloseReason::Busy.close(&connection, "too many pre-auth requests");
        };
        let deadline = tokio::time::Instant::now() + PREAUTH_DEADLINE;
        match tokio::time::timeout_at(deadline, self.exchange(protocol, &connection)).await {
            Ok(Ok(())) => {
                // The client closes the connection after it has read the response. Closing it here first could lose the
                // response.
                match tokio::time::timeout_at(deadline, connection.closed()).await {
                    Ok(_) => CloseReason::Done.close(&connection, ""),
                    Err(_elapsed) => CloseReason::Idle.close(&connection, "timed out"),
                }
            }
            Ok(Err(ExchangeError::Abandoned(why))) => {
                tracing::debug!(%from, "a pre-auth request was abandoned: {why}");
                CloseReason::Refused.close(&connection, why);
            }
            Ok(Err(ExchangeError::TooLarge)) => {
                let why = "it is too large";
                self.throttled_log.report(ThrottledKind::PreauthRejected, from, &why);
                CloseReason::Refused.close(&connection, why);
            }
            Err(_elapsed) => {
                self.throttled_log.report(ThrottledKind::PreauthRejected, from, &"timed out");
                CloseReason::Idle.close(&connection, "timed out");
            }
        }
    }

    async fn exchange(&self, protocol: PreauthProtocol, connection: &quinn::Connection) -> Result<(), ExchangeError> {
        let (mut sender, mut receiver) =
            connection.accept_bi().await.map_err(|_ended| ExchangeError::Abandoned("the request is missing"))?;
        let message = receiver.read_to_end(PREAUTH_BYTES_MAX).await.map_err(|error| match error {
            quinn::ReadToEndError::TooLong => ExchangeError::TooLarge,
            quinn::ReadToEndError::Read(_) => ExchangeError::Abandoned("it is incomplete"),
        })?;
        let (answer, answered) = oneshot::channel();
        let (from, exporter) = (connection.remote_address(), tls_exporter(connection));
        let request = PreauthRequest { protocol, from, exporter, message: message.into(), respond: answer };
        self.preauth_requests
            .send(request)
            .await
            .map_err(|_closed| ExchangeError::Abandoned("this host accepts no requests"))?;
        let answer = answered.await.map_err(|_dropped| ExchangeError::Abandoned("no response was produced"))?;
        if sender.write_all(&answer).await.is_err() || sender.finish().is_err() {
            return Err(ExchangeError::Abandoned("the client did not wait for the response"));
        }
        Ok(())
    }
}

/// The response to a pre-auth request.
#[derive(Debug, Clone)]
pub struct PreauthResponse {
    /// Contents of the response.
    pub answer: Bytes,
    /// Keying material that only the two ends of the connection know.
    pub exporter: TlsExporter,
    /// The certificates of the server in DER, its own first.
    pub chain: Vec<Vec<u8>>,
}

/// Why a pre-auth request has no response.
#[derive(Debug, thiserror::Error)]
pub enum PreauthError {
    /// No packet came back: the host is down, or UDP is blocked on the way.
    #[error("no answer at {0}: it is down, or UDP is blocked")]
    NoAnswer(SocketAddr),
    /// The server does not have the expected authority.
    #[error("the host at {0} is not trusted: {1}")]
    Untrusted(SocketAddr, String),
    /// The server rejected the request or closed the connection.
    #[error("{0} refused the request: {1}")]
    Refused(SocketAddr, String),
    /// The server is at its limit of requests.
    #[error("{0} is busy with the requests of other hosts")]
    Busy(SocketAddr),
    /// The connection was established, but the response did not come in time.
    #[error("no answer from {0} within {seconds:.1} s", seconds = .1.as_secs_f64())]
    Timeout(SocketAddr, Duration),
    /// The request has more than [`PREAUTH_BYTES_MAX`] bytes. Nothing was sent.
    #[error("a message of {0} bytes is too large")]
    TooLarge(usize),
    /// No connection can be attempted from this host.
    #[error("cannot send a request to {0}: {1}")]
    CannotSend(SocketAddr, String),
}

/// Sends a pre-auth request. The certificate verifier stores the reason in `why` if it does not trust the server.
pub(super) async fn send_preauth(
    connecting: quinn::Connecting,
    to: SocketAddr,
    why: &std::sync::OnceLock<String>,
    say: impl FnOnce(&TlsExporter) -> Bytes,
    deadline: Duration,
) -> Result<PreauthResponse, PreauthError> {
    let until = tokio::time::Instant::now() + deadline;
    let refused = |error: &quinn::ConnectionError| match error {
        quinn::ConnectionError::ApplicationClosed(close) if close.error_code == (CloseReason::Busy as u32).into() => {
            PreauthError::Busy(to)
        }
        error => PreauthError::Refused(to, error.to_string()),
    };
    let connection = match tokio::time::timeout_at(until, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(quinn::ConnectionError::TimedOut)) | Err(_) => return Err(PreauthError::NoAnswer(to)),
        Ok(Err(error)) => {
            return Err(match why.get() {
                Some(why) => PreauthError::Untrusted(to, why.clone()),
                None => refused(&error),
            });
        }
    };
    let exporter = tls_exporter(&connection);
    let message = say(&exporter);
    if message.len() > PREAUTH_BYTES_MAX {
        return Err(PreauthError::TooLarge(message.len()));
    }
    let conversation = async {
        let (mut sender, mut receiver) = connection.open_bi().await.map_err(|error| refused(&error))?;
        let sent = async {
            sender.write_all(&message).await.ok()?;
            sender.finish().ok()
        };
        let heard = async { receiver.read_to_end(PREAUTH_BYTES_MAX).await };
        // Read even if writing fails: the server may have closed the connection with a reason.
        let (_sent, heard) = tokio::join!(sent, heard);
        heard.map_err(|error| match connection.close_reason() {
            Some(reason) => refused(&reason),
            None => PreauthError::Refused(to, error.to_string()),
        })
    };
    let answer = tokio::time::timeout_at(until, conversation).await;
    let answer = answer.map_err(|_elapsed| PreauthError::Timeout(to, deadline))??;
    CloseReason::Done.close(&connection, "");
    let chain = connection
        .peer_identity()
        .and_then(|chain| chain.downcast::<Vec<rustls::pki_types::CertificateDer<'_>>>().ok());
    let chain = chain.map(|chain| chain.iter().map(|certificate| certificate.to_vec()).collect()).unwrap_or_default();
    Ok(PreauthResponse { answer: answer.into(), exporter, chain })
}
