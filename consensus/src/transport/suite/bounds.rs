//! Limits: sizes, deadlines and calls in flight.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use openraft::async_runtime::{AsyncRuntime, Instant as _};

use crate::limits::FRAME_BYTES_MAX;
use crate::transport::suite::bench::{
    CASE_DEADLINE, ExpiringCall, SETTLE_TIME, SHORT_DEADLINE, SuiteContext, TestNetwork, encode_number, poll_in_order,
};
use crate::transport::{
    CALLS_IN_FLIGHT_MAX, INBOX_MESSAGES_MAX, InboundMessage, Lane, ReplyHandle, Transport, TransportError,
};

pub(super) async fn too_large<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(bench: &SuiteContext<'_, R, T, F>) {
    let (a, b) = bench.pair().await;
    bench.echo(&b);
    let most = Bytes::from(vec![1; FRAME_BYTES_MAX]);
    let call = bench.start_call(&a, &b, Lane::Append, most.clone(), CASE_DEADLINE);
    assert!(bench.result(call).await == Ok(most), "the largest message and the largest answer pass");
    let more = Bytes::from(vec![1; FRAME_BYTES_MAX + 1]);
    let call = bench.start_call(&a, &b, Lane::Append, more, CASE_DEADLINE);
    assert_eq!(bench.result(call).await, Err(TransportError::TooLarge(FRAME_BYTES_MAX + 1)));
    bench.wait_until_reachable(&a, &b).await;
    a.close();
    b.close();
}

pub(super) async fn deadlines<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(bench: &SuiteContext<'_, R, T, F>) {
    let ExpiringCall { a, b, call, reply, started, deadline } = bench.expiring_call(Lane::Client).await;
    assert_eq!(bench.result(call).await, Err(TransportError::Timeout(b.local_peer(), deadline)));
    assert!(started.elapsed() >= deadline, "timed out too early");
    drop(reply);
    // The largest possible deadline must not overflow.
    let patient = bench.start_call(&a, &b, Lane::Client, encode_number(2), Duration::MAX);
    let InboundMessage { message, reply, .. } = bench.accept(&b).await;
    reply.send(message);
    assert_eq!(bench.result(patient).await, Ok(encode_number(2)));
    a.close();
    b.close();
}

pub(super) async fn a_late_answer_is_discarded<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let ExpiringCall { a, b, call, reply: late, .. } = bench.expiring_call(Lane::Client).await;
    assert!(bench.result(call).await.is_err());
    let next = bench.start_call(&a, &b, Lane::Client, encode_number(2), CASE_DEADLINE);
    let InboundMessage { message, reply, .. } = bench.accept(&b).await;
    late.send(encode_number(1));
    R::sleep(SETTLE_TIME).await;
    reply.send(message);
    assert_eq!(bench.result(next).await, Ok(encode_number(2)), "the late answer belongs to another call");
    a.close();
    b.close();
}

/// Drops more calls than may be in flight. None of them may keep its place.
pub(super) async fn dropped_calls_free_their_place<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let (a, b) = bench.pair().await;
    for n in 0..CALLS_IN_FLIGHT_MAX + 10 {
        let call = a.call(b.local_peer(), Lane::Client, encode_number(n), CASE_DEADLINE);
        match R::select2(call, b.accept()).await {
            openraft::async_runtime::Select2::Second(Some(InboundMessage { message, reply, .. })) => {
                reply.send(message)
            }
            _ => panic!("the call has no answer and the transport is open"),
        }
    }
    bench.echo(&b);
    let call = bench.start_call(&a, &b, Lane::Client, encode_number(7), CASE_DEADLINE);
    assert_eq!(bench.result(call).await, Ok(encode_number(7)));
    a.close();
    b.close();
}

pub(super) async fn calls_in_flight<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let (a, b) = bench.pair().await;
    let more = CALLS_IN_FLIGHT_MAX + 10;
    let calls =
        (0..more).map(|n| bench.start_call(&a, &b, Lane::Client, encode_number(n), CASE_DEADLINE)).collect::<Vec<_>>();
    let mut held = Vec::new();
    while held.len() < CALLS_IN_FLIGHT_MAX {
        held.push(bench.accept(&b).await);
    }
    assert_eq!(bench.accept_all(&b).await.len(), 0, "more calls in flight than allowed");
    let late = bench.start_call(&a, &b, Lane::Client, encode_number(more), SHORT_DEADLINE);
    assert!(
        matches!(bench.result(late).await, Err(TransportError::Timeout(..))),
        "the deadline covers the wait for a turn"
    );
    // Other lanes have their own limit.
    let other = bench.start_call(&a, &b, Lane::Control, encode_number(1), CASE_DEADLINE);
    let InboundMessage { message, reply, .. } = bench.accept(&b).await;
    reply.send(message);
    assert_eq!(bench.result(other).await, Ok(encode_number(1)));
    for _ in CALLS_IN_FLIGHT_MAX..more {
        let Some(InboundMessage { message, reply, .. }) = held.pop() else { break };
        reply.send(message);
        held.insert(0, bench.accept(&b).await);
    }
    held.into_iter().for_each(|InboundMessage { message, reply, .. }| reply.send(message));
    for (n, call) in calls.into_iter().enumerate() {
        assert_eq!(bench.result(call).await, Ok(encode_number(n)));
    }
    a.close();
    b.close();
}

/// More peers send than the queue has room for, and no message is accepted.
pub(super) async fn waiting_messages_are_limited_in_number<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let b = bench.join().await;
    let mut senders = Vec::new();
    for _ in 0..=INBOX_MESSAGES_MAX / CALLS_IN_FLIGHT_MAX {
        senders.push(bench.join().await);
    }
    // The count is exact only if every message arrived before the deadline. On a busy machine, late messages are either
    // missing or take the places that counting frees. A queue without a limit holds more, however long the deadline is.
    let mut deadline = SHORT_DEADLINE;
    loop {
        let waiting = count_waiting_after_flood(bench, &senders, &b, deadline).await;
        drop(bench.accept_all(&b).await);
        if waiting == INBOX_MESSAGES_MAX {
            break;
        }
        deadline *= 2;
        assert!(deadline < CASE_DEADLINE, "{waiting} messages were waiting");
    }
    bench.echo(&b);
    for sender in &senders {
        bench.wait_until_reachable(sender, &b).await;
        sender.close();
    }
    b.close();
}

/// Each sender starts as many calls as it may, and lets them expire. Then empties the receiver's queue without waiting.
async fn count_waiting_after_flood<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
    senders: &[T],
    receiver: &T,
    deadline: Duration,
) -> usize {
    let to = receiver.local_peer();
    let flood = senders.iter().cloned().map(|sender| {
        R::spawn(async move {
            let calls = (0..CALLS_IN_FLIGHT_MAX).map(|n| sender.call(to, Lane::Append, encode_number(n), deadline));
            poll_in_order(calls).await.into_iter().filter(Result::is_ok).count()
        })
    });
    for task in flood.collect::<Vec<_>>() {
        let answered = bench.within_deadline("the end of all calls", task).await.expect("a call does not panic");
        assert_eq!(answered, 0, "no message was accepted, so none can be answered");
    }
    let mut waiting = 0;
    while let Some(Some(_expired)) = receiver.accept().now_or_never() {
        waiting += 1;
    }
    waiting
}
