//! Priorities of lines that systemd passes to the journal, as in sd-daemon(3).

use std::os::fd::AsFd;

use mgmt_host::Machine;

/// The priority of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// A failure.
    Error,
    /// Something to look at.
    Warning,
    /// Normal operation.
    Info,
    /// Only for debugging.
    Debug,
}

impl Priority {
    /// The text before a line in the journal.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Error => "<3>",
            Self::Warning => "<4>",
            Self::Info => "<6>",
            Self::Debug => "<7>",
        }
    }
}

/// Whether systemd has connected this output to the journal.
pub fn is_journal(output: impl AsFd) -> bool {
    let Some(stream) = std::env::var_os("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(output)
        .is_ok_and(|file| stream.to_str() == Some(format!("{}:{}", file.st_dev, file.st_ino).as_str()))
}

/// Sends an entry with these fields to the journal.
///
/// # Errors
/// The journal does not run, or takes nothing for a second.
pub fn send_to_journal(priority: Priority, fields: &[(&str, &str)]) -> std::io::Result<()> {
    let mut entry = Vec::new();
    let common = [("PRIORITY", priority.prefix().trim_matches(['<', '>'])), ("SYSLOG_IDENTIFIER", "mgmt")];
    for (key, value) in common.iter().chain(fields).filter(|(_, value)| !value.is_empty()) {
        mgmt_host::system::systemd::journal::push_field(&mut entry, key, value);
    }
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(std::time::Duration::from_secs(1)))?;
    socket.send_to(&entry, Machine::of_process().path("/run/systemd/journal/socket")).map(drop)
}
