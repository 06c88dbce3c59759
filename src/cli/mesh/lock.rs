//! `mgmt lock`: runs a command while holding a lock of the mesh.
//!
//! It starts a copy of itself, which takes the lock and is the command's keeper. If either of the two is killed, the
//! other one ends the command.

use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode};
use std::time::Duration;

use mgmt_base::control::keys::LockLine;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::control::{ControlStream, connect_to_agent};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::resource::LeaseDeadlines;
use mgmt_host::system::keeper::{self, LeaseNews, SignalListener, Terminator};
use mgmt_mesh::control::lock_name::LockName;
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::cli::args::keys::LockArgs;
use crate::cli::mesh::kv::{millis, whole_seconds};

/// Makes a copy the keeper. Its value is the process ID of the first copy.
const PARENT_VARIABLE: &str = "MGMT_LOCK_PARENT";
/// Longest wait for the agent to release the lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a waiter asks again, after it has lost its place in the queue.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// An agent that has not answered this long after the end of the wait hangs. Each of its three steps has 10 s.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(35);

/// Runs the command and returns its exit code.
///
/// # Errors
/// The lock was not acquired or was lost, or the command cannot be started.
pub fn run(args: &LockArgs) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(process_failure)?;
    let Some(parent) = std::env::var_os(PARENT_VARIABLE) else {
        return runtime.block_on(start_keeper()).map_err(process_failure);
    };
    process::set_parent_process_death_signal(Some(keeper::PARENT_DEATH_SIGNAL))
        .map_err(|e| process_failure(e.into()))?;
    if parent != *Pid::as_raw(process::getppid()).to_string() {
        return Err(Failure::new(Exit::TryAgain, "mgmt lock was killed"));
    }
    let (stream, granted) = acquire(args, holder_count(args)?)?;
    runtime.block_on(run_locked(args, stream, &granted))
}

/// The count in the name of the lock, or that of `--count`.
fn holder_count(args: &LockArgs) -> Result<u32, Failure> {
    let count = LockName::parse(&args.name).count.unwrap_or(args.count);
    if args.count != 1 && args.count != count {
        let message =
            format!("the count in '{}' conflicts with --count {}: specify only one", Escaped(&args.name), args.count);
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(count)
}

fn process_failure(error: std::io::Error) -> Failure {
    Failure::new(Exit::Unavailable, format!("cannot supervise a command: {error}"))
}

/// Runs the second copy, and passes signals on to it.
async fn start_keeper() -> std::io::Result<ExitCode> {
    process::set_child_subreaper(Some(process::getpid()))?;
    let (mut terminate, mut hang_up) = (SignalListener::new(Signal::TERM)?, SignalListener::new(Signal::HUP)?);
    let (mut interrupt, mut quit) = (SignalListener::new(Signal::INT)?, SignalListener::new(Signal::QUIT)?);
    let mut command = Command::new("/proc/self/exe");
    // With another name, `pkill -9 mgmt` leaves the keeper alive to end the command.
    command.arg0("keeper").args(std::env::args_os().skip(1)).env(PARENT_VARIABLE, std::process::id().to_string());
    let mut child = tokio::process::Command::from(command).spawn()?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it was not waited for yet");
    let mut was_interrupted = false;
    let status = loop {
        let signal = tokio::select! {
            biased;
            () = terminate.next() => Signal::TERM,
            () = hang_up.next() => Signal::HUP,
            () = interrupt.next() => Signal::INT,
            () = quit.next() => Signal::QUIT,
            status = child.wait() => break status?,
        };
        was_interrupted |= signal == Signal::INT;
        process::kill_process(pid, signal)?;
    };
    if status.signal() == Some(Signal::KILL.as_raw()) {
        tracing::error!("the command's supervisor process was killed; killing the command");
    }
    let code = status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    while status.signal().is_some() {
        keeper::signal_descendants(Signal::KILL, None);
        if process::wait(WaitOptions::empty()).is_err() {
            break;
        }
    }
    if was_interrupted && code == 128 + Signal::INT.as_raw() {
        // A shell ends its loop only if ^C has ended the program. Only exec gives the signal its default action back.
        let error = Command::new("/bin/sh").args(["-c", "kill -INT $$"]).exec();
        tracing::debug!("cannot end with SIGINT: {error}");
    }
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
}

/// Asks for the lock until the time to wait is over, also across a lost majority and a restart of the agent.
fn acquire(args: &LockArgs, count: u32) -> Result<(ControlStream, LockLine), Failure> {
    let (name, start) = (&args.name, Instant::now());
    let (ttl_s, mut has_met_agent) = (whole_seconds(args.ttl)?, false);
    let time_left = || args.wait.unwrap_or_default().saturating_sub(start.elapsed());
    loop {
        let request = MeshControlRequest::Lock { name: name.to_owned(), count, ttl_s, wait_ms: millis(time_left()) };
        let answer = connect_to_agent(&args.host_dir).and_then(|agent| {
            let mut stream = agent.open_mesh_stream(request)?;
            stream.socket().set_read_timeout(time_left().checked_add(ANSWER_TIMEOUT)).map_err(process_failure)?;
            let granted = stream.next::<LockLine>()?;
            stream.socket().set_read_timeout(None).map_err(process_failure)?;
            Ok(granted.map(|granted| (stream, granted)))
        });
        let failure = match answer {
            Ok(Some(acquired)) => return Ok(acquired),
            Ok(None) => {
                has_met_agent = true;
                Failure::new(Exit::Unavailable, "the agent has stopped")
            }
            Err(failure) => failure,
        };
        has_met_agent |= failure.exit == Exit::TryAgain;
        let may_pass = failure.exit == Exit::TryAgain || (has_met_agent && failure.exit == Exit::Unavailable);
        if !may_pass || time_left().is_zero() {
            return Err(failure);
        }
        std::thread::sleep(RETRY_DELAY.min(time_left()));
    }
}

async fn run_locked(args: &LockArgs, stream: ControlStream, granted: &LockLine) -> Result<ExitCode, Failure> {
    let (program, arguments) = args.command.split_first().expect("clap requires a command");
    let mut command = Command::new(program);
    command.args(arguments).env("MGMT_FENCE", granted.fence.to_string()).env_remove(PARENT_VARIABLE);
    let finish = stream.finisher();
    let mut news = read_news(stream);
    let exit = keeper::run(&mut command, deadlines(granted), &mut news, Terminator::Person).await;
    // The agent ends the connection after the release, so the lock is free for the next command when this one exits.
    finish();
    let is_released = tokio::time::timeout(RELEASE_TIMEOUT, async { while news.recv().await.is_some() {} }).await;
    let exit = exit.map_err(|e| Failure::new(Exit::Failed, format!("cannot run '{}': {e}", program.display())))?;
    if let Some(why) = exit.lost {
        return Err(Failure::new(Exit::TryAgain, format!("{why}; the command was stopped")));
    }
    if is_released.is_err() {
        tracing::warn!("the lock was not released in time: it will expire automatically");
    }
    Ok(ExitCode::from(exit.code))
}

fn deadlines(line: &LockLine) -> Option<LeaseDeadlines> {
    line.deadlines_ms.map(|(stop_ms, kill_ms)| LeaseDeadlines { stop_ms, kill_ms })
}

/// Passes on what the agent sends, until the connection ends.
fn read_news(mut stream: ControlStream) -> mpsc::UnboundedReceiver<LeaseNews> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let why = loop {
            match stream.next::<LockLine>() {
                Ok(Some(line)) => {
                    let moved = deadlines(&line).map(LeaseNews::Deadlines);
                    line.lost.map(LeaseNews::Lost).into_iter().chain(moved).try_for_each(|news| sender.send(news))?;
                }
                Ok(None) => break "the agent has stopped".to_owned(),
                Err(failure) => break failure.to_string(),
            }
        };
        sender.send(LeaseNews::Lost(format!("the lock may be lost: {why}")))
    });
    receiver
}
