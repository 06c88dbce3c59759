//! Connects a managed file to the program that reads it, because a correct file alone is not yet in effect.
//!
//! For sshd and sudo, it warns of settings that the program does not use, and refuses a change that breaks its
//! configuration. For systemd, it performs a daemon-reload. It wraps any resource that writes or edits such a file, and
//! knows that resource only by its relations.

mod access;
mod managed_text;
mod program;
mod sshd;
mod sudo;
mod syntax;
mod systemd;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::dyn_resource::AnyResource;
use mgmt_host::HostServices;

use crate::kind::{BuiltResource, ResourceRelations};

use access::AccessConfigResource;
use managed_text::ManagedText;
use program::AccessProgram;
use syntax::GraphChanges;
use systemd::UnitFileResource;

/// Returns a resource that manages no file of these programs as it is.
pub fn with_reader(mut built: BuiltResource, host: &Arc<HostServices>) -> BuiltResource {
    match AccessConfigResource::new(&built, host) {
        Some(resource) => {
            built.resource = Arc::new(resource);
            built
        }
        None => with_reload(built, host),
    }
}

/// The part of [`with_reader`] that also applies to the removal of a remnant.
pub(crate) fn with_reload(mut built: BuiltResource, host: &Arc<HostServices>) -> BuiltResource {
    if let Some(resource) = UnitFileResource::new(&built, host) {
        built.resource = Arc::new(resource);
    }
    built
}

/// Whether the resource manages a unit file or a drop-in of systemd.
pub fn is_unit_file(resource: &AnyResource) -> bool {
    (&**resource as &dyn Any).is::<UnitFileResource>()
}

fn access_config(resource: &AnyResource) -> Option<&AccessConfigResource> {
    (&**resource as &dyn Any).downcast_ref()
}

/// Tells each resource that configures sshd or sudo of the others. Returns their numbers.
pub fn connect(all: &mut [BuiltResource]) -> Vec<usize> {
    let mut involved = Vec::new();
    for program in AccessProgram::ALL {
        let member = |(number, built): (usize, &BuiltResource)| {
            let resource = access_config(&built.resource)?;
            resource.configures(program).then(|| (number, resource.clone()))
        };
        let members: Vec<_> = all.iter().enumerate().filter_map(member).collect();
        if members.is_empty() {
            continue;
        }
        let paths = all
            .iter()
            .flat_map(|built| built.relations.written_paths().chain(built.relations.uses.iter().map(PathBuf::as_path)));
        let key_paths = paths.filter(|path| may_be_host_key(path)).map(Path::to_owned).collect();
        let declared = members.iter().map(|(_, resource)| resource.declaration()).collect();
        let changes = Arc::new(GraphChanges::new(declared, key_paths));
        for (number, resource) in members {
            all[number].resource = Arc::new(resource.among(Arc::clone(&changes)));
            involved.push(number);
        }
    }
    involved
}

fn may_be_host_key(path: &Path) -> bool {
    let text = path.to_string_lossy();
    (text.contains("key") || text.contains("ssh")) && !text.ends_with("authorized_keys")
}

/// Tells those resources that their graph is an earlier one, to which an operator returns.
pub fn mark_as_rollback<'r>(resources: impl Iterator<Item = &'r AnyResource>) {
    resources.filter_map(|resource| access_config(resource)?.graph_changes()).for_each(GraphChanges::mark_as_rollback);
}

/// Tells those resources what their graph prunes.
pub fn add_removals<'r>(
    resources: impl Iterator<Item = &'r AnyResource>,
    removals: &[ResourceRelations],
    host: &HostServices,
) {
    let texts =
        || removals.iter().filter(|it| AccessProgram::of(it, host).is_some()).filter_map(ManagedText::of).collect();
    for changes in resources.filter_map(|resource| access_config(resource)?.graph_changes()) {
        changes.removals.get_or_init(texts);
    }
}

/// The resource that [`with_reader`] was given.
pub(in crate::kinds) fn unwrapped(resource: &AnyResource) -> &AnyResource {
    let unit_file = || (&**resource as &dyn Any).downcast_ref::<UnitFileResource>().map(|wrapper| &wrapper.inner);
    access_config(resource).map(|wrapper| &wrapper.inner).or_else(unit_file).unwrap_or(resource)
}
