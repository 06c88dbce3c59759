//! Tells whether the files of one unit have changed since systemd last read all units.
//!
//! From version 253 on, systemd reports `NeedDaemonReload` for every unit as soon as any one is enabled or disabled.
//! Taken for a change of the unit, that would notify its successors, and turn its next reload into a restart.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::unit::{LoadState, SystemdUnit};
use crate::system::files::paths_in;

/// The first version that needs this.
pub(super) const FIRST_VERSION: u32 = 253;

/// Whether a file of the unit is new, changed or gone since `loaded_at`, in microseconds of the wall clock.
/// `directories` are those in which systemd looks for units.
pub(super) fn have_changed(unit: &SystemdUnit, alias: &str, directories: &[PathBuf], loaded_at: u64) -> bool {
    let is_newer = |path: &Path| {
        let micros =
            |file: std::fs::Metadata| file.ctime().unsigned_abs() * 1_000_000 + file.ctime_nsec().unsigned_abs() / 1000;
        // A mask leads to /dev/null, whose time means nothing.
        let target = path.metadata().ok().filter(|file| file.is_file() || file.is_dir());
        path.symlink_metadata().into_iter().chain(target).any(|file| micros(file) > loaded_at)
    };
    // Generators write their directories during each reload. Their input counts instead.
    let is_generated = |path: &Path| path.iter().any(|part| part.to_string_lossy().starts_with("generator"));
    let loaded = unit.fragment_path.iter().filter(|_| unit.load != LoadState::Missing);
    let mut loaded = loaded.chain(&unit.source_path).chain(&unit.drop_in_paths).filter(|path| !is_generated(path));
    let names: Vec<_> = [&*unit.id, alias].into_iter().flat_map(file_names).collect();
    let directories = directories.iter().filter(|directory| !is_generated(directory));
    let mut possible = directories.flat_map(|directory| names.iter().map(|name| directory.join(name)));
    loaded.any(|path| !path.exists() || is_newer(path))
        || possible.any(|path| {
            is_newer(&path) || paths_in(&path).is_ok_and(|members| members.iter().any(|path| is_newer(path)))
        })
}

/// The names of the files and directories of drop-ins that may belong to a unit, as systemd.unit(5) lists them.
fn file_names(unit: &str) -> Vec<String> {
    let Some((stem, suffix)) = unit.rsplit_once('.') else { return Vec::new() };
    let template = stem.split_once('@').map(|(prefix, _)| format!("{prefix}@.{suffix}"));
    let files: Vec<_> = template.into_iter().chain([unit.to_owned()]).collect();
    let groups = stem.match_indices('-').map(|(at, _)| format!("{}.{suffix}", &stem[..=at]));
    let drop_ins = files.iter().cloned().chain(groups).chain([suffix.to_owned()]).map(|name| format!("{name}.d"));
    drop_ins.chain(files.clone()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn drop_ins_of_templates_prefixes_and_types_belong_to_a_unit() {
        let names = "a-b@.service.d a-b@c.service.d a-.service.d service.d a-b@.service a-b@c.service";
        assert_eq!(super::file_names("a-b@c.service").join(" "), names);
    }
}
