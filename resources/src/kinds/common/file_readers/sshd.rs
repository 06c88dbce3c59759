//! Finds the settings of sshd that a resource manages, and those of them that sshd does not use.

use std::io;
use std::path::Path;

use mgmt_host::Machine;
use mgmt_host::system::accounts::config_files::ConfigFiles;
use mgmt_host::system::accounts::sshd_config::{DROP_IN_DIRECTORY, MAIN_FILE, SshdConfig, SshdSetting};

use super::managed_text::{ManagedText, is_meant_to_be_read};
use super::program::Ineffective;
use crate::kind::{EditedFile, FilePart};

pub(super) fn find(
    managed: &ManagedText,
    machine: &Machine,
    files: &dyn ConfigFiles,
) -> io::Result<Option<Ineffective>> {
    let Some(config) = SshdConfig::read(&machine.path(MAIN_FILE), files)? else { return Ok(None) };
    let search = SshdSearch { managed, machine, config, files };
    for find in [SshdSearch::unread, SshdSearch::inside_match, SshdSearch::overridden] {
        if let Some(found) = find(&search)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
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

/// Whether a part is in a `Match` block only because that block ends the file: in a file without blocks, the part
/// would write the same setting.
fn is_meant_globally(part: &dyn FilePart, setting: &SshdSetting, text: &str) -> bool {
    let is_match = |line: &&str| SshdSetting::parse(line).is_some_and(|it| it.keyword == "match");
    let is_indented = text.lines().nth(setting.line - 1).is_some_and(|line| line.starts_with([' ', '\t']));
    let global: String = text.lines().take_while(|line| !is_match(line)).flat_map(|line| [line, "\n"]).collect();
    let writes_setting = |after: Vec<u8>| {
        let after = String::from_utf8_lossy(&after);
        let mut settings = after.lines().take_while(|line| !is_match(line)).filter_map(SshdSetting::parse);
        settings.any(|other| other.means_the_same_as(setting))
    };
    !is_indented && !part.has_anchor() && part.edit(global.as_bytes()).is_some_and(writes_setting)
}

struct SshdSearch<'a> {
    managed: &'a ManagedText,
    machine: &'a Machine,
    config: SshdConfig,
    files: &'a dyn ConfigFiles,
}

impl SshdSearch<'_> {
    fn text_of(&self, file: &Path) -> io::Result<String> {
        Ok(self.files.read(file)?.unwrap_or_default())
    }

    /// Whether the resource manages this setting in one of its files.
    fn manages(&self, setting: &SshdSetting) -> io::Result<bool> {
        let ManagedText::Part(EditedFile { path, part, .. }) = self.managed else { return Ok(true) };
        Ok(is_restored_by(&**part, setting, &self.text_of(path)?))
    }

    /// The message has no values, because either file may be sensitive.
    fn overridden(&self) -> io::Result<Option<Ineffective>> {
        let (mut causes, mut findings, mut is_in_block) = (Vec::new(), Vec::new(), false);
        for setting in self.config.global().filter(|setting| self.managed.covers(&setting.file)) {
            let Some(winner) = self.config.overriding(setting) else { continue };
            let finding = format!("{} is overridden by {}:{}", setting.spelling, winner.file.display(), winner.line);
            let is_own_choice = winner.file == setting.file && self.manages(winner)?;
            if !is_own_choice && !findings.contains(&finding) && self.manages(setting)? {
                causes.push(winner.file.clone());
                findings.push(finding);
                is_in_block |= !winner.is_global();
            }
        }
        let remedy = if is_in_block {
            "A `Match` block that applies to every connection overrides the global settings: remove the line there"
                .to_owned()
        } else {
            format!(
                "sshd uses the first value that it reads: remove the other line, or move the setting to a file in \
                 {DROP_IN_DIRECTORY} whose name sorts first, such as 00-NAME.conf"
            )
        };
        Ok((!findings.is_empty()).then(|| Ineffective { causes, text: format!("{}. {remedy}", findings.join("; ")) }))
    }

    /// A line that is appended to a file, or a file that is included, lands in the last `Match` block above it.
    fn inside_match(&self) -> io::Result<Option<Ineffective>> {
        for setting in self.config.in_match_blocks().filter(|setting| self.managed.covers(&setting.file)) {
            let text = self.text_of(&setting.file)?;
            let mut lines_above = text.lines().take(setting.line).filter_map(SshdSetting::parse);
            let is_accident = match self.managed {
                ManagedText::Part(file) => is_meant_globally(&*file.part, setting, &text) && self.manages(setting)?,
                // A directory that only a block includes is meant for that block.
                _ => {
                    setting.file.starts_with(self.machine.path(DROP_IN_DIRECTORY))
                        && !lines_above.any(|it| it.keyword == "match")
                }
            };
            if is_accident && !self.config.is_effective(setting) {
                let text = format!(
                    "{} at {}:{} is inside a `Match` block, so it does not apply to other connections. Move the line, \
                     or the `Include` of its file, above the first `Match`. For a `line` resource, set `above: 'Match '`, \
                     apply, and then delete this line",
                    setting.spelling,
                    setting.file.display(),
                    setting.line
                );
                return Ok(Some(Ineffective { causes: vec![self.machine.path(MAIN_FILE)], text }));
            }
        }
        Ok(None)
    }

    /// Older distributions have no `Include` for drop-ins, and the others include only names that end in `.conf`.
    fn unread(&self) -> io::Result<Option<Ineffective>> {
        let directory = self.machine.path(DROP_IN_DIRECTORY);
        let mut paths = self.managed.files_in(&directory, self.files)?;
        paths.retain(|path| !self.config.includes(path) && is_meant_to_be_read(path));
        for path in paths {
            let own = SshdConfig::read(&path, self.files)?.unwrap_or_default();
            for setting in own.global().chain(own.in_match_blocks()) {
                let is_keyword = setting.keyword.bytes().all(|byte| byte.is_ascii_alphanumeric());
                if is_keyword && !(setting.is_global() && self.config.is_effective(setting)) && self.manages(setting)? {
                    let remedy = if path.extension().is_some_and(|ending| ending == "conf") {
                        format!(
                            "Add `Include {DROP_IN_DIRECTORY}/*.conf` at the top of {MAIN_FILE}, or manage the settings \
                             there if sshd has no `Include` (before OpenSSH 8.2)"
                        )
                    } else {
                        "Give the file a name that ends in .conf".to_owned()
                    };
                    let text = format!("sshd does not read {}. {remedy}", path.display());
                    return Ok(Some(Ineffective { causes: vec![self.machine.path(MAIN_FILE)], text }));
                }
            }
        }
        Ok(None)
    }
}
