//! A keeper is a process that runs one command under a lock, and ends all its processes before the lock's lease does.
//!
//! It has its own timer, so it acts also when the agent hangs or is dead. It is a child subreaper, so no process can
//! escape it. The command stays in the process group of its caller, so it keeps its terminal. A command that ends by itself leaves its
//! daemons running. This module must not know what a lock is.

mod descendants;
pub mod feed;

use std::future::pending;
use std::io::{self, Write as _};
use std::process::Command;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpgrp, getpid, set_child_subreaper, setpgid, wait};
use rustix::time::{ClockId, clock_gettime};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc;

use mgmt_engine::resource::LeaseDeadlines;

pub use descendants::signal_below;
pub use descendants::signal_descendants;

/// The most time between SIGTERM and SIGKILL. It ends before the agent would kill a keeper that it has told to stop.
const GRACE_MS: u64 = 9_500;
/// How long the keeper waits for news when its deadline has passed. It may have been suspended, with renewals unread.
const RECHECK_MS: u64 = 100;
/// The delay between two rounds of SIGKILL, which reach processes that were forked in between.
const KILL_INTERVAL_MS: u64 = 20;
/// After this many rounds, the keeper reports that processes are left, and slows down.
const KILL_ROUNDS_QUIET: u32 = 250;
/// The signal that tells a keeper that its parent is dead.
pub const PARENT_DEATH_SIGNAL: Signal = Signal::USR1;

/// The time of [`LeaseDeadlines`].
#[must_use]
pub fn monotonic_ms() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec.cast_unsigned() * 1000 + now.tv_nsec.cast_unsigned() / 1_000_000
}

/// What a keeper learns about its lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseNews {
    /// The deadlines have moved.
    Deadlines(LeaseDeadlines),
    /// The command has to stop, for this reason.
    Lost(String),
}

/// Who sends SIGTERM to a keeper.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Terminator {
    /// A person. The keeper passes it on, and the first process of the command may take as long as it needs.
    Person,
    /// The agent, to the whole process group. The keeper passes it on to the other processes.
    Agent,
}

/// How a command has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptExit {
    /// The exit code, as a shell reports it: 128 plus the number of a signal that has ended it.
    pub code: u8,
    /// Why the keeper has stopped it, if its lock was lost.
    pub lost: Option<String>,
}

/// Listens for a signal, unless this process ignores it: under `nohup`, the command has to ignore SIGHUP too.
#[derive(Debug)]
pub struct SignalListener(Option<unix::Signal>);

impl SignalListener {
    /// # Errors
    /// The handler cannot be installed.
    pub fn new(signal: Signal) -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status")?;
        let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
        let is_ignored = mask.is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1);
        (!is_ignored).then(|| unix::signal(SignalKind::from_raw(signal.as_raw()))).transpose().map(Self)
    }

    /// Waits for the signal. Cancel safe.
    pub async fn next(&mut self) {
        if let Some(signal) = &mut self.0
            && signal.recv().await.is_some()
        {
            return;
        }
        pending().await
    }
}

/// The state of a command.
struct Keeper {
    first_process: Pid,
    exit: Option<WaitStatus>,
    /// `None` under an agent that sends none.
    deadlines: Option<LeaseDeadlines>,
    /// When the keeper saw that the time to stop had passed.
    overdue_since_ms: Option<u64>,
    lost: Option<String>,
    /// The terminal has sent ^C or ^\ to the command.
    was_interrupted: bool,
    has_sent_term: bool,
    grace_end_ms: Option<u64>,
    kill_rounds: u32,
}

/// Runs a command until it has ended by itself, or until all its processes are gone. Call this in a process that has
/// no other children.
///
/// # Errors
/// The command cannot be started.
pub async fn run(
    command: &mut Command,
    deadlines: Option<LeaseDeadlines>,
    news: &mut mpsc::UnboundedReceiver<LeaseNews>,
    terminator: Terminator,
) -> io::Result<KeptExit> {
    if deadlines.is_some_and(|deadlines| deadlines.stop_ms <= monotonic_ms()) {
        return Ok(KeptExit { code: 1, lost: Some("the lock was lost before the command began".to_owned()) });
    }
    set_child_subreaper(Some(getpid()))?;
    let mut child_ended = unix::signal(SignalKind::child())?;
    let mut parent_died = unix::signal(SignalKind::from_raw(PARENT_DEATH_SIGNAL.as_raw()))?;
    let (mut terminate, mut hang_up) = (SignalListener::new(Signal::TERM)?, SignalListener::new(Signal::HUP)?);
    let (mut interrupt, mut quit) = (SignalListener::new(Signal::INT)?, SignalListener::new(Signal::QUIT)?);
    let mut keeper = Keeper::new(Pid::from_child(&command.spawn()?), deadlines);
    if terminator == Terminator::Person {
        // Otherwise `kill -9 %1` would end the keeper too, and leave the processes that have other groups.
        setpgid(None, None)
            .unwrap_or_else(|error| tracing::warn!("the keeper cannot leave its process group: {error}"));
    }
    loop {
        if let Some(exit) = keeper.reap()? {
            return Ok(exit);
        }
        let delay_ms = keeper.keep_deadlines(monotonic_ms());
        tokio::select! {
            biased;
            () = terminate.next() => keeper.terminate(terminator),
            () = hang_up.next() => keeper.terminate(terminator),
            () = interrupt.next() => keeper.was_interrupted = true,
            () = quit.next() => keeper.was_interrupted = true,
            Some(()) = parent_died.recv() => keeper.lose("mgmt lock was killed".to_owned()),
            Some(()) = child_ended.recv() => {}
            Some(news) = news.recv() => match news {
                LeaseNews::Deadlines(deadlines) => keeper.deadlines = Some(deadlines),
                LeaseNews::Lost(why) => keeper.lose(why),
            },
            () = tokio::time::sleep(Duration::from_millis(delay_ms.unwrap_or(0))), if delay_ms.is_some() => {}
        }
    }
}

impl Keeper {
    fn new(first_process: Pid, deadlines: Option<LeaseDeadlines>) -> Self {
        Self {
            first_process,
            exit: None,
            deadlines,
            overdue_since_ms: None,
            lost: None,
            was_interrupted: false,
            has_sent_term: false,
            grace_end_ms: None,
            kill_rounds: 0,
        }
    }

    /// Collects the processes that have ended. Returns the result if nothing is left to wait for.
    fn reap(&mut self) -> io::Result<Option<KeptExit>> {
        let has_children = loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.first_process => self.exit = self.exit.or(Some(status)),
                Ok(Some(_orphan)) => {}
                Ok(None) => break true,
                Err(Errno::CHILD) => break false,
                Err(error) => return Err(error.into()),
            }
        };
        let Some(exit) = self.exit else { return Ok(None) };
        let code = exit.exit_status().or(exit.terminating_signal().map(|signal| 128 + signal)).unwrap_or(1);
        let was_ended = self.has_sent_term || exit.signaled() || (self.was_interrupted && code != 0);
        if has_children && was_ended {
            self.stop(None);
            return Ok(None);
        }
        Ok(Some(KeptExit { code: u8::try_from(code).unwrap_or(1), lost: self.lost.take() }))
    }

    /// Sends the signals that are due. Returns the time until the next ones are.
    fn keep_deadlines(&mut self, now_ms: u64) -> Option<u64> {
        if let (None, Some(LeaseDeadlines { stop_ms, .. })) = (&self.lost, self.deadlines) {
            self.overdue_since_ms = self.overdue_since_ms.or(Some(now_ms)).filter(|_| stop_ms <= now_ms);
            let due_ms = self.overdue_since_ms.map_or(stop_ms, |since_ms| since_ms + RECHECK_MS);
            if due_ms <= now_ms {
                self.lose("the lock may be lost: it was not renewed in time".to_owned());
            } else if self.grace_end_ms.is_none_or(|end_ms| due_ms < end_ms) {
                return Some(due_ms - now_ms);
            }
        }
        let kill_ms = self.grace_end_ms?.min(self.deadlines.map_or(u64::MAX, |deadlines| deadlines.kill_ms));
        if now_ms < kill_ms {
            return Some(kill_ms - now_ms);
        }
        signal_descendants(Signal::KILL, None);
        self.kill_rounds += 1;
        if self.kill_rounds == KILL_ROUNDS_QUIET {
            let message =
                "the command's processes survived SIGKILL: they belong to another user, or hang in the kernel";
            // The reader may be gone.
            writeln!(io::stderr(), "mgmt: {message}. Waiting for them to exit").ok();
        }
        Some(if self.kill_rounds < KILL_ROUNDS_QUIET { KILL_INTERVAL_MS } else { 50 * KILL_INTERVAL_MS })
    }

    fn terminate(&mut self, terminator: Terminator) {
        match terminator {
            // Each request of a person is passed on: many programs treat the second one as urgent.
            Terminator::Person => self.send_term(None),
            Terminator::Agent => self.stop(Some(getpgrp())),
        }
    }

    fn lose(&mut self, why: String) {
        self.lost.get_or_insert(why);
        self.stop(None);
    }

    /// Starts the grace period, unless it runs already.
    fn stop(&mut self, spared_group: Option<Pid>) {
        if !self.has_sent_term {
            self.send_term(spared_group);
        }
        self.grace_end_ms.get_or_insert_with(|| monotonic_ms() + GRACE_MS);
    }

    fn send_term(&mut self, spared_group: Option<Pid>) {
        self.has_sent_term = true;
        signal_descendants(Signal::TERM, spared_group);
        // A suspended process handles no signal.
        signal_descendants(Signal::CONT, None);
    }
}
