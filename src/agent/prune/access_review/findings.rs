//! Turns the access before and after a plan into warnings. Pure. Only a change from yes to no is a certain loss.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_base::plural::some_of;
use mgmt_host::system::accounts::sshd_config::SshdConfig;
use mgmt_resources::remnants::administrators::{AccessOutlook, AccountAccess, Certainty};
use serde::{Deserialize, Serialize};

use super::revocation::AccessEffects;

const DEFAULT_SSH_PORT: u16 = 22;
const ROOT: &str = "root";

/// What a plan means for access to the host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessReview {
    /// Whether the plan changes sshd, PAM, sudo, a firewall or the operator's account.
    pub needs_login_test: bool,
    /// A lockout of the operator or the last administrator that no login test could prevent. `warnings` has it too.
    pub lockout: Option<String>,
    pub warnings: Vec<String>,
    pub effects: AccessEffects,
}

#[derive(Debug, Default)]
pub(super) struct AccessState {
    /// `None` if the accounts cannot be read.
    accounts: Option<BTreeMap<String, AccountAccess>>,
    /// Empty if sshd's configuration is missing or cannot be read.
    ssh_ports: BTreeSet<u16>,
    listens_only_on_loopback: bool,
}

impl AccessState {
    /// Blocks.
    pub(super) fn of(outlook: &AccessOutlook<'_>) -> Self {
        let config = outlook.sshd_config();
        let ssh_ports = match config.as_ref().map(SshdConfig::ports) {
            Ok(ports) if ports.is_empty() => [DEFAULT_SSH_PORT].into(),
            ports => ports.unwrap_or_default(),
        };
        let listens_only_on_loopback = config.as_ref().is_ok_and(listens_only_on_loopback);
        Self { accounts: outlook.access().ok(), ssh_ports, listens_only_on_loopback }
    }
}

fn listens_only_on_loopback(config: &SshdConfig) -> bool {
    let mut addresses = config.all("listenaddress").filter_map(|setting| setting.arguments.first()).peekable();
    let is_loopback = |address: &String| ["127.", "::1", "[::1]", "localhost"].iter().any(|it| address.starts_with(it));
    addresses.peek().is_some() && addresses.all(is_loopback)
}

pub(super) struct AccessComparison<'a> {
    pub(super) operator: Option<&'a str>,
    pub(super) before: AccessState,
    pub(super) after: AccessState,
    /// Whether the plan removes, stops or disables the SSH server.
    pub(super) ends_sshd: bool,
    /// Whether the plan removes sudo itself.
    pub(super) ends_sudo: bool,
    pub(super) reloads_sshd: bool,
    /// The operator's new shell, if it is not installed and the plan cannot install it.
    pub(super) missing_shell: Option<String>,
}

enum Finding {
    Lockout(String),
    Warning(String),
}

impl AccessComparison<'_> {
    pub(super) fn review(&self) -> AccessReview {
        let mut review = AccessReview::default();
        for finding in
            [self.lost_access(), self.lost_shell(), self.moved_port(), self.moved_to_loopback()].into_iter().flatten()
        {
            let text = match finding {
                Finding::Lockout(text) => {
                    review.lockout.get_or_insert_with(|| text.clone());
                    format!("lockout: {text}")
                }
                Finding::Warning(text) => text,
            };
            review.warnings.push(text);
        }
        review
    }

    fn accounts_after(&self) -> Option<BTreeMap<String, AccountAccess>> {
        let mut accounts = self.after.accounts.clone()?;
        for (name, access) in &mut accounts {
            if self.ends_sshd {
                access.login = Certainty::No;
            }
            if self.ends_sudo && name != ROOT {
                access.sudo = Certainty::No;
            }
        }
        Some(accounts)
    }

    fn lost_access(&self) -> Option<Finding> {
        let before = self.before.accounts.as_ref()?;
        let after = self.accounts_after()?;
        // The accounts that certainly have a right before the plan, provided that nobody can have it afterwards.
        let last_losers = |right: &dyn Fn(&str, AccountAccess) -> Certainty| {
            let is_gone = after.iter().all(|(name, access)| right(name, *access) == Certainty::No);
            let holders = before.iter().filter(|(name, access)| right(name, **access) >= Certainty::Restricted);
            Some(some_of(holders.map(|(name, _)| name))).filter(|names| is_gone && !names.is_empty())
        };
        let of_operator = |name: &str, certainty| if self.operator == Some(name) { certainty } else { Certainty::No };
        let cause = if self.ends_sshd { ", because the SSH server would be stopped, disabled or removed" } else { "" };
        if let Some(name) = last_losers(&|name, access| of_operator(name, access.login)) {
            return Some(Finding::Lockout(format!("your account {name} could no longer log in over SSH{cause}")));
        }
        if let Some(name) = last_losers(&|name, access| of_operator(name, access.sudo)) {
            return Some(Finding::Lockout(format!("your account {name} would lose sudo")));
        }
        if let Some(names) = last_losers(&|_, access| access.is_administrator()) {
            let text = format!("no local account could log in over SSH and become root{cause}. Now, {names} can");
            return Some(Finding::Lockout(text));
        }
        let best = |accounts: &BTreeMap<String, AccountAccess>| accounts.values().map(|it| it.is_administrator()).max();
        if (best(before), best(&after)) == (Some(Certainty::Yes), Some(Certainty::Restricted)) {
            let text =
                "every administrator's SSH key would be limited by `from=`. Make sure that it lists your address";
            return Some(Finding::Warning(text.to_owned()));
        }
        let names = last_losers(&|name, access| if name == ROOT { Certainty::No } else { access.sudo })?;
        Some(Finding::Warning(format!("no local account would have sudo any longer. Now, {names} can use it")))
    }

    fn lost_shell(&self) -> Option<Finding> {
        let (name, shell) = self.operator.zip(self.missing_shell.as_ref())?;
        Some(Finding::Lockout(format!(
            "your account {name} could no longer log in, because its shell {shell} is not installed"
        )))
    }

    fn moved_to_loopback(&self) -> Option<Finding> {
        let text = "sshd would listen only on the loopback interface, so no other machine could log in directly";
        (self.after.listens_only_on_loopback && !self.before.listens_only_on_loopback)
            .then(|| Finding::Lockout(text.to_owned()))
    }

    fn moved_port(&self) -> Option<Finding> {
        let closed = some_of(self.before.ssh_ports.difference(&self.after.ssh_ports));
        if closed.is_empty() || self.after.ssh_ports.is_empty() {
            return None;
        }
        let change = format!("sshd would listen on port {}, and no longer on {closed}", some_of(&self.after.ssh_ports));
        Some(if self.reloads_sshd {
            Finding::Warning(format!("{change}. You are locked out unless every firewall admits the new port"))
        } else if !self.before.ssh_ports.is_disjoint(&self.after.ssh_ports) {
            Finding::Warning(format!("after its next restart, {change}"))
        } else {
            let remedy = "Notify sshd's `svc` from that resource, so that a login can test the change";
            Finding::Lockout(format!("after its next restart, {change}. {remedy}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `NAME:` and two letters, for the login and for sudo: `y`es, `n`o, or `?`.
    fn state(accounts: &str, port: u16) -> AccessState {
        let certainty = |letter| match letter {
            b'y' => Certainty::Yes,
            b'n' => Certainty::No,
            _ => Certainty::Unknown,
        };
        let account = |word: &str| {
            let (name, letters) = word.split_once(':').unwrap();
            let letters = letters.as_bytes();
            (name.to_owned(), AccountAccess { login: certainty(letters[0]), sudo: certainty(letters[1]) })
        };
        AccessState {
            accounts: Some(accounts.split(' ').map(account).collect()),
            ssh_ports: [port].into(),
            ..AccessState::default()
        }
    }

    fn comparison<'a>(operator: Option<&'a str>, before: &str, after: &str) -> AccessComparison<'a> {
        AccessComparison {
            operator,
            before: state(before, 22),
            after: state(after, 22),
            ends_sshd: false,
            ends_sudo: false,
            reloads_sshd: true,
            missing_shell: None,
        }
    }

    #[test]
    fn only_a_certain_loss_is_reported() {
        for (operator, before, after, start) in [
            (Some("ops"), "ops:yy bob:yy", "ops:ny bob:yy", "lockout: your account ops could no longer log in"),
            (Some("ops"), "ops:yy bob:yy", "bob:yy", "lockout: your account ops could no longer log in"),
            (Some("ops"), "ops:?y", "ops:?n", "lockout: your account ops would lose sudo"),
            (None, "root:ny ops:yy", "root:ny ops:ny", "lockout: no local account could log in"),
            (None, "root:?y ops:?y", "root:?y ops:?n", "no local account would have sudo"),
            (Some("ops"), "ops:yy", "ops:?y", ""),
            (Some("ops"), "ops:yy bob:yy", "ops:yy", ""),
            (None, "ops:yy", "ops:nn bob:yy", ""),
            (Some("ops"), "ops:nn", "ops:nn", ""),
        ] {
            let review = comparison(operator, before, after).review();
            let text = review.warnings.concat();
            assert!(text.starts_with(start) && text.is_empty() == start.is_empty(), "{before} -> {after}: {text}");
            assert_eq!(review.lockout.is_some(), start.starts_with("lockout"));
        }
    }

    #[test]
    fn closing_one_of_two_ports_is_no_certain_lockout() {
        let mut closing = AccessComparison { reloads_sshd: false, ..comparison(None, "ops:yy", "ops:yy") };
        closing.before.ssh_ports.insert(2222);
        let review = closing.review();
        assert_eq!((review.warnings.len(), review.lockout), (1, None));
    }

    #[test]
    fn a_new_port_is_a_lockout_only_if_no_login_can_test_it() {
        for reloads_sshd in [false, true] {
            let moved =
                AccessComparison { after: state("ops:yy", 2222), reloads_sshd, ..comparison(None, "ops:yy", "ops:yy") };
            let review = moved.review();
            assert_eq!((review.warnings.len(), review.lockout.is_some()), (1, !reloads_sshd));
        }
    }
}
