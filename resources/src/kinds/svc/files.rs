//! The directories that may contain a unit's files, and the links that enable it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use mgmt_host::system::systemd::unit_files::SYSTEM_UNIT_DIRS;
use mgmt_host::system::systemd::{LoadState, SystemdUnit};

use crate::kinds::common::unit_settings::{UnitSettings, read_unit_file};
use crate::kinds::svc::init_script::InitScript;
use crate::kinds::svc::install::install_links;
use crate::kinds::svc::name::{instance_name, template_name};

/// The directories of user units, besides those in the user's home directory.
const USER_UNIT_DIRS: [&str; 4] =
    ["/etc/systemd/user", "/run/systemd/user", "/usr/local/lib/systemd/user", "/usr/lib/systemd/user"];
/// Links are created only in the first directories: the administrator's, and the one that is lost at the next boot.
const LINK_DIRS_COUNT: usize = 2;
/// The most links from one name of a unit to the next.
const ALIAS_LINKS_MAX: usize = 8;
/// The directories in which links enable init scripts, one for each runlevel.
const RUNLEVEL_DIRS: [&str; 4] = ["/etc/rc2.d", "/etc/rc3.d", "/etc/rc4.d", "/etc/rc5.d"];
/// The most links that are watched. A usual install section names one or two.
const LINKS_MAX: usize = 32;

/// The most drop-ins that are compared.
const DROP_INS_MAX: usize = 256;

/// Existing paths with their inode numbers and modification times, which change when a path is replaced or written.
pub(super) type UnitFileStamps = BTreeMap<PathBuf, (u64, i64, i64)>;

/// The paths that follow from the unit's name alone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct UnitFiles {
    /// The possible paths of the unit's file and of its template's file.
    pub(super) unit_paths: Vec<PathBuf>,
    /// The possible directories of its drop-ins.
    pub(super) drop_ins: Vec<PathBuf>,
    /// The directories in which links enable units.
    link_dirs: Vec<PathBuf>,
    unit: String,
    /// The unit's own name, if `unit` is an alias: a link to another unit file.
    pub(super) own_name: String,
}

impl UnitFiles {
    pub(super) fn of(unit: &str, session: bool) -> Self {
        let variable = |name: &str| std::env::var_os(name);
        Self::in_directories(
            unit,
            if session { user_unit_dirs(variable) } else { SYSTEM_UNIT_DIRS.map(PathBuf::from).to_vec() },
        )
    }

    fn in_directories(unit: &str, directories: Vec<PathBuf>) -> Self {
        let names: Vec<String> = std::iter::once(unit.to_owned()).chain(template_name(unit)).collect();
        let paths_with = |suffix: &str| {
            let paths = directories
                .iter()
                .flat_map(|directory| names.iter().map(move |name| directory.join(format!("{name}{suffix}"))));
            paths.collect()
        };
        let link_dirs = directories[..LINK_DIRS_COUNT.min(directories.len())].to_vec();
        Self {
            unit_paths: paths_with(""),
            drop_ins: paths_with(".d"),
            link_dirs,
            own_name: resolve_alias(unit, &directories),
            unit: unit.to_owned(),
        }
    }

    /// The directory of the links that mask or enable a unit permanently.
    pub(super) fn link_directory(&self) -> Option<&Path> {
        self.link_dirs.first().map(PathBuf::as_path)
    }

    /// Whether the path is a file or drop-in of the unit, also under its own name or as systemd has found it.
    pub(super) fn contains(&self, unit: &SystemdUnit, path: &Path) -> bool {
        let loaded = unit.fragment_path.iter().chain(&unit.drop_in_paths);
        self.unit_paths.iter().chain(&self.drop_ins).chain(loaded).any(|own| path.starts_with(own))
    }

    /// The present state of these paths, to detect later changes.
    pub(super) fn stamps(&self) -> UnitFileStamps {
        stamps_of(self.unit_paths.iter().chain(&self.drop_ins).cloned().chain(self.drop_in_entries()))
    }

    /// What the unit's file and its drop-ins say now.
    pub(super) fn settings(&self) -> UnitSettings {
        UnitSettings::read(&self.unit, self.present_files())
    }

    /// The unit's file and its drop-ins, as far as its name shows them.
    pub(super) fn present_files(&self) -> impl Iterator<Item = PathBuf> {
        let file = self.unit_paths.iter().find(|path| path.exists()).cloned();
        file.into_iter().chain(self.drop_in_entries())
    }

    fn drop_in_entries(&self) -> impl Iterator<Item = PathBuf> {
        let entries = self.drop_ins.iter().filter_map(|directory| std::fs::read_dir(directory).ok()).flatten();
        entries.filter_map(|entry| Some(entry.ok()?.path())).take(DROP_INS_MAX)
    }

    /// Whether systemd lacks a drop-in that is on disk. For one in a new directory, it reports no need for a reload.
    pub(super) fn has_unread_drop_in(&self, unit: &SystemdUnit) -> bool {
        let is_unread = |path: PathBuf| {
            let name = path.file_name().unwrap_or_default();
            // Of several drop-ins with one name, systemd reads only the first.
            path.extension().is_some_and(|extension| extension == "conf")
                && !name.as_encoded_bytes().starts_with(b".")
                && !unit.drop_in_paths.iter().any(|read| read.ends_with(name))
                && path.is_file()
        };
        unit.load == LoadState::Loaded && self.drop_in_entries().any(is_unread)
    }

    /// Further paths that affect the unit: files that systemd has read from elsewhere, and the links that enable the
    /// unit, according to its install section.
    pub(super) fn related_paths(&self, unit: &SystemdUnit) -> BTreeSet<PathBuf> {
        let mut paths = BTreeSet::new();
        let Some(fragment) = &unit.fragment_path else { return paths };
        if !self.unit_paths.contains(fragment) {
            paths.insert(fragment.clone());
        }
        let is_elsewhere = |path: &&PathBuf| !self.drop_ins.iter().any(|directory| path.starts_with(directory));
        paths.extend(unit.drop_in_paths.iter().filter(is_elsewhere).cloned());
        paths.extend(self.links(&read_unit_file(fragment)));
        paths.extend(InitScript::of(unit).iter().flat_map(|script| runlevel_links(script.name())));
        paths
    }

    /// The links that enable the unit, if systemd reads it from the first of its files that exists.
    pub(super) fn expected_links(&self) -> BTreeSet<PathBuf> {
        let file = self.unit_paths.iter().find(|path| path.exists());
        file.into_iter().flat_map(|file| self.links(&read_unit_file(file))).collect()
    }

    fn links(&self, text: &str) -> Vec<PathBuf> {
        let names = install_links(text);
        let links = self.link_dirs.iter().flat_map(|top| names.iter().map(|link| link.path(top, &self.unit)));
        links.take(LINKS_MAX).collect()
    }
}

/// The present state of those paths that exist.
pub(super) fn stamps_of(paths: impl Iterator<Item = PathBuf>) -> UnitFileStamps {
    use std::os::unix::fs::MetadataExt as _;
    let stamp = |path: PathBuf| {
        let metadata = path.symlink_metadata().ok()?;
        Some((path, (metadata.ino(), metadata.mtime(), metadata.mtime_nsec())))
    };
    paths.filter_map(stamp).collect()
}

/// The own name of a unit, as far as links in these directories show it. The first directory with the name counts.
fn resolve_alias(unit: &str, directories: &[PathBuf]) -> String {
    let exists = |path: &PathBuf| path.symlink_metadata().is_ok();
    let find = |name: &str| directories.iter().map(|directory| directory.join(name)).find(exists);
    let mut name = unit.to_owned();
    for _ in 0..ALIAS_LINKS_MAX {
        let template = template_name(&name);
        let Some(path) = find(&name).or_else(|| find(template.as_ref()?)) else { break };
        let target = std::fs::read_link(&path).ok();
        // A link to a file elsewhere is the unit's own file.
        let target =
            target.as_ref().and_then(|target| target.file_name()?.to_str()).filter(|name| find(name).is_some());
        let next = match target {
            Some(target) if path.ends_with(target) => break,
            Some(target) => instance_name(target, &name).unwrap_or_else(|| target.to_owned()),
            None => break,
        };
        if next.rsplit('.').next() != name.rsplit('.').next() {
            break;
        }
        name = next;
    }
    name
}

/// The links that enable or disable an init script, such as `/etc/rc3.d/S01name`.
fn runlevel_links(script: &str) -> Vec<PathBuf> {
    let is_link = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.strip_suffix(script).is_some_and(|prefix| prefix.len() == 3 && prefix.starts_with(['S', 'K']))
    };
    let entries = RUNLEVEL_DIRS.iter().filter_map(|directory| std::fs::read_dir(directory).ok()).flatten();
    entries.filter_map(|entry| Some(entry.ok()?.path())).filter(is_link).take(LINKS_MAX).collect()
}

/// The directories of a user's units, highest priority first.
fn user_unit_dirs(variable: impl Fn(&str) -> Option<OsString>) -> Vec<PathBuf> {
    let path = |name: &str| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let home = path("HOME");
    let path_or_default =
        |name: &str, default: &str| path(name).or_else(|| home.as_ref().map(|home| home.join(default)));
    let user_dirs = [
        path_or_default("XDG_CONFIG_HOME", ".config").map(|directory| directory.join("systemd/user")),
        path("XDG_RUNTIME_DIR").map(|directory| directory.join("systemd/user")),
        path_or_default("XDG_DATA_HOME", ".local/share").map(|directory| directory.join("systemd/user")),
    ];
    user_dirs.into_iter().flatten().chain(USER_UNIT_DIRS.map(PathBuf::from)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_read_from_its_template_as_well() {
        let files = UnitFiles::in_directories("a@b.service", vec!["/etc".into(), "/lib".into()]);
        let expected = ["/etc/a@b.service", "/etc/a@.service", "/lib/a@b.service", "/lib/a@.service"];
        assert_eq!(files.unit_paths, expected.map(PathBuf::from));
        assert_eq!(files.drop_ins[0], PathBuf::from("/etc/a@b.service.d"));
    }

    #[test]
    fn the_install_section_names_the_links() {
        let text = "[Unit]\nWantedBy=not.target\n[Install]\nAlias=other.service\n# WantedBy=x\n\
                    WantedBy = multi-user.target  a.target\nRequiredBy=b.target %i.target\nAlso=c.socket\n";
        let files = UnitFiles::in_directories("u.service", vec!["/etc".into(), "/run".into(), "/lib".into()]);
        let links = files.links(text);
        let expected = [
            "/etc/other.service",
            "/etc/multi-user.target.wants/u.service",
            "/etc/a.target.wants/u.service",
            "/etc/b.target.requires/u.service",
        ];
        assert_eq!(links[..4], expected.map(PathBuf::from));
        assert_eq!(links.len(), 8, "{links:?}");
    }

    #[test]
    fn an_alias_leads_to_the_units_own_name() {
        let directory = tempfile::tempdir().unwrap();
        let (etc, lib) = (directory.path().join("etc"), directory.path().join("lib"));
        for directory in [&etc, &lib] {
            std::fs::create_dir(directory).unwrap();
        }
        for name in ["ssh.service", "getty@.service", "x.socket"] {
            std::fs::write(lib.join(name), "").unwrap();
        }
        let outside = directory.path().join("linked.service");
        std::fs::write(&outside, "").unwrap();
        for (alias, target) in [
            ("sshd.service", lib.join("ssh.service")),
            ("dbus-org.ssh.service", "sshd.service".into()),
            ("autovt@.service", lib.join("getty@.service")),
            ("masked.service", "/dev/null".into()),
            ("linked.service", outside),
            ("loop.service", "loop.service".into()),
            ("x.service", lib.join("x.socket")),
        ] {
            std::os::unix::fs::symlink(target, etc.join(alias)).unwrap();
        }
        let directories = [etc, lib];
        for (name, own_name) in [
            ("ssh.service", "ssh.service"),
            ("sshd.service", "ssh.service"),
            ("dbus-org.ssh.service", "ssh.service"),
            (r"autovt@a\x2db.service", r"getty@a\x2db.service"),
            ("getty@tty1.service", "getty@tty1.service"),
            ("masked.service", "masked.service"),
            ("linked.service", "linked.service"),
            ("loop.service", "loop.service"),
            ("x.service", "x.service"),
            ("missing.service", "missing.service"),
        ] {
            assert_eq!(resolve_alias(name, &directories), own_name);
        }
    }

    #[test]
    fn a_users_own_directories_come_first() {
        let variable = |name: &str| match name {
            "HOME" => Some("/h".into()),
            "XDG_RUNTIME_DIR" => Some("/run/user/7".into()),
            _ => None,
        };
        let directories = user_unit_dirs(variable);
        assert_eq!(directories[0], PathBuf::from("/h/.config/systemd/user"));
        assert_eq!(directories[1], PathBuf::from("/run/user/7/systemd/user"));
        assert_eq!(directories.len(), 7);
    }
}
