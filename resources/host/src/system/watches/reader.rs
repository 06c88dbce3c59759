//! The thread that reads events and raises signals. It blocks while nothing happens, and uses a timeout only while
//! something is polled.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use inotify::Inotify;
use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec};
use tokio::time::Instant;

use mgmt_engine::resource::Signal;

use crate::system::watches::bursts::BurstDamper;
use crate::system::watches::kernel;
use crate::system::watches::mounts::MountWatch;
use crate::system::watches::origins::OriginObserver;
use crate::system::watches::registry::WatchRegistry;
use crate::system::watches::trie::WatchTurn;

/// The size of the read buffer, enough for about 2,000 events.
const BUFFER_BYTES: usize = 64 * 1024;

/// Overflows within this time of each other are logged only once.
const OVERFLOW_BURST_SECONDS: u64 = 60;

/// The delay after an internal error. It doubles with each further error, up to the polling interval.
const RECOVERY_DELAY_SECONDS: u64 = 1;

/// How often the kernel is asked for an inotify instance while there is none.
const INSTANCE_RETRY_SECONDS: u64 = 2;

/// How long a subscriber waits for the thread to read the pending events. A dead file server may hold it up.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(5);

/// The data that the reader thread shares with the subscribers.
#[derive(Debug)]
pub(super) struct WatchShared {
    /// Never held while a signal is raised or dropped: both run other code, which may call this module again.
    registry: Mutex<WatchRegistry>,
    /// Wakes the reader.
    wake_event: OwnedFd,
    /// One for each call of [`Self::catch_up`] since the last turn.
    waiters: Mutex<Vec<mpsc::SyncSender<()>>>,
    stop: AtomicBool,
    /// `None` while origins are not wanted. The error tells why this machine does not allow them.
    pub(super) origins: Mutex<Option<Result<Arc<OriginObserver>, String>>>,
    /// The interval at which polled subscriptions are raised.
    pub(super) poll_seconds: u64,
}

impl WatchShared {
    pub(super) fn new(registry: WatchRegistry, wake_event: OwnedFd, poll_seconds: u64) -> Self {
        Self {
            registry: Mutex::new(registry),
            wake_event,
            waiters: Mutex::default(),
            stop: AtomicBool::new(false),
            origins: Mutex::default(),
            poll_seconds,
        }
    }

    /// Locks the registry. A panic elsewhere does not matter, because each change leaves the registry usable.
    pub(super) fn registry(&self) -> MutexGuard<'_, WatchRegistry> {
        self.registry.lock()
    }

    /// Wakes the reader.
    pub(super) fn wake(&self) {
        // The write fails only if the counter is full, and then the reader is already awake.
        let _full = rustix::io::write(&self.wake_event, &1_u64.to_ne_bytes());
    }

    /// Waits until the registry has all events from before this call. Returns false if that is not certain.
    pub(super) fn catch_up(&self) -> bool {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.waiters.lock().push(sender);
        self.wake();
        !self.stop.load(Ordering::Acquire) && receiver.recv_timeout(CATCH_UP_TIME_MAX).is_ok()
    }

    /// Tells the reader thread to end.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.waiters.lock().clear();
        self.wake();
        if let Some(Ok(observer)) = self.origins.lock().take() {
            observer.stop();
        }
    }
}

/// The reader thread's state.
#[derive(Debug)]
pub(super) struct EventReader {
    pub(super) shared: Arc<WatchShared>,
    /// `None` as long as the kernel gives no instance.
    pub(super) inotify: Option<Inotify>,
    /// Asks the kernel for an instance.
    pub(super) open_inotify: fn() -> io::Result<Inotify>,
    pub(super) mounts: Option<MountWatch>,
}

/// What has woken the thread.
#[derive(Debug, Clone, Copy)]
struct WakeReasons {
    events: bool,
    mounts: bool,
}

impl EventReader {
    /// Runs until the last subscriber is gone.
    pub(super) fn run(mut self) {
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut poll_at: Option<Instant> = None;
        let mut overflow_logged_at: Option<Instant> = None;
        let mut delay = RECOVERY_DELAY_SECONDS;
        let mut damper = BurstDamper::default();
        loop {
            let wait_start = Instant::now();
            let reasons = self.wait(poll_at);
            damper.note_wait(wait_start, reasons.events);
            if self.shared.stop.load(Ordering::Acquire) {
                return;
            }
            let result = catch_unwind(AssertUnwindSafe(|| {
                self.handle_events(reasons, &mut buffer, &mut poll_at, &mut overflow_logged_at)
            }));
            delay = match result {
                Ok(()) => RECOVERY_DELAY_SECONDS,
                Err(_) => self.recover(delay),
            };
            damper.rest();
        }
    }

    /// Handles what has happened, and raises the affected signals.
    fn handle_events(
        &mut self,
        reasons: WakeReasons,
        buffer: &mut [u8],
        poll_at: &mut Option<Instant>,
        overflow_logged_at: &mut Option<Instant>,
    ) {
        let poll_due = poll_at.is_some_and(|time| Instant::now() >= time);
        // A long mount table takes a while to read, so this happens before the lock.
        let mount_points =
            self.mounts.as_mut().filter(|_| reasons.mounts).and_then(|mounts| mounts.read_changes().ok());
        let new_inotify = if self.inotify.is_none() { (self.open_inotify)().ok() } else { None };
        let mut registry = self.shared.registry();
        if let Some(inotify) = new_inotify {
            registry.connect(&inotify);
            self.inotify = Some(inotify);
            tracing::info!("inotify is reporting file changes again");
        }
        let (mut turn, overflows) = (WatchTurn::default(), registry.overflows());
        let mut waiters = std::mem::take(&mut *self.shared.waiters.lock());
        if let Some(inotify) = &mut self.inotify {
            let reads = if waiters.is_empty() {
                Ok(reasons.events.into())
            } else {
                kernel::reads_needed(inotify, buffer.len())
            };
            let mut handle = |number, event, name: &_| registry.handle_event(number, event, name, &mut turn);
            let read = |_| kernel::read_events(inotify, buffer, &mut handle);
            if let Err(error) = reads.and_then(|reads| (0..reads).try_for_each(read)) {
                waiters.clear();
                tracing::error!("cannot read inotify events: {error}");
            }
        }
        for mount_point in mount_points.iter().flatten() {
            registry.handle_mount(mount_point, &mut turn);
        }
        if poll_due {
            registry.add_polled(&mut turn);
        }
        let signals = registry.finish_turn(turn);
        registry.log_problems(self.shared.poll_seconds);
        let polling = registry.has_polled();
        let overflowed = registry.overflows() > overflows;
        drop(registry);
        for waiter in waiters {
            let _has_given_up = waiter.send(());
        }
        *poll_at = self.next_poll(polling, poll_at.filter(|_| !poll_due));
        if overflowed {
            *overflow_logged_at = Some(self.log_overflow(*overflow_logged_at));
        }
        Signal::raise_all(&signals);
    }

    /// Recovers from a panic. The events of that turn are lost, and the registry may be out of step with the kernel.
    /// All signals are raised, and the next turn arms every watch again. A delay comes first, because the error may
    /// well happen again; then this amounts to polling. Returns the next delay.
    fn recover(&self, delay: u64) -> u64 {
        tracing::error!("internal error in the file watches; checking every watched path");
        let signals = self.shared.registry().request_full_check();
        if catch_unwind(AssertUnwindSafe(|| Signal::raise_all(&signals))).is_err() {
            tracing::error!("internal error while raising the signals of file watches");
        }
        std::thread::sleep(Duration::from_secs(delay));
        self.shared.wake();
        (delay * 2).min(self.shared.poll_seconds.max(RECOVERY_DELAY_SECONDS))
    }

    fn next_poll(&self, polling: bool, poll_at: Option<Instant>) -> Option<Instant> {
        let later = || Instant::now() + Duration::from_secs(self.shared.poll_seconds);
        polling.then(|| poll_at.unwrap_or_else(later))
    }

    fn log_overflow(&self, logged_at: Option<Instant>) -> Instant {
        let now = Instant::now();
        if logged_at.is_none_or(|time| now.duration_since(time) > Duration::from_secs(OVERFLOW_BURST_SECONDS)) {
            tracing::warn!("too many file events at once; checking every watched path");
        }
        now
    }

    /// Waits for events, a changed mount table, a wake-up, or the time of the next poll.
    fn wait(&self, poll_at: Option<Instant>) -> WakeReasons {
        let until_poll = poll_at.map(|time| time.saturating_duration_since(Instant::now()));
        let until_retry = self.inotify.is_none().then_some(Duration::from_secs(INSTANCE_RETRY_SECONDS));
        let remaining = until_poll.into_iter().chain(until_retry).min();
        let timeout = remaining.and_then(|remaining| Timespec::try_from(remaining).ok());
        let mut fds = vec![PollFd::new(&self.shared.wake_event, PollFlags::IN)];
        fds.extend(self.inotify.as_ref().map(|inotify| PollFd::new(inotify, PollFlags::IN)));
        let mounts_at = fds.len();
        // The kernel reports a changed mount table with PRI and ERR. The file is always readable.
        fds.extend(self.mounts.as_ref().map(|mounts| PollFd::from_borrowed_fd(mounts.as_fd(), PollFlags::PRI)));
        // An interrupted wait has found nothing. The loop calls it again.
        let _interrupted = rustix::event::poll(&mut fds, timeout.as_ref());
        if !fds[0].revents().is_empty() {
            let _empty = rustix::io::read(&self.shared.wake_event, &mut [0; 8]);
        }
        WakeReasons {
            events: fds[1..mounts_at].iter().any(|fd| !fd.revents().is_empty()),
            mounts: fds.get(mounts_at).is_some_and(|fd| !fd.revents().is_empty()),
        }
    }
}
