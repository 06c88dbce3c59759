//! Whether things have left by accident. That is decided when they leave, and later edits lift no doubt.

use std::collections::BTreeSet;

use mgmt_resources::objects::{Evidence, ManagedObject, ObjectRole, PruneRule};

use super::lockout::Lockout;
use super::model::{Completeness, GraphRun, HostView, Occasion, Operator, Runner, is_key, is_sudo_rule};
use super::verdicts::{is_prunable, is_used};
use crate::prune::ledger::{ConfirmationReason, Entry, GraphInputs, GraphNumber, Ledger, Origin};
use crate::service::index::StoredId;

/// The step from the last graph to this one.
pub(super) struct Edit<'a> {
    pub(super) run: &'a GraphRun,
    pub(super) graph: GraphNumber,
    /// Sorted.
    pub(super) leaving: &'a [String],
    pub(super) resources_before: usize,
    pub(super) adds_something: bool,
    pub(super) is_rollback: bool,
}

impl Edit<'_> {
    /// Returns the new resources that have to succeed before any access ends.
    pub(super) fn mark_for_confirmation(&self, ledger: &mut Ledger, host: &dyn HostView) -> Vec<StoredId> {
        let run = self.run;
        let (of_all, access) = (self.shared_confirmation_reason(ledger, host), GuardedAccess::new(self, ledger, host));
        let lockout = self.lockout(ledger, &access, host);
        let is_judged_by_host = lockout.is_known || self.is_safe_without_guarded(ledger, &access, host);
        let has_too_many_copies = self.has_too_many_copies(ledger);
        let is_save = run.occasion == Occasion::Save;
        for (name, entry) in &mut ledger.entries {
            let is_shared_login = lockout.shared_logins.contains(name);
            let by_graph =
                self.is_unquestioned(entry).then(|| access.confirmation_reason(&entry.object, host)).flatten();
            let by_host =
                (is_shared_login || lockout.last_access.contains(name)).then_some(ConfirmationReason::LastAccess);
            let of_access = by_graph
                .filter(|confirmation_reason| {
                    *confirmation_reason == ConfirmationReason::OwnAccess || !is_judged_by_host
                })
                .or(by_host);
            let of_copies =
                (has_too_many_copies && entry.object.copied_into.is_some()).then_some(ConfirmationReason::TooMany);
            let Some(departure) = entry.departure_mut(self.graph) else { continue };
            if self.leaving.binary_search(name).is_ok() {
                (departure.confirmation_reason, departure.due_ms) =
                    (of_all.or(of_copies), if is_save { u64::MAX } else { 0 });
            }
            departure.confirmation_reason = departure.confirmation_reason.or(of_access);
            departure.is_shared_login |= is_shared_login;
            // The bound also holds after the clock was set back.
            departure.due_ms =
                departure.due_ms.min(if is_save && self.adds_something { 0 } else { run.now_ms + run.delay_ms });
        }
        lockout.successors
    }

    fn lockout(&self, ledger: &Ledger, access: &GuardedAccess, host: &dyn HostView) -> Lockout {
        let goes = |entry: &&Entry| {
            ledger.graphs[&self.graph].prunes
                && self.is_unquestioned(entry)
                && (entry.object.evidence.account().is_some() || entry.object.file().is_some())
                && access.confirmation_reason(&entry.object, host) != Some(ConfirmationReason::OwnAccess)
                && is_prunable(ledger, self.graph, entry, host)
        };
        Lockout::judge(ledger, self.graph, &Vec::from_iter(ledger.entries.values().filter(goes)), host)
    }

    /// Whether the host keeps an administrator even if `mgmt prune` ends the last access that the graph had.
    fn is_safe_without_guarded(&self, ledger: &Ledger, access: &GuardedAccess, host: &dyn HostView) -> bool {
        let is_guarded = |entry: &&Entry| {
            ledger.graphs[&self.graph].prunes
                && self.is_unquestioned(entry)
                && access.confirmation_reason(&entry.object, host) == Some(ConfirmationReason::LastAccess)
        };
        let guarded = Vec::from_iter(ledger.entries.values().filter(is_guarded));
        let lockout = Lockout::judge(ledger, self.graph, &guarded, host);
        lockout.is_known && lockout.last_access.is_empty()
    }

    /// The new remnants that their rules would remove.
    fn would_go<'l>(&self, ledger: &'l Ledger) -> impl Iterator<Item = &'l Entry> {
        self.leaving.iter().map(|name| &ledger.entries[name]).filter(|entry| {
            entry.departure(self.graph).is_some_and(|it| !is_used(&it.usage))
                && (entry.object.rule == PruneRule::Always
                    || (&entry.object.rule, entry.origin) == (&PruneRule::IfCreated, Origin::Created))
        })
    }

    /// Each file of a copied tree counts toward the limit, but a large tree holds up nothing else.
    fn has_too_many_copies(&self, ledger: &Ledger) -> bool {
        let is_copied_file = |it: &&Entry| it.object.copied_into.is_some() && it.object.role == ObjectRole::Wanted;
        self.would_go(ledger).filter(is_copied_file).count() > self.run.removals_max
    }

    /// Whether it is on its way out. An access that has waited for a successor is the last one if that leaves again.
    fn is_unquestioned(&self, entry: &Entry) -> bool {
        entry.departure(self.graph).is_some_and(|it| {
            matches!(it.confirmation_reason, None | Some(ConfirmationReason::Incomplete)) && it.confirmation.is_none()
        })
    }

    fn shared_confirmation_reason(&self, ledger: &Ledger, host: &dyn HostView) -> Option<ConfirmationReason> {
        let (run, last) = (self.run, &ledger.graphs[&self.graph]);
        let resources: BTreeSet<_> = self.would_go(ledger).map(|entry| &entry.resource).collect();
        let is_confirmed = matches!(run.occasion, Occasion::Labels | Occasion::Rollback) || self.is_rollback;
        let confirmation_reasons = [
            (run.completeness != Completeness::Complete, ConfirmationReason::Incomplete),
            (!last.prunes, ConfirmationReason::NoPruneKey),
            (!is_confirmed && last.inputs.options != run.inputs.options, ConfirmationReason::OtherOptions),
            (run.is_empty, ConfirmationReason::EmptyGraph),
            (
                last.inputs.checkout != run.inputs.checkout && self.replaces_most(ledger),
                ConfirmationReason::OtherCheckout,
            ),
            (!is_confirmed && !self.is_edited(&last.inputs, host), ConfirmationReason::NoEdit),
            (resources.len() > run.removals_max, ConfirmationReason::TooMany),
        ];
        confirmation_reasons
            .into_iter()
            .find(|(applies, _)| *applies)
            .map(|(_, confirmation_reason)| confirmation_reason)
    }

    /// A copy of a site lacks most of its resources, and has others. A clone that only deletes some is an edit.
    fn replaces_most(&self, ledger: &Ledger) -> bool {
        let mut gone: BTreeSet<_> = self.leaving.iter().map(|name| &ledger.entries[name].resource).collect();
        for entry in ledger.entries.values().filter(|entry| entry.is_described_by(self.graph)) {
            gone.remove(&entry.resource);
        }
        self.adds_something && gone.len() * 2 > self.resources_before
    }

    /// Another fact may lead to other files of the same site, so only a file of the last run can tell.
    fn is_edited(&self, last: &GraphInputs, host: &dyn HostView) -> bool {
        last.files.iter().any(|(path, digest)| match self.run.inputs.files.get(path) {
            Some(present) => present != digest,
            None => digest.is_empty() == host.exists(&self.run.directory.join(path)),
        })
    }
}

fn has_credentials(object: &ManagedObject) -> bool {
    matches!((&object.evidence, &object.rule), (Evidence::Key { .. } | Evidence::Login(_), PruneRule::Always))
}

/// The access whose end could lock the operator out. Without an operator: the last access in the graph.
struct GuardedAccess {
    confirmation_reason: ConfirmationReason,
    /// Their logins and groups.
    accounts: BTreeSet<String>,
    /// The keys of those accounts. All of them, if it is empty.
    keys: Vec<String>,
    guards_key_files: bool,
    guards_all_sudo: bool,
}

impl GuardedAccess {
    fn new(edit: &Edit<'_>, ledger: &Ledger, host: &dyn HostView) -> Self {
        // The service will not know who has edited its site.
        let is_anonymous = edit.run.runner == Runner::Preview && ledger.graphs[&edit.graph].is_service;
        let operator = if is_anonymous { &Operator::default() } else { &edit.run.operator };
        let leaving: Vec<_> =
            ledger.entries.values().filter(|it| edit.is_unquestioned(it)).map(|it| &it.object).collect();
        let (has_leavers, leaving) = (!leaving.is_empty(), leaving.iter().copied());
        let own = ledger.entries.values().filter(|entry| has_leavers && entry.claim(edit.graph).is_some());
        let (mut accounts, mut keys) = (BTreeSet::from_iter(operator.account.clone()), Vec::new());
        for entry in own.clone() {
            if let Evidence::Key { user, fingerprint, .. } = &entry.object.evidence
                && operator.keys.contains(fingerprint)
                && operator.account.as_ref().is_none_or(|account| account == user)
            {
                accounts.insert(user.clone());
                keys.push(fingerprint.clone());
            }
        }
        let staying = own
            .filter(|it| it.is_described_by(edit.graph) && it.object.role == ObjectRole::Wanted)
            .map(|it| &it.object);
        let guards_key_files = !staying.clone().any(is_key);
        if !accounts.is_empty() {
            return Self {
                confirmation_reason: ConfirmationReason::OwnAccess,
                accounts,
                keys,
                guards_key_files,
                guards_all_sudo: false,
            };
        }
        // An account without a key or password in the graph does not replace one that had them.
        let loses_login = leaving.clone().any(has_credentials);
        let logins: BTreeSet<_> =
            staying.clone().filter(|it| has_credentials(it)).map(|it| it.evidence.account()).collect();
        let staying = staying
            .filter(|it| !loses_login || it.evidence.account().is_none() || logins.contains(&it.evidence.account()));
        let applies_to = |rule: &ManagedObject, access: &ManagedObject| match &access.evidence {
            Evidence::Member { group, .. } => host.gives_sudo(rule, &format!("%{group}")),
            Evidence::Login(user) => host.gives_sudo(rule, user),
            _ => false,
        };
        // A rule that stays is of no use when its last person has left, nor is a key or a rule without its account.
        let is_deserted = |rule: &&ManagedObject| {
            leaving.clone().any(|it| applies_to(rule, it)) && !staying.clone().any(|it| applies_to(rule, it))
        };
        let (deserted, served): (Vec<_>, Vec<_>) = staying.clone().filter(|it| is_sudo_rule(it)).partition(is_deserted);
        let guards_all_sudo =
            served.is_empty() && !staying.clone().any(|it| is_key(it) && it.evidence.account() == Some("root"));
        let is_last = |it: &&ManagedObject| (guards_key_files && is_key(it)) || (guards_all_sudo && is_sudo_rule(it));
        let last = Vec::from_iter(leaving.clone().chain(deserted).filter(is_last));
        let is_served = |access: &&ManagedObject| last.iter().any(|it| it == access || applies_to(it, access));
        let accounts =
            leaving.clone().filter(is_served).filter_map(|it| it.evidence.account()).map(str::to_owned).collect();
        Self { confirmation_reason: ConfirmationReason::LastAccess, accounts, keys, guards_key_files, guards_all_sudo }
    }

    fn confirmation_reason(&self, object: &ManagedObject, host: &dyn HostView) -> Option<ConfirmationReason> {
        let is_guarded = match (&object.evidence, object.evidence.account()) {
            (Evidence::Key { fingerprint, .. }, _) if !self.keys.is_empty() && !self.keys.contains(fingerprint) => {
                false
            }
            (_, Some(account)) => self.accounts.contains(account),
            _ if is_sudo_rule(object) => {
                self.guards_all_sudo || self.accounts.iter().any(|it| host.gives_sudo(object, it))
            }
            _ => {
                let is_in_home = |account: &String| object.name.split('/').any(|part| part == account);
                is_key(object) && (self.guards_key_files || self.accounts.iter().any(is_in_home))
            }
        };
        is_guarded.then_some(self.confirmation_reason)
    }
}
