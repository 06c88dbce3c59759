//! Finds changed configuration files that verification cannot test, because their service was not reloaded. Pure.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_engine::Id;
use mgmt_host::system::accounts::sshd_config::{DROP_IN_DIRECTORY, MAIN_FILE};
use mgmt_mesh::messages::printable;
use mgmt_resources::traits::Subject;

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

/// A sentence for each declared service whose files in `/etc/NAME` changed, although nothing refreshed the service.
pub fn unloaded_files(changed: &BTreeSet<Id>, index: &HostIndex) -> Vec<String> {
    let files = changed.iter().filter_map(|id| index.get(id));
    let files: Vec<_> = files.filter(|it| it.traits.writes_contents() && it.notifies.is_empty()).collect();
    let mut sentences = Vec::new();
    let mut has_reloaded_sshd = false;
    for service in index.resources.iter().filter(|it| it.traits.subject == Subject::Unit).map(|it| &it.id.0) {
        let name = service.name.trim_end_matches(".service");
        if matches!(name, "ssh" | "sshd") {
            has_reloaded_sshd |= changed.contains(service);
        } else if !changed.contains(service) {
            let directory = Path::new("/etc").join(name);
            let is_its_own = |path: &std::path::PathBuf| path.starts_with(&directory) && *path != directory;
            let file = files.iter().find(|file| file.paths.iter().any(is_its_own));
            sentences.extend(file.map(|file| format!("{} changed, but does not notify {service}", file.id.0)));
        }
    }
    let sshd_file = unloaded_sshd_config(&Vec::from_iter(changed), index).filter(|_| !has_reloaded_sshd);
    sentences.extend(sshd_file.map(|file| format!("{file} changed, but sshd reads it only at its next reload")));
    sentences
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
