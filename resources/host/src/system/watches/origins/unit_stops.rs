//! Finds the `systemctl stop` behind a job. systemd does not tell who asked for a job, but `systemctl` waits for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;

use super::process;
use super::writer::Writer;

/// With one of these options, `systemctl` talks to another service manager, or stops nothing.
const OTHER_TARGETS: [&str; 6] = ["--user", "-H", "--host", "-M", "--machine", "--dry-run"];

/// The one process that is stopping a unit with one of these names. Several give an unknown writer. May hang.
pub(super) fn find_stoppers(names: &BTreeSet<String>) -> Vec<Arc<Writer>> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids: Vec<u32> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    // The newest first, because `systemctl` exits soon.
    let candidates =
        pids.into_iter().rev().filter(|pid| process::name_of(*pid).is_some_and(|name| name == "systemctl"));
    let stopper = |pid| {
        let seen_at = Instant::now();
        stops_unit(&process::arguments(pid)?, names).then(|| Writer::look_up(pid, seen_at))
    };
    let mut stoppers: Vec<_> = candidates.filter_map(stopper).collect();
    if stoppers.len() > 1 {
        stoppers = vec![Writer::default()];
    }
    stoppers.iter_mut().for_each(|writer| writer.origin.inferred = true);
    stoppers.into_iter().map(Arc::new).collect()
}

fn stops_unit(arguments: &[String], names: &BTreeSet<String>) -> bool {
    let (options, words): (Vec<_>, Vec<_>) = arguments.iter().partition(|argument| argument.starts_with('-'));
    let has_other_target = options.iter().any(|option| OTHER_TARGETS.iter().any(|other| option.starts_with(other)));
    let is_name = |word: &&String| names.contains(*word) || names.contains(&format!("{word}.service"));
    !has_other_target && words.split_first().is_some_and(|(verb, units)| *verb == "stop" && units.iter().any(is_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stop_of_that_unit_on_this_machine_counts() {
        let names = BTreeSet::from(["ssh.service".to_owned(), "sshd.service".to_owned()]);
        let stops = |line: &str| stops_unit(&line.split(' ').map(str::to_owned).collect::<Vec<_>>(), &names);
        for line in ["stop ssh", "-q stop cron sshd.service", "--job-mode=ignore-dependencies stop ssh.service"] {
            assert!(stops(line), "{line}");
        }
        for line in ["status ssh", "stop ssh.socket", "--user stop ssh", "stop ssh -Hweb1", "status stop ssh", "stop"] {
            assert!(!stops(line), "{line}");
        }
    }
}
