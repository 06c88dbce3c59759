//! Reads what `/proc` says about a process. Only [`arguments`] can hang, because it reads the memory of the process.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::fs::{CWD, Mode, OFlags};
use rustix::time::{ClockId, clock_gettime};

/// The unit of start times in `/proc`, which is the same on all supported architectures.
const TICK: Duration = Duration::from_millis(10);
const FILE_BYTES_MAX: u64 = 16 << 10;
const ANCESTORS_MAX: usize = 64;
/// The most processes of a cgroup that are looked at.
const NEIGHBOURS_MAX: usize = 256;
/// Where systemd's hierarchy of cgroups is mounted, with version 2 and with version 1.
const CGROUP_ROOTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/systemd"];

/// The fields of `/proc/PID/stat`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ProcessStat {
    pub(crate) pid: u32,
    /// As the process has chosen it.
    pub(crate) name: String,
    pub(crate) parent: u32,
    /// The device number of its controlling terminal, or 0.
    pub(super) terminal: u32,
    /// Since the boot.
    pub(crate) started: Duration,
}

/// A process and its surroundings. Parts are missing if it exits while they are read.
#[derive(Debug, Clone, Default)]
pub(super) struct ProcessFacts {
    pub(super) stat: ProcessStat,
    pub(super) cgroup: Option<String>,
    pub(super) login_uid: Option<u32>,
    /// The nearest first, as far as they still exist.
    pub(super) ancestors: Vec<ProcessStat>,
}

/// The PIDs of events are those of this process's namespace, so `/proc` must show the same one.
pub(super) fn check_proc() -> Result<(), String> {
    match std::fs::read_link("/proc/self") {
        Ok(pid) if pid.as_os_str() == &*std::process::id().to_string() => Ok(()),
        _ => Err("/proc does not show the agent's PID namespace".to_owned()),
    }
}

fn read_in(directory: impl AsFd, name: &str) -> Option<String> {
    let file = File::from(rustix::fs::openat(directory, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?);
    let mut bytes = Vec::with_capacity(1024);
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy_owned(bytes))
}

impl ProcessStat {
    pub(crate) fn read(pid: u32) -> Option<Self> {
        Self::parse(&read_in(CWD, &format!("/proc/{pid}/stat"))?)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        // The name may contain anything, also brackets.
        let (pid, rest) = text.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<_> = rest.split(' ').take(20).collect();
        let [_state, parent, _group, _session, terminal, .., started] = <[&str; 20]>::try_from(fields).ok()?;
        Some(Self {
            pid: pid.parse().ok()?,
            name: name.to_owned(),
            parent: parent.parse().ok()?,
            terminal: terminal.parse::<i32>().ok()?.cast_unsigned(),
            started: Duration::from_millis(started.parse::<u64>().ok()?.checked_mul(TICK.as_millis() as u64)?),
        })
    }

    /// A younger process with that PID is not the parent.
    fn read_parent(&self) -> Option<Self> {
        Self::read(self.parent).filter(|parent| parent.started <= self.started)
    }

    /// The nearest first, as far as they still exist.
    pub(crate) fn ancestors(&self) -> Vec<Self> {
        std::iter::successors(self.read_parent(), Self::read_parent).take(ANCESTORS_MAX).collect()
    }
}

impl ProcessFacts {
    /// Reads the process that had this PID `age` ago.
    pub(super) fn read(pid: u32, age: Duration) -> Option<Self> {
        let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
        // One descriptor makes sure that all files describe the same process.
        let directory = open_process(pid)?;
        let stat = ProcessStat::parse(&read_in(&directory, "stat")?).filter(|stat| stat.started + age <= uptime)?;
        let cgroup = read_in(&directory, "cgroup");
        let login_uid = read_in(&directory, "loginuid");
        let ancestors = stat.ancestors();
        Some(Self {
            stat,
            cgroup: cgroup.as_deref().and_then(systemd_cgroup).map(str::to_owned),
            login_uid: login_uid.and_then(|uid| uid.parse().ok()),
            ancestors,
        })
    }
}

fn open_process(pid: u32) -> Option<OwnedFd> {
    rustix::fs::open(format!("/proc/{pid}"), OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()
}

pub(super) fn systemd_cgroup(text: &str) -> Option<&str> {
    let in_hierarchy = |controllers: &str| {
        text.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(controllers)?.strip_prefix(':'))
    };
    in_hierarchy("name=systemd").filter(|path| *path != "/").or_else(|| in_hierarchy(""))
}

pub(super) fn name_of(pid: u32) -> Option<String> {
    read_in(CWD, &format!("/proc/{pid}/comm")).map(|name| name.trim_end().to_owned())
}

/// The names of all processes in a cgroup. `None` if they cannot be listed, or are too many.
pub(super) fn names_in_cgroup(cgroup: &str) -> Option<Vec<String>> {
    let pids = CGROUP_ROOTS.iter().find_map(|root| read_in(CWD, &format!("{root}{cgroup}/cgroup.procs")))?;
    (pids.lines().count() <= NEIGHBOURS_MAX)
        .then(|| pids.lines().filter_map(|pid| name_of(pid.parse().ok()?)).collect())
}

/// The name of a user who is logged in. logind has it also for users of a directory service, whose lookup could hang.
pub(super) fn login_name(uid: u32) -> Option<String> {
    let record = read_in(CWD, &format!("/run/systemd/users/{uid}"))?;
    record.lines().find_map(|line| line.strip_prefix("NAME=")).map(str::to_owned)
}

/// The arguments of a process, without its name. They may contain secrets: compare them, and never keep them.
pub(super) fn arguments(pid: u32) -> Option<Vec<String>> {
    let text = read_in(CWD, &format!("/proc/{pid}/cmdline")).filter(|text| !text.is_empty())?;
    Some(text.trim_end_matches('\0').split('\0').skip(1).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_process_that_is_younger_than_the_event_is_not_its_writer() {
        let facts = ProcessFacts::read(std::process::id(), Duration::ZERO).unwrap();
        assert_eq!((facts.stat.pid, facts.stat.parent), (std::process::id(), std::os::unix::process::parent_id()));
        assert!(ProcessFacts::read(std::process::id(), Duration::from_secs(30 * 24 * 3600)).is_none());
    }

    #[test]
    fn the_cgroup_is_that_of_systemd_in_both_versions() {
        assert_eq!(systemd_cgroup("3:cpu:/a\n1:name=systemd:/b.service\n0::/\n"), Some("/b.service"));
        assert_eq!(systemd_cgroup("1:name=systemd:/\n0::/c.service\n"), Some("/c.service"));
        assert_eq!(systemd_cgroup("3:cpu:/a\n"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(mgmt_testkit::random::first_seed()),
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_name_changes_the_other_fields(name in "[()S 0-9\n]{0,15}|.{0,15}") {
            let text = format!("41 ({name}) S 7 41 41 34816 41 4194304 1 0 0 0 0 0 0 0 20 0 1 0 250 9 9\n");
            let expected = ProcessStat { pid: 41, name, parent: 7, terminal: 34816, started: Duration::from_millis(2500) };
            prop_assert_eq!(ProcessStat::parse(&text), Some(expected));
        }
    }
}
