//! Who has called this command.

use mgmt_agent::prune::{Operator, PruneOptions};
use mgmt_base::diagnostic::Printable;
use mgmt_host::system::accounts::Accounts;
use mgmt_host::system::process::tree::SshSession;

/// The account that has called sudo. Root is nobody in particular.
pub fn local_operator() -> Operator {
    let mut names = ["SUDO_USER", "DOAS_USER"].into_iter().flat_map(std::env::var);
    Operator { account: names.find(|name| !name.is_empty() && name != "root"), keys: Vec::new() }
}

/// The options with which pruning and the lockout warnings protect the caller's access to this host.
pub fn local_pruning() -> PruneOptions {
    let operator = local_operator();
    let is_root = operator.account.is_none() && rustix::process::getuid().is_root();
    let is_root_session = is_root && SshSession::of_this_process() != SshSession::None;
    PruneOptions { operator, is_root_session, ..PruneOptions::default() }
}

/// The person behind this command, as far as sudo tells it.
pub fn operator_name() -> String {
    let uid = rustix::process::getuid().as_raw();
    Printable(&local_operator().account.or_else(|| Accounts::new().user_name(uid)).unwrap_or_else(|| uid.to_string()))
        .to_string()
}
