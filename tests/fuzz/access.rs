//! The files from which pruning learns who can log in and become root.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mgmt_host::system::accounts::sshd_config::{self, SshdClient, SshdConfig};
use mgmt_host::system::accounts::sudoers::{self, SudoPolicy};

fn only_file(path: &str, bytes: &[u8]) -> BTreeMap<PathBuf, String> {
    BTreeMap::from([(PathBuf::from(path), String::from_utf8_lossy(bytes).into_owned())])
}

/// A policy that gives somebody full sudo grants access.
pub fn sudoers(bytes: &[u8]) {
    let grants = sudoers::grants_anything(&String::from_utf8_lossy(bytes));
    if let Ok(policy) = SudoPolicy::read(Path::new(sudoers::MAIN_FILE), &only_file(sudoers::MAIN_FILE, bytes)) {
        assert!(policy.full_sudo("ann", &BTreeSet::from(["sudo".to_owned()])).is_none() || grants);
    }
}

/// Without lists, a configuration admits everybody. A line that overrides another is itself in effect.
pub fn sshd(bytes: &[u8]) {
    let files = only_file(sshd_config::MAIN_FILE, bytes);
    let Ok(Some(config)) = SshdConfig::read(Path::new(sshd_config::MAIN_FILE), &files) else { return };
    let client = SshdClient { user: "ann", groups: &BTreeSet::from(["sudo".to_owned()]), meets_other_criteria: true };
    let has_list = ["allowusers", "allowgroups", "denyusers", "denygroups"].iter().any(|it| config.all(it).count() > 0);
    assert!(config.lists_admit(client) || has_list);
    assert!(config.value("permitrootlogin", client).is_none() || config.all("permitrootlogin").count() > 0);
    assert!(config.ports().len() <= config.all("port").chain(config.all("listenaddress")).count());
    for setting in config.global() {
        assert!(setting.means_the_same_as(setting));
        assert!(config.overriding(setting).is_none_or(|first| config.overriding(first).is_none()));
    }
}
