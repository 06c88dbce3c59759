//! Runs the health checks of a site, which its graph lists under `deploy.checks`.

use std::fmt;
use std::time::Duration;

use mgmt_base::diagnostic::Escaped;
use mgmt_engine::redaction::blank_secrets;
use mgmt_host::system::tools::Tool;

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// `Display` omits the output, because all members of a mesh can read the reason for a rollback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckFailure {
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

/// Runs a check before a change, when a failure may be expected.
pub(crate) async fn passes_before_change(check: &str) -> bool {
    let Err(failure) = run_quietly(check).await else { return true };
    tracing::info!("before the change, {}", Escaped(&failure.with_output()));
    false
}

async fn run_quietly(check: &str) -> Result<(), CheckFailure> {
    match Tool::new("sh").args(["-c", check]).within(CHECK_TIMEOUT).run().await {
        Ok(output) if output.status.success() => Ok(()),
        Ok(result) => {
            let output = blank_secrets(&result.last_lines()).into_owned();
            Err(CheckFailure { summary: format!("the check `{check}` failed ({})", result.status), output })
        }
        Err(fault) => {
            Err(CheckFailure { summary: format!("the check `{check}` failed: {fault}"), output: String::new() })
        }
    }
}
