//! Runs `watchcmd`: each line that it prints is an event.
//!
//! The command is restarted with growing delays when it fails, and not restarted when it exits with 0. Events during a
//! delay are lost, so the log tells when the command was down.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use mgmt_engine::resource::{Fault, Signal};
use mgmt_host::system::process::{BackgroundProcesses, OutputStream};

use crate::kinds::exec::command::CommandLine;
use crate::kinds::exec::output::{OutputLevel, logged_output};
use crate::kinds::exec::settings::{CommandSettings, describe_exit};

/// The longest delay. Delays double up to this value. A command that ran for at least this long starts again with the
/// first delay.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(60);

/// Watches as long as the future lives. Dropping it stops the command.
pub(super) async fn run_watchcmd(
    settings: Arc<CommandSettings>,
    command: CommandLine,
    signal: Signal,
) -> Result<(), Fault> {
    let mut delay = settings.tuning.restart_delay;
    let mut has_run = false;
    loop {
        let start = Instant::now();
        let failure = match run_once(&settings, &command, &signal).await {
            Ok(None) => return Ok(()),
            Ok(Some(failure)) => failure,
            // A command that has never started will not start later. One that has run before may just be being
            // replaced.
            Err(fault) if !has_run => return Err(fault),
            Err(fault) => fault.to_string(),
        };
        has_run = true;
        if start.elapsed() >= RESTART_DELAY_MAX {
            delay = settings.tuning.restart_delay;
        }
        let failure = if settings.sensitive { "the reason is hidden: sensitive resource" } else { &failure };
        tracing::warn!(target: "exec", id = settings.id, "watchcmd failed: {failure}; restarting it in {delay:?}");
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(RESTART_DELAY_MAX);
    }
}

/// Runs the command once. Returns why it failed, or `None` if it exited with 0.
async fn run_once(settings: &CommandSettings, command: &CommandLine, signal: &Signal) -> Result<Option<String>, Fault> {
    let mut child = settings.check_settings().await?.start(command).await?;
    let mut output = logged_output(&settings.id, settings.log_level(OutputLevel::Info));
    let mut unfinished_line = false;
    let mut sink = |stream, bytes: &[u8]| match stream {
        OutputStream::Stdout => {
            // Signals merge, so one signal for all lines of a read is enough.
            if bytes.contains(&b'\n') {
                signal.raise();
            }
            unfinished_line = bytes.last() != Some(&b'\n');
        }
        OutputStream::Stderr => output.push(stream, bytes),
    };
    let status = child.wait(BackgroundProcesses::Kill, &mut sink).await;
    let status = status.map_err(|error| Fault::new(format!("cannot wait for watchcmd: {error}")))?;
    if unfinished_line {
        signal.raise();
    }
    output.finish();
    Ok((!status.success()).then(|| format!("{}{}", describe_exit(status), output.last_lines())))
}
