//! The agent's copy of a site, `/etc/mgmt/site`, and the setting that selects it. All functions block.

use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::files::{Durability, if_present, ignore_missing, paths_in, replace_file, sync_directory};
use mgmt_host::system::paths::normalize_path;
use mgmt_site::document;
use mgmt_site::site_files::USUAL_GRAPH_FILE;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::installed_site::InstalledSite;
use crate::content_hash::ContentHash;
use crate::service::settings::SettingsSource;

/// Begins the name of the directory in which a copy is made. It lies beside the site, so that a rename is possible.
const SCRATCH_PREFIX: &str = ".site-new-";
const SHELF: &str = ".sites";
const SETTING_FILE: &str = "site.yaml";
/// The mode of the top directory of a copy. It closes everything below to other users, whatever its own mode.
pub(super) const PRIVATE_MODE: u32 = 0o700;

/// Where the `graph` setting comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SettingOrigin {
    Default,
    /// A place that the agent's own drop-in overrides or is.
    Overridable(String),
    /// A later drop-in, or the command line.
    Final(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SiteDirectory {
    pub(crate) path: PathBuf,
    setting_file: PathBuf,
}

impl SiteDirectory {
    pub(crate) fn of(settings: &SettingsSource) -> Self {
        Self { path: settings.site_directory(), setting_file: settings.drop_in_directory().join(SETTING_FILE) }
    }

    /// A site that no setting selects, because no agent runs it.
    pub(crate) const fn without_setting(path: PathBuf) -> Self {
        Self { path, setting_file: PathBuf::new() }
    }

    fn parent(&self) -> &Path {
        self.path.parent().expect("it lies beside the settings file")
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.path.symlink_metadata().is_ok_and(|entry| entry.is_dir())
    }

    /// The directory with the earlier sites.
    pub(crate) fn shelf(&self) -> PathBuf {
        self.parent().join(SHELF)
    }

    /// Its path, with the links above it resolved.
    pub(crate) fn real_path(&self) -> PathBuf {
        let parent = self.parent().canonicalize().ok().zip(self.path.file_name());
        parent.map_or_else(|| self.path.clone(), |(parent, name)| parent.join(name))
    }

    /// Removes the unfinished copies that a killed agent has left.
    pub(crate) fn remove_scratch(&self) -> io::Result<()> {
        let is_scratch =
            |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SCRATCH_PREFIX));
        if_present(paths_in(self.parent()))?
            .into_iter()
            .flatten()
            .filter(is_scratch)
            .try_for_each(std::fs::remove_dir_all)
    }

    /// A private directory for a new copy.
    pub(crate) fn scratch(&self) -> Result<TempDir, Failure> {
        let create = || {
            std::fs::create_dir_all(self.parent())?;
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
    pub(crate) fn stage(
        &self,
        copy: &Path,
        active: Option<ContentHash>,
        state_directory: &Path,
    ) -> Result<StagedSite, Failure> {
        let file = InstalledSite::file(state_directory);
        let mut records = InstalledSite::load(state_directory);
        records.retain(|record| active.is_none_or(|hash| hash == record.hash()));
        let record = InstalledSite::of(copy).map_err(|error| Failure::path("read", copy, &error))?;
        records.push(record.clone());
        if let Err(error) = file.save(&records) {
            tracing::warn!("{error}. The next `mgmt apply --agent` will keep this site");
        }
        let path = self
            .staging_names()
            .find(|path| path.symlink_metadata().is_err())
            .expect("there are more numbers than files");
        std::fs::rename(copy, &path).map_err(|error| Failure::path("create", &path, &error))?;
        Ok(StagedSite { path, record })
    }

    pub(crate) fn staging_names(&self) -> impl Iterator<Item = PathBuf> {
        (1..).map(|number| self.path.with_extension(format!("before-{number}")))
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

    /// Whether a value of the `graph` setting stands for this graph within the copy.
    pub(crate) fn is_selected_by(&self, setting: &Path, graph: &Path) -> bool {
        let spellings = [self.setting_for(graph), self.path.join(graph)];
        spellings.iter().any(|path| normalize_path(path) == normalize_path(setting))
    }

    fn read_settings(&self) -> Result<String, Failure> {
        let text = if_present(std::fs::read_to_string(&self.setting_file));
        Ok(text.map_err(|error| Failure::path("read", &self.setting_file, &error))?.unwrap_or_default())
    }

    fn write_settings(&self, text: &str) -> Result<(), Failure> {
        let file = &self.setting_file;
        let unwritable = |error| Failure::path("write", file, &error);
        if text.is_empty() {
            return ignore_missing(std::fs::remove_file(file)).map_err(unwritable);
        }
        let mode = file.metadata().map_or(0o644, |found| found.permissions().mode() & 0o777);
        file.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(unwritable)?;
        replace_file(file, mode, Durability::Durable, |out| out.write_all(text.as_bytes())).map_err(unwritable)?;
        Ok(())
    }

    /// Writes the `graph` setting. Other lines of its file stay.
    pub(crate) fn select(&self, setting: &Path) -> Result<(), Failure> {
        let Some(text) = with_graph_setting(&self.read_settings()?, &setting.to_string_lossy()) else {
            let file = self.setting_file.display();
            let message = format!("cannot edit {file}: set `graph: {}` there by hand", setting.display());
            return Err(Failure::new(Exit::Failed, message));
        };
        self.write_settings(&text)
    }

    /// The line that [`Self::select`] would replace.
    pub(crate) fn setting_line(&self) -> Result<Option<String>, Failure> {
        Ok(self.read_settings()?.lines().find(|line| is_graph_line(line)).map(str::to_owned))
    }

    /// Undoes [`Self::select`].
    pub(crate) fn restore_setting(&self, line: Option<&str>) -> Result<(), Failure> {
        if self.setting_line()?.as_deref() == line {
            return Ok(());
        }
        let others = without_graph_line(&self.read_settings()?);
        self.write_settings(&line.map_or_else(|| others.clone(), |line| format!("{others}{line}\n")))
    }
}

/// A new copy beside the site.
#[derive(Debug)]
pub(crate) struct StagedSite {
    /// After the exchange, the previous site is there.
    pub(crate) path: PathBuf,
    pub(crate) record: InstalledSite,
}

fn is_graph_line(line: &str) -> bool {
    line.starts_with("graph:")
}

fn without_graph_line(settings: &str) -> String {
    settings.lines().filter(|line| !is_graph_line(line)).flat_map(|line| [line, "\n"]).collect()
}

/// `None` if the settings are not written one key per line.
fn with_graph_setting(settings: &str, graph: &str) -> Option<String> {
    let others = without_graph_line(settings);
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
