//! A deterministic runtime for openraft and for our own tasks: the same seed gives the same run.

use std::fmt;
use std::future::Future;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::async_runtime::Instant as _;
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::rngs::SmallRng;
use tokio::sync::oneshot;

use super::clock::{SimInstant, SimSleep, SimTimeout, TimedOut};
use super::scheduler::Scheduler;
use super::watch::SimWatch;

/// The runtime. Dropping it drops its tasks.
pub struct SimRuntime(Arc<Scheduler>);

impl SimRuntime {
    /// A runtime whose random numbers derive from `seed`.
    pub fn with_seed(seed: u64) -> Self {
        Self(Scheduler::new(seed))
    }
}

impl fmt::Debug for SimRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimRuntime")
    }
}

impl Drop for SimRuntime {
    fn drop(&mut self) {
        self.0.shut_down();
    }
}

/// Why a task has no result.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SimJoinError {
    /// The task panicked.
    #[error("the task panicked")]
    Panicked,
    /// The runtime was dropped first.
    #[error("the task was dropped")]
    Dropped,
}

/// Waits for a task. Dropping it leaves the task running.
#[derive(Debug)]
pub struct SimJoinHandle<T>(oneshot::Receiver<Result<T, SimJoinError>>);

impl<T> Future for SimJoinHandle<T> {
    type Output = Result<T, SimJoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map(|received| received.unwrap_or(Err(SimJoinError::Dropped)))
    }
}

impl AsyncRuntime for SimRuntime {
    type JoinError = SimJoinError;
    type JoinHandle<T: OptionalSend + 'static> = SimJoinHandle<T>;
    type Sleep = SimSleep;
    type Instant = SimInstant;
    type TimeoutError = TimedOut;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = SimTimeout<T>;
    type ThreadLocalRng = SmallRng;
    type Watch = SimWatch;
    // These need no Tokio runtime, and wake their waiters in a fixed order.
    type Mpsc = TokioMpsc;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> SimJoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (done, result) = oneshot::channel();
        let task = AssertUnwindSafe(future).catch_unwind().map(|output| {
            let _detached = done.send(output.map_err(|_| SimJoinError::Panicked));
        });
        Scheduler::current().spawn(Box::pin(task));
        SimJoinHandle(result)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Self::spawn(async { work() }).map(|output| output.map_err(io::Error::other))
    }

    fn sleep(duration: Duration) -> SimSleep {
        SimSleep::until(SimInstant::now() + duration)
    }

    fn sleep_until(deadline: SimInstant) -> SimSleep {
        SimSleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> SimTimeout<F> {
        SimTimeout::new(SimInstant::now() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: SimInstant, future: F) -> SimTimeout<F> {
        SimTimeout::new(deadline, future)
    }

    fn is_panic(error: &SimJoinError) -> bool {
        *error == SimJoinError::Panicked
    }

    fn thread_rng() -> SmallRng {
        Scheduler::current().new_generator()
    }

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.run(future)
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::testing::Suite;

    use super::*;

    #[test]
    fn passes_the_runtime_suite_of_openraft() {
        Suite::<SimRuntime>::test_all();
    }

    #[test]
    #[should_panic(expected = "deadlock")]
    fn a_cancelled_timer_does_not_hide_a_deadlock() {
        SimRuntime::with_seed(0).block_on(async {
            assert_eq!(
                SimRuntime::timeout(Duration::from_secs(1), SimRuntime::sleep(Duration::MAX)).await,
                Err(TimedOut)
            );
            std::future::pending::<()>().await;
        });
    }
}
