//! Runs one command of a resource to its end, and returns the result.

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use mgmt_engine::resource::{Fault, StopSignal, Urgency};
use mgmt_host::system::process::{BackgroundProcesses, RunError, RunLimits};

use crate::kinds::exec::command::CommandLine;
use crate::kinds::exec::output::{OutputLevel, logged_output};
use crate::kinds::exec::settings::{CheckedSettings, CommandSettings, describe_exit};
use crate::kinds::exec::start_errors::explain_line_ends;

/// The most commands and guards that run at the same time; further ones wait. Each takes a process and three
/// descriptors, and ten thousand at once would bring the host down.
const COMMANDS_MAX: usize = 1000;
static RUN_PERMITS: Semaphore = Semaphore::const_new(COMMANDS_MAX);

/// Waits until a command may run. Dropping the permit lets the next one run.
async fn acquire_permit() -> SemaphorePermit<'static> {
    RUN_PERMITS.acquire().await.expect("the semaphore is never closed")
}

/// The exit status of a shell that finds no command with the given name.
const COMMAND_NOT_FOUND: i32 = 127;

/// The exit codes that count as success by default.
pub(super) const ONLY_ZERO: &[u8] = &[0];

/// When a guard has given no answer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct GuardRules {
    pub(super) timeout: Option<Duration>,
    /// Whether the exit code of a shell for a missing program is a failure.
    pub(super) is_strict: bool,
}

/// Runs a guard, and returns whether it exited with 0 without printing exactly `refused_output`. Dropping the
/// future stops the guard.
///
/// # Errors
/// The guard could not be run, took too long, or a signal ended it, so that there is no answer.
pub(super) async fn run_guard(
    settings: &CommandSettings,
    checked_settings: &CheckedSettings<'_>,
    (name, command): (&str, &CommandLine),
    refused_output: Option<&str>,
    rules: GuardRules,
) -> Result<bool, Fault> {
    let _permit = acquire_permit().await;
    let mut output = logged_output(&settings.id, settings.log_level(OutputLevel::Debug));
    let child = checked_settings.start(command).await.map_err(|fault| super::name_command(name, fault))?;
    // The end of the refused output that the guard has not printed yet. `None` after it has printed something else.
    let mut unprinted = refused_output.map(str::as_bytes);
    let mut sink = |stream, bytes: &[u8]| {
        unprinted = unprinted.and_then(|rest| rest.strip_prefix(bytes));
        output.push(stream, bytes);
    };
    let limits = RunLimits { time: rules.timeout, ..RunLimits::default() };
    let result = child.finish(&[], limits, BackgroundProcesses::Keep, &mut sink).await;
    output.finish();
    let status = result.map_err(|why| Fault::new(format!("{name}: {why}")))?;
    if let Some(code @ (126 | 127)) = status.code() {
        let why = "which usually means that the shell could not find or execute a program";
        if rules.is_strict && code == COMMAND_NOT_FOUND {
            return Err(Fault::missing(format!("{name}: exit {code}, {why}{}", settings.shown_lines(&mut output))));
        }
        tracing::warn!(target: "exec", id = &settings.id, "`{name}` exited with {code}, {why}");
    }
    match status.code() {
        Some(code) => Ok(code == 0 && unprinted != Some(b"")),
        None => Err(Fault::new(format!("{name}: {}{}", describe_exit(status), settings.shown_lines(&mut output)))),
    }
}

/// Runs a command for at most `limit`, unless `stop` is signalled. Returns its exit code, which is one of `returns`.
///
/// # Errors
/// The command could not be run, failed, took too long, or was stopped. If it was stopped or took too long, its whole
/// process group is gone.
pub(super) async fn run_command(
    settings: &CommandSettings,
    checked_settings: &CheckedSettings<'_>,
    command: &CommandLine,
    returns: &[u8],
    limit: Option<Duration>,
    stop: &StopSignal,
) -> Result<u8, RunError> {
    let _permit = tokio::select! {
        biased;
        () = stop.wait_for(Urgency::Cancel) => return Err(RunError::NotStarted(Fault::new("cancelled before it started"))),
        permit = acquire_permit() => permit,
    };
    let mut output = logged_output(&settings.id, settings.log_level(OutputLevel::Info));
    let child = checked_settings.start_isolated(command, stop).await.map_err(RunError::NotStarted)?;
    let mut sink = |stream, bytes: &[u8]| output.push(stream, bytes);
    let limits = RunLimits { time: limit, output_bytes: None, stop: Some(stop) };
    let result = child.finish(&[], limits, BackgroundProcesses::Keep, &mut sink).await;
    output.finish();
    match result {
        Ok(status) => {
            if let Some(code) = returns.iter().find(|code| status.code() == Some(i32::from(**code))) {
                return Ok(*code);
            }
            let remark = if status.success() { ", which is not in `returns`" } else { "" };
            let message = format!("{}{remark}{}", describe_exit(status), settings.shown_lines(&mut output));
            // A script may have removed itself.
            let program = checked_settings.locate(command).ok();
            let scripts = [program.as_deref(), command.script.as_deref()];
            let line_ends = scripts.into_iter().flatten().find_map(|script| Some((script, explain_line_ends(script)?)));
            Err(RunError::Failed(match line_ends {
                // The copy of mgmt that changes to another user reports it, too.
                Some((script, reason)) if !message.contains(&reason) => {
                    Fault::new(format!("{message}; {}: {reason}", script.display()))
                }
                None if status.code() == Some(COMMAND_NOT_FOUND) => Fault::missing(message),
                _ => Fault::new(message),
            }))
        }
        Err(why) => Err(RunError::Failed(Fault::new(format!("{why}{}", settings.shown_lines(&mut output))))),
    }
}
