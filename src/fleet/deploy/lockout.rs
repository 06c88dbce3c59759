//! The lines of a plan about SSH: the ports that are guarded, and the changes that would end the operator's own login.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_agent::deploy::messages::{ClosedLogin, HostPlan};
use mgmt_base::plural::some_of;
use mgmt_host::system::paths::glob;

use crate::login::{SshSettings, SshTarget};

use super::session::SiteSession;

/// Says for each host with changes whether a closed port of SSH would make it go back.
pub(super) fn port_lines(plans: &BTreeMap<String, HostPlan>) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (host, ports) in plans.iter().filter_map(|(host, plan)| Some((host, plan.ssh.as_ref()?))) {
        groups.entry(ports).or_default().push(host);
    }
    let lines = groups.into_iter().map(|(ports, hosts)| match some_of(hosts) {
        hosts if ports.listening.is_empty() => format!("SSH is not guarded on {hosts}: no sshd listens there"),
        hosts if ports.guarded.is_empty() => {
            format!("SSH is not guarded on {hosts}: no other member reaches port {}", some_of(&ports.listening))
        }
        hosts => format!("SSH is guarded on {hosts}: port {}", some_of(&ports.guarded)),
    });
    lines.collect()
}

/// The port stays open with these changes, so no host would go back from them.
pub(super) fn login_lines(plans: &BTreeMap<String, HostPlan>, session: &SiteSession) -> Vec<String> {
    let Some((first, _)) = plans.iter().find(|(_, plan)| !plan.closed_logins.is_empty()) else { return Vec::new() };
    let keys: BTreeSet<_> = session.own_keys().iter().map(|key| key.key.fingerprint()).collect();
    let target = SshTarget {
        destination: session.link.destination().unwrap_or_else(|| first.clone()),
        port: None,
        options: None,
    };
    let user = SshSettings::of(&target).user().unwrap_or_else(|| "root".to_owned());
    let is_named = |patterns: &[String]| patterns.iter().any(|pattern| glob::matches(pattern, &user));
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (host, plan) in plans {
        for (resource, login) in &plan.closed_logins {
            let change = match login {
                ClosedLogin::Key(key) if keys.contains(key) => format!("removes your key {key}"),
                ClosedLogin::AllKeys => "forbids logins with keys".to_owned(),
                ClosedLogin::Users(users) if is_named(users) => format!("forbids logins as {user}"),
                ClosedLogin::UsersExcept(users) if !is_named(users) => format!("does not allow logins as {user}"),
                _ => continue,
            };
            groups.entry(format!("{resource} {change}")).or_default().push(host);
        }
    }
    let line =
        |(change, hosts)| format!("! may lock you out of {}, and no host goes back for that: {change}", some_of(hosts));
    groups.into_iter().map(line).collect()
}
