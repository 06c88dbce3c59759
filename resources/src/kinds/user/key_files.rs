//! Compares a user's declared keys with all the files that sshd reads. mgmt writes only one of them.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mgmt_host::HostServices;
use mgmt_host::system::accounts::config_files::{ConfigFiles as _, PresentFiles};
use mgmt_host::system::accounts::database::AccountUser;
use mgmt_host::system::accounts::sshd_config::{self, SshdClient, SshdConfig};

use super::authorized_keys::{AuthorizedKeys, key_fingerprint};
use super::ssh_directory;

const WORLD_WRITABLE: u32 = 0o002;
/// sshd's default for `AuthorizedKeysFile`.
pub(crate) const DEFAULT_KEY_FILES: [&str; 2] = [".ssh/authorized_keys", ".ssh/authorized_keys2"];

/// The files in which sshd looks for one user's keys, for any connection.
pub(super) struct KeyFiles {
    pub(super) paths: BTreeSet<PathBuf>,
    /// Whether sshd also asks a program, which may read any file.
    has_command: bool,
    has_strict_modes: bool,
}

impl KeyFiles {
    /// `None` if the host has no sshd, or its configuration cannot be read.
    pub(super) fn of(user: &AccountUser, host: &HostServices) -> Option<Self> {
        let config = SshdConfig::read(&host.machine.path(sshd_config::MAIN_FILE), &PresentFiles).ok()??;
        let groups = BTreeSet::from_iter(user.groups.iter().filter_map(|gid| host.accounts.group_name(*gid)));
        let has_strict_modes = config.all("strictmodes").next().is_none_or(|setting| setting.arguments != ["no"]);
        let mut files = Self { paths: BTreeSet::new(), has_command: false, has_strict_modes };
        for meets_other_criteria in [false, true] {
            let client = SshdClient { user: &user.name, groups: &groups, meets_other_criteria };
            let patterns = match config.arguments("authorizedkeysfile", client) {
                Some(patterns) => patterns.iter().map(String::as_str).filter(|it| *it != "none").collect(),
                None => DEFAULT_KEY_FILES.to_vec(),
            };
            let path_of = |pattern| sshd_config::key_file_path(pattern, &user.name, Some(user.uid), &user.home);
            files.paths.extend(patterns.into_iter().map(path_of));
            files.has_command |= config.value("authorizedkeyscommand", client).is_some_and(|it| it != "none");
        }
        Some(files)
    }

    /// Why the user's access is not as declared, although mgmt's own file is. Blocks.
    pub(super) fn problem(&self, user: &AccountUser, keys: &AuthorizedKeys) -> Option<String> {
        let own_file = ssh_directory::file_of(user);
        let declared = BTreeSet::from_iter(keys.lines.iter().filter_map(|line| key_fingerprint(line)));
        let mut elsewhere = BTreeSet::new();
        for path in self.paths.iter().filter(|path| **path != own_file) {
            let Ok(lines) = key_lines(path) else { continue };
            // A listed key with other options would bypass the declared ones.
            let unlisted = lines.iter().filter(|line| !keys.has_line_like(line)).count();
            if keys.exact && unlisted > 0 {
                let count = if unlisted == 1 { "1 key".to_owned() } else { format!("{unlisted} keys") };
                return Some(format!(
                    "sshd also reads {}, which has {count} that `authorized_keys` does not list. Remove that file, for \
                     example with a `file` resource and `state: absent`, or list its keys",
                    path.display()
                ));
            }
            elsewhere.extend(lines.iter().filter_map(|line| key_fingerprint(line)));
        }
        let is_open = user.home.metadata().is_ok_and(|home| home.mode() & WORLD_WRITABLE != 0);
        if is_open && self.has_strict_modes && !declared.is_subset(&elsewhere) {
            let home = user.home.display();
            return Some(format!("sshd ignores the keys, because everyone can write {home}. Run `chmod o-w {home}`"));
        }
        (!self.paths.contains(&own_file) && !self.has_command && !declared.is_subset(&elsewhere)).then(|| {
            format!(
                "sshd does not read {}, so the keys are not in effect. Add .ssh/authorized_keys to AuthorizedKeysFile, \
                 or write the file that sshd reads with a `file` resource",
                own_file.display()
            )
        })
    }
}

fn key_lines(path: &Path) -> io::Result<Vec<String>> {
    let text = PresentFiles.read(path)?.unwrap_or_default();
    Ok(text.lines().filter(|line| key_fingerprint(line).is_some()).map(str::to_owned).collect())
}
