//! For fuzzing: the parsers of `/proc` and of fanotify's events, without a kernel.

use std::ffi::OsStr;

use super::fanotify::{FanotifyEvent, parse_events, parse_handle};
use super::process::{self, ProcessStat};

/// The name in a process's `stat` file, and its PID, parent and terminal.
#[must_use]
pub fn process_stat(text: &str) -> Option<(String, [u32; 3])> {
    ProcessStat::parse(text).map(|stat| (stat.name, [stat.pid, stat.parent, stat.terminal]))
}

/// The path in systemd's hierarchy, from a process's `cgroup` file.
#[must_use]
pub fn systemd_cgroup(text: &str) -> Option<&str> {
    process::systemd_cgroup(text)
}

/// The handle of the directory that a group's `fdinfo` describes.
#[must_use]
pub fn marked_directory(description: &str) -> Option<Box<[u8]>> {
    parse_handle(0, description)
}

/// The directory and the name of each event. `None` stands for lost events.
#[must_use]
pub fn changed_names(bytes: &[u8]) -> Vec<Option<(&[u8], &OsStr)>> {
    let change = |event| match event {
        FanotifyEvent::Changed { directory, name, .. } => Some((directory, name)),
        FanotifyEvent::Lost => None,
    };
    parse_events(bytes).into_iter().map(change).collect()
}
