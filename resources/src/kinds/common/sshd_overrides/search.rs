//! Finds the settings of sshd that a resource manages, and those of them that sshd does not use.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mgmt_engine::reason::{Deferral, Reason};
use mgmt_engine::resource::{CheckContext, Fault, Signal};
use mgmt_host::gates::rights;
use mgmt_host::system::accounts::config_files::{ConfigFiles, PresentFiles};
use mgmt_host::system::accounts::sshd_config::{DROP_IN_DIRECTORY, MAIN_FILE, SshdConfig, SshdSetting};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::watches::FileWatchGuard;
use mgmt_host::{HostRef, HostServices};

use crate::kind::{EditedFile, FilePart, ResourceRelations, WrittenContents};

/// Only files in this directory are examined and watched.
const SSH_DIRECTORY: &str = "/etc/ssh";
/// An `Include` may lead out of that directory, so a warning is checked again after this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The text that a resource manages.
#[derive(Debug, Clone, PartialEq)]
enum ManagedText {
    File(PathBuf, WrittenContents),
    Part(EditedFile),
    /// The files that it copies from `source`.
    Tree {
        top: PathBuf,
        source: PathBuf,
    },
}

impl ManagedText {
    fn of(relations: &ResourceRelations, host: &HostServices) -> Option<Self> {
        let path = relations.edited_file.as_ref().map(|file| &file.path).or(relations.owns.as_ref())?;
        // Every resource of a graph comes here, and the second test allocates.
        if !path.iter().any(|name| name == "ssh") || !path.starts_with(host.machine.path(SSH_DIRECTORY)) {
            return None;
        }
        let file = || Some(Self::File(path.clone(), relations.writes.clone()?));
        let tree = || Some(Self::Tree { top: path.clone(), source: relations.copies_from.clone()? });
        relations.edited_file.clone().map(Self::Part).or_else(file).or_else(tree)
    }

    fn covers(&self, file: &Path) -> bool {
        match self {
            Self::File(path, _) | Self::Part(EditedFile { path, .. }) => path == file,
            Self::Tree { top, source } => file.strip_prefix(top).is_ok_and(|name| source.join(name).is_file()),
        }
    }

    /// The file and its text after a repair, if that is known.
    fn planned(&self) -> Option<(&Path, String)> {
        let (path, contents) = match self {
            Self::File(path, contents) => (path, contents.0.read()?),
            Self::Part(EditedFile { path, part, .. }) => {
                (path, part.edit(PresentFiles.read(path).ok()?.unwrap_or_default().as_bytes())?)
            }
            Self::Tree { .. } => return None,
        };
        Some((path, String::from_utf8_lossy(&contents).into_owned()))
    }

    /// Whether the resource manages this setting in one of its files.
    fn sets(&self, setting: &SshdSetting, files: &dyn ConfigFiles) -> io::Result<bool> {
        let Self::Part(EditedFile { path, part, .. }) = self else { return Ok(true) };
        Ok(is_restored_by(&**part, setting, &files.read(path)?.unwrap_or_default()))
    }
}

/// Whether the part would restore this setting if it had another value. That holds for every way to edit a file.
fn is_restored_by(part: &dyn FilePart, setting: &SshdSetting, text: &str) -> bool {
    let is_setting = |line: &str| SshdSetting::parse(line).is_some_and(|other| other.means_the_same_as(setting));
    let restores = |other_value: &str| {
        let other = format!("{} {other_value}", setting.spelling);
        let lines = text.lines().map(|line| if is_setting(line) { &other } else { line });
        let changed: String = lines.flat_map(|line| [line, "\n"]).collect();
        part.edit(changed.as_bytes()).is_some_and(|after| String::from_utf8_lossy(&after).lines().any(is_setting))
    };
    // A substitution may match only the opposite value.
    ["yes", "no"].into_iter().any(restores)
}

/// The present files, with one of them as a plan expects it.
struct PlannedFiles<'a>(&'a Path, String);

impl ConfigFiles for PlannedFiles<'_> {
    fn read(&self, path: &Path) -> io::Result<Option<String>> {
        if path == self.0 { Ok(Some(self.1.clone())) } else { PresentFiles.read(path) }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = PresentFiles.list(directory)?;
        if self.0.parent() == Some(directory) && !paths.iter().any(|path| path == self.0) {
            paths.push(self.0.to_owned());
            paths.sort();
        }
        Ok(paths)
    }
}

/// Why managed settings have no effect.
#[derive(Debug)]
pub(super) struct Ineffective {
    /// The files whose change may end that.
    causes: Vec<PathBuf>,
    pub(super) text: String,
}

impl Ineffective {
    pub(super) fn deferral(self) -> Deferral {
        Deferral { ask_again: Some(RECHECK_INTERVAL), ..Deferral::new(Reason::ReportedOnlyWarning, self.text) }
    }

    /// The resource of a plan that would change one of those files.
    pub(super) fn changed_by<'c>(&self, context: &'c CheckContext) -> Option<&'c str> {
        self.causes.iter().find_map(|file| context.planned_effects.effect_on(file)).map(|(_, _, resource)| resource)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct OverrideSearch {
    managed: ManagedText,
    host: HostRef,
}

impl OverrideSearch {
    /// `None` if the resource manages no text that sshd may read.
    pub(super) fn of(relations: &ResourceRelations, host: &Arc<HostServices>) -> Option<Self> {
        Some(Self { managed: ManagedText::of(relations, host)?, host: HostRef(Arc::clone(host)) })
    }

    /// Only root may read the directory of drop-ins on every distribution.
    pub(super) fn watch(&self, signal: &Signal) -> Result<Option<FileWatchGuard>, Fault> {
        let directory = self.host.machine.path(SSH_DIRECTORY);
        rights::is_root().then(|| self.host.watches.watch_tree(&directory, signal)).transpose()
    }

    pub(super) async fn present(&self) -> Result<Option<Ineffective>, Fault> {
        let search = self.clone();
        run_blocking(move || search.find(&PresentFiles)).await
    }

    /// The same, after the repair that a plan has found.
    pub(super) async fn planned(&self) -> Result<Option<Ineffective>, Fault> {
        let search = self.clone();
        run_blocking(move || search.managed.planned().and_then(|(path, text)| search.find(&PlannedFiles(path, text))))
            .await
    }

    /// A configuration that cannot be read, as by a plan without root, says nothing against the resource.
    fn find(&self, files: &dyn ConfigFiles) -> Option<Ineffective> {
        let find = || {
            let Some(config) = SshdConfig::read(&self.host.machine.path(MAIN_FILE), files)? else { return Ok(None) };
            self.unread(&config, files).transpose().or_else(|| self.overridden(&config, files).transpose()).transpose()
        };
        find().unwrap_or_else(|error: io::Error| {
            tracing::debug!("cannot check whether sshd's settings are overridden: {error}");
            None
        })
    }

    /// The message has no values, because either file may be sensitive.
    fn overridden(&self, config: &SshdConfig, files: &dyn ConfigFiles) -> io::Result<Option<Ineffective>> {
        let (mut causes, mut findings) = (Vec::new(), Vec::new());
        for setting in config.global().filter(|setting| self.managed.covers(&setting.file)) {
            let Some(winner) = config.overriding(setting) else { continue };
            let finding = format!("{} is overridden by {}:{}", setting.spelling, winner.file.display(), winner.line);
            let is_own_choice = winner.file == setting.file && self.managed.sets(winner, files)?;
            if !is_own_choice && !findings.contains(&finding) && self.managed.sets(setting, files)? {
                causes.push(winner.file.clone());
                findings.push(finding);
            }
        }
        let text = format!(
            "{}. sshd uses the first value that it reads: remove the other line, or move the setting to a file in \
             {DROP_IN_DIRECTORY} whose name sorts first, such as 00-NAME.conf",
            findings.join("; ")
        );
        Ok((!findings.is_empty()).then_some(Ineffective { causes, text }))
    }

    /// Older distributions have no `Include` for drop-ins.
    fn unread(&self, config: &SshdConfig, files: &dyn ConfigFiles) -> io::Result<Option<Ineffective>> {
        let is_unread = |path: &PathBuf| {
            path.extension().is_some_and(|ending| ending == "conf")
                && self.managed.covers(path)
                && !config.includes(path)
        };
        for path in files.list(&self.host.machine.path(DROP_IN_DIRECTORY))?.into_iter().filter(is_unread) {
            for setting in SshdConfig::read(&path, files)?.unwrap_or_default().global() {
                let is_in_effect =
                    config.overriding(setting).is_none() && config.global().any(|it| it.means_the_same_as(setting));
                if !is_in_effect && self.managed.sets(setting, files)? {
                    let text = format!(
                        "sshd does not read {}. Add `Include {DROP_IN_DIRECTORY}/*.conf` at the top of {MAIN_FILE}, or \
                         manage the settings there if sshd has no `Include` (before OpenSSH 8.2)",
                        path.display()
                    );
                    return Ok(Some(Ineffective { causes: vec![self.host.machine.path(MAIN_FILE)], text }));
                }
            }
        }
        Ok(None)
    }
}
