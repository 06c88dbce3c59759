//! The files of the host as a graph and its removals will leave them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::HostServices;
use mgmt_host::system::accounts::config_files::{ConfigFiles, PresentFiles};
use mgmt_host::system::paths::RealPaths;
use mgmt_resources::kind::{FilePart, ResourceRelations};
use mgmt_resources::objects::{Evidence, ManagedObject};
use mgmt_resources::remnants::{part_removal, read_edited};
use mgmt_resources::traits::Subject;

use super::path_users::{PathUsers, is_trigger};
use crate::prune::decide::HostChange;

pub(super) enum FutureContents {
    /// It is removed, or becomes a link.
    Gone,
    /// A resource writes it, and the graph does not have the text.
    Unknown,
    Text(Vec<u8>),
    /// No resource or removal touches it.
    Unchanged,
}

pub(super) struct Outlook<'a> {
    users: &'a PathUsers,
    relations: &'a [ResourceRelations],
    removed: BTreeSet<PathBuf>,
    part_removals: BTreeMap<&'a Path, Vec<Arc<dyn FilePart>>>,
    /// For each crontab: the markers of the jobs that go or change.
    jobs: BTreeMap<&'a Path, Vec<&'a str>>,
}

/// Takes out the job below each of these markers.
fn without_jobs(text: &[u8], markers: &[&str]) -> Vec<u8> {
    let mut is_below_marker = false;
    let stays = |line: &&[u8]| {
        let is_job = line.trim_ascii().first().is_some_and(|first| first.is_ascii_digit() || b"*@".contains(first));
        let goes = is_below_marker && is_job;
        is_below_marker = markers.iter().any(|it| it.as_bytes() == line.trim_ascii()) || (is_below_marker && !is_job);
        !goes
    };
    text.split_inclusive(|byte| *byte == b'\n').filter(stays).flatten().copied().collect()
}

impl<'a> Outlook<'a> {
    pub(super) fn new(
        (users, relations): (&'a PathUsers, &'a [ResourceRelations]),
        change: &HostChange<'a>,
        host: &Arc<HostServices>,
    ) -> Self {
        let mut outlook =
            Self { users, relations, removed: BTreeSet::new(), part_removals: BTreeMap::new(), jobs: BTreeMap::new() };
        for &object in &change.going {
            if let Some(file) = object.evidence.edited_file() {
                outlook.part_removals.entry(file).or_default().extend(part_removal(object, host));
            } else if let Some(file) = object.file() {
                let has_service = matches!(object.evidence, Evidence::Exists(_)) && is_trigger(file);
                outlook.removed.extend(has_service.then(|| file.with_extension("service")));
                outlook.removed.insert(file.to_owned());
            }
        }
        for &ManagedObject { evidence, .. } in change.going.iter().chain(change.new.iter().flatten()) {
            if let Evidence::Job(marker, files, _) = evidence {
                files.iter().for_each(|file| outlook.jobs.entry(file).or_default().push(marker));
            }
        }
        outlook
    }

    /// What a resource does with the whole file, and its number.
    fn by_owner(&self, file: &Path) -> Option<(FutureContents, usize)> {
        let text = |bytes: Option<Vec<u8>>| bytes.map_or(FutureContents::Unknown, FutureContents::Text);
        let mut is_copied = false;
        for (top, number) in self.users.owners_above(file) {
            let owner = &self.relations[number];
            let source = owner.copies_from().zip(file.strip_prefix(top).ok()).map(|(top, rest)| top.join(rest));
            let contents = match (&owner.writes, source.filter(|source| source.symlink_metadata().is_ok())) {
                _ if owner.removes_path() || (top == file && owner.links_to.is_some()) => FutureContents::Gone,
                (Some(written), _) if top == file => text(written.0.read()),
                _ if top == file && owner.traits.subject == Subject::File => return None,
                _ if top == file => FutureContents::Unknown,
                (_, Some(source)) if !owner.keeps_edited_copies => text(read_edited(&source).ok().flatten()),
                (_, source) => {
                    is_copied |= source.is_some();
                    continue;
                }
            };
            return Some((contents, number));
        }
        match self.users.purge_of(file, self.relations) {
            Some(number) if !is_copied && !self.users.users.contains_key(file) => Some((FutureContents::Gone, number)),
            _ => self.users.generators.get(file).map(|number| (FutureContents::Unknown, *number)),
        }
    }

    /// Also returns the numbers of the resources that cause the change.
    pub(super) fn contents(&self, file: &Path) -> io::Result<(FutureContents, Vec<usize>)> {
        if self.removed.contains(file) {
            return Ok((FutureContents::Gone, Vec::new()));
        } else if let Some((contents, owner)) = self.by_owner(file) {
            return Ok((contents, vec![owner]));
        }
        let editors = self.users.editors.get(file).map_or(&[][..], Vec::as_slice);
        let (removals, jobs) = (self.part_removals.get(file), self.jobs.get(file));
        if editors.is_empty() && removals.is_none() && jobs.is_none() {
            return Ok((FutureContents::Unchanged, Vec::new()));
        }
        let (mut text, mut writers) = (read_edited(file)?.unwrap_or_default(), Vec::new());
        for &number in editors {
            if let Some(edited) = self.relations[number].edited_file.as_ref().and_then(|it| it.part.edit(&text)) {
                text = edited;
                writers.push(number);
            }
        }
        let text = removals.into_iter().flatten().fold(text, |text, removal| removal.edit(&text).unwrap_or(text));
        Ok((FutureContents::Text(without_jobs(&text, jobs.map_or(&[], Vec::as_slice))), writers))
    }
}

impl ConfigFiles for Outlook<'_> {
    fn read(&self, path: &Path) -> io::Result<Option<String>> {
        let contents = match self.contents(path)?.0 {
            FutureContents::Unchanged if path.is_symlink() => self.contents(&RealPaths::default().of_target(path))?.0,
            contents => contents,
        };
        match contents {
            FutureContents::Gone => Ok(None),
            FutureContents::Unknown => Err(io::Error::other("its new contents are not known")),
            FutureContents::Text(text) => Ok(Some(String::from_utf8_lossy_owned(text))),
            FutureContents::Unchanged if !path.exists() && path.is_symlink() => Ok(None),
            FutureContents::Unchanged => PresentFiles.read(path),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let declared = self.users.owners.keys().chain(self.users.editors.keys());
        let mut paths = BTreeSet::from_iter(PresentFiles.list(directory)?);
        paths.extend(declared.filter(|path| path.parent() == Some(directory) && !path.is_dir()).cloned());
        Ok(paths.into_iter().collect())
    }
}
