//! Keeps a resource away from a disk that /etc/fstab lists, and that is not mounted. It would see, and write to, the
//! disk beneath.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::gate::{Gate, GateAnswer, GateQuestion, Stage};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{Cause, Fault, PlannedEffect};

use crate::services::HostRef;
use crate::system::paths::RealPaths;

/// Only resources without a watch on their path depend on it, and edits of the table.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An editor may empty the table for a moment.
const SETTLE_TIME: Duration = Duration::from_millis(100);
const SCRIPT_BYTES_MAX: u64 = 256 << 10;

/// Why a resource may work without a disk: it would otherwise wait for itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct MountExemption {
    /// The mount points that are mounted after it.
    pub later_mounts: Vec<PathBuf>,
    /// Whether it runs a command that speaks of mounting.
    pub may_mount: bool,
    /// The programs of that command, which may be scripts that do.
    pub programs: Vec<PathBuf>,
}

#[derive(Debug)]
pub struct MountGate {
    pub host: HostRef,
    /// The directories that the resource writes into, or mirrors.
    pub directories: Vec<PathBuf>,
    pub exemption: MountExemption,
}

/// Whether a command or script runs a program that mounts.
pub fn runs_mount(text: &str) -> bool {
    has_call(text, |name, arguments| {
        // Without an argument, `mount` only lists.
        let mounts = name.starts_with("mount.") || ["mount", "systemd-mount", "sshfs", "zpool"].contains(&name);
        (mounts && !arguments.is_empty()) || name.ends_with(".mount")
    })
}

/// The same, or whether it starts a unit, which may do that.
pub fn mentions_mounting(text: &str) -> bool {
    let starts = |name: &str, arguments: &[&str]| {
        name == "systemctl" && (arguments.contains(&"start") || arguments.contains(&"--now"))
    };
    runs_mount(text) || has_call(text, starts)
}

/// Tries each word as a program, because `sudo` and the like may stand before it. Comments and messages are left out.
fn has_call(text: &str, is_wanted: impl Fn(&str, &[&str]) -> bool) -> bool {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(|line| line.split([';', '&', '|', '(', ')', '`'])).any(|command| {
        let words = command.split(|c: char| c.is_whitespace() || "'\"[],".contains(c)).filter(|word| !word.is_empty());
        let names = words.map(|word| word.rsplit_once("bin/").map_or(word, |(_, name)| name));
        let names: Vec<_> = names.take_while(|name| !["echo", "printf", "logger", "grep"].contains(name)).collect();
        (0..names.len()).any(|at| is_wanted(names[at], &names[at + 1..]))
    })
}

fn is_mounting_script(path: &Path) -> bool {
    let mut bytes = Vec::new();
    let mut read = || std::fs::File::open(path)?.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes);
    path.is_file() && read().is_ok() && !bytes.contains(&0) && mentions_mounting(&String::from_utf8_lossy(&bytes))
}

impl MountGate {
    /// A tree may reach into a disk further down.
    fn directories_of(&self, stage: Stage<'_>) -> Vec<PathBuf> {
        let changed = if let Stage::BeforeChange(Some(drift)) = stage { drift.changed_paths() } else { None };
        let below = changed.iter().flatten().filter_map(|path| path.parent());
        let mut directories: Vec<_> = self.directories.iter().cloned().chain(below.map(PathBuf::from)).collect();
        directories.dedup();
        directories
    }

    fn missing_point(&self, question: &GateQuestion<'_>) -> Option<PathBuf> {
        let age_max = question.observation_age_max();
        let mut real = RealPaths::default();
        self.host.safety.mounts.missing_above(|| self.directories_of(question.stage), age_max).into_iter().find(
            |point| {
                let planned = question.context.planned_effects.effect_on(point);
                !matches!(planned, Some((_, PlannedEffect::Anything, _)))
                    && !self.exemption.later_mounts.iter().any(|later| real.of_target(later) == real.of_target(point))
            },
        )
    }

    /// A disk that goes away under a running agent is not brought back by a command that sets it up.
    fn may_mount(&self, question: &GateQuestion<'_>) -> bool {
        let MountExemption { may_mount, programs, .. } = &self.exemption;
        question.context.cause != Cause::Drift && (*may_mount || programs.iter().any(|path| is_mounting_script(path)))
    }
}

impl Gate for MountGate {
    fn ask(&self, question: &GateQuestion<'_>) -> GateAnswer {
        let Some(point) = self.missing_point(question) else { return GateAnswer::Open };
        let shown = point.display().to_string();
        let fstab = self.host.machine.fstab().display().to_string();
        if self.may_mount(question) {
            if matches!(question.stage, Stage::BeforeChange(_)) {
                tracing::warn!(
                    id = question.id.to_string(),
                    "{shown} is not mounted, but the command runs anyway because it may mount the file system. Use \
                     a `mount` resource instead, so that nothing is written to the underlying disk"
                );
            }
            return GateAnswer::Open;
        } else if !self.host.safety.mounts.may_wait() {
            let message = format!("{shown} is not mounted: mount it, or give it the option noauto in {fstab}");
            return GateAnswer::Failed(Fault::new(message).with_reason(Reason::Mount));
        }
        if let Some(signal) = question.signal {
            let host = self.host.clone();
            self.host.safety.waiters.add((Reason::Mount, shown.clone()), signal, POLL_INTERVAL, move || {
                is_still_missing(host.clone(), point.clone())
            });
        }
        GateAnswer::Closed(Deferral::new(Reason::Mount, format!("the mount of {shown}, which {fstab} lists")))
    }
}

async fn is_still_missing(host: HostRef, point: PathBuf) -> bool {
    let is_missing = || host.safety.mounts.missing(Duration::ZERO).contains(&point);
    is_missing() || {
        tokio::time::sleep(SETTLE_TIME).await;
        is_missing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_or_unit_counts_as_mounting() {
        for text in [
            "mkfs x&&mount /a",
            "/usr/bin/mount -a",
            "mount.nfs a b",
            "systemctl start srv.mount",
            "zfs mount a",
            "systemctl start a.service",
        ] {
            assert!(mentions_mounting(text), "{text}");
        }
        for text in [
            "mkdir /srv/mount/db",
            "initdb /mnt/mount",
            "umount /a",
            "mount | grep a",
            "echo 'mount it'",
            "mountpoint /a",
            "# mount it first\ninitdb",
        ] {
            assert!(!mentions_mounting(text), "{text}");
        }
    }
}
