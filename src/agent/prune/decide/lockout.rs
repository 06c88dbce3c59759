//! Which removals would lock people out, according to the accounts and files of the host.

use std::collections::BTreeSet;

use mgmt_resources::objects::{Evidence, ManagedObject};
use mgmt_resources::remnants::access::AccessFile;

use super::model::{HostChange, HostView};
use crate::prune::ledger::{Entry, GraphNumber, Ledger, Origin};
use crate::service::index::StoredId;

pub(super) fn concerns_access(object: &ManagedObject) -> bool {
    object.evidence.account().is_some()
        || matches!(object.evidence, Evidence::User(_))
        || AccessFile::of(object).is_some()
}

/// The findings, by the names of things.
#[derive(Debug, Default)]
pub(super) struct Lockout {
    /// Whether the host shows who its administrators are.
    pub(super) is_known: bool,
    /// Without these, the host would have no administrator.
    pub(super) last_access: BTreeSet<String>,
    /// The logins of pre-existing accounts that have credentials which the graph never had.
    pub(super) shared_logins: BTreeSet<String>,
    /// The new resources without which the host would have no administrator.
    pub(super) successors: Vec<StoredId>,
}

impl Lockout {
    /// `leaving` are the entries that are pruned unless this holds them.
    pub(super) fn judge(ledger: &Ledger, graph: GraphNumber, leaving: &[&Entry], host: &dyn HostView) -> Self {
        let mut lockout = Self::default();
        if leaving.is_empty() {
            return lockout;
        }
        let new = Vec::from_iter(ledger.new_entries(graph).filter(|entry| concerns_access(&entry.object)));
        let mut change = HostChange {
            going: leaving.iter().map(|entry| &entry.object).collect(),
            new: Some(new.iter().map(|entry| &entry.object).collect()),
        };
        for entry in leaving.iter().filter(|entry| entry.origin == Origin::PreExisting) {
            if let Evidence::Login(user) = &entry.object.evidence
                && host.keeps_credentials(user, !has_declared_password(ledger, user), &change)
            {
                lockout.shared_logins.insert(entry.object.name.clone());
            }
        }
        change.going.retain(|object| !lockout.shared_logins.contains(&object.name));
        let before = host.administrators(&change.without(|_| true)).filter(|accounts| !accounts.is_empty());
        let Some((before, after)) = before.zip(host.administrators(&change)) else { return lockout };
        lockout.is_known = true;
        if after.is_empty() {
            lockout.last_access = needed_by(&before, &change, host);
        } else if host.administrators(&HostChange { new: None, ..change }).is_none_or(|it| it.is_empty()) {
            lockout.successors = new.iter().map(|entry| entry.resource.clone()).collect();
        }
        lockout
    }
}

fn has_declared_password(ledger: &Ledger, user: &str) -> bool {
    ledger.entries.values().any(|entry| {
        matches!(&entry.object.evidence, Evidence::User(name) if name == user)
            && (entry.object.has_setting(ManagedObject::PASSWORD)
                || entry.dropped.iter().any(|it| it == ManagedObject::PASSWORD))
    })
}

/// The things that have to stay for these administrators. Keys still go if the account has others.
fn needed_by(administrators: &BTreeSet<String>, change: &HostChange<'_>, host: &dyn HostView) -> BTreeSet<String> {
    let is_theirs = |object: &&ManagedObject| match object.evidence.account() {
        Some(account) => administrators.contains(account),
        None => host.administrators(&change.without(|other| other != *object)).as_ref() != Some(administrators),
    };
    let theirs = Vec::from_iter(change.going.iter().copied().filter(is_theirs));
    let without_keys = Vec::from_iter(theirs.iter().copied().filter(|it| !matches!(it.evidence, Evidence::Key { .. })));
    let is_enough = |held: &Vec<&ManagedObject>| {
        host.administrators(&change.without(|object| held.contains(&object))).is_some_and(|it| !it.is_empty())
    };
    let held = [without_keys, theirs]
        .into_iter()
        .find(is_enough)
        .unwrap_or_else(|| change.without(|it| !concerns_access(it)).going);
    held.into_iter().map(|object| object.name.clone()).collect()
}
