//! The outbound connection to one peer. It opens at the first call and opens again when it is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::identity::PeerId;
use crate::limits::STREAM_WINDOW_BYTES;
use crate::quic::calls::{CallFailure, CallQueue};
use crate::quic::frame::{Frame, FrameBatch, MessageDecoder};
use crate::quic::{AuthenticatedPeer, CloseReason, dial};
use crate::transport::Lane;

/// A connection without calls is closed after this time.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);
/// More than a handshake between nearby hosts takes. Two connections are opened at least this far apart.
pub(crate) const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// Length of the header that begins a stream: the lane, and the instance id of the sender's transport.
pub(super) const STREAM_HEADER_BYTES: usize = 1 + INSTANCE_ID_BYTES;
/// Length of the header of the answers: the instance id of the receiver's transport.
pub(super) const INSTANCE_ID_BYTES: usize = 8;

/// The calls on one lane to a peer.
#[derive(Default)]
pub(crate) struct LaneCalls {
    calls: Mutex<CallQueue>,
    /// Signals that there is something to send.
    work: Notify,
}

impl LaneCalls {
    pub(crate) fn lock(&self) -> MutexGuard<'_, CallQueue> {
        self.calls.lock()
    }
}

/// The outbound connection to one peer, and the calls that need it.
pub(crate) struct PeerConnection {
    pub(super) peer: PeerId,
    pub(crate) lanes: [LaneCalls; Lane::ALL.len()],
    /// Signals a call while there is no connection.
    pub(crate) call_waiting: Notify,
    /// Signals that the peer has connected to this one.
    pub(crate) peer_contact: Notify,
    pub(crate) connected: AtomicBool,
    /// Number of calls so far, which shows whether the connection is used.
    calls_begun: AtomicU64,
    /// The current connection.
    open: Mutex<Option<OpenConnection>>,
}

/// The current connection, and the instance id of the transport at its other end, or 0 until it is known.
#[derive(Clone)]
pub(crate) struct OpenConnection {
    pub(crate) connection: quinn::Connection,
    pub(crate) instance_id: Arc<AtomicU64>,
}

impl PeerConnection {
    pub(super) fn new(peer: PeerId) -> Self {
        Self {
            peer,
            lanes: Default::default(),
            call_waiting: Notify::new(),
            peer_contact: Notify::new(),
            connected: AtomicBool::new(false),
            calls_begun: AtomicU64::new(0),
            open: Mutex::default(),
        }
    }

    pub(crate) fn open(&self) -> MutexGuard<'_, Option<OpenConnection>> {
        self.open.lock()
    }

    /// Queues a call. Returns `None` if the transport is closed.
    pub(super) fn begin(
        &self,
        lane: Lane,
        message: Bytes,
    ) -> Option<(u64, oneshot::Receiver<Result<Bytes, CallFailure>>)> {
        let queue = &self.lanes[lane as usize];
        let begun = queue.lock().begin(message)?;
        self.calls_begun.fetch_add(1, Ordering::Relaxed);
        queue.work.notify_one();
        // The end of a connection clears the flag before it checks for calls, so that one side always notices the
        // other.
        if !self.connected.load(Ordering::SeqCst) {
            self.call_waiting.notify_one();
        }
        Some(begun)
    }

    /// Removes a call whose caller no longer waits.
    pub(super) fn cancel(&self, lane: Lane, call: u64) {
        let queue = &self.lanes[lane as usize];
        if queue.lock().cancel(call) {
            queue.work.notify_one();
        }
    }

    /// Reports that the peer has connected with this instance id. If the outbound connection leads to another instance,
    /// the peer was restarted and that connection is dead.
    pub(super) fn peer_connected(&self, instance: u64) {
        if let Some(OpenConnection { connection, instance_id: known }) = &*self.open()
            && ![0, instance].contains(&known.load(Ordering::SeqCst))
        {
            CloseReason::Replaced.close(connection, "the peer was restarted");
        }
        self.peer_contact.notify_one();
    }

    /// Closes the connection if the peer would not be accepted any more.
    pub(super) fn recheck(&self, admits: impl Fn(&[u8]) -> Result<AuthenticatedPeer, String>) {
        let Some(OpenConnection { connection, .. }) = self.open().clone() else { return };
        let Some(certificate) = dial::peer_certificate(&connection) else { return };
        match admits(&certificate) {
            Ok(caller) if caller.peer == self.peer => {}
            Ok(_) => CloseReason::Refused.close(&connection, "the certificate belongs to another peer"),
            Err(why) => CloseReason::Refused.close(&connection, &why),
        }
    }

    /// Fails all calls, rejects new ones and closes the connection.
    pub(super) fn close(&self) {
        self.lanes.iter().for_each(|lane| lane.lock().close());
        if let Some(OpenConnection { connection, .. }) = self.open().take() {
            CloseReason::Stopping.close(&connection, "stopping");
        }
    }

    pub(crate) fn fail_all(&self) {
        self.lanes.iter().for_each(|lane| lane.lock().fail_all(CallFailure::Unreachable));
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.lock().is_empty())
    }

    /// Waits before the next attempt, while new calls fail at once. Returns early, with `true`, if the peer connects.
    pub(crate) async fn wait_before_retry(&self, until: Instant) -> bool {
        loop {
            tokio::select! {
                biased;
                () = self.peer_contact.notified() => return true,
                () = tokio::time::sleep_until(until) => return false,
                () = self.call_waiting.notified() => self.fail_all(),
            }
        }
    }

    /// Returns once the connection has been unused for a while and no call waits for an answer.
    pub(crate) async fn wait_until_unused(&self) {
        loop {
            let before = self.calls_begun.load(Ordering::Relaxed);
            tokio::time::sleep(UNUSED_TIMEOUT).await;
            if before == self.calls_begun.load(Ordering::Relaxed) && !self.has_calls() {
                return;
            }
        }
    }
}

/// Carries the calls of one lane over one connection, until that fails. Opens the stream with the first message.
pub(crate) async fn run_lane(
    peer: Arc<PeerConnection>,
    lane: Lane,
    connection: quinn::Connection,
    own_instance: u64,
    instance: Arc<AtomicU64>,
) {
    let queue = &peer.lanes[lane as usize];
    while !queue.lock().any_waiting() {
        queue.work.notified().await;
    }
    let Ok((mut sender, receiver)) = connection.open_bi().await else { return };
    if sender.set_priority(priority(lane)).is_err() {
        return;
    }
    let mut header = [0; STREAM_HEADER_BYTES];
    header[0] = lane as u8;
    header[1..].copy_from_slice(&own_instance.to_le_bytes());
    if sender.write_all(&header).await.is_err() {
        return;
    }
    tokio::select! {
        biased;
        _ = write_calls(queue, &mut sender) => {}
        read = read_answers(queue, receiver, &instance) => if let Err(LaneViolation(why)) = read {
            CloseReason::ProtocolViolation.close(&connection, &why);
        },
    }
}

/// Priority of a lane's stream: the most urgent lane has the highest number.
const fn priority(lane: Lane) -> i32 {
    Lane::ALL.len() as i32 - lane as i32
}

async fn write_calls(lane: &LaneCalls, stream: &mut quinn::SendStream) -> Result<(), quinn::WriteError> {
    let mut batch = FrameBatch::default();
    loop {
        lane.lock().fill_batch(&mut batch);
        if batch.is_empty() {
            lane.work.notified().await;
        } else {
            stream.write_all_chunks(&mut batch.take()).await?;
        }
    }
}

/// How the peer violated the protocol.
struct LaneViolation(String);

/// Reads answers until the stream ends.
async fn read_answers(
    lane: &LaneCalls,
    mut stream: quinn::RecvStream,
    instance: &AtomicU64,
) -> Result<(), LaneViolation> {
    let mut first = [0; INSTANCE_ID_BYTES];
    if stream.read_exact(&mut first).await.is_err() {
        return Ok(());
    }
    instance.store(u64::from_le_bytes(first), Ordering::SeqCst);
    let mut decoder = MessageDecoder::default();
    while let Ok(Some(chunk)) = stream.read_chunk(STREAM_WINDOW_BYTES as usize, true).await {
        let mut piece = chunk.bytes;
        let mut calls = lane.lock();
        let mut more = false;
        while let Some(Frame { call, body }) =
            decoder.next(&mut piece).map_err(|error| LaneViolation(error.to_string()))?
        {
            more |= calls.deliver_answer(call, body);
        }
        drop(calls);
        if more {
            lane.work.notify_one();
        }
    }
    Ok(())
}
