//! The parameter `refreshcmd`: a shell command that a refresh runs instead of a reload or restart.

use std::time::Duration;

use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::tools::{Tool, format_status};

/// Longer than systemd waits by default for a unit to stop and to start again.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// The variables with which a command finds the user's files and service manager.
const SESSION_VARIABLES: [&str; 3] = ["HOME", "XDG_RUNTIME_DIR", "DBUS_SESSION_BUS_ADDRESS"];

/// A command for `/bin/sh`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RefreshCommand {
    pub(super) text: String,
    /// Whether the unit belongs to the user that mgmt runs as.
    pub(super) session: bool,
    /// Whether the output must not be reported.
    pub(super) sensitive: bool,
}

impl RefreshCommand {
    /// Whether it reloads the configuration, as `nginx -s reload` does, and `nginx -s reopen` does not.
    pub(super) fn reloads(&self) -> bool {
        self.text.split_whitespace().any(|word| word == "reload")
    }

    /// Runs the command, which has to succeed.
    pub(super) async fn run(&self, stop: &StopSignal) -> Result<(), Fault> {
        let mut tool = Tool::new("/bin/sh").arg("-c").arg(&self.text).within(COMMAND_TIMEOUT);
        for name in SESSION_VARIABLES.into_iter().filter(|_| self.session) {
            if let Some(value) = std::env::var_os(name) {
                tool = tool.env(name, value);
            }
        }
        let output = tool.stopped_by(stop).run().await.map_err(|fault| Fault::new(format!("refreshcmd: {fault}")))?;
        if self.sensitive && !output.status.success() {
            return Err(Fault::new(format!("refreshcmd failed with {}", format_status(output.status))));
        }
        output.require_success("refreshcmd").map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_shows_the_output_unless_it_is_sensitive() {
        let run = async |text: &str, sensitive| {
            let command = RefreshCommand { text: text.to_owned(), session: false, sensitive };
            command.run(&StopSignal::never()).await.map_err(|fault| fault.to_string())
        };
        assert_eq!(run("(while sleep 0.3; do echo || exit; done) &", false).await, Ok(()));
        assert_eq!(run("false || true", false).await, Ok(()));
        assert_eq!(run("echo no; exit 3", false).await.unwrap_err(), "refreshcmd failed with exit status 3: no");
        assert_eq!(run("echo no; exit 3", true).await.unwrap_err(), "refreshcmd failed with exit status 3");
    }
}
