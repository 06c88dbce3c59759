//! The agent's copy of a site, `/etc/mgmt/site`, and the setting that selects it. All functions block.

use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::files::{Durability, if_present, paths_in, replace_file, sync_directory};
use mgmt_site::document;
use mgmt_site::site_files::USUAL_GRAPH_FILE;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::TempDir;

use super::admission::SettingOrigin;
use super::copy::PRIVATE_MODE;
use super::installed_site::InstalledSite;
use crate::service::settings::SettingsSource;

/// Begins the name of the directory in which a copy is made. It lies beside the site, so that a rename is possible.
const SCRATCH_PREFIX: &str = ".site-new-";
const SETTING_FILE: &str = "site.yaml";

#[derive(Debug, Clone)]
pub(crate) struct SiteDirectory {
    pub(crate) path: PathBuf,
    setting_file: PathBuf,
}

impl SiteDirectory {
    pub(crate) fn of(settings: &SettingsSource) -> Self {
        Self { path: settings.site_directory(), setting_file: settings.drop_in_directory().join(SETTING_FILE) }
    }

    fn parent(&self) -> &Path {
        self.path.parent().expect("it lies beside the settings file")
    }

    /// Its path, with the links above it resolved.
    pub(crate) fn real_path(&self) -> PathBuf {
        let parent = self.parent().canonicalize().ok().zip(self.path.file_name());
        parent.map_or_else(|| self.path.clone(), |(parent, name)| parent.join(name))
    }

    /// A private directory for a new copy. Those that a killed agent has left are removed.
    pub(crate) fn scratch(&self) -> Result<TempDir, Failure> {
        let create = || {
            std::fs::create_dir_all(self.parent())?;
            let is_scratch = |path: &PathBuf| {
                path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SCRATCH_PREFIX))
            };
            paths_in(self.parent())?.into_iter().filter(is_scratch).try_for_each(std::fs::remove_dir_all)?;
            let private = std::fs::Permissions::from_mode(PRIVATE_MODE);
            tempfile::Builder::new().prefix(SCRATCH_PREFIX).permissions(private).tempdir_in(self.parent())
        };
        create().map_err(|error| Failure::path("make room for a copy in", self.parent(), &error))
    }

    /// Exchanges the site with `other`. One of them may be missing. A second call undoes the first.
    pub(crate) fn exchange(&self, other: &Path) -> io::Result<()> {
        let exists = |path: &Path| if_present(path.symlink_metadata()).map(|found| found.is_some());
        match (exists(&self.path)?, exists(other)?) {
            (false, _) => std::fs::rename(other, &self.path),
            (true, false) => std::fs::rename(&self.path, other),
            (true, true) => match renameat_with(CWD, other, CWD, &self.path, RenameFlags::EXCHANGE) {
                Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => self.exchange_in_steps(other),
                result => Ok(result?),
            },
        }
    }

    /// For a file system that cannot swap two directories.
    fn exchange_in_steps(&self, other: &Path) -> io::Result<()> {
        let aside = other.with_added_extension("old");
        std::fs::rename(&self.path, &aside)?;
        if let Err(error) = std::fs::rename(other, &self.path) {
            return std::fs::rename(&aside, &self.path).and(Err(error));
        }
        std::fs::rename(&aside, other)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        sync_directory(self.parent())
    }

    /// Records a finished copy, and moves it to the name under which the previous site may have to stay.
    ///
    /// The exchange so never puts the previous site into a scratch directory, which would be deleted after a crash.
    pub(crate) fn stage(&self, copy: &Path, state_directory: &Path) -> Result<StagedSite, Failure> {
        let file = InstalledSite::file(state_directory);
        let mut records = file.load_or_warn().unwrap_or_default();
        records.retain(|record| record.is_at(&self.path));
        records.push(InstalledSite::of(copy).map_err(|error| Failure::path("read", copy, &error))?);
        if let Err(error) = file.save(&records) {
            tracing::warn!("{error}. The next `mgmt apply --agent` will keep this site");
        }
        let mut names = (1..).map(|number| self.path.with_extension(format!("before-{number}")));
        let path = names.find(|path| path.symlink_metadata().is_err()).expect("there are more numbers than files");
        std::fs::rename(copy, &path).map_err(|error| Failure::path("create", &path, &error))?;
        Ok(StagedSite { path, records })
    }

    /// The value of the `graph` setting for this graph within the copy.
    pub(crate) fn setting_for(&self, graph: &Path) -> PathBuf {
        let path = self.path.join(graph);
        path.parent().filter(|_| path.ends_with(USUAL_GRAPH_FILE)).unwrap_or(&path).to_owned()
    }

    /// `place` is `FILE:LINE`, or what [`crate::service::settings::LoadedSettings::place_of`] gives for an option.
    pub(crate) fn origin_of(&self, place: Option<&str>) -> SettingOrigin {
        let Some(place) = place else { return SettingOrigin::Default };
        let is_earlier = |file: &Path| file.parent() != self.setting_file.parent() || *file <= *self.setting_file;
        match place.rsplit_once(':').is_some_and(|(file, _)| is_earlier(Path::new(file))) {
            true => SettingOrigin::Overridable(place.to_owned()),
            false => SettingOrigin::Final(place.to_owned()),
        }
    }

    /// Writes the `graph` setting. Other lines of its file stay.
    pub(crate) fn select(&self, setting: &Path) -> Result<(), Failure> {
        let file = &self.setting_file;
        let unwritable = |error| Failure::path("write", file, &error);
        let old = if_present(std::fs::read_to_string(file)).map_err(unwritable)?.unwrap_or_default();
        let Some(text) = with_graph_setting(&old, &setting.to_string_lossy()) else {
            let message = format!("cannot edit {}: set `graph: {}` there by hand", file.display(), setting.display());
            return Err(Failure::new(Exit::Failed, message));
        };
        let mode = file.metadata().map_or(0o644, |found| found.permissions().mode() & 0o777);
        file.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(unwritable)?;
        replace_file(file, mode, Durability::Durable, |out| out.write_all(text.as_bytes())).map_err(unwritable)?;
        Ok(())
    }
}

/// The place beside the site that holds a new copy until the exchange, and the previous site afterwards.
#[derive(Debug)]
pub(crate) struct StagedSite {
    pub(crate) path: PathBuf,
    /// Those of the new copy and, if mgmt installed it, of the previous site.
    records: Vec<InstalledSite>,
}

impl StagedSite {
    /// Deletes what is there now if it is one of mgmt's own copies. Anything else may be somebody's only copy, so it
    /// stays, and its path is returned. `managed` are the paths that the previous graph managed within its site.
    pub(crate) fn clean_up(self, scratch: TempDir, managed: &[PathBuf]) -> Option<PathBuf> {
        let is_kept = self.discard_own_copy(scratch.path(), managed).unwrap_or_else(|error| {
            tracing::warn!("cannot clean up {}: {error}", self.path.display());
            true
        });
        scratch.close().unwrap_or_else(|error| tracing::warn!("cannot remove the previous site: {error}"));
        is_kept.then_some(self.path)
    }

    /// Returns whether something is kept.
    fn discard_own_copy(&self, scratch: &Path, managed: &[PathBuf]) -> io::Result<bool> {
        let Some(found) = if_present(self.path.symlink_metadata())? else { return Ok(false) };
        if found.is_dir() {
            std::fs::set_permissions(&self.path, std::fs::Permissions::from_mode(PRIVATE_MODE))?;
        }
        let is_own_copy = match self.records.iter().find(|record| record.is_at(&self.path)) {
            Some(record) => record.matches(&self.path, managed)?,
            None => false,
        };
        // The target of a symlink is not deleted.
        if is_own_copy || found.is_symlink() {
            std::fs::rename(&self.path, scratch.join("discarded"))?;
            return Ok(false);
        }
        Ok(true)
    }
}

/// `None` if the settings are not written one key per line.
fn with_graph_setting(settings: &str, graph: &str) -> Option<String> {
    let others: String = settings.lines().filter(|it| !it.starts_with("graph:")).flat_map(|it| [it, "\n"]).collect();
    let spellings = [graph.to_owned(), serde_json::Value::from(graph).to_string()];
    spellings.into_iter().map(|value| format!("{others}graph: {value}\n")).find(|text| {
        let parsed = document::parse(text.as_bytes());
        parsed.is_ok_and(|parsed| parsed.root().get("graph").and_then(|value| value.as_text()) == Some(graph))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_is_replaced_and_other_keys_stay() {
        assert_eq!(with_graph_setting("", "/a").as_deref(), Some("graph: /a\n"));
        assert_eq!(with_graph_setting("graph: /b\nnoop: true", "/a").as_deref(), Some("noop: true\ngraph: /a\n"));
        assert_eq!(with_graph_setting("", "/a #1").as_deref(), Some("graph: \"/a #1\"\n"));
        assert_eq!(with_graph_setting("{graph: /b}", "/a"), None);
    }

    #[test]
    fn only_later_drop_ins_and_options_override_the_setting() {
        let site = SiteDirectory::of(&SettingsSource { file: "/etc/mgmt/agent.yaml".into(), options: Vec::new() });
        let is_final = |place| matches!(site.origin_of(Some(place)), SettingOrigin::Final(_));
        let places =
            ["/etc/mgmt/agent.yaml:1", "/etc/mgmt/agent.d/site.yaml:1", "/etc/mgmt/agent.d/z.yaml:1", "command line"];
        assert_eq!(places.map(is_final), [false, false, true, true]);
    }
}
