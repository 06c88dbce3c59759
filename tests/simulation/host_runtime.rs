//! A runtime whose tasks belong to a host's process, which can be killed or suspended at any await. It extends
//! the deterministic runtime. A kill drops all tasks of the process at once, as `kill -9` does. A pause suspends
//! them, as SIGSTOP does: time goes on, and messages accumulate.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use mgmt_consensus::testing::SimRuntime;
use openraft::{AsyncRuntime, OptionalSend};

thread_local! {
    /// The process whose task is being polled, if any.
    static CURRENT: RefCell<Option<SimProcessTasks>> = const { RefCell::new(None) };
    /// The message of the last panic. The panic hook gets more details than `catch_unwind`.
    static LAST_WORDS: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Keeps the messages of panics for [`Life::panics`] instead of printing them.
pub(crate) fn capture_panics() {
    std::panic::set_hook(Box::new(|panic| LAST_WORDS.set(panic.to_string())));
}

/// The message of the last panic on this thread.
pub(crate) fn last_panic() -> String {
    LAST_WORDS.with_borrow(String::clone)
}

/// One process of a host. Clones refer to the same process.
#[derive(Clone, Debug)]
pub(crate) struct SimProcessTasks(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dead: AtomicBool,
    paused: AtomicBool,
    next: AtomicU64,
    /// The wakers of all tasks, by task number.
    tasks: Mutex<BTreeMap<u64, Waker>>,
    panics: Mutex<Vec<String>>,
}

impl SimProcessTasks {
    /// Starts a process without tasks.
    pub(crate) fn start() -> Self {
        Self(Arc::new(Inner {
            dead: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            next: AtomicU64::new(0),
            tasks: Mutex::new(BTreeMap::new()),
            panics: Mutex::new(Vec::new()),
        }))
    }

    /// Kills the process. None of its tasks is polled again. Each is dropped within the same instant of virtual time.
    pub(crate) fn kill(&self) {
        self.0.dead.store(true, Ordering::Relaxed);
        self.wake();
    }

    /// Whether it was killed.
    pub(crate) fn is_dead(&self) -> bool {
        self.0.dead.load(Ordering::Relaxed)
    }

    /// Suspends the process, or lets it continue.
    pub(crate) fn pause(&self, paused: bool) {
        self.0.paused.store(paused, Ordering::Relaxed);
        if !paused {
            self.wake();
        }
    }

    /// Whether it is suspended.
    pub(crate) fn is_paused(&self) -> bool {
        self.0.paused.load(Ordering::Relaxed)
    }

    /// The messages of panics in its tasks since the last call.
    pub(crate) fn panics(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.panics.lock().expect("held for a moment only"))
    }

    /// Runs a future as a task of this process. Returns `None` if the process ends first.
    pub(crate) fn run<F>(&self, work: F) -> impl Future<Output = Option<F::Output>> + Send + use<F>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        // A kill drops the task and the sender in it, which ends the receiver below.
        let (done, result) = tokio::sync::oneshot::channel();
        let work = async move {
            let _nobody_waits = done.send(work.await);
        };
        drop(SimRuntime::spawn(SimProcessTask::to(Some(self.clone()), work)));
        async { result.await.ok() }
    }

    fn wake(&self) {
        let tasks: Vec<_> = self.0.tasks.lock().expect("held for a moment only").values().cloned().collect();
        tasks.into_iter().for_each(Waker::wake);
    }

    /// Runs a closure as part of this process, so that new tasks belong to it.
    fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Back(Option<SimProcessTasks>);
        impl Drop for Back {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        let _back = Back(CURRENT.replace(Some(self.clone())));
        work()
    }
}

/// A task of a process.
struct SimProcessTask<F> {
    life: Option<SimProcessTasks>,
    number: u64,
    /// `None` once the task is done or the process was killed.
    work: Option<Pin<Box<F>>>,
}

impl<F> SimProcessTask<F> {
    fn to(life: Option<SimProcessTasks>, work: F) -> Self {
        let number = life.as_ref().map_or(0, |life| life.0.next.fetch_add(1, Ordering::Relaxed));
        Self { life, number, work: Some(Box::pin(work)) }
    }
}

impl<F: Future> Future for SimProcessTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Some(life) = self.life.clone() else {
            return self.work.as_mut().expect("polled until it is done").as_mut().poll(context);
        };
        let number = self.number;
        if life.is_dead() {
            let work = self.work.take();
            life.enter(|| drop(work));
            return Poll::Pending;
        }
        life.0.tasks.lock().expect("held for a moment only").insert(number, context.waker().clone());
        let Some(work) = self.work.as_mut() else { return Poll::Pending };
        if life.is_paused() {
            return Poll::Pending;
        }
        let polled = life.enter(|| catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))));
        if !matches!(polled, Ok(Poll::Pending)) {
            life.0.tasks.lock().expect("held for a moment only").remove(&number);
            let work = self.work.take();
            life.enter(|| drop(work));
        }
        polled.unwrap_or_else(|panic| record_panic(&life, panic))
    }
}

fn record_panic(life: &SimProcessTasks, panic: Box<dyn Any + Send>) -> ! {
    life.0.panics.lock().expect("held for a moment only").push(last_panic());
    resume_unwind(panic)
}

/// The runtime for everything that runs on a simulated host.
#[derive(Debug)]
pub(crate) struct SimHostRuntime(SimRuntime);

impl AsyncRuntime for SimHostRuntime {
    type JoinError = <SimRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <SimRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <SimRuntime as AsyncRuntime>::Sleep;
    type Instant = <SimRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <SimRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <SimRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <SimRuntime as AsyncRuntime>::ThreadLocalRng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        SimRuntime::spawn(SimProcessTask::to(CURRENT.with_borrow(Option::clone), future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        SimRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        SimRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        SimRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        SimRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        SimRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SimRuntime::thread_rng()
    }

    type Mpsc = <SimRuntime as AsyncRuntime>::Mpsc;
    type Watch = <SimRuntime as AsyncRuntime>::Watch;
    type Oneshot = <SimRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <SimRuntime as AsyncRuntime>::Mutex<T>;

    fn new(threads: usize) -> Self {
        Self(SimRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
