//! Finds changes to sshd's configuration that the login test cannot see, because sshd is not reloaded. Pure.

use std::path::Path;

use mgmt_engine::Id;
use mgmt_host::system::accounts::sshd_config::{DROP_IN_DIRECTORY, MAIN_FILE};
use mgmt_mesh::messages::printable;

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
