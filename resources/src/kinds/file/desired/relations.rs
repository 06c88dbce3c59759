//! How a file resource relates to the others of its graph. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::kind::{self, DependencyKey, OwnedState, ResourceRelations, StateDetails};
use crate::kinds::file::contents::DesiredContents;
use crate::kinds::file::desired::{DesiredType, FileSpec};
use crate::kinds::file::modes::FileMode;
use crate::system::paths::normalize_path;

impl StateDetails for FileSpec {
    /// What this resource decides about its path, for comparison with a resource that reaches the path by another way.
    fn decisions(&self) -> BTreeMap<&'static str, String> {
        let contents = match &self.entry_type {
            DesiredType::Absent { .. } | DesiredType::Directory(_) | DesiredType::File(DesiredContents::Unmanaged) => {
                None
            }
            DesiredType::Link(target) => Some(target.display().to_string()),
            DesiredType::File(contents) => Some(contents.fingerprint()),
        };
        let is_number = |name: &&String| name.bytes().all(|byte| byte.is_ascii_digit());
        let account = |name: &Option<String>, as_number| name.clone().filter(|name| is_number(&name) == as_number);
        let mode = match self.mode_for(matches!(self.entry_type, DesiredType::Directory(_))) {
            Some(FileMode::Exact(bits)) => Some(format!("{bits:04o}")),
            _ => None,
        };
        let parts = [
            ("contents", contents),
            ("mode", mode),
            ("owner", account(&self.owner, false)),
            ("uid", account(&self.owner, true)),
            ("group", account(&self.group, false)),
            ("gid", account(&self.group, true)),
        ];
        parts.into_iter().filter_map(|(part, value)| Some((part, value?))).collect()
    }
}

impl FileSpec {
    /// How this resource relates to others of its graph.
    pub(in crate::kinds::file) fn relations(self: &Arc<Self>) -> ResourceRelations {
        let mut wants = vec![DependencyKey::NearestParent(self.path.clone())];
        wants.extend(self.entry_type.sources().map(|source| DependencyKey::Path(source.to_path_buf())));
        wants.extend(self.owner.iter().cloned().map(DependencyKey::User));
        wants.extend(self.group.iter().cloned().map(DependencyKey::Group));
        let link_target = match &self.entry_type {
            DesiredType::Link(target) => Some(target),
            _ => None,
        };
        let entry_type = match self.entry_type {
            DesiredType::Absent { .. } => kind::NOTHING,
            DesiredType::Directory(_) => kind::DIRECTORY,
            DesiredType::Link(_) => "a link",
            DesiredType::File(_) => "a file",
        };
        ResourceRelations {
            owns: Some(self.path.clone()),
            purges: self.purge.then(|| self.path.clone()),
            copies_from: match &self.entry_type {
                DesiredType::Directory(source) if self.is_tree() => source.clone(),
                _ => None,
            },
            manages_members: self.is_tree(),
            decides_member_attributes: self.is_tree() && self.has_attributes(),
            // A link that is not replaced may lead elsewhere.
            links_to: link_target.filter(|_| self.options.replace).cloned(),
            owned_state: Some(OwnedState { entry_type, details: Arc::<Self>::clone(self) }),
            uses: link_target.map(|target| normalize_path(&self.parent().join(target))).into_iter().collect(),
            provides: vec![DependencyKey::Path(self.path.clone())],
            wants,
            ..ResourceRelations::default()
        }
    }
}
