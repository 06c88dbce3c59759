//! Tells from a path whether systemd reads it as a unit file or drop-in.

use std::path::Path;

use crate::system::paths::is_within;

/// The directories of system units, highest priority first. On some distributions, `/lib` is not a link to `/usr/lib`.
pub const SYSTEM_UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// Whether the path is below a directory of system units, on a host that runs systemd.
pub fn is_read_by_systemd(path: &Path) -> bool {
    relative_path(path).is_some() && Path::new("/run/systemd/system").exists()
}

/// Whether a directory of system units is at or below the path.
pub fn is_above_units(path: &Path) -> bool {
    SYSTEM_UNIT_DIRS.iter().any(|directory| Path::new(directory).starts_with(path))
}

fn relative_path(path: &Path) -> Option<&Path> {
    let directory = SYSTEM_UNIT_DIRS.iter().find(|directory| is_within(path, Path::new(directory)))?;
    let relative = path.strip_prefix(directory).ok()?;
    (!relative.as_os_str().is_empty()).then_some(relative)
}

/// The unit of a unit file or drop-in. `None` for a template, and for a drop-in that applies to several units.
pub fn unit_of(path: &Path) -> Option<String> {
    let name = relative_path(path)?.iter().next()?.to_str()?;
    let unit = name.strip_suffix(".d").unwrap_or(name);
    let (stem, suffix) = unit.rsplit_once('.')?;
    let is_link_directory = ["wants", "requires", "upholds"].contains(&suffix);
    (!is_link_directory && !stem.ends_with(['@', '-'])).then(|| unit.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_a_single_unit_have_one() {
        let unit = |path: &str| unit_of(&Path::new("/etc/systemd/system").join(path));
        for path in ["a.timer", "a.timer.d", "a.timer.d/b.conf"] {
            assert_eq!(unit(path).as_deref(), Some("a.timer"));
        }
        for path in ["", "a@.service", "a-.service.d/b.conf", "service.d/b.conf", "a.target.wants/b.service"] {
            assert_eq!(unit(path), None, "{path}");
        }
    }
}
