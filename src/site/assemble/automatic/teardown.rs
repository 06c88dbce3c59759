//! The reversed automatic edges: what is removed or stopped comes before the removal of what it needs.
//!
//! A resource that stays keeps its place after a removal, so that a running service is refreshed without its drop-in.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use foldhash::{HashMap, HashMapExt as _};
use mgmt_engine::graph::Edge;
use mgmt_resources::kind::{DependencyKey, ResourceRelations};
use mgmt_resources::traits::Subject;

use super::shipped::{ancestors, parent};

/// What a vertex removes.
#[derive(PartialEq, Eq, Hash)]
enum RemovedKey<'a> {
    Path(&'a [u8]),
    MemberOf(&'a [u8]),
    Account(&'a DependencyKey),
}

pub(super) fn find_reversed_edges(participants: &[(usize, &ResourceRelations)]) -> Vec<Edge> {
    let ending = || participants.iter().filter(|(_, relations)| relations.tears_down());
    let mut removers: HashMap<RemovedKey<'_>, Vec<_>> = HashMap::new();
    for (number, relations) in ending() {
        removed_keys(relations)
            .into_iter()
            .for_each(|key| removers.entry(key).or_default().push((*number, *relations)));
    }
    let mut edges = Vec::new();
    for (number, relations) in ending() {
        let released = relations.teardown.iter().flat_map(|teardown| &teardown.releases);
        for key in relations.wants.iter().chain(released).flat_map(needed_keys) {
            // No failure may prolong the access of a user. A directory finds out by itself that a member has stayed.
            let order_only = matches!(key, RemovedKey::Account(_)) || relations.removes_path();
            for (to, remover) in removers.get(&key).into_iter().flatten() {
                if to != number && !(relations.removes_path() && ends_paths_below(remover)) {
                    edges.push(Edge { automatic: true, order_only, ..Edge::dependency(*number, *to, false) });
                }
            }
        }
    }
    edges
}

/// Whether the paths below a removed one go with it. What is behind a link must not be removed through it.
fn ends_paths_below(remover: &ResourceRelations) -> bool {
    remover.teardown.as_ref().is_some_and(|teardown| teardown.removes_members)
        || remover.owns.as_deref().is_some_and(Path::is_symlink)
}

fn removed_keys(relations: &ResourceRelations) -> Vec<RemovedKey<'_>> {
    let account = relations.teardown.as_ref().and_then(|teardown| teardown.removes.as_ref());
    let mut keys = Vec::from_iter(account.map(RemovedKey::Account));
    for key in relations.provides.iter().filter(|_| relations.removes_path()) {
        if let DependencyKey::Path(path) = key {
            let path = path.as_os_str().as_bytes();
            keys.extend(parent(path).map(RemovedKey::MemberOf).into_iter().chain([RemovedKey::Path(path)]));
        }
    }
    keys
}

/// The removals that take a dependency away.
fn needed_keys(dependency: &DependencyKey) -> Vec<RemovedKey<'_>> {
    match dependency {
        DependencyKey::Path(path) | DependencyKey::NearestParent(path) | DependencyKey::ChildrenOf(path) => {
            let path = path.as_os_str().as_bytes();
            let own = (!matches!(dependency, DependencyKey::NearestParent(_))).then_some(path);
            let members = matches!(dependency, DependencyKey::ChildrenOf(_)).then_some(RemovedKey::MemberOf(path));
            ancestors(path).chain(own).map(RemovedKey::Path).chain(members).collect()
        }
        DependencyKey::User(_) | DependencyKey::Group(_) => vec![RemovedKey::Account(dependency)],
        _ => Vec::new(),
    }
}

/// Whether a written `notify` gives way to a reversed edge. A stopped unit has no refresh, so the `notify` of its removed
/// file is left over from the time when it ran.
pub(in crate::assemble) fn is_leftover_notification(from: &ResourceRelations, to: &ResourceRelations) -> bool {
    from.removes_path() && to.tears_down() && to.traits.subject == Subject::Unit
}
