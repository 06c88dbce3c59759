//! `mgmt lock`: runs a command while holding a lock of the mesh.

use std::process::ExitCode;
use std::time::Duration;

use mgmt_base::control::keys::{LockEnded, LockGranted};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::control::{ControlStream, connect_to_agent};
use mgmt_base::failure::{Exit, Failure};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::cli::args::keys;
use crate::cli::mesh::kv::{millis, whole_seconds};

/// Time between TERM and KILL for a command whose lock was lost. Another host may hold the lock by then.
const KILL_DELAY: Duration = Duration::from_secs(10);
/// Longest wait for the agent to release the lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command and returns its exit code.
///
/// # Errors
/// The lock was not acquired or was lost, or the command cannot be started.
pub fn run(args: &keys::LockArgs) -> Result<ExitCode, Failure> {
    let request = MeshControlRequest::Lock {
        name: args.name.clone(),
        count: args.count,
        ttl_s: whole_seconds(args.ttl)?,
        wait_ms: args.wait.map_or(0, millis),
    };
    let mut stream = connect_to_agent(&args.host_dir)?.open_mesh_stream(request)?;
    let LockGranted { fence } =
        stream.next()?.ok_or_else(|| Failure::new(Exit::Unavailable, "the agent has stopped"))?;
    let failure =
        |operation: &str, e: std::io::Error| Failure::new(Exit::Unavailable, format!("cannot {operation}: {e}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| failure("wait for a command", e))?;
    let (program, arguments) = args.command.split_first().expect("clap requires a command");
    runtime.block_on(async {
        let mut signals = StopSignals::listen().map_err(|e| failure("listen for signals", e))?;
        let child = Command::new(program).args(arguments).env("MGMT_FENCE", fence.to_string()).spawn();
        let program_name = program.to_string_lossy();
        let child = child.map_err(|e| Failure::new(Exit::Failed, format!("cannot run '{program_name}': {e}")))?;
        let finish = stream.finisher();
        let mut loss_receiver = watch_for_loss(stream);
        let code = supervise(child, &mut loss_receiver, &mut signals).await?;
        // The agent confirms the release, so the lock is free for the next command when this one exits.
        finish();
        if tokio::time::timeout(RELEASE_TIMEOUT, loss_receiver.recv()).await.is_err() {
            tracing::warn!("the lock was not released in time: it expires by itself");
        }
        Ok(code)
    })
}

/// Sends the reason once the lock is lost. The agent sends nothing while the lock is held.
fn watch_for_loss(mut stream: ControlStream) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let why = match stream.next() {
            Ok(Some(LockEnded { lost, .. })) => lost.unwrap_or_else(|| "the lock was lost".to_owned()),
            Ok(None) => "the lock may be lost: the agent has stopped".to_owned(),
            Err(failure) => format!("the lock may be lost: {}", failure.message),
        };
        // If the command has exited, the receiver is gone and the reason no longer matters.
        sender.blocking_send(why).ok();
    });
    receiver
}

struct StopSignals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl StopSignals {
    fn listen() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }
}

/// Waits for the command, and stops it if the lock is lost.
async fn supervise(
    mut child: Child,
    loss_receiver: &mut mpsc::Receiver<String>,
    signals: &mut StopSignals,
) -> Result<ExitCode, Failure> {
    let wait_failure = |e: std::io::Error| Failure::new(Exit::Failed, format!("cannot wait for the command: {e}"));
    loop {
        let why = tokio::select! {
            biased;
            status = child.wait() => return Ok(exit_code(status.map_err(wait_failure)?)),
            // A terminal sends ^C to the command too.
            _ = signals.interrupt.recv() => continue,
            _ = signals.terminate.recv() => {
                send_signal(&child, Signal::TERM);
                continue;
            }
            why = loss_receiver.recv() => why.unwrap_or_else(|| "the lock may be lost".to_owned()),
        };
        send_signal(&child, Signal::TERM);
        if tokio::time::timeout(KILL_DELAY, child.wait()).await.is_err() {
            send_signal(&child, Signal::KILL);
            child.wait().await.map_err(wait_failure)?;
        }
        return Err(Failure::new(Exit::TryAgain, format!("{why}; the command was stopped")));
    }
}

/// Signals the command. It has not been waited for yet, so its process number cannot belong to another process.
fn send_signal(child: &Child, signal: Signal) {
    let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    let Some(Ok(handle)) = pid.map(|pid| pidfd_open(pid, PidfdFlags::empty())) else { return };
    if let Err(error) = pidfd_send_signal(handle, signal) {
        tracing::debug!("cannot signal the command: {error}");
    }
}

/// The exit code, as a shell reports it: 128 plus the signal number if a signal ended the command.
fn exit_code(status: std::process::ExitStatus) -> ExitCode {
    use std::os::unix::process::ExitStatusExt as _;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}
