//! The systemd timer that rolls back a change if the process that verifies it is gone. It outlives a reboot.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::files::{Durability, ignore_missing, replace_file};
use mgmt_host::system::systemd::UNIT_DIRECTORY;
use mgmt_host::system::tools::Tool;

const INTERVAL_S: u64 = 10;
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(120);
const HEADER: &str = "# mgmt removes this unit when the new version is verified or rolled back.
[Unit]
Description=Roll back an unverified change if mgmt is not running
";

/// The name of its two units, without their suffixes.
pub(crate) struct RescueTimer(pub(crate) String);

pub(super) async fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    let result = Tool::new("systemctl").args(arguments).within(SYSTEMCTL_TIMEOUT).run_successfully().await;
    result.map(drop).map_err(|fault| Failure::new(Exit::Unavailable, fault))
}

/// A word of a command line in a unit.
fn unit_word(word: &str) -> String {
    format!(
        "\"{}\"",
        word.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$").replace('\n', "\\n")
    )
}

impl RescueTimer {
    fn path(&self, suffix: &str) -> PathBuf {
        Path::new(UNIT_DIRECTORY).join(format!("{}.{suffix}", self.0))
    }

    /// Starts to run this command line regularly.
    pub(crate) async fn arm(&self, words: &[&str]) -> Result<(), Failure> {
        let command = Vec::from_iter(words.iter().copied().map(unit_word)).join(" ");
        let service = format!("{HEADER}[Service]\nType=oneshot\nLogLevelMax=notice\nExecStart={command}\n");
        let timer = format!(
            "{HEADER}[Timer]\nOnActiveSec={INTERVAL_S}\nOnUnitInactiveSec={INTERVAL_S}\nAccuracySec=1\n\
             [Install]\nWantedBy=timers.target\n"
        );
        for (suffix, text) in [("service", service), ("timer", timer)] {
            let path = self.path(suffix);
            let write = || replace_file(&path, 0o644, Durability::Durable, |file| file.write_all(text.as_bytes()));
            tokio::task::block_in_place(write).map_err(|error| Failure::path("write", &path, &error))?;
        }
        systemctl(&["enable", "--now", "--", &format!("{}.timer", self.0)]).await
    }

    /// Removes the units, if they are there.
    pub(crate) async fn disarm(&self) -> Result<(), Failure> {
        if self.path("timer").exists() {
            systemctl(&["disable", "--now", "--", &format!("{}.timer", self.0)]).await?;
        }
        for path in [self.path("timer"), self.path("service")] {
            ignore_missing(std::fs::remove_file(&path)).map_err(|error| Failure::path("remove", &path, &error))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_path_stays_one_word_of_a_unit() {
        assert_eq!(super::unit_word("/a b/%h$X\"\\\nExecStart=x"), r#""/a b/%%h$$X\"\\\nExecStart=x""#);
    }
}
