//! The account and the keys with which the operator logs in to a host. Pruning does not end them by itself.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use mgmt_agent::deploy::signed::text::PrivateKeyFile;
use mgmt_agent::prune::Operator;
use mgmt_resources::remnants::key_fingerprint;

use crate::login::{SshSettings, SshTarget};
use crate::reach::memory::home_directory;

/// ssh does not say which key it has used, so these are all that it may offer. If any is unknown, none is named, which
/// guards all keys of the account.
pub(super) fn operator_of(target: &SshTarget) -> Operator {
    let settings = SshSettings::of(target);
    Operator { account: settings.user(), keys: offered_keys(&settings).unwrap_or_default() }
}

fn offered_keys(settings: &SshSettings) -> Option<Vec<String>> {
    let mut keys = Vec::new();
    for name in settings.values("identityfile") {
        let path = expanded(name)?;
        let texts: Vec<_> = [path.with_added_extension("pub"), path].iter().flat_map(fs::read_to_string).collect();
        let fingerprint = |text: &String| match PrivateKeyFile::parse(text) {
            Some(private) => key_fingerprint(&private.public_line()),
            None => key_fingerprint(text.lines().next()?),
        };
        // ssh names its default files whether they exist or not.
        if !texts.is_empty() {
            keys.push(texts.iter().find_map(fingerprint)?);
        }
    }
    let agent = settings.values("identityagent").next().filter(|name| *name != "SSH_AUTH_SOCK");
    if settings.values("identitiesonly").all(|word| word != "yes") && agent != Some("none") {
        let mut command = Command::new("ssh-add");
        if let Some(name) = agent {
            command.env("SSH_AUTH_SOCK", expanded(name)?);
        }
        let listed = command.arg("-L").stdin(Stdio::null()).output().ok()?.stdout;
        keys.extend(String::from_utf8_lossy(&listed).lines().filter_map(key_fingerprint));
    }
    Some(keys)
}

/// `None` for a path that only ssh can expand.
fn expanded(name: &str) -> Option<PathBuf> {
    match name.strip_prefix("~/") {
        _ if name.contains(['%', '$']) => None,
        Some(rest) => Some(home_directory()?.join(rest)),
        None => (!name.starts_with('~')).then(|| name.into()),
    }
}
