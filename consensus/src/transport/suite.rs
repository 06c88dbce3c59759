//! Test suite for transports. It runs on any implementation and any runtime.
//!
//! Each case creates its own peers, so that cases do not affect each other. What must happen is awaited with a generous
//! deadline. What must not happen gets a short time in which it could.

pub mod bench;

use std::cell::Cell;
use std::marker::PhantomData;

use openraft::async_runtime::AsyncRuntime;

use crate::transport::Transport;
use crate::transport::suite::bench::{SuiteContext, TestNetwork};

mod answers;
mod bounds;
mod faults;

/// Runs all cases.
///
/// # Panics
/// Panics if the transport fails a case.
pub async fn test_all<R: AsyncRuntime, T: Transport, F: TestNetwork<T>>(fabric: &F) {
    let bench = SuiteContext::<R, T, F> { fabric, next: Cell::new(1000), types: PhantomData };
    answers::each_call_gets_its_answer(&bench).await;
    answers::calls_in_both_directions(&bench).await;
    answers::order_within_a_lane(&bench).await;
    answers::lanes_do_not_wait_for_each_other(&bench).await;
    answers::the_sender_is_authenticated(&bench).await;
    answers::a_dropped_accept_loses_nothing(&bench).await;
    bounds::too_large(&bench).await;
    bounds::deadlines(&bench).await;
    bounds::a_late_answer_is_discarded(&bench).await;
    bounds::dropped_calls_free_their_place(&bench).await;
    bounds::calls_in_flight(&bench).await;
    bounds::waiting_messages_are_limited_in_number(&bench).await;
    faults::a_missing_peer(&bench).await;
    faults::a_dropped_reply(&bench).await;
    faults::closing(&bench).await;
    faults::a_restarted_peer(&bench).await;
    faults::a_cut_in_both_directions(&bench).await;
    faults::a_cut_in_one_direction(&bench).await;
}
