//! Recognizes a version that only revokes people's access. Rolling it back would return that access, and repair nothing.

use std::collections::BTreeSet;
use std::path::Path;

use mgmt_engine::resource::CheckEffect;
use mgmt_engine::{Graph, Id, Vertex};
use mgmt_host::system::accounts::shadow::SHADOW_FILE;
use mgmt_resources::kind::{DependencyKey, ResourceRelations};
use mgmt_resources::remnants::access::AccessFile;
use mgmt_resources::remnants::administrators::grants::{GrantChanges, Grants, describe};
use mgmt_resources::remnants::is_removal;
use mgmt_resources::traits::Subject;
use serde::{Deserialize, Serialize};

const GROUP_FILE: &str = "/etc/group";

/// What a plan does to the rights of accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessEffects {
    pub grants: GrantChanges,
    /// If the plan only revokes people's access: the resources that do so. Nothing else can fail its verification.
    pub revocations: Option<BTreeSet<String>>,
    /// Whether the plan changes nothing at all, and so is no decision about access.
    pub is_plan_empty: bool,
}

impl AccessEffects {
    pub(super) fn new<'g>(
        grants: GrantChanges,
        changing: impl Iterator<Item = &'g Id>,
        graph: &Graph,
        relations: &[ResourceRelations],
    ) -> Self {
        let mut has_other_changes = false;
        let mut revocations = BTreeSet::new();
        for number in changing.filter_map(|id| graph.number(id)) {
            let vertex = &graph.vertices()[number];
            let Some(relations) = relations.get(number) else { continue };
            if revokes(vertex, relations, &grants.revoked) {
                revocations.insert(vertex.id.to_string());
            } else if !changes_nothing(vertex, relations) {
                has_other_changes = true;
            }
        }
        let is_plan_empty = revocations.is_empty() && !has_other_changes;
        let only_revokes =
            !grants.revoked.is_empty() && grants.granted.is_empty() && grants.services.is_empty() && !has_other_changes;
        Self { grants, revocations: only_revokes.then_some(revocations), is_plan_empty }
    }

    /// Each person who loses a right, with those rights.
    pub fn losses(&self) -> Vec<String> {
        self.describe_people(&self.grants.revoked)
    }

    /// Each person who gains a right, with those rights.
    pub fn gains(&self) -> Vec<String> {
        self.describe_people(&self.grants.granted)
    }

    fn describe_people(&self, grants: &Grants) -> Vec<String> {
        self.grants.of_people(grants).iter().map(|(account, rights)| describe(account, rights)).collect()
    }
}

/// Whether the resource is a user or a group. All of those list the account files among their paths.
pub(super) fn is_about_accounts(relations: &ResourceRelations) -> bool {
    relations.traits.subject == Subject::Account
        || relations.also_writes.iter().any(|path| path == Path::new(GROUP_FILE))
}

fn changes_nothing(vertex: &Vertex, relations: &ResourceRelations) -> bool {
    relations.traits.subject == Subject::Junction || vertex.resource.traits().check_effect == CheckEffect::Observes
}

fn revokes(vertex: &Vertex, relations: &ResourceRelations, revoked: &Grants) -> bool {
    let lists_access = |path: &Path| {
        matches!(AccessFile::at(path), Some(AccessFile::Sudoers | AccessFile::Keys))
            || [GROUP_FILE, SHADOW_FILE].iter().any(|file| path == Path::new(file))
    };
    if is_removal(&vertex.resource) || relations.traits.writes_contents() {
        return relations.written_paths().next().is_some() && relations.written_paths().all(lists_access);
    }
    match relations.teardown.as_ref().and_then(|teardown| teardown.removes.as_ref()) {
        Some(DependencyKey::User(name) | DependencyKey::Group(name)) if revoked.contains_key(name) => true,
        _ => relations.only_members.is_some() || relations.login.iter().any(|login| revoked.contains_key(&login.user)),
    }
}
