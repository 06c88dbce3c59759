//! The version of a file from which an edit was made. It stays open until it is replaced, because no system call renames
//! over a file only if that is unchanged.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::{OFlags, Stat, fcntl_setfl};

use crate::kinds::file::entry_ref::EntryRef;

/// What a program can add during one rename is far less.
const APPENDED_BYTES_MAX: u64 = 1 << 20;

pub(in crate::kinds::file) struct EditBasis {
    file: File,
    checked: Stat,
    contents: Vec<u8>,
}

impl EditBasis {
    /// `None` if it cannot be read. The edit then starts again, and reports why.
    pub(in crate::kinds::file) fn open(entry: EntryRef<'_>, checked: Stat) -> Option<Self> {
        let (mut file, mut contents) =
            (File::from(entry.open(OFlags::empty()).ok()?), vec![0; checked.st_size as usize]);
        file.read_exact(&mut contents).ok().map(|()| Self { file, checked, contents })
    }

    /// The time of the inode does not count, because the undo store has just linked it.
    pub(in crate::kinds::file) fn is_still_at(&self, entry: EntryRef<'_>) -> bool {
        let version = |stat: &Stat| (stat.st_ino, stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
        entry.stat().is_ok_and(|stat| version(&stat) == version(&self.checked))
    }

    /// Appends to its replacement what another program has appended to it at the last moment.
    pub(in crate::kinds::file) fn pass_on_appended(mut self, mut replacement: &File) -> io::Result<()> {
        let (length, mut now) = (self.contents.len() as u64, Vec::new());
        if self.file.metadata()?.size() > length {
            self.file.rewind()?;
            self.file.take(length + APPENDED_BYTES_MAX).read_to_end(&mut now)?;
        }
        let Some(appended @ [_, ..]) = now.strip_prefix(&self.contents[..]) else { return Ok(()) };
        fcntl_setfl(replacement, OFlags::APPEND)?;
        replacement.write_all(appended)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_what_was_appended_is_passed_on_and_overwrites_nothing() {
        for (written, wanted) in [("a\n", "new\n"), ("a\nlate\n", "new\nlate\n"), ("other\n", "new\n")] {
            let bed = crate::bed::TestBed::new();
            let (old, new) = (bed.path("old"), bed.path("new"));
            fs::write(&old, "a\n").unwrap();
            let (entry, replacement) = (EntryRef::absolute(&old), File::create(&new).unwrap());
            let basis = EditBasis::open(entry, entry.stat().unwrap()).unwrap();
            assert!(basis.is_still_at(entry));
            fs::write(&old, written).and_then(|()| fs::write(&new, "new\n")).unwrap();
            assert!(written == "a\n" || !basis.is_still_at(entry));
            basis.pass_on_appended(&replacement).unwrap();
            assert_eq!(fs::read_to_string(&new).unwrap(), wanted);
        }
    }
}
