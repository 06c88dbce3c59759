//! The members of a copied directory tree, as things.

use std::io;
use std::path::{Path, PathBuf};

use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::paths::remote_mounts;

use crate::objects::{Evidence, ManagedObject, Remedy};

/// The members that are tracked. A larger tree would slow down each load.
const MEMBERS_MAX: usize = 1000;

/// The first members of a source directory.
#[derive(Debug)]
pub struct SourceTree {
    /// Each relative path, and whether it is a directory.
    members: Vec<(PathBuf, bool)>,
}

impl SourceTree {
    /// # Errors
    /// The source cannot be read, or is on a remote disk, which might block.
    pub fn read(source: &Path) -> io::Result<Self> {
        if remote_mounts::is_remote(source) {
            return Err(io::Error::other("it is on a remote disk"));
        }
        source.metadata()?;
        let (mut members, mut files, mut unvisited) = (Vec::new(), 0, vec![source.to_owned()]);
        while let Some(path) = unvisited.pop().filter(|_| files < MEMBERS_MAX && members.len() < 2 * MEMBERS_MAX) {
            let is_directory = path == source || path.symlink_metadata()?.is_dir();
            if is_directory {
                unvisited.extend(paths_in(&path)?.into_iter().rev());
            }
            files += usize::from(!is_directory);
            let relative = path.strip_prefix(source).ok().filter(|_| path != source);
            members.extend(relative.map(|relative| (relative.to_owned(), is_directory)));
        }
        Ok(Self { members })
    }

    pub const fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Changes when a member comes or goes.
    pub fn digest(&self) -> String {
        short_digest(format!("{:?}", self.members))
    }

    /// The copies in `directory`, each of which is pruned like a single file.
    pub fn prunable_copies(&self, directory: &Path) -> impl Iterator<Item = ManagedObject> {
        self.members.iter().map(move |(relative, is_directory)| {
            let at = |evidence| ManagedObject {
                copied_into: Some(directory.into()),
                ..ManagedObject::at(&directory.join(relative), evidence)
            };
            if *is_directory { at(Evidence::Directory).implied() } else { at(Evidence::Stamp(None)) }
        })
    }

    /// The copied files in `directory`, which are only reported.
    pub fn reported_copies(&self, directory: &Path) -> impl Iterator<Item = ManagedObject> {
        let remedy = Remedy::Other("delete it by hand, or give its directory `purge`".to_owned());
        self.members.iter().filter(|(_, is_directory)| !is_directory).map(move |(relative, _)| {
            ManagedObject::reported_only(
                directory.join(relative).to_string_lossy(),
                Evidence::Copy(directory.into()),
                remedy.clone(),
            )
        })
    }
}
