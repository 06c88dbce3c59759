//! Whether a thing lets somebody in. For files and their parts, the text on the host decides.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use mgmt_host::HostServices;
use mgmt_host::system::accounts::config_files::{ConfigFiles as _, PresentFiles};
use mgmt_host::system::accounts::sshd_config::{self, SshdConfig, SshdSetting};
use mgmt_host::system::accounts::sudoers::{self, SudoPolicy};
use mgmt_host::system::files::paths_in;

use super::{key_fingerprint, lines, part_removal, read_edited};
use crate::kinds::user::objects::has_expired;
use crate::objects::{ByNameReason, Evidence, ManagedObject, PruneRule, line_digest};

/// sshd's keywords that admit more people, or let them do more, with any value but these.
const GRANTING_KEYWORDS: [(&str, &[&str]); 15] = [
    ("authorizedkeyscommand", &["none"]),
    ("authorizedprincipalscommand", &["none"]),
    ("authorizedprincipalsfile", &["none"]),
    ("challengeresponseauthentication", &["no"]),
    ("gatewayports", &["no"]),
    ("gssapiauthentication", &["no"]),
    ("hostbasedauthentication", &["no"]),
    ("kbdinteractiveauthentication", &["no"]),
    ("kerberosauthentication", &["no"]),
    ("passwordauthentication", &["no"]),
    ("permitemptypasswords", &["no"]),
    ("permitrootlogin", &["no", "prohibit-password", "without-password", "forced-commands-only"]),
    ("permittunnel", &["no"]),
    ("permituserenvironment", &["no"]),
    ("trustedusercakeys", &["none"]),
];

const DROP_IN_DIRECTORIES: [&str; 2] = [sudoers::DROP_IN_DIRECTORY, sshd_config::DROP_IN_DIRECTORY];

/// The types of files that control access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessFile {
    Sudoers,
    SshdConfig,
    Keys,
}

impl AccessFile {
    pub fn at(path: &Path) -> Option<Self> {
        let has_part = |start: &str| path.iter().any(|part| part.as_encoded_bytes().starts_with(start.as_bytes()));
        let name = path.file_name()?.to_string_lossy();
        // Public keys are no grant in these files.
        let lists_hosts = ["known_hosts", "ssh_host_", "revoked", "ssh_config"].iter().any(|it| name.contains(it))
            || path.starts_with("/etc/ssh/ssh_config.d");
        if path == Path::new(sudoers::MAIN_FILE) || path.starts_with(sudoers::DROP_IN_DIRECTORY) {
            Some(Self::Sudoers)
        } else if path == Path::new(sshd_config::MAIN_FILE) || path.starts_with(sshd_config::DROP_IN_DIRECTORY) {
            Some(Self::SshdConfig)
        } else {
            (has_part("authorized_keys") || (path.starts_with("/etc/ssh") && !lists_hosts)).then_some(Self::Keys)
        }
    }

    /// The type of a file that a symlink in a drop-in directory points to.
    fn linked_to(file: &Path) -> Option<Self> {
        let mut entries = DROP_IN_DIRECTORIES.iter().flat_map(|it| paths_in(Path::new(it)).unwrap_or_default());
        Self::at(&entries.find(|link| link.is_symlink() && link.canonicalize().is_ok_and(|target| target == file))?)
    }

    fn is_granted_by(self, text: &str, host: &HostServices) -> bool {
        match self {
            Self::Sudoers => sudoers::grants_anything(text),
            Self::SshdConfig => sshd_grants(text, host),
            Self::Keys => text.lines().any(|line| key_fingerprint(line).is_some()),
        }
    }

    /// The type of a file whose contents were managed, or of the file that contains a part.
    pub fn of(object: &ManagedObject) -> Option<Self> {
        match (&object.evidence, &object.rule) {
            (Evidence::Directory | Evidence::Container, _) => None,
            (_, PruneRule::ByName(ByNameReason::UnmanagedContents)) if !object.has_setting("content") => None,
            _ => Self::at(text_file(object)?),
        }
    }
}

/// Whether it is /etc/sudoers or `sshd_config`, without which nobody can use sudo or SSH.
pub fn is_main_access_file(path: &Path) -> bool {
    [sudoers::MAIN_FILE, sshd_config::MAIN_FILE].iter().any(|main| path == Path::new(main))
}

/// Whether the file of a thing is a drop-in of sudo or sshd, or a list of keys, and its text can be examined.
pub fn is_access_drop_in(object: &ManagedObject) -> bool {
    text_file(object).is_some_and(|file| {
        !is_main_access_file(file)
            && AccessFile::at(file).or_else(|| AccessFile::linked_to(file)).is_some()
            && read_edited(file).is_ok()
    })
}

fn text_file(object: &ManagedObject) -> Option<&Path> {
    if let Evidence::HiddenLine(file, _) = &object.evidence {
        Some(file)
    } else {
        object.file().or(object.file_of_hidden_part())
    }
}

/// The lines of its file that a thing consists of. For a part that cannot be located, that is the whole file.
fn own_text(object: &ManagedObject, text: &[u8], host: &Arc<HostServices>) -> String {
    let rest = object.evidence.edited_file().and_then(|_| part_removal(object, host)?.try_edit(text).ok());
    let rest = rest.map(|edited| edited.unwrap_or_else(|| text.to_vec())).unwrap_or_default();
    let mut others = lines(&rest).peekable();
    let is_own = |line: &&[u8]| match &object.evidence {
        Evidence::HiddenLine(_, digest) => line_digest(line) == *digest,
        _ => others.next_if_eq(line).is_none(),
    };
    Vec::from_iter(lines(text).filter(is_own).map(String::from_utf8_lossy)).join("\n")
}

fn sshd_grants(text: &str, host: &HostServices) -> bool {
    let settings = Vec::from_iter(text.lines().filter_map(SshdSetting::parse));
    // On its own, such a list only restricts. Beside another one, it admits more people.
    let extends_list = |keyword: &str| {
        let own = settings.iter().filter(|it| it.keyword == keyword).count();
        let config = SshdConfig::read(&host.machine.path(sshd_config::MAIN_FILE), &PresentFiles);
        matches!(config, Ok(Some(config)) if config.all(keyword).count() > own)
    };
    settings.iter().any(|SshdSetting { keyword, arguments, .. }| {
        let value = arguments.first().map(|word| word.to_lowercase()).unwrap_or_default();
        match GRANTING_KEYWORDS.iter().find(|(name, _)| name == keyword) {
            Some((_, restricting)) => !restricting.contains(&&*value),
            None => matches!(&**keyword, "allowusers" | "allowgroups") && extends_list(keyword),
        }
    })
}

/// A file that cannot be read may grant anything. May block briefly.
pub fn grants_access(object: &ManagedObject, host: &Arc<HostServices>) -> bool {
    let sort = AccessFile::of(object).or_else(|| AccessFile::linked_to(text_file(object)?));
    let Some((sort, file)) = sort.zip(text_file(object)) else {
        return object.grants_access || object.evidence.account().is_some();
    };
    let Ok(contents) = read_edited(file) else { return true };
    sort.is_granted_by(&own_text(object, &contents.unwrap_or_default(), host), host)
}

/// The primary group of a local user, if its members may run any command as root and the account has not expired.
/// An unreadable policy may grant anything.
pub fn primary_sudo_group(name: &str, host: &HostServices) -> Option<String> {
    let user = host.accounts.local_user(name).ok()?.filter(|user| user.uid != 0 && !has_expired(name))?;
    let group = host.accounts.group_name(user.gid)?;
    let policy = SudoPolicy::read(&host.machine.path(sudoers::MAIN_FILE), &PresentFiles);
    // Without a user's name, only the rules for the group apply.
    policy.map_or(true, |policy| policy.full_sudo("", &BTreeSet::from([group.clone()])).is_some()).then_some(group)
}

/// Whether a file elsewhere grants access because this one links to it, includes it, or lists it as a key file.
pub fn grants_through(file: &Path, target: &Path, host: &HostServices) -> bool {
    let text_of = |path| PresentFiles.read(path).ok().flatten().unwrap_or_default();
    let includes = || text_of(file).to_lowercase().contains(&format!("include {}", target.display()).to_lowercase());
    match AccessFile::at(file) {
        Some(sort) if file.is_symlink() || includes() => sort.is_granted_by(&text_of(target), host),
        Some(AccessFile::SshdConfig) => {
            lists_keys(&text_of(file), target) && AccessFile::Keys.is_granted_by(&text_of(target), host)
        }
        _ => false,
    }
}

/// Whether sshd admits the keys in this file.
fn lists_keys(config: &str, file: &Path) -> bool {
    config.lines().filter_map(SshdSetting::parse).any(|setting| {
        matches!(&*setting.keyword, "authorizedkeysfile" | "trustedusercakeys")
            && setting.arguments.iter().any(|argument| Path::new(argument) == file)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_of_the_ssh_client_grants_no_access() {
        for path in ["/etc/ssh/ssh_config", "/etc/ssh/ssh_config.d/a.conf"] {
            assert_eq!(AccessFile::at(Path::new(path)), None, "{path}");
        }
        assert_eq!(AccessFile::at(Path::new("/etc/ssh/keys/anna")), Some(AccessFile::Keys));
    }
}
