//! The commands that a remnant's note recommends.
//!
//! Each is safe to run without further thought: a note recommends removal only for what mgmt created, and to revoke
//! access. It recommends `mgmt undo` only if that restores the file as it was before mgmt managed it.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::plural::some_of;
use mgmt_base::time::rfc3339;
use mgmt_engine::Clock;
use mgmt_host::HostServices;
use mgmt_host::safety::undo::{KeptVersion, UndoStore};
use mgmt_host::shell::quoted_if_needed;
use mgmt_host::system::files::FileStamp;
use mgmt_host::system::paths::{RealPaths, remote_mounts};
use mgmt_resources::objects::{Evidence, PruneRule};
use mgmt_resources::remnants::access::{is_access_drop_in, is_main_access_file};
use mgmt_resources::traits::Subject;

use super::decide::{PackageOwner, Remnant};
use super::ledger::{ConfirmationReason, Entry, Origin};
use crate::kinds::subject_of;

/// Advises on the remnants of one list.
pub(super) struct Advisor<'h> {
    pub(super) host: &'h Arc<HostServices>,
    /// For the path of each remnant, the stamps that its file had before mgmt managed it.
    originals: HashMap<&'h Path, Vec<FileStamp>>,
    /// The backups of those originals by real path, oldest first. Most lists need none of them.
    versions: OnceCell<HashMap<PathBuf, Vec<KeptVersion>>>,
}

/// The shortest argument by which `mgmt prune` finds exactly this remnant.
pub(super) fn exact_name(remnant: &Remnant) -> String {
    let Entry { object, resource, .. } = &remnant.entry;
    let is_named_by_resource =
        object.removal.is_some() && object.path().is_none() || object.evidence == Evidence::CheckOnly;
    let name = if remnant.has_siblings {
        remnant.entry.name_without_text()
    } else if is_named_by_resource && !object.is_list_entry() {
        resource.0.to_string()
    } else {
        remnant.shown_name()
    };
    quoted_if_needed(&name).to_string()
}

pub(super) fn stored_reason(remnant: &Remnant) -> Option<ConfirmationReason> {
    remnant.entry.departure(remnant.graph)?.confirmation_reason
}

fn may_recommend_removal(remnant: &Remnant, grants_access: bool) -> bool {
    let Entry { object, origin, .. } = &remnant.entry;
    let is_created = *origin == Origin::Created;
    let revokes =
        || grants_access && is_access_drop_in(object) && stored_reason(remnant) != Some(ConfirmationReason::OwnAccess);
    if let Some(path) = object.path() {
        remnant.owner == PackageOwner::None && !is_main_access_file(path) && (is_created || revokes())
    } else if object.evidence.edited_file().is_some() {
        is_created || object.rule == PruneRule::Always || revokes()
    } else {
        is_created || object.grants_access || object.evidence != Evidence::CheckOnly
    }
}

impl<'h> Advisor<'h> {
    pub(super) fn new(host: &'h Arc<HostServices>, remnants: impl Iterator<Item = &'h Remnant>) -> Self {
        let mut originals = HashMap::<_, Vec<_>>::new();
        for (path, stamp) in remnants.filter_map(|it| it.entry.object.path().zip(it.entry.original)) {
            originals.entry(path).or_default().push(stamp);
        }
        Self { host, originals, versions: OnceCell::new() }
    }

    /// The advice for a remnant that `mgmt prune` removes only by its exact name.
    pub(super) fn remove_or_keep(&self, remnant: &Remnant, grants_access: bool) -> String {
        if !may_recommend_removal(remnant, grants_access) {
            let edit = if grants_access { "To revoke the access, edit the file. " } else { "" };
            return format!("{edit}{}", self.keep(remnant));
        }
        let Entry { object, origin, .. } = &remnant.entry;
        // Such a removal may only disable a login.
        let verb = if object.grants_access { "revoke" } else { "remove" };
        let mut advice = format!("To {verb} it, run `mgmt prune {}`", exact_name(remnant));
        if matches!(stored_reason(remnant), Some(ConfirmationReason::OwnAccess | ConfirmationReason::LastAccess)) {
            advice += ", but first make sure that an administrator can log in without it";
        }
        if object.path().is_some() && *origin != Origin::Created {
            advice = format!("{advice}. {}", self.keep(remnant));
        }
        advice
    }

    /// The advice for a remnant that should stay.
    pub(super) fn keep(&self, remnant: &Remnant) -> String {
        let keep = format!("To keep it and stop tracking it, run `mgmt prune --keep {}`", exact_name(remnant));
        let Some(original) = self.saved_original(&remnant.entry) else { return keep };
        let (path, time) = (original.path.to_string_lossy(), rfc3339(original.replaced_at));
        // No resource manages the path any longer, so `mgmt undo` refreshes nothing.
        let services =
            some_of(remnant.entry.notifies.iter().map(|id| &id.0).filter(|id| subject_of(id) == Subject::Unit));
        let reload = if services.is_empty() { services } else { format!(", and then reload {services}") };
        format!("{keep}. To restore the original, run `mgmt undo {} --to {time}`{reload}", quoted_if_needed(&path))
    }

    /// `None` also if the original is in place.
    fn saved_original(&self, entry: &Entry) -> Option<&KeptVersion> {
        let (path, original, store) = (entry.object.path()?, entry.original?, self.host.safety.undo.as_ref()?);
        if remote_mounts::is_remote(path)
            || entry.object.evidence == Evidence::Directory
            || FileStamp::of(path)? == original
        {
            return None;
        }
        let versions = self.versions.get_or_init(|| backups_by_path(store, &self.originals)).get(path)?;
        let version = versions.iter().rfind(|it| FileStamp::of(&it.stored) == Some(original))?;
        (store.retains(version, Clock::wall()) && !are_equal_links(path, &version.stored)).then_some(version)
    }
}

fn backups_by_path(
    store: &UndoStore,
    originals: &HashMap<&Path, Vec<FileStamp>>,
) -> HashMap<PathBuf, Vec<KeptVersion>> {
    let mut real_paths = RealPaths::default();
    let is_original = |version: &KeptVersion| {
        let stamps = originals.get(&*real_paths.of_entry(&version.path));
        stamps.is_some_and(|stamps| FileStamp::of(&version.stored).is_some_and(|stamp| stamps.contains(&stamp)))
    };
    let versions = store.versions_where(is_original).unwrap_or_else(|error| {
        tracing::debug!("cannot look for the originals of remnants: {error}");
        Vec::new()
    });
    let mut by_path = HashMap::<_, Vec<_>>::new();
    for version in versions {
        by_path.entry(real_paths.of_entry(&version.path)).or_default().push(version);
    }
    by_path
}

/// A restored link does not get its former time.
fn are_equal_links(one: &Path, other: &Path) -> bool {
    matches!((one.read_link(), other.read_link()), (Ok(one), Ok(other)) if one == other)
}
