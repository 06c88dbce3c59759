//! Questions whose answers must not be shown. They use the terminal also where standard input is a pipe.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

/// The terminal of this process.
pub(super) fn open() -> io::Result<File> {
    File::options().read(true).write(true).open("/dev/tty")
}

pub fn ask_secret(prompt: &str) -> io::Result<String> {
    let mut terminal = open()?;
    let usual = tcgetattr(&terminal)?;
    let mut silent = usual.clone();
    silent.local_modes = (silent.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
    tcsetattr(&terminal, OptionalActions::Now, &silent)?;
    let line = write!(terminal, "{prompt}: ").and_then(|()| BufReader::new(&terminal).lines().next().transpose());
    tcsetattr(&terminal, OptionalActions::Now, &usual)?;
    Ok(line?.unwrap_or_default())
}
