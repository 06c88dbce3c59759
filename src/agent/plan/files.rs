//! The files that a planned change writes, and what each reader of the plan may see of them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::Escaped;
use mgmt_base::diff::format_diff;
use mgmt_base::plural::counted;
use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{ContentChange, Drift, WrittenFile};
use mgmt_engine::{Graph, Vertex};
use mgmt_resources::kinds::file::closed_path;
use mgmt_resources::remnants::access::AccessFile;
use mgmt_resources::remnants::is_removal;
use mgmt_site::assemble::UsedValues;

use super::changed_values::{changed_values, masked_lines};
use super::hidden::{ChangedLines, HiddenBecause, summarize};

/// What the reader of a plan may see of the contents of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disclosure {
    /// Also the diff of a file that is not world-readable, and the masked new lines of a file with secrets.
    Private,
    /// The diff, unless the resource is sensitive or its file is not world-readable.
    Diff,
    /// Only the number of lines, the names of values, and SSH keys.
    Summary,
    Nothing,
}

/// A file that a change writes, or other contents such as the value of a key.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PlannedFile {
    /// `None` for the contents of the resource itself.
    pub member: Option<PathBuf>,
    /// See [`WrittenFile::is_in_private_directory`].
    pub is_in_private_directory: bool,
    /// The mode and owner of a new file.
    pub(super) created_as: Option<String>,
    /// The package of which it is an unmodified conffile.
    pub(super) conffile_of: Option<String>,
    /// The file that the contents are in, if that is known.
    path: Option<PathBuf>,
    change: Option<ContentChange>,
    hidden: Option<HiddenBecause>,
    /// What is lost and gained, if the contents are hidden.
    summary: Option<String>,
    /// For a file with secrets: the change, without the secrets and without the old lines.
    masked_diff: Option<String>,
}

/// Another resource may have put a secret into the same file.
fn without_secrets(change: ContentChange) -> ContentChange {
    let blank = |bytes: Vec<u8>| match String::from_utf8(bytes) {
        Ok(text) => blank_secrets(&text).into_owned().into_bytes(),
        Err(binary) => binary.into_bytes(),
    };
    ContentChange { before: change.before.map(blank), after: change.after.map(blank), ..change }
}

fn escaped_lines(text: &str) -> String {
    text.lines().map(|line| Escaped(line).to_string()).collect::<Vec<_>>().join("\n")
}

/// What the modes on disk do not tell yet: the files and directories that the planned graph closes.
pub(crate) fn private_paths(planned: &Graph) -> BTreeSet<PathBuf> {
    planned.vertices().iter().filter_map(|vertex| closed_path(&vertex.resource)).map(Path::to_owned).collect()
}

impl PlannedFile {
    pub(super) fn is_at(&self, path: &Path) -> bool {
        self.path.as_deref() == Some(path)
    }

    pub(super) fn all_of(vertex: &Vertex, drift: &dyn Drift) -> Vec<Self> {
        let new = |change: Option<ContentChange>| {
            let hidden = change.as_ref().and_then(|change| HiddenBecause::of(vertex, change));
            let summary = change.as_ref().zip(hidden).and_then(|(it, why)| summarize(it, why, drift.lists_ssh_keys()));
            Self { change, hidden, summary, ..Self::default() }
        };
        let own = new(drift.content_change());
        let path = own.change.as_ref().and_then(|_| drift.changed_paths()?.into_iter().next());
        let own = Self { path, created_as: drift.created_as(), ..own };
        let members = if is_removal(&vertex.resource) { Vec::new() } else { drift.written_files() };
        let member = |WrittenFile { path, change, created_as, is_in_private_directory }| Self {
            member: Some(path.clone()),
            path: Some(path),
            created_as,
            is_in_private_directory,
            ..new(change)
        };
        let has_news = own.change.is_some() || own.created_as.is_some();
        has_news.then_some(own).into_iter().chain(members.into_iter().map(member)).collect()
    }

    /// Hides the contents if the file is at or below one of the [`private_paths`].
    pub(super) fn hide_if_closed(&mut self, private: &BTreeSet<PathBuf>) {
        let Some((path, change)) = self.path.as_ref().zip(self.change.as_mut()) else { return };
        if self.hidden.is_none() && path.ancestors().any(|it| private.contains(it)) {
            change.hidden = true;
            self.hidden = Some(HiddenBecause::Private);
            self.summary = summarize(change, HiddenBecause::Private, AccessFile::at(path) == Some(AccessFile::Keys));
        }
    }

    /// Hides a private file like one with secrets.
    pub(super) fn conceal_if_private(&mut self) {
        if self.hidden == Some(HiddenBecause::Private) {
            self.hidden = Some(HiddenBecause::Sensitive);
        }
    }

    /// Whether there is nothing at its path now.
    pub(super) fn is_new(&self) -> bool {
        self.change.as_ref().is_some_and(|change| change.before.is_none())
    }

    /// Its path and its present contents, if the change rewrites an existing file.
    pub(super) fn rewritten(&self) -> Option<(&Path, &[u8])> {
        let change = self.change.as_ref().filter(|change| change.after.is_some())?;
        Some((self.path.as_deref()?, change.before.as_deref()?))
    }

    /// Describes the change of a file with secrets by the values that the new version is made from.
    pub(super) fn explain_by(&mut self, used: &UsedValues) {
        if self.hidden != Some(HiddenBecause::Sensitive) {
            return;
        }
        let Some(ContentChange { before, after: Some(after), .. }) = &self.change else { return };
        let (Ok(old), Ok(new)) = (str::from_utf8(before.as_deref().unwrap_or_default()), str::from_utf8(after)) else {
            return;
        };
        let lines = ChangedLines::between(old.as_bytes(), new.as_bytes());
        let [removed, added] = [lines.removed, lines.added]
            .map(|lines| Vec::from_iter(lines.into_iter().filter_map(|line| str::from_utf8(line).ok())));
        let names = if before.is_some() { changed_values(used, old, new, &removed, &added) } else { Vec::new() };
        let names = (!names.is_empty()).then(|| format!("(changes in: {})", names.join(", ")));
        let old_lines =
            (!removed.is_empty()).then(|| format!("-({} not shown)", counted(removed.len() as u64, "old line")));
        let new_lines = masked_lines(used, &added).into_iter().map(|line| format!("+{line}"));
        let masked: Vec<_> = names.clone().into_iter().chain(old_lines).chain(new_lines).collect();
        self.masked_diff = (!masked.is_empty()).then(|| masked.join("\n"));
        self.summary =
            self.summary.take().into_iter().chain(names).reduce(|summary, names| format!("{summary}\n{names}"));
    }

    /// The change without secrets. `None` for a sensitive resource.
    pub fn public_change(&self) -> Option<ContentChange> {
        if self.hidden == Some(HiddenBecause::Sensitive) {
            return None;
        }
        self.change.clone().map(without_secrets)
    }

    pub fn summary(&self) -> Option<&str> {
        self.summary.as_deref()
    }

    /// The diff, or what takes its place.
    fn contents(&self, disclosure: Disclosure) -> Option<String> {
        let diff = || Some(format_diff(&ContentChange { hidden: false, ..self.public_change()? }, usize::MAX));
        match (disclosure, self.hidden) {
            (Disclosure::Nothing, _) => None,
            (Disclosure::Private, Some(HiddenBecause::Private)) | (Disclosure::Private | Disclosure::Diff, None) => {
                diff()
            }
            (Disclosure::Private, _) if self.masked_diff.is_some() => self.masked_diff.as_deref().map(escaped_lines),
            (_, Some(_)) => self.summary.as_deref().map(escaped_lines),
            (Disclosure::Summary, None) => summarize(self.change.as_ref()?, HiddenBecause::Remote, false),
        }
    }

    /// What a plan says about the file besides its contents.
    pub(super) fn remarks(&self) -> Vec<String> {
        let created = self.created_as.iter().map(|attributes| format!("new, with {attributes}"));
        let conffile = self.conffile_of.iter().map(|package| {
            format!("the first change to this conffile of {package}, which can block unattended updates of the package")
        });
        created.chain(conffile).collect()
    }

    /// A member's text starts with its path, which no line of a diff does.
    fn text(&self, disclosure: Disclosure) -> Option<String> {
        let contents = self.contents(disclosure).filter(|text| !text.is_empty());
        if disclosure == Disclosure::Nothing {
            return contents;
        }
        let Some(path) = &self.member else { return contents };
        let mut remarks = self.remarks();
        remarks.extend(self.change.is_none().then(|| "no diff: too large or unreadable".to_owned()));
        let remarks = if remarks.is_empty() { String::new() } else { format!(" ({})", remarks.join("; ")) };
        let heading = Escaped(&format!("{}{remarks}:", path.display())).to_string();
        Some(contents.into_iter().fold(heading, |heading, contents| format!("{heading}\n{contents}")))
    }
}

/// The diffs of all files of one change.
pub fn diffs_text(files: &[PlannedFile], disclosure: impl Fn(&PlannedFile) -> Disclosure) -> Option<String> {
    let texts: Vec<_> = files.iter().filter_map(|file| file.text(disclosure(file))).collect();
    (!texts.is_empty()).then(|| texts.join("\n"))
}
