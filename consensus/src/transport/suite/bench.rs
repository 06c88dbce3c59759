//! The test bench of the transport suite: started transports, and time limits.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::{AsyncRuntime, Instant as _};

use crate::identity::PeerId;
use crate::transport::{InboundMessage, Lane, ReplyHandle, Transport, TransportError};

/// Deadline for what must happen. Only a broken transport reaches it.
pub(crate) const CASE_DEADLINE: Duration = Duration::from_secs(120);

/// Deadline of calls that must time out.
pub(crate) const SHORT_DEADLINE: Duration = Duration::from_millis(300);

/// Time after which something counts as not happening.
pub(crate) const SETTLE_TIME: Duration = Duration::from_millis(150);

/// A network under test: creates transports, and simulates faults.
pub trait TestNetwork<T: Transport> {
    /// Creates the transport of a peer, for the first time or after the last one was closed.
    fn join(&self, peer: PeerId) -> impl Future<Output = T>;

    /// Blocks messages from one peer to another.
    fn cut(&self, from: PeerId, to: PeerId);

    /// Ends a [`Self::cut`].
    fn heal(&self, from: PeerId, to: PeerId);
}

/// Tools for the cases.
pub(crate) struct SuiteContext<'a, R, T, F> {
    pub(crate) fabric: &'a F,
    pub(crate) next: Cell<u128>,
    pub(crate) types: PhantomData<fn() -> (R, T)>,
}

impl<R: AsyncRuntime, T: Transport, F: TestNetwork<T>> SuiteContext<'_, R, T, F> {
    /// Returns an unused peer id.
    pub(crate) fn new_peer(&self) -> PeerId {
        self.next.set(self.next.get() + 1);
        PeerId(self.next.get())
    }

    pub(crate) async fn join(&self) -> T {
        let peer = self.new_peer();
        let end = self.fabric.join(peer).await;
        assert_eq!(end.local_peer(), peer, "a transport knows its own peer");
        end
    }

    pub(crate) async fn pair(&self) -> (T, T) {
        (self.join().await, self.join().await)
    }

    /// A new pair with a call whose deadline is short, but long enough for its message to arrive. How long that is
    /// depends on the machine, and a call that expires before it is sent never arrives.
    pub(crate) async fn expiring_call(&self, lane: Lane) -> ExpiringCall<R, T> {
        let mut deadline = SHORT_DEADLINE;
        loop {
            let (a, b) = self.pair().await;
            let started = R::Instant::now();
            let call = self.start_call(&a, &b, lane, encode_number(1), deadline);
            if let Ok(inbound) = R::timeout(deadline, b.accept()).await {
                let reply = inbound.expect("the transport is open").reply;
                return ExpiringCall { a, b, call, reply, started, deadline };
            }
            a.close();
            b.close();
            deadline *= 2;
            assert!(deadline < CASE_DEADLINE, "no message arrives");
        }
    }

    /// Answers each message with its own contents until the transport is closed.
    pub(crate) fn echo(&self, end: &T) {
        let end = end.clone();
        let echo = async move {
            while let Some(InboundMessage { message, reply, .. }) = end.accept().await {
                reply.send(message);
            }
        };
        drop(R::spawn(echo));
    }

    /// Starts a call in a task of its own.
    pub(crate) fn start_call(
        &self,
        from: &T,
        to: &T,
        lane: Lane,
        message: Bytes,
        deadline: Duration,
    ) -> StartedCall<R> {
        let (from, to) = (from.clone(), to.local_peer());
        R::spawn(async move { from.call(to, lane, message, deadline).await })
    }

    /// Waits for a future, at most for [`CASE_DEADLINE`].
    pub(crate) async fn within_deadline<O>(&self, what: &str, future: impl Future<Output = O> + Send) -> O {
        R::timeout(CASE_DEADLINE, future).await.unwrap_or_else(|_| panic!("{what}: timed out"))
    }

    /// Accepts the next message.
    pub(crate) async fn accept(&self, end: &T) -> InboundMessage<T::Reply> {
        self.within_deadline("a message", end.accept()).await.expect("the transport is open")
    }

    /// Accepts messages until no more come.
    pub(crate) async fn accept_all(&self, end: &T) -> Vec<InboundMessage<T::Reply>> {
        let mut all = Vec::new();
        while let Ok(incoming) = R::timeout(SETTLE_TIME, end.accept()).await {
            all.push(incoming.expect("the transport is open"));
        }
        all
    }

    /// Waits for the result of a call that was started.
    pub(crate) async fn result(&self, started: StartedCall<R>) -> Result<Bytes, TransportError> {
        self.within_deadline("the result of a call", started).await.expect("a call does not panic")
    }

    /// Repeats a call until it succeeds, because a transport may need time to recover after a fault.
    pub(crate) async fn wait_until_reachable(&self, from: &T, to: &T) {
        let asked = async {
            while from
                .call(to.local_peer(), Lane::Control, Bytes::from_static(b"there?"), SHORT_DEADLINE)
                .await
                .is_err()
            {
                R::sleep(SETTLE_TIME).await;
            }
        };
        self.within_deadline("a successful call", asked).await;
    }
}

/// A call from `a` that `b` has accepted and not answered.
pub(crate) struct ExpiringCall<R: AsyncRuntime, T: Transport> {
    pub(crate) a: T,
    pub(crate) b: T,
    pub(crate) call: StartedCall<R>,
    pub(crate) reply: T::Reply,
    pub(crate) started: R::Instant,
    pub(crate) deadline: Duration,
}

type StartedCall<R> = <R as AsyncRuntime>::JoinHandle<Result<Bytes, TransportError>>;

/// Encodes a number as a message.
pub(crate) fn encode_number(number: usize) -> Bytes {
    Bytes::copy_from_slice(&(number as u64).to_le_bytes())
}

pub(crate) fn decode_number(message: &Bytes) -> usize {
    u64::from_le_bytes(message[..8].try_into().expect("the message contains a number")) as usize
}

/// Polls all futures concurrently, the first time in their order.
pub(crate) async fn poll_in_order<O>(futures: impl IntoIterator<Item: Future<Output = O> + Send>) -> Vec<O> {
    let mut all: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    poll_fn(move |context| {
        let mut done = true;
        for (future, output) in all.iter_mut().filter(|(_, output)| output.is_none()) {
            match Pin::as_mut(future).poll(context) {
                Poll::Ready(ready) => *output = Some(ready),
                Poll::Pending => done = false,
            }
        }
        if done {
            Poll::Ready(all.drain(..).map(|(_, output)| output.expect("all futures are done")).collect())
        } else {
            Poll::Pending
        }
    })
    .await
}
