//! Runs tasks on one thread, in the order in which they were woken. Time advances only when no task can run.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

thread_local! {
    static CURRENT: RefCell<Option<Arc<Scheduler>>> = const { RefCell::new(None) };
}

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A timer's deadline, and its serial number.
pub(super) type TimerKey = (Duration, u64);

/// The id of the future that [`Scheduler::run`] was given.
const MAIN_TASK: u64 = 0;

/// Tasks and wakers may call the scheduler when they are dropped or woken, so that never happens under the lock.
pub(super) struct Scheduler(Mutex<State>);

struct State {
    now: Duration,
    last_id: u64,
    tasks: BTreeMap<u64, Task>,
    ready: VecDeque<Arc<TaskWaker>>,
    timers: BTreeMap<TimerKey, Waker>,
    random: SmallRng,
}

struct TaskWaker {
    task: u64,
    is_queued: AtomicBool,
    scheduler: Weak<Scheduler>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Some(scheduler) = self.scheduler.upgrade()
            && !self.is_queued.swap(true, Ordering::Relaxed)
        {
            scheduler.0.lock().ready.push_back(self);
        }
    }
}

/// Restores the thread's previous scheduler when it is dropped.
struct Entered(Option<Arc<Scheduler>>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl Scheduler {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            now: Duration::ZERO,
            last_id: MAIN_TASK,
            tasks: BTreeMap::new(),
            ready: VecDeque::new(),
            timers: BTreeMap::new(),
            random: SmallRng::seed_from_u64(seed),
        })))
    }

    pub(super) fn current() -> Arc<Self> {
        CURRENT.with_borrow(Option::clone).expect("called outside `SimRuntime::block_on`")
    }

    pub(super) fn now(&self) -> Duration {
        self.0.lock().now
    }

    pub(super) fn new_generator(&self) -> SmallRng {
        SmallRng::seed_from_u64(self.0.lock().random.next_u64())
    }

    pub(super) fn spawn(self: &Arc<Self>, task: Task) {
        let id = self.new_id();
        self.0.lock().tasks.insert(id, task);
        self.schedule(id);
    }

    pub(super) fn new_timer(&self, deadline: Duration) -> TimerKey {
        (deadline, self.new_id())
    }

    pub(super) fn poll_timer(&self, timer: TimerKey, waker: &Waker) -> Poll<()> {
        if timer.0 <= self.now() {
            return Poll::Ready(());
        }
        let _replaced = self.0.lock().timers.insert(timer, waker.clone());
        Poll::Pending
    }

    pub(super) fn cancel_timer(&self, timer: TimerKey) {
        let _removed = self.0.lock().timers.remove(&timer);
    }

    /// Runs all tasks until `main` completes. Panics if everything waits and no timer is set.
    pub(super) fn run<F: Future>(self: &Arc<Self>, main: F) -> F::Output {
        let _entered = self.enter();
        let mut main = pin!(main);
        self.schedule(MAIN_TASK);
        loop {
            let next = self.0.lock().ready.pop_front();
            let Some(woken) = next else {
                self.advance_time();
                continue;
            };
            woken.is_queued.store(false, Ordering::Relaxed);
            let id = woken.task;
            let waker = Waker::from(woken);
            let mut context = Context::from_waker(&waker);
            if id != MAIN_TASK {
                self.poll_task(id, &mut context);
            } else if let Poll::Ready(output) = main.as_mut().poll(&mut context) {
                return output;
            }
        }
    }

    /// Drops all tasks, including those that destructors spawn.
    pub(super) fn shut_down(self: &Arc<Self>) {
        let _entered = self.enter();
        loop {
            let tasks = std::mem::take(&mut self.0.lock().tasks);
            if tasks.is_empty() {
                return;
            }
        }
    }

    fn enter(self: &Arc<Self>) -> Entered {
        Entered(CURRENT.replace(Some(self.clone())))
    }

    fn new_id(&self) -> u64 {
        let mut state = self.0.lock();
        state.last_id += 1;
        state.last_id
    }

    fn schedule(self: &Arc<Self>, task: u64) {
        Arc::new(TaskWaker { task, is_queued: AtomicBool::new(false), scheduler: Arc::downgrade(self) }).wake();
    }

    fn poll_task(&self, id: u64, context: &mut Context<'_>) {
        let task = self.0.lock().tasks.remove(&id);
        if let Some(mut task) = task
            && task.as_mut().poll(context).is_pending()
        {
            self.0.lock().tasks.insert(id, task);
        }
    }

    /// Jumps to the earliest deadline, and wakes everything that waits for it.
    fn advance_time(&self) {
        let earliest = self.0.lock().timers.first_key_value().map(|(timer, _)| timer.0);
        let now = earliest.expect("deadlock: all tasks are waiting, and no timer is set");
        let mut due = Vec::new();
        let mut state = self.0.lock();
        state.now = now;
        while let Some(timer) = state.timers.first_entry().filter(|timer| timer.key().0 == now) {
            due.push(timer.remove());
        }
        drop(state);
        due.into_iter().for_each(Waker::wake);
    }
}
