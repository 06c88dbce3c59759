//! One child process in its own process group: starts it, reads its output until it ends, or stops it with its group.
//!
//! If a [`ChildProcess`] is dropped, its group gets SIGTERM, and SIGKILL after the grace period, from a task that the
//! reaper counts. After a command that ended by itself, its background processes are left alone.

use std::future::{Future, pending, poll_fn};
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::process::ExitStatus;
use std::task::Poll;
use std::time::Duration;

use mgmt_engine::resource::Urgency;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncRead, AsyncWriteExt as _, ReadBuf};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::system::keeper::signal_below;
use crate::system::process::group::ProcessGroup;
use crate::system::process::limits::{Interruption, RunLimits};
use crate::system::process::scope::SystemdScope;
use crate::system::reaper;

/// The time between SIGTERM and SIGKILL.
pub const STOP_GRACE: Duration = Duration::from_secs(10);
/// How long a tool may take to remove its lock files.
const TOOL_GRACE: Duration = Duration::from_secs(2);
/// After a command has ended, its output counts as complete when the pipes are silent for this long. A background
/// process may keep them open forever.
const OUTPUT_SILENCE: Duration = Duration::from_millis(100);
/// How long output is read after the command has ended, if a background process keeps printing.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);
/// How long to wait for a process to end after SIGKILL. After that it hangs in the kernel and is left there.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between two checks whether a group is gone after its leader has ended. Doubles from the first value to the
/// second.
const EXIT_POLL_MIN: Duration = Duration::from_millis(1);
const EXIT_POLL_MAX: Duration = Duration::from_millis(50);
/// The size of the read buffer. Most commands print little. A buffer that gets full is doubled, up to the capacity of a
/// pipe.
const READ_BYTES_FIRST: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 64 * 1024;
/// Delays before a program is started again that another process has open for writing.
const BUSY_DELAYS_MS: [u64; 4] = [2, 10, 50, 200];

/// One of the two output streams of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

impl OutputStream {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Receives the output.
type OutputSink<'a> = &'a mut (dyn FnMut(OutputStream, &[u8]) + Send);

/// What happens to the background processes of a command that ends by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackgroundProcesses {
    /// They keep running; the command has started them on purpose.
    Keep,
    /// They are killed, because nothing else would ever end them.
    Kill,
}

/// What a process is to mgmt, which decides how it is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessRole {
    /// A command of a graph, or its keeper under a lock. It is recorded on disk, so the start after a crash ends it.
    Command {
        grace: Duration,
        is_keeper: bool,
    },
    Tool,
    /// It has nothing to clean up, and its runtime rests after it, so no task may start there.
    Lookup,
    /// It runs on if it is dropped or mgmt ends.
    Uninterruptible,
}

/// A running child process.
#[derive(Debug)]
pub struct ChildProcess(Option<Inner>);

#[derive(Debug)]
struct Inner {
    child: Child,
    pipes: Pipes,
    group: ProcessGroup,
    /// The scope of the command, if it has one. Signals go to the scope, which includes processes that have left the
    /// group.
    scope: Option<SystemdScope>,
    role: ProcessRole,
    runtime: Handle,
}

impl ChildProcess {
    /// Starts `command` as the leader of a new process group.
    ///
    /// A program that was written a moment ago may still be open for writing in another child that has been forked but
    /// has not called exec yet. "Text file busy" therefore passes within milliseconds.
    pub async fn start(command: &mut Command, role: ProcessRole) -> io::Result<Self> {
        for delay in BUSY_DELAYS_MS {
            match Self::try_start(command, role) {
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                    sleep(Duration::from_millis(delay)).await;
                }
                started => return started,
            }
        }
        Self::try_start(command, role)
    }

    fn try_start(command: &mut Command, role: ProcessRole) -> io::Result<Self> {
        link_chdir();
        if role != ProcessRole::Lookup {
            reaper::ensure_sweeper();
        }
        let is_recorded = matches!(role, ProcessRole::Command { .. });
        let (mut child, pid, registration) = reaper::spawn_registered(is_recorded, || {
            let child = command.process_group(0).spawn()?;
            let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
            Ok((child, pid.expect("a child has a process ID until it is waited for")))
        })?;
        let pipes = Pipes {
            out: child.stdout.take(),
            err: child.stderr.take(),
            stdout_first: false,
            buffer: vec![0; READ_BYTES_FIRST],
        };
        let group = ProcessGroup::new(pid, (role != ProcessRole::Uninterruptible).then_some(registration));
        Ok(Self(Some(Inner { child, pipes, group, scope: None, role, runtime: Handle::current() })))
    }

    /// The process ID of the child.
    pub fn pid(&self) -> Pid {
        self.0.as_ref().expect("only finish and drop take the value").group.pid()
    }

    /// Lets a child continue that waits for a byte on its input. The child is in `scope` by now.
    pub async fn resume_in_scope(&mut self, scope: SystemdScope) -> io::Result<()> {
        let inner = self.0.as_mut().expect("only finish and drop take the value");
        inner.scope = Some(scope);
        match inner.child.stdin.take() {
            Some(mut input) => input.write_all(b"\n").await,
            None => Err(io::Error::other("the process does not wait for input")),
        }
    }

    /// Reads the output until the child has ended. Cancel safe: after a drop it can be called again.
    pub async fn wait(&mut self, background: BackgroundProcesses, sink: OutputSink<'_>) -> io::Result<ExitStatus> {
        let inner = self.0.as_mut().expect("only finish and drop take the value");
        let status = inner.wait_for_leader(sink).await?;
        if background == BackgroundProcesses::Kill {
            inner.signal(Signal::KILL).await;
        }
        inner.release();
        inner.pipes.read_buffered(sink);
        // After this time, only a background process is still printing.
        timeout(DRAIN_TIME_MAX, inner.pipes.drain(sink)).await.ok();
        Ok(status)
    }

    /// Runs the child to its end. It gets `input` if its standard input is a pipe. At a limit, its whole group gets
    /// SIGTERM, then SIGKILL after the grace period or when the stop signal demands it.
    pub async fn finish(
        mut self,
        input: &[u8],
        limits: RunLimits<'_>,
        background: BackgroundProcesses,
        sink: OutputSink<'_>,
    ) -> Result<ExitStatus, Interruption> {
        let inner = self.0.as_mut().expect("only finish and drop take the value");
        let (bytes_max, mut printed, flood) = (limits.output_bytes.unwrap_or(usize::MAX), 0_usize, Notify::new());
        let mut sink = |stream, bytes: &[u8]| {
            printed = printed.saturating_add(bytes.len());
            if printed > bytes_max { flood.notify_one() } else { sink(stream, bytes) }
        };
        let stopped = |urgency| async move {
            if let Some(stop) = limits.stop { stop.wait_for(urgency).await } else { pending().await }
        };
        let stdin = inner.child.stdin.take();
        let write_input = async {
            if let Some(mut stdin) = stdin {
                // A program may exit without reading all of its input. Its exit status tells whether that is a failure.
                stdin.write_all(input).await.ok();
            }
            pending().await
        };
        let exit = async {
            let exit = inner.wait_for_leader(&mut sink);
            let Some(time) = limits.time else { return Ok(exit.await?) };
            Ok(timeout(time, exit).await.map_err(|_| Interruption::Time(time))??)
        };
        let result = tokio::select! {
            biased;
            () = stopped(Urgency::Cancel) => Err(Interruption::Cancelled),
            () = flood.notified() => Err(Interruption::Output(bytes_max)),
            never = write_input => never,
            result = exit => result,
        };
        if let Some(inner) = self.0.take_if(|inner| result.is_err() && !inner.group.is_released()) {
            Box::pin(inner.stop(stopped(Urgency::Kill), &mut sink)).await;
            return result;
        }
        self.wait(background, &mut sink).await?;
        if printed > bytes_max { Err(Interruption::Output(bytes_max)) } else { result }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        if let Some(inner) = self.0.take().filter(|inner| !inner.group.is_released()) {
            let runtime = inner.runtime.clone();
            reaper::stop_in_background(&runtime, async move { inner.stop(pending(), &mut |_, _| {}).await });
        }
    }
}

impl Inner {
    async fn wait_for_leader(&mut self, sink: OutputSink<'_>) -> io::Result<ExitStatus> {
        loop {
            tokio::select! {
                biased;
                status = self.child.wait() => return status,
                () = self.pipes.read(sink), if self.pipes.is_open() => {}
            }
        }
    }

    async fn stop(mut self, at_once: impl Future<Output = ()> + Send, sink: OutputSink<'_>) {
        self.signal(Signal::TERM).await;
        let (grace, is_keeper) = match self.role {
            ProcessRole::Command { grace, is_keeper } => (grace, is_keeper),
            ProcessRole::Tool | ProcessRole::Uninterruptible => (TOOL_GRACE, false),
            ProcessRole::Lookup => (Duration::ZERO, false),
        };
        let ended_in_time = tokio::select! {
            biased;
            () = self.wait_until_gone(None, sink) => true,
            () = at_once => false,
            () = sleep(grace) => false,
        };
        // A keeper that is late dies with its group, and nothing would end the processes in other groups after that.
        if !ended_in_time && is_keeper && self.child.id().is_some() {
            signal_below(self.group.pid(), Signal::KILL, None);
        }
        if !ended_in_time && timeout(KILL_TIMEOUT, self.wait_until_gone(Some(Signal::KILL), sink)).await.is_err() {
            tracing::warn!("a process survived SIGKILL and is left behind: it hangs in the kernel, or keeps forking");
        }
        self.release();
    }

    /// Signals all processes of the scope, or of the group.
    async fn signal(&self, signal: Signal) {
        match &self.scope {
            // Each process gets the signal only once, because many programs treat a second SIGTERM differently.
            Some(scope) if scope.signal(signal).await => {}
            _ => self.group.signal(signal),
        }
    }

    /// Whether all processes are gone. Valid only after the leader has ended.
    async fn is_gone(&self) -> bool {
        if !self.group.is_gone() {
            return false;
        }
        match &self.scope {
            Some(scope) => scope.is_gone().await,
            None => true,
        }
    }

    /// Lets the remaining processes live on.
    fn release(&mut self) {
        self.group.release();
        if let Some(scope) = &mut self.scope {
            scope.release();
        }
    }

    /// Waits until all processes are gone. Keeps reading, because a process that blocks on a full pipe cannot shut
    /// down.
    async fn wait_until_gone(&mut self, repeated_signal: Option<Signal>, sink: OutputSink<'_>) {
        if let Some(signal) = repeated_signal {
            self.signal(signal).await;
        }
        if let Err(error) = self.wait_for_leader(sink).await {
            tracing::warn!("cannot wait for a child: {error}");
        }
        let mut delay = EXIT_POLL_MIN;
        while !self.is_gone().await {
            if let Some(signal) = repeated_signal {
                // Processes that were forked in between get the next signal.
                self.signal(signal).await;
            }
            let reading = async {
                while self.pipes.is_open() {
                    self.pipes.read(sink).await;
                }
                pending::<()>().await;
            };
            timeout(delay, reading).await.ok();
            delay = (delay * 2).min(EXIT_POLL_MAX);
        }
    }
}

/// The output pipes of a child. They are read in turn, so that one busy pipe does not starve the other.
#[derive(Debug)]
struct Pipes {
    out: Option<ChildStdout>,
    err: Option<ChildStderr>,
    stdout_first: bool,
    buffer: Vec<u8>,
}

impl Pipes {
    const fn is_open(&self) -> bool {
        self.out.is_some() || self.err.is_some()
    }

    /// Reads once from either pipe, and closes a pipe that has ended. Pending forever if both are closed.
    async fn read(&mut self, sink: OutputSink<'_>) {
        poll_fn(|context| {
            self.stdout_first = !self.stdout_first;
            let order = if self.stdout_first {
                [OutputStream::Stdout, OutputStream::Stderr]
            } else {
                [OutputStream::Stderr, OutputStream::Stdout]
            };
            for source in order {
                let pipe: Option<Pin<&mut (dyn AsyncRead + Send)>> = match source {
                    OutputStream::Stdout => self.out.as_mut().map(|pipe| Pin::new(pipe) as _),
                    OutputStream::Stderr => self.err.as_mut().map(|pipe| Pin::new(pipe) as _),
                };
                let mut buffer = ReadBuf::new(&mut self.buffer);
                let Some(Poll::Ready(result)) = pipe.map(|pipe| pipe.poll_read(context, &mut buffer)) else { continue };
                // A pipe that cannot be read counts as ended.
                if result.is_ok() && !buffer.filled().is_empty() {
                    sink(source, buffer.filled());
                    if buffer.remaining() == 0 && self.buffer.len() < READ_BYTES_MAX {
                        self.buffer.resize(2 * self.buffer.len(), 0);
                    }
                } else {
                    match source {
                        OutputStream::Stdout => self.out = None,
                        OutputStream::Stderr => self.err = None,
                    }
                }
                return Poll::Ready(());
            }
            Poll::Pending
        })
        .await;
    }

    /// Reads what the pipes hold now. No timer can cut this short, however busy the host is.
    fn read_buffered(&mut self, sink: OutputSink<'_>) {
        let (out, err) = (self.out.as_ref().map(AsFd::as_fd), self.err.as_ref().map(AsFd::as_fd));
        for (source, pipe) in [(OutputStream::Stdout, out), (OutputStream::Stderr, err)] {
            let Some(pipe) = pipe else { continue };
            let mut left = rustix::io::ioctl_fionread(pipe).unwrap_or(0);
            while left > 0
                && let Ok(count @ 1..) = rustix::io::read(pipe, &mut self.buffer[..])
            {
                sink(source, &self.buffer[..count]);
                left = left.saturating_sub(count as u64);
            }
        }
    }

    async fn drain(&mut self, sink: OutputSink<'_>) {
        while self.is_open() && timeout(OUTPUT_SILENCE, self.read(sink)).await.is_ok() {}
    }
}

/// Makes the linker keep `posix_spawn_file_actions_addchdir_np`.
///
/// The standard library refers to it weakly, and a weak reference takes nothing out of a static archive. Without this
/// function, starting a child with a working directory would fork the whole program.
fn link_chdir() {
    std::hint::black_box(libc::posix_spawn_file_actions_addchdir_np as *const ());
}
