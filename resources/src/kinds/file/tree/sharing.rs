//! Decides which resource copies a member that several sources have.
//!
//! The tree with the deepest destination wins. Trees with the same destination must agree on the member.

use std::fs::File;
use std::path::Path;

use mgmt_engine::resource::Fault;
use mgmt_host::system::paths::resolver;
use mgmt_host::system::watches::touched::Touch;
use rustix::fs::{FileType, Stat};

use super::TreeComparison;
use crate::kinds::file::attributes::file_type;
use crate::kinds::file::contents::ContentStream;
use crate::kinds::file::other_resources::OtherCopy;

/// Who copies a member of the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Copier {
    This,
    /// It is a directory whose owner and mode another tree decides.
    Several,
    Other,
}

impl TreeComparison<'_> {
    pub(super) fn copier_of(&mut self, relative: &Path, wanted: &Stat) -> Result<Copier, Fault> {
        let mut copies = self.others.copies_of(relative);
        if copies.is_empty() {
            return Ok(Copier::This);
        }
        let own = self.desired.copied_tree().expect("only a copied tree has a source");
        // The other sources are not watched here.
        self.still_due.add(relative, Touch::Attributes);
        let yields = copies.iter().any(|copy| copy.depth.is_gt() || (copy.depth.is_eq() && copy.tree.precedes(&own)));
        if file_type(wanted) == FileType::Directory && copies.iter().all(|copy| copy.entry.is_dir()) {
            return Ok(if yields { Copier::Several } else { Copier::This });
        } else if copies.iter().any(|copy| copy.depth.is_gt()) {
            return Ok(Copier::Other);
        }
        copies.retain(|copy| copy.depth.is_eq());
        let source = own.source.join(relative);
        for other in &copies {
            if !is_equal(&source, wanted, other)? {
                let why = format!(
                    "{} and {} differ. Remove one of them, or list it in `ignore`",
                    source.display(),
                    other.source.display()
                );
                return Err(Fault::path("copy two sources to", &self.root.join(relative), why));
            }
        }
        Ok(if yields { Copier::Other } else { Copier::This })
    }
}

fn is_equal(source: &Path, stat: &Stat, other: &OtherCopy<'_>) -> Result<bool, Fault> {
    let open = |path: &Path| -> Result<File, Fault> {
        resolver::open_file(path).map_err(|error| Fault::path("read source", path, error))
    };
    let target = |path: &Path| path.read_link().map_err(|error| Fault::path("read source", path, error));
    Ok(match file_type(stat) {
        FileType::RegularFile if other.entry.is_file() && other.entry.len() == stat.st_size.unsigned_abs() => {
            ContentStream::Open(&open(source)?).equals(&open(&other.source)?, &other.source)?
        }
        FileType::Symlink if other.entry.is_symlink() => target(source)? == target(&other.source)?,
        FileType::Directory => other.entry.is_dir(),
        _ => false,
    })
}
