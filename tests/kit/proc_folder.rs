//! Facts about a process from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::Pid;

/// The resources of a process that must not grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessResources {
    pub descriptors: usize,
    pub watches: usize,
    pub threads: usize,
    /// Memory without the clean pages of files, which the kernel can drop.
    pub private_kib: u64,
}

/// A process, as its folder in `/proc`.
#[derive(Debug, Clone)]
pub struct ProcFolder(PathBuf);

impl ProcFolder {
    pub fn new(pid: u32) -> Self {
        Self(Path::new("/proc").join(pid.to_string()))
    }

    fn list(&self, name: &str) -> Vec<PathBuf> {
        fs::read_dir(self.0.join(name)).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    pub fn resources(&self) -> ProcessResources {
        let infos = self.list("fdinfo");
        let watches = |path: &PathBuf| {
            let info = fs::read_to_string(path).unwrap_or_default();
            info.lines().filter(|line| line.starts_with("inotify ")).count()
        };
        ProcessResources {
            descriptors: infos.len(),
            watches: infos.iter().map(watches).sum(),
            threads: self.list("task").len(),
            private_kib: self.number(&self.0, "RssAnon:"),
        }
    }

    /// The peak memory of the process, in KiB.
    pub fn memory_peak_kib(&self) -> u64 {
        self.number(&self.0, "VmHWM:")
    }

    /// The peak of the private memory in KiB. The kernel records only the peak of all, so this takes the pages of files
    /// as they are now.
    pub fn private_peak_kib(&self) -> u64 {
        self.memory_peak_kib().saturating_sub(self.number(&self.0, "RssFile:"))
    }

    /// The bytes that it has passed to the kernel to be written, to files or pipes.
    pub fn written_bytes(&self) -> u64 {
        number_after(&fs::read_to_string(self.0.join("io")).unwrap(), "wchar:").unwrap()
    }

    /// The processor time of all threads, also of those that have ended, in steps of 10 ms.
    pub fn cpu_time(&self) -> std::time::Duration {
        let stat = fs::read_to_string(self.0.join("stat")).unwrap();
        let user_and_system = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
        std::time::Duration::from_millis(user_and_system.map(|ticks| 10 * ticks.parse::<u64>().unwrap()).sum())
    }

    /// Whether a signal has stopped all its threads.
    pub fn is_stopped(&self) -> bool {
        // A thread may end between the two reads.
        let mut states = self.list("task").into_iter().flat_map(|task| fs::read_to_string(task.join("status")));
        states.all(|status| status.contains("\nState:\tT"))
    }

    /// The folder of each thread.
    pub fn threads(&self) -> Vec<PathBuf> {
        self.list("task")
    }

    /// Resets the peak memory to the current value.
    pub fn reset_peak(&self) {
        fs::write(self.0.join("clear_refs"), "5").unwrap();
    }

    /// How many times each thread has gone to sleep, and so was woken.
    pub fn sleep_counts(&self) -> BTreeMap<PathBuf, u64> {
        let tasks = self.list("task");
        tasks.into_iter().map(|task| (task.clone(), self.number(&task, "voluntary_ctxt_switches:"))).collect()
    }

    fn number(&self, of: &Path, key: &str) -> u64 {
        let status = fs::read_to_string(of.join("status")).unwrap_or_default();
        number_after(&status, key).unwrap_or_default()
    }
}

/// The number after a field name at the start of a line.
pub fn number_after(text: &str, field: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(field))?.split_whitespace().next()?.parse().ok()
}

/// The processes with this text in their command line. Tests put a unique number there.
pub fn processes_with(text: &str) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let found = entries.filter(|entry| {
        let of = |name: &str| fs::read(entry.path().join(name)).unwrap_or_default();
        // A zombie has no command line, but a process can become one between the two reads.
        String::from_utf8_lossy(&of("cmdline")).contains(text) && !String::from_utf8_lossy(&of("stat")).contains(") Z ")
    });
    found.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// Whether any process has this text in its command line.
pub fn any_process_with(text: &str) -> bool {
    !processes_with(text).is_empty()
}
