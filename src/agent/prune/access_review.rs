//! Compares who can log in and become root before and after a plan, and finds the lockouts.
//!
//! It belongs to pruning because removals end access too, and because [`LocalView`] predicts the files of the host.

mod findings;
mod revocation;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::{Graph, Id};
use mgmt_host::HostServices;
use mgmt_host::system::systemd::UNIT_DIRECTORY;
use mgmt_resources::kind::ResourceRelations;
use mgmt_resources::objects::{Evidence, ManagedObject, ObjectRole};
use mgmt_resources::remnants::access::AccessFile;
use mgmt_resources::remnants::administrators::AccessOutlook;
use mgmt_resources::remnants::administrators::grants::GrantChanges;
use mgmt_resources::traits::Subject;

use super::decide::{HostChange, Remnant, Verdict};
use super::described::{PruneInput, PruneOptions};
use super::host_view::LocalView;
pub use findings::AccessReview;
use findings::{AccessComparison, AccessState};
pub use revocation::AccessEffects;
use revocation::is_about_accounts;

/// Besides the files of sshd and sudo, what decides whether a login works. The firewall kinds write below these too.
const LOGIN_PATHS: [&str; 18] = [
    "/etc/default/ssh",
    "/etc/default/ufw",
    "/etc/firewalld",
    "/etc/group",
    "/etc/hosts.allow",
    "/etc/hosts.deny",
    "/etc/iptables",
    "/etc/nftables",
    "/etc/nftables.conf",
    "/etc/nologin",
    "/etc/nsswitch.conf",
    "/etc/pam.d",
    "/etc/passwd",
    "/etc/security",
    "/etc/shadow",
    "/etc/ufw",
    "/usr/bin/sudo",
    "/usr/sbin/sshd",
];
/// The units that accept SSH connections, each with the directory in which it is enabled.
const SSH_UNITS: [(&str, &str); 4] = [
    ("ssh.service", "multi-user.target.wants"),
    ("sshd.service", "multi-user.target.wants"),
    ("ssh.socket", "sockets.target.wants"),
    ("sshd.socket", "sockets.target.wants"),
];
const FIREWALL_UNITS: [&str; 4] =
    ["firewalld.service", "netfilter-persistent.service", "nftables.service", "ufw.service"];
const SSH_PACKAGE: &str = "openssh-server";
const SUDO_PACKAGE: &str = "sudo";

/// What a graph and its removals declare about access. Comparing that with the host waits for the plan's results.
#[derive(Debug, Default)]
pub struct AccessChanges {
    operator: Option<String>,
    /// The accounts, and the units and packages that matter to a login, each with its resource.
    declared: Vec<(Id, ManagedObject)>,
    pruned: Vec<ManagedObject>,
}

fn is_ssh_unit(unit: &str) -> bool {
    SSH_UNITS.iter().any(|(name, _)| *name == unit)
}

fn account_of(object: &ManagedObject) -> Option<&str> {
    if let Evidence::User(name) = &object.evidence { Some(name) } else { object.evidence.account() }
}

fn is_login_service(object: &ManagedObject) -> bool {
    match &object.evidence {
        Evidence::Unit(unit) => is_ssh_unit(unit) || FIREWALL_UNITS.contains(&&**unit),
        Evidence::Package(name) => name == SSH_PACKAGE || name == SUDO_PACKAGE,
        _ => false,
    }
}

/// `keys` is the operator's `.ssh` directory.
fn is_login_path(path: &Path, keys: Option<&Path>) -> bool {
    let is_unit_file = |part: &str| is_ssh_unit(part.strip_suffix(".d").unwrap_or(part));
    // sshd also checks the permissions of the directories above the keys.
    keys.is_some_and(|keys| keys.starts_with(path) || path.starts_with(keys))
        || (path.starts_with("/etc") && AccessFile::at(path).is_some())
        || LOGIN_PATHS.iter().any(|top| path.starts_with(top))
        || (path.starts_with(UNIT_DIRECTORY) && path.iter().filter_map(|part| part.to_str()).any(is_unit_file))
}

/// Whether the resource keeps its unit from running, now or after a reboot.
fn turns_unit_off(relations: &ResourceRelations) -> bool {
    relations.keeps.iter().any(|state| matches!(state.value, "stopped" | "disabled" | "masked"))
}

impl AccessChanges {
    /// Call it while the relations still have their objects.
    pub(super) fn declared_by(input: &PruneInput<'_>, options: &PruneOptions) -> Self {
        let mut declared = Vec::new();
        for (vertex, relations) in input.graph.vertices().iter().zip(input.relations.iter()) {
            let objects = relations.objects.0.iter().flatten().filter(|_| !vertex.meta.noop);
            let relevant = objects.filter(|object| account_of(object).is_some() || is_login_service(object));
            declared.extend(relevant.map(|object| (vertex.id.clone(), object.clone())));
        }
        let operator = options.operator.account.clone().or_else(|| options.is_root_session.then(|| "root".to_owned()));
        Self { operator, declared, pruned: Vec::new() }
    }

    pub(super) fn add_removals(&mut self, remnants: &[Remnant]) {
        let pruned = remnants.iter().filter(|remnant| remnant.verdict == Verdict::Prune);
        self.pruned.extend(pruned.map(|remnant| remnant.entry.object.clone()));
    }

    /// `changing` are the resources that the plan changes, and `failing` those of them that already fail. Blocks.
    pub fn review(
        &self,
        changing: &[&Id],
        failing: &BTreeSet<Id>,
        graph: &Graph,
        relations: &[ResourceRelations],
        host: &Arc<HostServices>,
    ) -> AccessReview {
        let changing: BTreeSet<_> = changing.iter().copied().collect();
        let relations_of = |id: &Id| relations.get(graph.number(id)?);
        let (accounts, others): (Vec<_>, Vec<_>) =
            changing.iter().filter_map(|id| relations_of(id)).partition(|it| is_about_accounts(it));
        let changed = self.declared.iter().filter(|(id, _)| changing.contains(id)).map(|(_, object)| object);
        let changed: Vec<_> = changed.collect();
        let objects: Vec<_> = changed.iter().copied().chain(&self.pruned).collect();
        let keys = self.keys_directory(host);
        let mut paths =
            others.iter().flat_map(|it| it.written_paths().chain(it.also_owns.iter().map(PathBuf::as_path)));
        let is_operators =
            |object: &ManagedObject| self.operator.is_some() && account_of(object) == self.operator.as_deref();
        let needs_login_test = paths.any(|path| is_login_path(path, keys.as_deref()))
            || accounts.iter().any(|it| it.only_members.is_some())
            || objects.iter().any(|object| is_operators(object) || is_login_service(object));
        let changes_keys =
            || others.iter().flat_map(|it| it.written_paths()).any(|path| AccessFile::at(path).is_some());
        let changes_accounts = !accounts.is_empty() || objects.iter().any(|object| account_of(object).is_some());
        let own_changes = changing.iter().copied().filter(|id| !failing.contains(id));
        if !needs_login_test && !changes_accounts && !changes_keys() {
            let effects = AccessEffects::new(GrantChanges::default(), own_changes, graph, relations);
            return AccessReview { effects, ..AccessReview::default() };
        }
        let view = LocalView::new(host, graph, relations);
        let removes = |name: &str| {
            objects
                .iter()
                .any(|it| it.role == ObjectRole::Unwanted && it.evidence == Evidence::Package(name.to_owned()))
        };
        let comparison = AccessComparison {
            operator: self.operator.as_deref(),
            before: view.with_access(&HostChange { going: Vec::new(), new: None }, AccessState::of),
            after: self.predict(&view, &accounts),
            ends_sshd: removes(SSH_PACKAGE) || self.turns_sshd_off(&changing, &view),
            ends_sudo: removes(SUDO_PACKAGE),
            missing_shell: self.missing_shell(&accounts, &others, host),
            reloads_sshd: objects.iter().any(|it| matches!(&it.evidence, Evidence::Unit(unit) if is_ssh_unit(unit))),
        };
        let effects = AccessEffects::new(self.grant_changes(&view, changed, &accounts), own_changes, graph, relations);
        AccessReview { needs_login_test, effects, ..comparison.review() }
    }

    /// `changed` are the objects of the resources that the plan changes.
    fn grant_changes(
        &self,
        view: &LocalView<'_>,
        changed: Vec<&ManagedObject>,
        declared: &[&ResourceRelations],
    ) -> GrantChanges {
        let change = HostChange { going: self.pruned.iter().collect(), new: Some(changed) };
        let result = view.with_access(&change, |after| {
            GrantChanges::between(&AccessOutlook::present(view.host), &AccessOutlook { declared, ..*after })
        });
        result.unwrap_or_else(|error| {
            tracing::warn!("cannot tell which access the plan revokes: {error}");
            GrantChanges::default()
        })
    }

    /// `accounts` and `others` are the resources that the plan changes. Any of the latter, except for a file elsewhere or
    /// a unit, may install the shell.
    fn missing_shell(
        &self,
        accounts: &[&ResourceRelations],
        others: &[&ResourceRelations],
        host: &HostServices,
    ) -> Option<String> {
        let mut logins = accounts.iter().filter_map(|it| it.login.as_deref());
        let shell = logins.find(|login| Some(&login.user) == self.operator.as_ref())?.shell.as_ref()?;
        let may_install = |it: &&ResourceRelations| match it.traits.subject {
            Subject::File => it.written_paths().any(|path| shell.starts_with(path)),
            subject => !matches!(subject, Subject::FilePart | Subject::Unit),
        };
        let is_missing = shell.is_absolute() && !host.machine.path(shell).exists();
        (is_missing && !others.iter().any(may_install)).then(|| shell.display().to_string())
    }

    fn keys_directory(&self, host: &HostServices) -> Option<PathBuf> {
        Some(host.accounts.local_user(self.operator.as_ref()?).ok()??.home.join(".ssh"))
    }

    fn predict(&self, view: &LocalView<'_>, declared: &[&ResourceRelations]) -> AccessState {
        let new = self.declared.iter().map(|(_, object)| object).collect();
        let change = HostChange { going: self.pruned.iter().collect(), new: Some(new) };
        view.with_access(&change, |outlook| AccessState::of(&AccessOutlook { declared, ..*outlook }))
    }

    /// Whether the plan turns off an SSH unit, and leaves no other one on. A socket often replaces the service.
    fn turns_sshd_off(&self, changing: &BTreeSet<&Id>, view: &LocalView<'_>) -> bool {
        let resource_of = |unit: &str| {
            let (id, _) =
                self.declared.iter().find(|(_, object)| object.evidence == Evidence::Unit(unit.to_owned()))?;
            Some((id, turns_unit_off(view.relations.get(view.graph.number(id)?)?)))
        };
        let is_turned_off =
            |(unit, _): &(&str, &str)| resource_of(unit).is_some_and(|(id, is_off)| is_off && changing.contains(id));
        let stays_on = |(unit, wanted_by): &(&str, &str)| match resource_of(unit) {
            Some((_, is_off)) => !is_off,
            None => view.host.machine.path(UNIT_DIRECTORY).join(wanted_by).join(unit).is_symlink(),
        };
        SSH_UNITS.iter().any(is_turned_off) && !SSH_UNITS.iter().any(stays_on)
    }
}
