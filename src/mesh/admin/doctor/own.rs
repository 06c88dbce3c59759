//! Checks of this host itself.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use mgmt_base::control::members::MemberRole;
use mgmt_base::control::status::{AgentStatus, MeshStage, MeshStatus};
use mgmt_base::state_disk::StateDisk;
use mgmt_base::time::unix_ms;

use crate::admin::doctor::Finding;
use crate::credentials::member_credentials::MemberCredentials;
use crate::state_dir::MeshStateDir;

/// A certificate that expires within this time should have been renewed.
const CERTIFICATE_LEFT_S_MIN: u64 = 14 * 86_400;
/// Fewer inotify watches are too few for a large graph.
const INOTIFY_WATCHES_MIN: u64 = 65_536;
/// The year 2025. An earlier time means that the clock is wrong.
const CLOCK_MS_MIN: u64 = 1_735_689_600_000;

/// Runs all checks. `status` is the status of the agent, or the reason why there is none.
#[must_use]
pub fn check_own_host(state_dir: &Path, status: &Result<AgentStatus, String>) -> Vec<Finding> {
    let mut findings = vec![state_dir_finding(state_dir), disk_finding(state_dir)];
    findings.extend(certificate_finding(state_dir));
    findings.push(local_clock_finding());
    findings.push(inotify_finding());
    findings.extend(agent_findings(status));
    findings
}

fn state_dir_finding(state_dir: &Path) -> Finding {
    let path = state_dir.display();
    match std::fs::metadata(state_dir) {
        Ok(metadata) if metadata.permissions().mode() & 0o077 != 0 => Finding::bad(
            "state",
            format!("other users can read {path}, which contains this host's private key"),
            format!("chmod 700 {path}"),
        ),
        Ok(_) => Finding::good("state", format!("{path} exists, and other users cannot read it")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Finding::good("state", format!("{path} does not exist: mgmt has never run here under this name"))
        }
        Err(error) => {
            Finding::bad("state", format!("{path}: {error}"), "run this command as the user that runs the agent")
        }
    }
}

fn disk_finding(state_dir: &Path) -> Finding {
    match StateDisk::measure(state_dir) {
        Ok(disk) => match disk.shortage() {
            None => Finding::good("disk", disk.description()),
            Some(shortage) => Finding::bad("disk", shortage, StateDisk::REMEDY),
        },
        Err(error) => Finding::bad("disk", format!("{}: {error}", state_dir.display()), "check the disk: dmesg"),
    }
}

fn certificate_finding(state_dir: &Path) -> Option<Finding> {
    if !state_dir.join("mesh").exists() {
        return None;
    }
    let credentials = MeshStateDir::open(state_dir).map_err(|e| e.to_string());
    let credentials = credentials.and_then(|mesh_dir| MemberCredentials::load(&mesh_dir).map_err(|e| e.to_string()));
    let now_s = unix_ms() / 1000;
    Some(match credentials {
        Err(why) => Finding::bad("certificate", why, "join again with a token: mgmt join --help"),
        Ok(None) => Finding::good("certificate", "none, and none is needed outside a mesh"),
        Ok(Some(credentials)) => {
            let expires_s = credentials.certificate.not_after_s();
            let days_left = expires_s.saturating_sub(now_s) / 86_400;
            if expires_s <= now_s {
                let found = format!("it expired {} days ago", (now_s - expires_s) / 86_400);
                Finding::bad(
                    "certificate",
                    found,
                    "start the agent: it can renew the certificate for 30 days; after that, join again with a token",
                )
            } else if now_s < credentials.certificate.not_before_s() {
                Finding::bad(
                    "certificate",
                    "it is not valid yet",
                    "check this host's clock; if the clock is correct, the running agent replaces the certificate",
                )
            } else if expires_s - now_s < CERTIFICATE_LEFT_S_MIN {
                let found = format!("it expires in {days_left} days, and was not renewed");
                Finding::bad("certificate", found, "check whether a master can be reached: mgmt members")
            } else {
                Finding::good("certificate", format!("it is valid for {days_left} days"))
            }
        }
    })
}

fn local_clock_finding() -> Finding {
    let now_ms = unix_ms();
    let time = mgmt_base::time::rfc3339_of_ms(now_ms);
    if now_ms >= CLOCK_MS_MIN {
        Finding::good("clock", time)
    } else {
        Finding::bad("clock", format!("{time} is wrong"), "set the clock: timedatectl set-ntp true")
    }
}

fn inotify_finding() -> Finding {
    let limit = |name: &str| {
        let text = std::fs::read_to_string(format!("/proc/sys/fs/inotify/{name}")).ok()?;
        text.trim().parse::<u64>().ok()
    };
    match (limit("max_user_watches"), limit("max_user_instances")) {
        (Some(watches), Some(instances)) if watches >= INOTIFY_WATCHES_MIN && instances > 0 => {
            Finding::good("inotify", format!("{watches} watches"))
        }
        (Some(watches), Some(_)) => Finding::bad(
            "inotify",
            format!("only {watches} watches: resources without a watch are polled"),
            format!("sysctl fs.inotify.max_user_watches={}", 8 * INOTIFY_WATCHES_MIN),
        ),
        _ => Finding::bad("inotify", "cannot read the inotify limits", "mount /proc"),
    }
}

fn agent_findings(status: &Result<AgentStatus, String>) -> Vec<Finding> {
    let status = match status {
        Ok(status) => status,
        Err(why) => return vec![Finding::bad("agent", why, "check it with `systemctl status mgmt`")],
    };
    let agent = Finding::good("agent", format!("process {} runs mgmt {}", status.pid, status.version));
    let mesh = status.mesh.as_ref().map_or_else(|| Finding::good("mesh", "this host is not in a mesh"), mesh_finding);
    // The problem itself is reported with the other conditions of the host.
    if mesh.ok && status.mesh_problem.is_some() { vec![agent] } else { vec![agent, mesh] }
}

fn mesh_finding(mesh: &MeshStatus) -> Finding {
    let why = mesh.why.as_deref().unwrap_or("?");
    match mesh.stage {
        MeshStage::Joining => {
            Finding::bad("mesh", format!("this host is joining: {why}"), "run mgmt doctor SEED to find the cause")
        }
        MeshStage::Left => Finding::good("mesh", "this host has left the mesh"),
        _ if mesh.is_removed() => Finding::bad(
            "mesh",
            mesh.why.as_deref().unwrap_or("this host was removed from the mesh"),
            "run mgmt token create on an admin host, then run the printed join command on this host",
        ),
        MeshStage::Stopped => Finding::bad("mesh", why, "see the manual: docs/reference/mesh-repair.md"),
        _ if mesh.why.is_some() && mesh.feed().is_some() => {
            Finding::bad("mesh", why, "see the manual: docs/reference/mesh.md, section Attached hosts")
        }
        _ if mesh.why.is_some() => {
            Finding::bad("mesh", why, "check the disk, and see the manual: docs/reference/mesh-repair.md")
        }
        _ if let Some(progress) = &mesh.catching_up => Finding::warning(
            "mesh",
            format!("this host is catching up: {progress}"),
            "wait, and follow the progress with `mgmt status`",
        ),
        _ if !mesh.quorum => Finding::bad(
            "mesh",
            "there is no quorum: too many masters are down or unreachable",
            "see mgmt members and mgmt doctor HOST; if quorum is permanently lost: mgmt cluster recover",
        ),
        _ => {
            let role = mesh.role.as_ref().map_or("?", MemberRole::word);
            let cluster = mesh.node.as_ref().map_or("?", |node| node.cluster.as_str());
            Finding::good("mesh", format!("this host is a {role} in cluster {cluster}, which has quorum"))
        }
    }
}
