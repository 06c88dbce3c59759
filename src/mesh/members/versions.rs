//! Feature levels: what this program supports, what the mesh uses, and the messages for a mismatch.
//!
//! Hosts of two versions live in one mesh during an upgrade. The store holds the level in force. It rises once all
//! members support it, and never falls. A program that does not support it stops, because it would apply new commands
//! differently from the other hosts. Each host saves the level beside its credentials, so that an older program finds
//! it there before it reads anything else.

use std::sync::Arc;

use mgmt_base::failure::{Exit, Failure};
use mgmt_store::model::limits::LEVEL_SCALE;
use mgmt_store::model::record::FeatureLevels;
use mgmt_store::{Keyspace, Revision, StoreHandle};

use crate::state_dir::{MeshStateDir, StateFile, describe_newer_file};

/// The feature levels that this program supports. The low ones stay, because every log and backup begins there.
pub const SUPPORTED_LEVELS: FeatureLevels = FeatureLevels { min: 0, max: LEVEL_SCALE };

/// The version of a host, if its feature levels tell it: only 0.1.0 lacks [`LEVEL_SCALE`].
#[must_use]
pub fn version_by_levels(versions: FeatureLevels) -> Option<&'static str> {
    (versions.max < LEVEL_SCALE).then_some("0.1.0")
}

/// What a deploy waits for in a mesh that was reopened from the state of an old release.
#[must_use]
pub fn deploy_level_warning(level: u32) -> Option<String> {
    (level < LEVEL_SCALE).then(|| {
        format!(
            "deploys wait until the mesh raises its feature level from {level} to {LEVEL_SCALE}, ten seconds after all \
             members are upgraded. If a member will not return, run `mgmt cluster remove HOST`"
        )
    })
}

/// The message on a host whose program does not support the feature level of its mesh.
#[must_use]
pub fn unsupported_level_message(level: u32, versions: FeatureLevels) -> String {
    let FeatureLevels { min, max } = versions;
    let remedy = if level > max {
        "upgrade mgmt on this host; its data is unchanged"
    } else {
        "install an intermediate mgmt version on this host first, so that the mesh can raise its feature level; the \
         host's data is unchanged"
    };
    format!("the mesh uses feature level {level}, but this mgmt supports {min} to {max}: {remedy}")
}

/// The message to a host that cannot join because of its feature levels.
#[must_use]
pub fn level_rejection_message(host: &str, level: u32, versions: FeatureLevels) -> String {
    let FeatureLevels { min, max } = versions;
    let remedy = if level > max {
        format!("upgrade mgmt on {host}, and join again")
    } else {
        format!("upgrade the mesh first, or install an intermediate mgmt version on {host}")
    };
    format!("this mesh uses feature level {level}, but mgmt on {host} supports {min} to {max}: {remedy}")
}

/// The last known feature level of this host's mesh, if it was in one.
///
/// # Errors
/// The file cannot be read, or holds no number.
pub fn load_saved_level(mesh_dir: &MeshStateDir) -> std::io::Result<Option<u32>> {
    let Some(text) = mesh_dir.load(StateFile::FeatureLevel)? else { return Ok(None) };
    let level = text.trim().parse();
    let invalid = |_| {
        let why = format!("{} does not hold a feature level", mesh_dir.path(StateFile::FeatureLevel).display());
        std::io::Error::new(std::io::ErrorKind::InvalidData, why)
    };
    level.map(Some).map_err(invalid)
}

/// Checks that this program supports the files of a state directory, and the level of their mesh.
///
/// # Errors
/// It does not, or the directory cannot be read.
pub fn check_formats(state_dir: &std::path::Path) -> Result<(), Failure> {
    let unreadable = |e| Failure::new(Exit::CannotCreate, format!("cannot read the mesh state: {e}"));
    // Without a readable level, the log shows it.
    let level = MeshStateDir::open(state_dir).and_then(|mesh_dir| load_saved_level(&mesh_dir)).unwrap_or_default();
    let unsupported = level
        .filter(|level| !SUPPORTED_LEVELS.includes(*level))
        .map(|level| unsupported_level_message(level, SUPPORTED_LEVELS));
    describe_newer_file(state_dir)
        .map_err(unreadable)?
        .or(unsupported)
        .map_or(Ok(()), |why| Err(Failure::new(Exit::Outdated, why)))
}

/// Saves the feature level whenever it rises, until dropped.
pub async fn run_level_saver(store: Arc<StoreHandle>, mesh_dir: MeshStateDir) {
    // An unreadable file is replaced. The level in a readable one stays while the log is applied from its start.
    let (mut saved, mut revision) = (load_saved_level(&mesh_dir).unwrap_or(None), Revision(0));
    loop {
        revision = store.changed_since(revision).await;
        let level = store.read(Keyspace::feature_level);
        if saved >= Some(level) {
            continue;
        }
        if save_level(&mesh_dir, level) {
            saved = Some(level);
        }
    }
}

/// Saves the feature level and returns whether that worked. Without the file, an older program notices the level a
/// little later, when it reads the store.
pub fn save_level(mesh_dir: &MeshStateDir, level: u32) -> bool {
    let saved = mesh_dir.save(StateFile::FeatureLevel, &level.to_string());
    saved.inspect_err(|error| tracing::warn!("cannot save the feature level of the mesh: {error}")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_both_levels_and_the_remedy() {
        let old = FeatureLevels { min: 0, max: 1 };
        assert_eq!(
            unsupported_level_message(2, old),
            "the mesh uses feature level 2, but this mgmt supports 0 to 1: upgrade mgmt on this host; its data is \
             unchanged"
        );
        assert_eq!(
            level_rejection_message("web1", 2, old),
            "this mesh uses feature level 2, but mgmt on web1 supports 0 to 1: upgrade mgmt on web1, and join again"
        );
        let new = FeatureLevels { min: 3, max: 4 };
        assert!(unsupported_level_message(2, new).contains("an intermediate mgmt version"));
        assert!(level_rejection_message("web1", 2, new).contains("an intermediate mgmt version on web1"));
    }

    #[test]
    fn the_saved_level_can_be_loaded() {
        let scratch = tempfile::tempdir().unwrap();
        let mesh_dir = MeshStateDir::open(scratch.path()).unwrap();
        assert_eq!(load_saved_level(&mesh_dir).unwrap(), None);
        assert!(save_level(&mesh_dir, 7));
        assert_eq!(load_saved_level(&mesh_dir).unwrap(), Some(7));
        mesh_dir.save(StateFile::FeatureLevel, "high").unwrap();
        assert!(load_saved_level(&mesh_dir).unwrap_err().to_string().ends_with("level does not hold a feature level"));
    }
}
