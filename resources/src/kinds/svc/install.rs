//! Compares the links of an enabled unit with its `[Install]` section. systemd calls a unit enabled as long as one link
//! exists, even one that an older version of the section asked for.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{Cause, Fault};
use mgmt_host::safety::Safeguards;
use mgmt_host::safety::change::{Keep, PathChange};
use mgmt_host::system::systemd::SystemdUnit;
use parking_lot::Mutex;

use crate::kinds::common::unit_settings::read_unit_file;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InstallLink {
    Alias(String),
    /// A link in this directory, such as `timers.target.wants`.
    MemberOf(String),
}

impl InstallLink {
    /// Its place below the directory `top`.
    pub(super) fn path(&self, top: &Path, unit: &str) -> PathBuf {
        match self {
            Self::Alias(name) => top.join(name),
            Self::MemberOf(directory) => top.join(directory).join(unit),
        }
    }
}

/// The links that the `[Install]` sections in `text` ask for. Names with specifiers (`%i`) are left out.
pub(super) fn install_links(text: &str) -> Vec<InstallLink> {
    let mut in_install_section = false;
    let mut settings = Vec::new();
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            in_install_section = line == "[Install]";
        } else if let Some((key, value)) = line.split_once('=').filter(|_| in_install_section) {
            let key = key.trim_end();
            // An empty value resets the list.
            if value.is_empty() {
                settings.retain(|(earlier, _)| *earlier != key);
            }
            let is_plain = |name: &&str| !name.contains(['%', '/', '\\', '"', '\'']) && name.contains('.');
            settings.extend(value.split_whitespace().filter(is_plain).map(|name| (key, name)));
        }
    }
    let link = |(key, name): (&str, &str)| match key {
        "Alias" => Some(InstallLink::Alias(name.to_owned())),
        "WantedBy" => Some(InstallLink::MemberOf(format!("{name}.wants"))),
        "RequiredBy" => Some(InstallLink::MemberOf(format!("{name}.requires"))),
        _ => None,
    };
    settings.into_iter().filter_map(link).collect()
}

fn links_of(files: impl Iterator<Item = PathBuf>) -> BTreeSet<InstallLink> {
    install_links(&files.map(|file| read_unit_file(&file) + "\n").collect::<String>()).into_iter().collect()
}

/// The links to create and to remove.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct LinkChanges {
    missing: Vec<PathBuf>,
    outdated: Vec<PathBuf>,
    unit_file: PathBuf,
}

impl LinkChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.outdated.is_empty()
    }

    /// Changes no other link. `systemctl reenable` would also enable the units in `Also=`, and drop manual links.
    pub(super) fn make(&self, safety: &Safeguards) -> Result<(), Fault> {
        let new_directories = self.missing.iter().filter_map(|link| link.parent()).filter(|it| !it.exists());
        let paths = new_directories.chain(self.missing.iter().chain(&self.outdated).map(PathBuf::as_path));
        let paths: Vec<_> = paths.map(|path| (path.to_owned(), PathChange::Entry)).collect();
        let mut change = safety.change(&paths, Cause::Reload, Keep::ALWAYS)?;
        for link in &self.missing {
            let create = || {
                link.parent().map_or(Ok(()), std::fs::create_dir_all)?;
                std::os::unix::fs::symlink(&self.unit_file, link)
            };
            create().map_err(|error| Fault::path("create", link, error))?;
        }
        for link in &self.outdated {
            std::fs::remove_file(link).map_err(|error| Fault::path("remove", link, error))?;
        }
        change.done(None);
        Ok(())
    }
}

/// The links that the unit's files named since the resource was built. A link elsewhere is somebody else's.
#[derive(Debug, Default)]
pub(super) struct KnownLinks(Mutex<BTreeSet<InstallLink>>);

impl KnownLinks {
    pub(super) fn of(files: impl Iterator<Item = PathBuf>) -> Self {
        Self(Mutex::new(links_of(files)))
    }

    /// What it takes to make the links in `top` follow the files that systemd has loaded.
    pub(super) fn changes(&self, unit: &SystemdUnit, top: &Path) -> LinkChanges {
        let Some(unit_file) = unit.fragment_path.clone() else { return LinkChanges::default() };
        let mut wanted = links_of([&unit_file].into_iter().chain(&unit.drop_in_paths).cloned());
        // systemd derives the aliases of an instance, and refuses one of another type.
        let is_plain_alias = |name: &str| {
            !unit.id.contains('@') && name != unit.id && name.rsplit('.').next() == unit.id.rsplit('.').next()
        };
        wanted.retain(|link| !matches!(link, InstallLink::Alias(name) if !is_plain_alias(name)));
        let link = |link: &InstallLink| link.path(top, &unit.id);
        let mut known = self.0.lock();
        // Without any link, the unit would no longer be enabled.
        if wanted.is_empty() {
            return LinkChanges::default();
        }
        known.retain(|old| link(old).read_link().is_ok_and(|target| target.file_name() == unit_file.file_name()));
        known.extend(wanted.iter().cloned());
        LinkChanges {
            missing: wanted.iter().map(link).filter(|link| link.symlink_metadata().is_err()).collect(),
            outdated: known.difference(&wanted).map(link).collect(),
            unit_file,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_value_in_a_drop_in_resets_its_list() {
        let text = "[Install]\nWantedBy=a.target\nRequiredBy=b.target\n[Install]\nWantedBy=\nWantedBy=c.target\n";
        let expected = ["b.target.requires", "c.target.wants"].map(|name| InstallLink::MemberOf(name.into()));
        assert_eq!(install_links(text), expected);
    }
}
