//! Finds changed configuration files that verification cannot test, because their service was not reloaded.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_engine::Id;
use mgmt_host::Machine;
use mgmt_host::system::accounts::sshd_config::{DROP_IN_DIRECTORY, MAIN_FILE};
use mgmt_host::system::systemd::UNIT_DIRECTORY;
use mgmt_mesh::messages::printable;
use mgmt_resources::traits::Subject;
use serde::{Deserialize, Serialize};

use crate::service::index::{HostIndex, MemberUse};

const SSH_DIRECTORY: &str = "/etc/ssh";
/// A directory counts only if its resource manages the files in it.
fn is_sshd_config(path: &Path, members: Option<MemberUse>) -> bool {
    if path == Path::new(SSH_DIRECTORY) || path == Path::new(DROP_IN_DIRECTORY) {
        members.is_some()
    } else {
        path == Path::new(MAIN_FILE) || path.starts_with(DROP_IN_DIRECTORY)
    }
}

/// A changed file that a running service reads only at its next reload or restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnloadedFile {
    pub file: String,
    /// The resource of that service, or `sshd` if the graph has none.
    pub reader: String,
    /// The name of its unit, without the suffix.
    service: String,
    /// Identifies the run of the service that has not read the file.
    invocation: Option<PathBuf>,
}

impl std::fmt::Display for UnloadedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (not loaded by {})", self.file, self.reader)
    }
}

impl UnloadedFile {
    fn new(file: String, reader: String, service: &str, machine: &Machine) -> Self {
        Self { file, reader, service: service.to_owned(), invocation: invocation(service, machine) }
    }

    /// Whether the file is still unloaded after a later change. A reload outside of mgmt leaves no trace. Blocks.
    pub fn outlasts(&self, changed: &BTreeSet<Id>, machine: &Machine) -> bool {
        let is_refreshed = match Id::parse(&self.reader) {
            Some(reader) => changed.contains(&reader),
            // The graph has declared the service since.
            None => changed.iter().any(|id| id.name.trim_end_matches(".service") == self.service),
        };
        !is_refreshed && self.invocation.is_some() && invocation(&self.service, machine) == self.invocation
    }
}

/// Whether a service reads a file when it starts. `unit` is the text of its unit file, if that is an administrator's.
fn is_read_at_start(path: &Path, service: &str, unit: &str) -> bool {
    let etc = Path::new("/etc");
    // A web server reads its password files for each request.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let needs_no_reload = name.contains("passw") || name.starts_with("README");
    let is_in_own_directory = path.parent().is_some_and(|parent| parent.starts_with(etc.join(service)));
    let is_own_file = path.with_extension("") == etc.join(service) || path == etc.join("default").join(service);
    let unit_file = Path::new(UNIT_DIRECTORY).join(format!("{service}.service"));
    let is_unit_file = path == unit_file || path.starts_with(unit_file.with_extension("service.d"));
    let lines = unit.lines().filter(|line| line.starts_with("ExecStart=") || line.starts_with("EnvironmentFile="));
    let mut words = lines.flat_map(|line| line.split(['=', ' ', '"', '\'']));
    (is_in_own_directory && !needs_no_reload)
        || is_own_file
        || is_unit_file
        || words.any(|word| Path::new(word.trim_start_matches('-')) == path)
}

/// One file for each declared service that reads a changed file, although nothing refreshes the service. Blocks.
pub fn unloaded_files(changed: &BTreeSet<Id>, index: &HostIndex, machine: &Machine) -> Vec<UnloadedFile> {
    let files = changed.iter().filter_map(|id| index.get(id));
    let files: Vec<_> = files.filter(|it| it.traits.writes_contents() && it.notifies.is_empty()).collect();
    let mut unloaded = Vec::new();
    let mut sshd = None;
    for service in index.resources.iter().filter(|it| it.traits.subject == Subject::Unit).map(|it| &it.id.0) {
        let name = service.name.trim_end_matches(".service");
        if matches!(name, "ssh" | "sshd" | "ssh.socket") {
            sshd = sshd.filter(|other| changed.contains(*other)).or(Some(service));
        } else if !changed.contains(service) && !files.is_empty() && invocation(name, machine).is_some() {
            let unit = std::fs::read_to_string(machine.path(UNIT_DIRECTORY).join(format!("{name}.service")));
            let unit = unit.unwrap_or_default();
            if unit.contains("Type=oneshot") {
                continue;
            }
            let file = files.iter().find(|file| file.paths.iter().any(|path| is_read_at_start(path, name, &unit)));
            unloaded
                .extend(file.map(|file| UnloadedFile::new(file.id.0.to_string(), service.to_string(), name, machine)));
        }
    }
    if sshd.is_some_and(|id| changed.contains(id)) {
        return unloaded;
    }
    let file = unloaded_sshd_config(&Vec::from_iter(changed), index);
    let reader = sshd.map_or_else(|| "sshd".to_owned(), Id::to_string);
    let service = if invocation("ssh", machine).is_some() { "ssh" } else { "sshd" };
    unloaded.extend(file.map(|file| UnloadedFile::new(file, reader, service, machine)));
    unloaded
}

/// systemd keeps this link while a service is active, and gives it a new target at each start.
fn invocation(service: &str, machine: &Machine) -> Option<PathBuf> {
    machine.path("/run/systemd/units").join(format!("invocation:{service}.service")).read_link().ok()
}

/// The first of the changed resources that writes sshd's configuration, and notifies nothing.
pub fn unloaded_sshd_config(changed: &[&Id], index: &HostIndex) -> Option<String> {
    let mut silent = changed.iter().filter_map(|id| index.get(id)).filter(|resource| resource.notifies.is_empty());
    let found = silent.find(|resource| resource.paths.iter().any(|path| is_sshd_config(path, resource.members)))?;
    Some(printable(&found.id.0.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_reads_its_own_files_and_those_that_its_unit_names() {
        let unit =
            "ExecStart=/usr/bin/python3 /opt/app.py --config=/srv/a.ini\nEnvironmentFile=-/srv/env\nExecStop=/opt/stop";
        for (path, expected) in [
            ("/etc/shop/conf.d/a.conf", true),
            ("/etc/shop.json", true),
            ("/etc/default/shop", true),
            ("/etc/systemd/system/shop.service", true),
            ("/etc/systemd/system/shop.service.d/limits.conf", true),
            ("/opt/app.py", true),
            ("/srv/a.ini", true),
            ("/srv/env", true),
            ("/etc/shop/.htpasswd", false),
            ("/etc/shopping/a.conf", false),
            ("/opt/stop", false),
            ("/opt", false),
        ] {
            assert_eq!(is_read_at_start(Path::new(path), "shop", unit), expected, "{path}");
        }
    }

    #[test]
    fn only_the_files_that_sshd_reads_count() {
        for (path, members, expected) in [
            ("/etc/ssh/sshd_config", None, true),
            ("/etc/ssh/sshd_config.d/hardening.conf", None, true),
            ("/etc/ssh/sshd_config.d/", Some(MemberUse::Manages), true),
            ("/etc/ssh", Some(MemberUse::Manages), true),
            ("/etc/ssh/sshd_config.d", None, false),
            ("/etc/ssh/sshd_config.orig", None, false),
            ("/etc/ssh/ssh_config", None, false),
        ] {
            assert_eq!(is_sshd_config(Path::new(path), members), expected, "{path}");
        }
    }
}
