//! The request for a reboot. It is a file in `/run`, so it outlasts the agent, and any reboot fulfils it.

use std::fmt;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use rustix::time::{ClockId, clock_gettime};

use mgmt_engine::resource::Fault;
use mgmt_host::Machine;
use mgmt_host::system::files::{Durability, if_present, replace_file};

/// Its line has a `+`, the seconds since the boot, a space, and either [`NOTIFIED`] or a path.
pub(crate) const REQUEST_FILE: &str = "/run/mgmt-reboot-requested";
const NOTIFIED: &str = "notified";

/// The seconds since the boot. The calendar is often set just after one.
pub(crate) fn uptime_s() -> u64 {
    clock_gettime(ClockId::Boottime).tv_sec.unsigned_abs()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RebootRequest {
    pub(crate) uptime_s: u64,
    /// The file that asks for it; `None` for a notify edge.
    pub(crate) marker: Option<PathBuf>,
}

impl RebootRequest {
    pub(crate) fn load(machine: &Machine) -> Result<Option<Self>, Fault> {
        let path = &machine.path(REQUEST_FILE);
        let text = if_present(std::fs::read_to_string(path)).map_err(|error| Fault::path("read", path, error))?;
        text.map(|text| Self::parse(&text).ok_or_else(|| Fault::path("read", path, "it is damaged. Remove it")))
            .transpose()
    }

    /// The request, if mgmt 0.1.0 wrote it. A failed package source held those back until 0.4.0.
    pub(crate) fn load_unsigned(machine: &Machine) -> Option<Self> {
        let line = std::fs::read_to_string(machine.path(REQUEST_FILE)).ok()?;
        if line.starts_with('+') { None } else { Self::parse(&line) }
    }

    fn parse(line: &str) -> Option<Self> {
        let (seconds, reason) = line.strip_suffix('\n')?.split_once(' ')?;
        Some(Self { uptime_s: seconds.parse().ok()?, marker: (reason != NOTIFIED).then(|| reason.into()) })
    }

    pub(crate) fn save(&self, machine: &Machine) -> std::io::Result<()> {
        let reason = self.marker.as_deref().unwrap_or(Path::new(NOTIFIED)).display();
        let line = format!("+{} {reason}\n", self.uptime_s);
        replace_file(&machine.path(REQUEST_FILE), 0o644, Durability::None, |file| file.write_all(line.as_bytes()))
            .map(drop)
    }
}

impl fmt::Display for RebootRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.marker {
            Some(path) => write!(f, "{} exists", path.display()),
            None => f.write_str("notified by a resource"),
        }
    }
}
