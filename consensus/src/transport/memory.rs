//! An in-memory network within one process, with faults that tests can turn on and off at run time.
//!
//! All randomness comes from the seed of the network. Messages that are due at the same moment arrive in the order in
//! which they were sent. So the same seed on a runtime with a virtual clock gives the same deliveries.
//!
//! How faults appear to a caller:
//!
//! * A message that is lost, or a peer that is cut off, unplugged or suspended: no answer, and so
//!   [`TransportError::Timeout`]. Messages in transit are lost when their path is cut, even if the cut ends before they
//!   would have arrived.
//! * A peer that was closed, has crashed or never existed: [`TransportError::Unreachable`] after a round trip, if both
//!   directions are open. To simulate a power failure, which no caller is notified of, unplug the peer first.

pub mod packet;

use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::{AsyncRuntime, Instant as _};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::identity::PeerId;
use crate::limits::{DEADLINE_MAX, FRAME_BYTES_MAX};
use crate::transport::{InboundMessage, Lane, ReplyHandle, Transport, TransportError};

use packet::{Packet, PacketContents};
use station::TransportEnd;
use switch::NetworkSwitch;

pub use paths::PathProperties;
pub use switch::LaneCounts;

mod paths;
mod station;
mod switch;
#[cfg(test)]
mod tests;

/// An in-memory network: creates the transports of peers and controls the faults.
pub struct MemoryNetwork<R: AsyncRuntime> {
    shared: Arc<MemoryNetworkInner<R>>,
}

struct MemoryNetworkInner<R: AsyncRuntime> {
    switch: Mutex<NetworkSwitch<R::Instant>>,
    /// Signals that a message is due earlier than before, or that the network was dropped.
    wake: Arc<Notify>,
    runtime: PhantomData<fn() -> R>,
}

impl<R: AsyncRuntime> MemoryNetworkInner<R> {
    fn lock(&self) -> MutexGuard<'_, NetworkSwitch<R::Instant>> {
        self.switch.lock()
    }

    /// Changes the state, and then delivers what is due.
    fn update<T>(&self, act: impl FnOnce(&mut NetworkSwitch<R::Instant>, R::Instant) -> T) -> T {
        let mut switch = self.lock();
        let now = R::Instant::now();
        let before = switch.next_due();
        let result = act(&mut switch, now);
        switch.deliver_until(now);
        let earlier = match (before, switch.next_due()) {
            (Some(before), Some(after)) => after < before,
            (None, after) => after.is_some(),
            (Some(_), None) => false,
        };
        drop(switch);
        if earlier {
            self.wake.notify_one();
        }
        result
    }
}

impl<R: AsyncRuntime> Drop for MemoryNetworkInner<R> {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

impl<R: AsyncRuntime> Clone for MemoryNetwork<R> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<R: AsyncRuntime> fmt::Debug for MemoryNetwork<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

impl<R: AsyncRuntime> MemoryNetwork<R> {
    /// Creates a network without faults or delays on the current runtime. Its task ends when the last handle and
    /// transport are dropped.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let wake = Arc::new(Notify::new());
        let shared = MemoryNetworkInner {
            switch: Mutex::new(NetworkSwitch::new(seed)),
            wake: Arc::clone(&wake),
            runtime: PhantomData,
        };
        let shared = Arc::new(shared);
        drop(R::spawn(deliver::<R>(Arc::downgrade(&shared), wake)));
        Self { shared }
    }

    /// Creates the transport of a peer. An earlier one of the same peer is closed.
    #[must_use]
    pub fn join(&self, peer: PeerId) -> MemoryTransport<R> {
        let end = self.shared.update(|switch, now| switch.join(peer, now));
        MemoryTransport { end, shared: Arc::clone(&self.shared) }
    }

    /// Simulates the crash of a peer's process. Other peers see the same as if it had closed its transport.
    pub fn crash(&self, peer: PeerId) {
        self.shared.update(|switch, now| switch.crash(peer, now));
    }

    /// Sets the properties of all paths that have none of their own.
    pub fn set_paths(&self, path: PathProperties) {
        self.shared.update(|switch, _| switch.paths.common = path);
    }

    /// Sets the properties of the path from one peer to another. `None` restores the common ones.
    pub fn set_path(&self, from: PeerId, to: PeerId, path: Option<PathProperties>) {
        self.shared.update(|switch, _| switch.paths.set(from, to, path));
    }

    /// Blocks messages from one peer to another. The opposite direction stays open.
    pub fn cut(&self, from: PeerId, to: PeerId) {
        self.shared.update(|switch, _| switch.change_paths(|paths| paths.cut(from, to)));
    }

    /// Ends a [`Self::cut`].
    pub fn heal(&self, from: PeerId, to: PeerId) {
        self.shared.update(|switch, _| switch.change_paths(|paths| paths.heal(from, to)));
    }

    /// Divides the peers into groups that cannot reach each other. All peers without a group form one more. Replaces
    /// earlier groups; an empty list ends the partition.
    pub fn partition(&self, groups: &[&[PeerId]]) {
        self.shared.update(|switch, _| switch.change_paths(|paths| paths.partition(groups)));
    }

    /// Disconnects a peer in both directions.
    pub fn unplug(&self, peer: PeerId) {
        self.shared.update(|switch, _| switch.change_paths(|paths| paths.unplug(peer)));
    }

    /// Connects an unplugged peer again.
    pub fn replug(&self, peer: PeerId) {
        self.shared.update(|switch, _| switch.change_paths(|paths| paths.replug(peer)));
    }

    /// Suspends the process of a peer. Messages from and to it wait, up to a limit.
    pub fn suspend(&self, peer: PeerId) {
        self.shared.update(|switch, _| switch.suspend(peer));
    }

    /// Resumes a suspended peer.
    pub fn resume(&self, peer: PeerId) {
        self.shared.update(|switch, now| switch.resume(peer, now));
    }

    /// Ends all faults: cuts, partitions, unplugged and suspended peers, lost and duplicated messages. Delays stay.
    pub fn clear_faults(&self) {
        self.shared.update(|switch, now| switch.clear_faults(now));
    }

    /// Message counts of a lane since the network was created.
    #[must_use]
    pub fn counts(&self, lane: Lane) -> LaneCounts {
        self.shared.lock().counts(lane)
    }
}

/// Delivers messages when they are due. Each network has one such task.
async fn deliver<R: AsyncRuntime>(shared: Weak<MemoryNetworkInner<R>>, wake: Arc<Notify>) {
    loop {
        let Some(network) = shared.upgrade() else { return };
        let next = network.update(|switch, now| {
            switch.deliver_until(now);
            switch.next_due()
        });
        drop(network);
        match next {
            Some(due) => drop(R::select2(wake.notified(), R::sleep_until(due)).await),
            None => wake.notified().await,
        }
    }
}

/// The transport of one peer in an in-memory network.
pub struct MemoryTransport<R: AsyncRuntime> {
    end: Arc<TransportEnd>,
    shared: Arc<MemoryNetworkInner<R>>,
}

impl<R: AsyncRuntime> Clone for MemoryTransport<R> {
    fn clone(&self) -> Self {
        Self { end: Arc::clone(&self.end), shared: Arc::clone(&self.shared) }
    }
}

impl<R: AsyncRuntime> fmt::Debug for MemoryTransport<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory").field("me", &self.end.peer).finish_non_exhaustive()
    }
}

impl<R: AsyncRuntime> MemoryTransport<R> {
    /// Sends a message and waits for the answer, without a deadline.
    async fn send_and_wait(&self, to: PeerId, lane: Lane, message: Bytes) -> Result<Bytes, TransportError> {
        let permits = self.end.permits(to, lane);
        let _one_of_few = permits.acquire().await.map_err(|_closed| TransportError::Closed)?;
        let (answer, answered) = oneshot::channel();
        let Some(call) = self.shared.update(|switch, now| switch.call(&self.end, to, lane, message, answer, now))
        else {
            return Err(TransportError::Closed);
        };
        let _forget = MemoryCallGuard { call, memory: self };
        match answered.await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(TransportError::Unreachable(to)),
            Err(_closed) => Err(TransportError::Closed),
        }
    }
}

/// Removes a call when its caller stops waiting.
struct MemoryCallGuard<'a, R: AsyncRuntime> {
    call: u64,
    memory: &'a MemoryTransport<R>,
}

impl<R: AsyncRuntime> Drop for MemoryCallGuard<'_, R> {
    fn drop(&mut self) {
        self.memory.shared.lock().forget(&self.memory.end, self.call);
    }
}

impl<R: AsyncRuntime> Transport for MemoryTransport<R> {
    type Reply = MemoryReply<R>;

    fn local_peer(&self) -> PeerId {
        self.end.peer
    }

    async fn call(&self, to: PeerId, lane: Lane, message: Bytes, deadline: Duration) -> Result<Bytes, TransportError> {
        if message.len() > FRAME_BYTES_MAX {
            return Err(TransportError::TooLarge(message.len()));
        }
        let exchange = self.send_and_wait(to, lane, message);
        match R::timeout(deadline.min(DEADLINE_MAX), exchange).await {
            Ok(result) => result,
            Err(_elapsed) => Err(TransportError::Timeout(to, deadline)),
        }
    }

    async fn accept(&self) -> Option<InboundMessage<Self::Reply>> {
        loop {
            // A message that arrives after this check leaves a permit, so that the wait below ends at once.
            let looked = self.shared.lock().accept(&self.end);
            match looked {
                station::NextRequest::Closed => {
                    self.end.arrived.notify_one();
                    return None;
                }
                station::NextRequest::Message(request) => {
                    let packet::ArrivedRequest { from, lane, message, call, caller_life } = request;
                    let reply =
                        MemoryReply { memory: self.clone(), to: from, lane, call, caller_instance: caller_life };
                    return Some(InboundMessage { from, may_lead: true, lane, message, reply });
                }
                station::NextRequest::Nothing => self.end.arrived.notified().await,
            }
        }
    }

    fn received_bytes(&self, from: PeerId) -> u64 {
        self.shared.lock().transferred(self.end.peer, from, R::Instant::now())
    }

    fn close(&self) {
        self.shared.update(|switch, now| switch.close(&self.end, now));
    }
}

/// Answers a call that came over an in-memory network.
pub struct MemoryReply<R: AsyncRuntime> {
    memory: MemoryTransport<R>,
    to: PeerId,
    lane: Lane,
    call: u64,
    caller_instance: u64,
}

impl<R: AsyncRuntime> fmt::Debug for MemoryReply<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryReply").field("to", &self.to).field("call", &self.call).finish_non_exhaustive()
    }
}

impl<R: AsyncRuntime> ReplyHandle for MemoryReply<R> {
    fn send(self, answer: Bytes) {
        let Self { memory, to, lane, call, caller_instance: caller_life } = self;
        let packet = Packet {
            from: memory.end.peer,
            to,
            lane,
            contents: PacketContents::Answer { call, caller_life, answer: Some(answer) },
        };
        memory.shared.update(|switch, now| switch.answer(&memory.end, packet, now));
    }
}
