//! The access that rolled-back versions had revoked. The host warns of it until it keeps a later change, or an operator
//! confirms it. All functions block.

use std::path::Path;

use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_host::system::files::state::{Damage, StateFile};
use mgmt_host::system::watches::FileWatches;
use mgmt_host::{HostServices, Machine};
use mgmt_resources::remnants::administrators::grants::{Grants, PresentRights, describe, in_effect};

use crate::prune::AccessEffects;

pub const ONLY_REVOKES_NOTE: &str =
    "this change only revokes access, so health checks and unrelated failures do not roll it back";

pub struct RestoredAccess(StateFile<Grants>);

/// The name under which an operator confirms the access of an account.
pub(crate) fn item_of(account: &str) -> String {
    format!("user[{account}]")
}

/// For the plan of a manual rollback. `gains` describes each person who would gain a right.
pub fn rollback_warning(gains: &[String]) -> Option<String> {
    (!gains.is_empty()).then(|| format!("this rollback restores revoked access: {}", some_of(gains)))
}

/// For a process that runs no graph.
pub(crate) fn present_host() -> Result<HostServices, Failure> {
    let watches = FileWatches::start().map_err(|error| Failure::new(Exit::Unavailable, error))?;
    Ok(HostServices::new(Machine::of_process(), watches))
}

pub(crate) fn present_rights() -> Result<PresentRights, Failure> {
    PresentRights::read(&present_host()?).map_err(|error| Failure::new(Exit::Failed, error))
}

fn list(grants: &Grants) -> String {
    some_of(grants.iter().map(|(account, rights)| describe(account, rights)))
}

impl RestoredAccess {
    /// The file in this state directory.
    pub fn in_directory(host_directory: &Path) -> Self {
        let remedy = "Check who has access to this host, and remove the file";
        Self(StateFile::new(host_directory.join("deploy/restored-access"), 1, Damage::Refuse(remedy)))
    }

    pub(crate) const fn file(&self) -> &StateFile<Grants> {
        &self.0
    }

    pub(crate) fn load(&self) -> Result<Grants, Failure> {
        Ok(self.0.load()?.unwrap_or_default())
    }

    fn save(&self, grants: &Grants) -> Result<(), Failure> {
        Ok(if grants.is_empty() { self.0.remove() } else { self.0.save(grants) }?)
    }

    /// Call it before the rollback restores anything.
    pub(crate) fn add(&self, revoked: Grants) -> Result<(), Failure> {
        if revoked.is_empty() {
            return Ok(());
        }
        let mut grants = self.load()?;
        for (account, rights) in revoked {
            grants.entry(account).or_default().extend(rights);
        }
        self.save(&grants)
    }

    pub(crate) fn confirm(&self, account: &str) -> Result<(), Failure> {
        let mut grants = self.load()?;
        grants.remove(account);
        self.save(&grants)
    }

    /// Adds what a rollback has returned beyond the version's own revocations, such as a key that was removed by hand.
    pub(crate) fn add_gains(&self, before: &PresentRights) -> Result<(), Failure> {
        self.add(present_rights()?.gained_since(before))
    }

    /// Adds the rights that a manual rollback grants.
    pub(crate) fn add_manual_rollback(&self, plan: &AccessEffects) {
        let result = self.add(plan.grants.of_people(&plan.grants.granted));
        result.unwrap_or_else(|failure| tracing::warn!("cannot record the access that is restored: {failure}"));
    }

    /// A later version was kept, and so decides who has access. Applying the old site again decides nothing.
    pub(crate) fn keep_version(&self, plan: &AccessEffects) {
        if !plan.is_plan_empty {
            self.clear();
        }
    }

    fn clear(&self) {
        if self.0.path().exists() {
            self.0.remove().unwrap_or_else(|error| tracing::warn!("{error}"));
        }
    }

    fn present(&self, host: &HostServices) -> Result<Grants, Failure> {
        self.load().map(|grants| if grants.is_empty() { grants } else { in_effect(grants, host) })
    }

    /// Ends a rollback: forgets the rights that did not return, and returns the remark on the others.
    pub(crate) fn settle(&self, host: &HostServices) -> Option<String> {
        let grants = match self.present(host) {
            Ok(grants) => grants,
            Err(failure) => return Some(format!("revoked access may be back: {failure}")),
        };
        if grants.is_empty() {
            self.clear();
            return None;
        }
        self.save(&grants).unwrap_or_else(|failure| tracing::warn!("{failure}"));
        Some(format!("revoked access is back: {}", list(&grants)))
    }

    /// The warning for a host without an agent.
    pub fn agentless_warning(&self, host: &HostServices) -> Option<String> {
        self.describe(host).map(|(summary, _)| format!("{summary}. Apply a site that revokes it"))
    }

    pub(crate) fn warning(&self, host: &HostServices) -> Option<String> {
        let (summary, grants) = self.describe(host)?;
        let item = match Vec::from_iter(grants.keys())[..] {
            [] => return Some(summary),
            [account] => item_of(account),
            _ => item_of("*"),
        };
        Some(format!("{summary}. Apply a version that revokes it, or accept it with `mgmt confirm '{item}'`"))
    }

    fn describe(&self, host: &HostServices) -> Option<(String, Grants)> {
        match self.present(host) {
            Ok(grants) if grants.is_empty() => None,
            Ok(grants) => Some((format!("a rollback restored revoked access: {}", list(&grants)), grants)),
            Err(failure) => Some((format!("a rollback may have restored revoked access: {failure}"), Grants::new())),
        }
    }
}
