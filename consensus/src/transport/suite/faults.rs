//! Faults: peers that are missing, stop, return, or are cut off.

use openraft::async_runtime::AsyncRuntime;

use crate::transport::suite::bench::{
    CASE_DEADLINE, ExpiringCall, SETTLE_TIME, SHORT_DEADLINE, SuiteContext, TestNetwork, encode_number,
};
use crate::transport::{CALLS_IN_FLIGHT_MAX, InboundMessage, Lane, ReplyHandle, Transport, TransportError};

/// Whether the call had no answer. Which of the two errors it gets depends on what the transport can know.
fn no_answer(error: &TransportError) -> bool {
    matches!(error, TransportError::Unreachable(_) | TransportError::Timeout(..))
}

pub(super) async fn a_missing_peer<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let a = bench.join().await;
    let nobody = bench.new_peer();
    for _ in 0..3 {
        let call = a.call(nobody, Lane::Control, encode_number(1), SHORT_DEADLINE);
        let error = bench.within_deadline("an error", call).await.expect_err("there is no such peer");
        assert!(no_answer(&error), "{error}");
    }
    a.close();
}

pub(super) async fn a_dropped_reply<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let ExpiringCall { a, b, call, reply, .. } = bench.expiring_call(Lane::Control).await;
    drop(reply);
    let error = bench.result(call).await.expect_err("there was no answer");
    assert!(no_answer(&error), "{error}");
    bench.echo(&b);
    bench.wait_until_reachable(&a, &b).await;
    a.close();
    b.close();
}

/// Closing ends everything that waits at the closed end, including calls that were not sent yet. The other end gets no
/// false answers.
pub(super) async fn closing<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(bench: &SuiteContext<'_, R, T, F>) {
    let (a, b) = bench.pair().await;
    let more = CALLS_IN_FLIGHT_MAX + 5;
    let calls =
        (0..more).map(|n| bench.start_call(&a, &b, Lane::Client, encode_number(n), CASE_DEADLINE)).collect::<Vec<_>>();
    let back = bench.start_call(&b, &a, Lane::Client, encode_number(1), CASE_DEADLINE);
    let waiting = bench.accept(&a).await;
    let held = bench.accept_all(&b).await;
    let end = a.clone();
    let accepting = R::spawn(async move { end.accept().await.is_none() });
    let before = a.clone();
    // Closing must find the accepting task and all calls waiting.
    R::sleep(SETTLE_TIME).await;
    a.close();
    for call in calls {
        assert_eq!(bench.result(call).await, Err(TransportError::Closed));
    }
    assert!(
        bench.within_deadline("the end", accepting).await.expect("the task does not panic"),
        "a message came after closing"
    );
    assert!(bench.within_deadline("the end", before.accept()).await.is_none(), "closing affects all clones");
    let after = before.call(b.local_peer(), Lane::Control, encode_number(1), CASE_DEADLINE);
    assert_eq!(bench.within_deadline("an error", after).await, Err(TransportError::Closed));
    a.close();
    // Answers from and to a closed transport are discarded.
    waiting.reply.send(encode_number(2));
    held.into_iter().for_each(|InboundMessage { message, reply, .. }| reply.send(message));
    let error = bench.result(back).await.expect_err("the called peer is closed");
    assert!(no_answer(&error), "{error}");
    let error = bench
        .within_deadline("an error", b.call(a.local_peer(), Lane::Control, encode_number(1), SHORT_DEADLINE))
        .await;
    assert!(no_answer(&error.expect_err("it is closed")));
    b.close();
}

pub(super) async fn a_restarted_peer<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let (a, b) = bench.pair().await;
    bench.echo(&b);
    bench.wait_until_reachable(&a, &b).await;
    b.close();
    let error = bench
        .within_deadline("an error", a.call(b.local_peer(), Lane::Control, encode_number(1), SHORT_DEADLINE))
        .await;
    assert!(no_answer(&error.expect_err("it is closed")));
    let again = bench.fabric.join(b.local_peer()).await;
    bench.echo(&again);
    bench.wait_until_reachable(&a, &again).await;
    bench.echo(&a);
    bench.wait_until_reachable(&again, &a).await;
    let former = bench
        .within_deadline("an error", b.call(a.local_peer(), Lane::Control, encode_number(1), SHORT_DEADLINE))
        .await;
    assert_eq!(former, Err(TransportError::Closed), "a closed transport stays closed");
    a.close();
    again.close();
}

pub(super) async fn a_cut_in_both_directions<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let (a, b) = bench.pair().await;
    bench.echo(&a);
    bench.echo(&b);
    bench.wait_until_reachable(&a, &b).await;
    bench.fabric.cut(a.local_peer(), b.local_peer());
    bench.fabric.cut(b.local_peer(), a.local_peer());
    for lane in Lane::ALL {
        let call =
            bench.within_deadline("an error", a.call(b.local_peer(), lane, encode_number(1), SHORT_DEADLINE)).await;
        assert!(no_answer(&call.expect_err("no message passes")));
    }
    bench.fabric.heal(a.local_peer(), b.local_peer());
    bench.fabric.heal(b.local_peer(), a.local_peer());
    bench.wait_until_reachable(&a, &b).await;
    bench.wait_until_reachable(&b, &a).await;
    a.close();
    b.close();
}

/// With one direction cut, calls from either side have no answer. Messages in the open direction may still arrive.
pub(super) async fn a_cut_in_one_direction<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(
    bench: &SuiteContext<'_, R, T, F>,
) {
    let (a, b) = bench.pair().await;
    bench.echo(&a);
    bench.echo(&b);
    bench.wait_until_reachable(&a, &b).await;
    bench.fabric.cut(a.local_peer(), b.local_peer());
    R::sleep(SETTLE_TIME).await;
    for (from, to) in [(&a, &b), (&b, &a)] {
        let call = bench
            .within_deadline("an error", from.call(to.local_peer(), Lane::Control, encode_number(1), SHORT_DEADLINE))
            .await;
        assert!(no_answer(&call.expect_err("either the message or its answer is lost")));
    }
    bench.fabric.heal(a.local_peer(), b.local_peer());
    bench.wait_until_reachable(&a, &b).await;
    bench.wait_until_reachable(&b, &a).await;
    a.close();
    b.close();
}
