//! The request for a reboot. It is a file in `/run`, so it outlasts the agent, and any reboot fulfils it.

use std::fmt;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use rustix::time::{ClockId, clock_gettime};

use mgmt_engine::resource::Fault;
use mgmt_host::Machine;
use mgmt_host::system::files::{Durability, if_present, replace_file};

/// Its line has an optional `+`, the seconds since the boot, a space, and either [`NOTIFIED`] or a path.
pub(crate) const REQUEST_FILE: &str = "/run/mgmt-reboot-requested";
const NOTIFIED: &str = "notified";

/// The seconds since the boot. The calendar is often set just after one.
pub(crate) fn uptime_s() -> u64 {
    clock_gettime(ClockId::Boottime).tv_sec.unsigned_abs()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RebootRequest {
    pub(crate) uptime_s: u64,
    /// Whether a failed package source holds it back, as it did in the releases that write no `+`. Otherwise an upgrade
    /// alone would reboot the host. Those releases read the `+` as the sign of the number.
    pub(crate) waits_for_sources: bool,
    /// The file that asks for it; `None` for a notify edge.
    pub(crate) marker: Option<PathBuf>,
}

impl RebootRequest {
    pub(crate) fn load(machine: &Machine) -> Result<Option<Self>, Fault> {
        let path = &machine.path(REQUEST_FILE);
        let text = if_present(std::fs::read_to_string(path)).map_err(|error| Fault::path("read", path, error))?;
        let parse = |text: String| {
            let (seconds, reason) = text.strip_suffix('\n')?.split_once(' ')?;
            Some(Self {
                uptime_s: seconds.parse().ok()?,
                waits_for_sources: !seconds.starts_with('+'),
                marker: (reason != NOTIFIED).then(|| reason.into()),
            })
        };
        text.map(|text| parse(text).ok_or_else(|| Fault::path("read", path, "it is damaged. Remove it"))).transpose()
    }

    pub(super) fn save(&self, machine: &Machine) -> std::io::Result<()> {
        let reason = self.marker.as_deref().unwrap_or(Path::new(NOTIFIED)).display();
        let sign = if self.waits_for_sources { "" } else { "+" };
        let line = format!("{sign}{} {reason}\n", self.uptime_s);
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
