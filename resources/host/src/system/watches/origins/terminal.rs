//! Writes to the terminal of a person who has made a change.

use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use rustix::fs::{FileType, Mode, OFlags};
use rustix::termios::{OutputModes, tcgetattr};

use super::process::{self, ProcessStat};

/// A shell with any other argument runs a script or a command, whose caller reads the terminal's output as data.
const INTERACTIVE_OPTIONS: [&str; 6] = ["-i", "-l", "--login", "--noprofile", "--norc", "--interactive"];

/// The terminal of one shell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Terminal {
    shell_pid: u32,
    shell_started: Duration,
    device: u32,
}

impl Terminal {
    pub(super) const fn of_shell(shell: &ProcessStat) -> Self {
        Self { shell_pid: shell.pid, shell_started: shell.started, device: shell.terminal }
    }

    #[cfg(test)]
    pub(super) const fn device(self) -> u32 {
        self.device
    }

    /// Writes the text that `compose` returns for the UID of the terminal's owner. Nothing is written unless the shell
    /// still runs, is interactive, and accepts messages (`mesg y`). It never waits for the terminal, but reading the
    /// shell's arguments can hang.
    ///
    /// # Errors
    /// The terminal is gone, or its output is stopped.
    pub fn write(self, compose: impl FnOnce(u32) -> String) -> io::Result<()> {
        // A device number alone may mean another terminal here than in the shell's container.
        let link = format!("/proc/{}/fd/0", self.shell_pid);
        let terminal = rustix::fs::open(link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let file = rustix::fs::fstat(&terminal)?;
        let is_terminal = FileType::from_raw_mode(file.st_mode) == FileType::CharacterDevice
            && file.st_rdev == u64::from(self.device);
        let accepts_messages = Mode::from_raw_mode(file.st_mode).contains(Mode::WGRP);
        if !is_terminal || !accepts_messages || !self.has_interactive_shell() {
            return Ok(());
        }
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let writer = rustix::fs::open(format!("/proc/self/fd/{}", terminal.as_raw_fd()), flags, Mode::empty())?;
        // The cursor may be behind a prompt, and an editor or sudo may have put the terminal into raw mode.
        let text = format!("\n{}\n", compose(file.st_uid));
        let adds_returns = tcgetattr(&writer)?.output_modes.contains(OutputModes::OPOST | OutputModes::ONLCR);
        let text = if adds_returns { text } else { text.replace('\n', "\r\n") };
        std::fs::File::from(writer).write_all(text.as_bytes())
    }

    fn has_interactive_shell(self) -> bool {
        let is_option = |argument: &String| INTERACTIVE_OPTIONS.contains(&argument.as_str());
        process::arguments(self.shell_pid).is_some_and(|arguments| arguments.iter().all(is_option))
            && ProcessStat::read(self.shell_pid).is_some_and(|shell| Self::of_shell(&shell) == self)
    }
}
