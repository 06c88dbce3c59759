//! Lets one login at a time ask the operator.
//!
//! `BatchMode` does not reach the ssh of a jump host, but the environment does. So a login that must not ask has this
//! program as its `SSH_ASKPASS`, which notes the question and ends that ssh. The login is then repeated in its turn.
//! Waiting inside of the question instead would run into the time limits of ssh and sshd.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Signal, getppid, kill_process};

/// The name under which this program has to call [`interrupt_question`].
pub const ASKPASS_NAME: &str = "mgmt-askpass";

/// Waits until no other login asks.
pub(super) fn wait_for_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

/// A link to this program, which the first question removes.
pub(super) struct QuestionTrap(tempfile::TempDir);

impl QuestionTrap {
    pub(super) fn new() -> io::Result<Self> {
        let trap = Self(tempfile::tempdir()?);
        std::os::unix::fs::symlink(std::env::current_exe()?, trap.link()).map(|()| trap)
    }

    fn link(&self) -> PathBuf {
        self.0.path().join(ASKPASS_NAME)
    }

    pub(super) fn install(&self, ssh: &mut Command) {
        ssh.env("SSH_ASKPASS", self.link()).env("SSH_ASKPASS_REQUIRE", "force");
    }

    pub(super) fn was_asked(&self) -> bool {
        !self.link().is_symlink()
    }
}

/// Ends the ssh that has started `link`. After a mere failure it would send empty passwords, which can lock an account.
pub fn interrupt_question(link: &Path) -> io::Result<()> {
    // A notice, such as that to touch a security key, needs no answer.
    if std::env::var_os("SSH_ASKPASS_PROMPT").is_some_and(|kind| kind == "none") {
        return Ok(());
    }
    std::fs::remove_file(link)?;
    Ok(getppid().filter(|ssh| !ssh.is_init()).map_or(Ok(()), |ssh| kill_process(ssh, Signal::TERM))?)
}
