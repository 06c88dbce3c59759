//! Keeps needrestart from restarting the service in which mgmt runs, such as the agent's, a timer's or cloud-init's.
//!
//! needrestart is a hook of apt. systemd would wait for mgmt to stop, mgmt for apt, and apt for the hook, until systemd
//! kills mgmt. The hook takes exceptions only from its configuration, so one is placed there while mgmt runs. Any
//! command may run apt, and a static binary never needs that restart.

use std::fs;
use std::path::PathBuf;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;

use crate::machine::Machine;
use crate::system::files::ignore_missing;
use crate::system::tools::Tool;

const DROP_IN_DIRECTORY: &str = "/etc/needrestart/conf.d";

/// That of the process, because the service is too.
static STATE: Mutex<ExceptionState> = Mutex::new(ExceptionState::Unwanted);

#[derive(Debug, Clone, PartialEq, Eq)]
enum ExceptionState {
    Unwanted,
    /// needrestart is not installed.
    Wanted,
    Written(PathBuf),
}

/// The exception for this process's service. It ends when this is dropped.
#[derive(Debug)]
pub struct RestartException(());

impl RestartException {
    pub async fn hold() -> Self {
        *STATE.lock() = ExceptionState::Wanted;
        renew_exception().await;
        Self(())
    }
}

impl Drop for RestartException {
    fn drop(&mut self) {
        let state = std::mem::replace(&mut *STATE.lock(), ExceptionState::Unwanted);
        if let ExceptionState::Written(path) = state
            && let Err(error) = ignore_missing(fs::remove_file(&path))
        {
            tracing::warn!("{}", Fault::path("remove", &path, error));
        }
    }
}

/// Writes a held exception that is missing. Call it before anything that may run apt, which may succeed without it.
pub async fn renew_exception() {
    let machine = Machine::of_process();
    let state = STATE.lock().clone();
    let is_missing = match &state {
        ExceptionState::Unwanted => false,
        ExceptionState::Wanted => true,
        ExceptionState::Written(path) => !path.exists(),
    };
    if !is_missing || !machine.path(DROP_IN_DIRECTORY).is_dir() || !machine.has_systemd() {
        return;
    }
    let written = write_exception(&machine).await;
    let written = written.inspect_err(|fault| tracing::warn!("needrestart may restart mgmt: {fault}")).ok().flatten();
    *STATE.lock() = written.map_or(ExceptionState::Unwanted, ExceptionState::Written);
}

/// `None` if a restart of the service would not end mgmt.
async fn write_exception(machine: &Machine) -> Result<Option<PathBuf>, Fault> {
    let cgroups = PathBuf::from("/proc/self/cgroup");
    let cgroups = fs::read_to_string(&cgroups).map_err(|error| Fault::path("read", &cgroups, error))?;
    let Some(service) = service_in(&cgroups) else { return Ok(None) };
    let show = Tool::new("systemctl").args(["show", "--property=KillMode,MainPID", "--", service]);
    if !restart_ends(std::process::id(), &show.run_successfully().await?.stdout) {
        return Ok(None);
    }
    // It is read last, so that no other drop-in replaces the list.
    let path = machine.path(DROP_IN_DIRECTORY).join(format!("zz-mgmt-{service}.conf"));
    fs::write(&path, exception_text(service, std::process::id()))
        .map_err(|error| Fault::path("write", &path, error))?;
    Ok(Some(path))
}

/// The service that a process with these control groups belongs to. A login session has a scope instead.
fn service_in(cgroups: &str) -> Option<&str> {
    cgroups.lines().filter_map(|line| line.rsplit('/').next()).find(|name| name.ends_with(".service"))
}

/// Whether a restart of a service with these properties ends the process. sshd and cron spare their children.
fn restart_ends(pid: u32, properties: &str) -> bool {
    let has = |property: &str| properties.lines().any(|line| line == property);
    has(&format!("MainPID={pid}")) || !(has("KillMode=process") || has("KillMode=none"))
}

/// A line of Perl. If mgmt is killed and leaves the file behind, it has no effect.
fn exception_text(service: &str, pid: u32) -> String {
    let escaped = |sign: char| (!sign.is_ascii_alphanumeric()).then_some('\\').into_iter().chain([sign]);
    let pattern: String = service.chars().flat_map(escaped).collect();
    format!(
        "# mgmt removes this file when it exits.\n\
         push @{{$nrconf{{blacklist_rc}}}}, qr/\\A{pattern}\\z/ if -d '/proc/{pid}';\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_whose_restart_ends_mgmt_needs_an_exception() {
        assert_eq!(service_in("1:cpu:/\n0::/system.slice/system-a.slice/a@b.service\n"), Some("a@b.service"));
        assert_eq!(service_in("0::/user.slice/user-0.slice/session-1.scope\n"), None);
        for (properties, expected) in [
            ("MainPID=7\nKillMode=process\n", true),
            ("MainPID=70\nKillMode=control-group\n", true),
            ("MainPID=70\nKillMode=process\n", false),
        ] {
            assert_eq!(restart_ends(7, properties), expected, "{properties}");
        }
    }
}
