//! Questions about the parents and children of processes. All functions block briefly.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use crate::system::files::paths_in;
use crate::system::watches::origins::process::ProcessStat;

/// The programs that serve one SSH connection. OpenSSH 9.8 introduced the second name.
const SSH_SERVERS: [&str; 3] = ["sshd", "sshd-session", "dropbear"];

/// How this process relates to an SSH connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SshSession {
    None,
    /// The process runs in something that outlives its connection, such as tmux.
    Detached,
    /// The connection was opened this long after the boot. All sessions of a multiplexed connection share that time.
    Connected(Duration),
}

impl SshSession {
    pub fn of_this_process() -> Self {
        let ancestors = ProcessStat::read(std::process::id()).map(|own| own.ancestors()).unwrap_or_default();
        if let Some(server) = ancestors.iter().find(|process| SSH_SERVERS.contains(&&*process.name)) {
            return Self::Connected(server.started);
        }
        // sudo removes the variable, but the shell that ran sudo still has it.
        let has_variable = |pid: u32| {
            let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environment.split(|byte| *byte == 0).any(|entry| entry.starts_with(b"SSH_CONNECTION="))
        };
        let mut pids = [std::process::id()].into_iter().chain(ancestors.iter().map(|process| process.pid));
        if pids.any(has_variable) { Self::Detached } else { Self::None }
    }
}

/// The name that a process has given itself.
pub fn process_name(pid: u32) -> Option<String> {
    ProcessStat::read(pid).map(|process| process.name)
}

/// Empty if `/proc` cannot be read.
pub fn children_of(pid: u32) -> BTreeSet<u32> {
    let paths = paths_in(Path::new("/proc")).unwrap_or_default();
    let pids = paths.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok());
    pids.filter_map(ProcessStat::read).filter(|process| process.parent == pid).map(|process| process.pid).collect()
}
