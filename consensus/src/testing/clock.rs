//! Virtual time: instants, and futures that wait for one.

use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::async_runtime::Instant;

use super::scheduler::{Scheduler, TimerKey};

/// The clock starts here, so that code can subtract from an early instant.
const START: Duration = Duration::from_secs(365 * 24 * 3600);

/// An instant of virtual time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimInstant(Duration);

impl SimInstant {
    /// The time since the runtime was created.
    pub fn elapsed_since_start(self) -> Duration {
        self.0.saturating_sub(START)
    }
}

impl Instant for SimInstant {
    fn now() -> Self {
        Self(START + Scheduler::current().now())
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for SimInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for SimInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for SimInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// Completes at a deadline. Sleeps with the same deadline complete in the order of their creation.
#[derive(Debug)]
pub struct SimSleep {
    scheduler: Weak<Scheduler>,
    timer: TimerKey,
}

impl SimSleep {
    pub(super) fn until(deadline: SimInstant) -> Self {
        let scheduler = Scheduler::current();
        Self { timer: scheduler.new_timer(deadline.elapsed_since_start()), scheduler: Arc::downgrade(&scheduler) }
    }
}

impl Future for SimSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Scheduler::current().poll_timer(self.timer, context.waker())
    }
}

impl Drop for SimSleep {
    fn drop(&mut self) {
        if let Some(scheduler) = self.scheduler.upgrade() {
            scheduler.cancel_timer(self.timer);
        }
    }
}

/// The error of a [`SimTimeout`].
#[derive(Debug, PartialEq, Eq)]
pub struct TimedOut;

impl fmt::Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("timed out")
    }
}

/// A future with a deadline. If both are ready, the future wins.
pub struct SimTimeout<F> {
    work: Pin<Box<F>>,
    deadline: SimSleep,
}

impl<F> SimTimeout<F> {
    pub(super) fn new(deadline: SimInstant, work: F) -> Self {
        Self { work: Box::pin(work), deadline: SimSleep::until(deadline) }
    }
}

impl<F: Future> Future for SimTimeout<F> {
    type Output = Result<F::Output, TimedOut>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.work.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => Pin::new(&mut self.deadline).poll(context).map(|()| Err(TimedOut)),
        }
    }
}
