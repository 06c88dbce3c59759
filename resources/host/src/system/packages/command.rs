//! Runs programs that must not be interrupted: neither by mgmt, nor by its end, nor by a stop of its systemd service.

use std::time::Duration;

use mgmt_engine::resource::Fault;
use tokio::time::{Instant, sleep};

use crate::machine::Machine;
use crate::system::tools::{self, Tool, ToolOutput};

/// Starts such a program in its own systemd scope, if systemd is running: stopping a service also kills everything that
/// the service has started.
const SYSTEMD_RUN: &str = "systemd-run";
/// The start of its messages when it could not create a scope.
const SCOPE_ERRORS: [&str; 3] =
    ["Failed to start transient scope", "Failed to connect to", "Failed to create bus connection"];

/// How dpkg and debconf report a lock that they do not wait for.
const LOCK_ERRORS: [&str; 2] = ["locked by another process", "lock was locked by"];
/// The delay between two tries, and the limit for all of them: longer than an upgrade of the whole system.
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(1);
const LOCK_TIMEOUT: Duration = Duration::from_secs(1_800);

/// Runs the program to its end, and returns its output and status.
pub(super) async fn run_to_end(command: Tool) -> Result<ToolOutput, Fault> {
    let command = command.with_proxies().uninterrupted();
    // Checked first, because the error of systemd-run would hide that the program is missing.
    if tools::is_installed(&command.name) && tools::is_installed(SYSTEMD_RUN) && Machine::of_process().has_systemd() {
        let output = command.clone().through(SYSTEMD_RUN, &["--scope", "--quiet", "--collect", "--"]).run().await?;
        let refused = !output.status.success() && SCOPE_ERRORS.iter().any(|message| output.stderr.starts_with(message));
        if !refused {
            return Ok(output);
        }
        tracing::warn!("{} runs without its own systemd scope: {}", command.name, output.last_lines());
    }
    command.run().await
}

/// Runs a program again while another process has its lock, and requires success.
pub(super) async fn when_unlocked<F: Future<Output = Result<ToolOutput, Fault>>>(
    name: &str,
    run: impl Fn() -> F,
) -> Result<(), Fault> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        let output = run().await?;
        let is_locked = !output.status.success() && LOCK_ERRORS.iter().any(|words| output.stderr.contains(words));
        if !is_locked || Instant::now() >= deadline {
            return output.require_success(name).map(drop);
        }
        sleep(LOCK_RETRY_DELAY).await;
    }
}
