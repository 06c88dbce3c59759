//! All processes below this one. For a child subreaper these include daemons, and processes in other sessions.

use std::collections::BTreeMap;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process};

/// A process, as `/proc/PID/stat` describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    pid: Pid,
    parent: i32,
    group: i32,
}

fn parse_stat(stat: &str) -> Option<Process> {
    let (pid, _) = stat.split_once(' ')?;
    // The name may contain anything.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(1).map(str::parse);
    Some(Process { pid: Pid::from_raw(pid.parse().ok()?)?, parent: fields.next()?.ok()?, group: fields.next()?.ok()? })
}

/// Signals all descendants outside of `spared_group`, parents first, so that a script does not continue with its next line.
pub fn signal_descendants(signal: Signal, spared_group: Option<Pid>) {
    signal_below(getpid(), signal, spared_group);
}

/// The same for the descendants of another process.
pub fn signal_below(top: Pid, signal: Signal, spared_group: Option<Pid>) {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        // Other entries are no processes, or have just ended.
        if entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit)
            && let Ok(stat) = std::fs::read(entry.path().join("stat"))
            && let Some(process) = parse_stat(&String::from_utf8_lossy(&stat))
        {
            children.entry(process.parent).or_default().push(process);
        }
    }
    let mut parents = vec![top];
    while let Some(parent) = parents.pop() {
        for Process { pid, group, .. } in children.remove(&parent.as_raw_pid()).unwrap_or_default() {
            parents.push(pid);
            if spared_group.is_none_or(|spared| spared.as_raw_pid() != group)
                && let Err(error) = kill_process(pid, signal)
                && error != Errno::SRCH
            {
                tracing::debug!("cannot signal process {}: {error}", pid.as_raw_pid());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_forge_the_parent() {
        let process = parse_stat("7 (a) S 1 1 (b) R 5 6 6 0").unwrap();
        assert_eq!((process.pid.as_raw_pid(), process.parent, process.group), (7, 5, 6));
    }
}
