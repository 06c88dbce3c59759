//! Runs the health checks of a site, which its graph lists under `deploy.checks`.

use std::fmt;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_engine::redaction::blank_secrets;
use mgmt_host::system::tools::Tool;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

const EXCUSED_RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HealthCheck {
    pub(crate) command: String,
    /// Whether it is expected to pass before the change too.
    pub(crate) before: bool,
    /// Whether a rollback would not help: the check already failed before, or the change only revokes access.
    pub(crate) is_excused: bool,
}

/// `Display` omits the output, because all members of a mesh can read the reason for a rollback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckFailure {
    pub(crate) command: String,
    summary: String,
    /// The last lines, without secrets.
    output: String,
}

impl fmt::Display for CheckFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)
    }
}

impl CheckFailure {
    /// For an operator on this host.
    pub fn with_output(&self) -> String {
        if self.output.is_empty() { self.summary.clone() } else { format!("{self}: {}", self.output) }
    }
}

/// # Errors
/// The command failed, or took too long.
pub async fn run_check(check: &str) -> Result<(), CheckFailure> {
    let log =
        |failure: &CheckFailure| tracing::warn!("the check `{}` failed: {}", Escaped(check), Escaped(&failure.output));
    run_quietly(check).await.inspect_err(log)
}

/// Returns the first failure, and whether its check is excused. Such checks come last, and are repeated until
/// `excused_until`, because the change may be their remedy.
pub(crate) async fn run_checks(checks: &[HealthCheck], excused_until: Instant) -> Option<(CheckFailure, bool)> {
    let (excused, others): (Vec<_>, Vec<_>) = checks.iter().partition(|check| check.is_excused);
    for check in others.into_iter().chain(excused) {
        while let Err(failure) = run_check(&check.command).await {
            if !check.is_excused || Instant::now() >= excused_until {
                return Some((failure, check.is_excused));
            }
            sleep(EXCUSED_RETRY_DELAY).await;
        }
    }
    None
}

/// Runs a check before a change, when a failure may be expected.
pub(crate) async fn passes_before_change(check: &str) -> bool {
    let Err(failure) = run_quietly(check).await else { return true };
    tracing::info!("before the change, {}", Escaped(&failure.with_output()));
    false
}

async fn run_quietly(check: &str) -> Result<(), CheckFailure> {
    let (problem, output) = match Tool::new("sh").args(["-c", check]).within(CHECK_TIMEOUT).run().await {
        Ok(result) if result.status.success() => return Ok(()),
        Ok(result) => (format!(" ({})", result.status), blank_secrets(&result.last_lines()).into_owned()),
        Err(fault) => (format!(": {fault}"), String::new()),
    };
    Err(CheckFailure { command: check.to_owned(), summary: format!("the check `{check}` failed{problem}"), output })
}
