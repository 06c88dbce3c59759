//! The version of a file from which an edit was made. It stays open until it is replaced, because no system call renames
//! over a file only if that is unchanged.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use mgmt_host::system::files::writers::has_writer;
use rustix::fs::{OFlags, Stat, fcntl_setfl};
use tokio::time::{Instant, sleep};

use crate::kinds::file::entry_ref::EntryRef;

/// The most that is copied from the old version to the new one. More fails the edit.
const APPENDED_BYTES_MAX: u64 = 1 << 20;
/// How long a program that still has the old version open is followed. Other edits of the file wait meanwhile.
const FOLLOW_TIME_MAX: Duration = Duration::from_secs(5);
const FOLLOW_INTERVAL: Duration = Duration::from_millis(2);

pub(in crate::kinds::file) struct EditBasis {
    file: File,
    checked: Stat,
    /// The text from which the edit was made, and the appended bytes that have been copied since.
    contents: Vec<u8>,
    /// Whether the kernel has ruled out a writer when it was opened.
    pub(in crate::kinds::file) was_free: bool,
}

impl EditBasis {
    /// `None` if it cannot be read. The edit then starts again, and reports why.
    pub(in crate::kinds::file) fn open(entry: EntryRef<'_>, checked: Stat) -> Option<Self> {
        let (mut file, mut contents) =
            (File::from(entry.open(OFlags::empty()).ok()?), vec![0; checked.st_size as usize]);
        let was_free = has_writer(&file) == Some(false);
        file.read_exact(&mut contents).ok().map(|()| Self { file, checked, contents, was_free })
    }

    /// `command >>FILE` opens the file long before it writes, so size and time do not show such a writer.
    fn has_new_writer(&self) -> bool {
        self.was_free && has_writer(&self.file) == Some(true)
    }

    /// The time of the inode does not count, because the undo store has just linked it.
    pub(in crate::kinds::file) fn is_still_at(&self, entry: EntryRef<'_>) -> bool {
        let version = |stat: &Stat| (stat.st_ino, stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
        !self.has_new_writer() && entry.stat().is_ok_and(|stat| version(&stat) == version(&self.checked))
    }

    /// Appends to its replacement what another program has appended to it at the last moment.
    pub(in crate::kinds::file) fn pass_on_appended(&mut self, mut replacement: &File) -> io::Result<()> {
        let (length_max, mut now) = (self.checked.st_size as u64 + APPENDED_BYTES_MAX, Vec::new());
        if self.file.metadata()?.size() > self.contents.len() as u64 {
            self.file.rewind()?;
            (&self.file).take(length_max).read_to_end(&mut now)?;
        }
        let Some(appended @ [_, ..]) = now.strip_prefix(&self.contents[..]) else { return Ok(()) };
        fcntl_setfl(replacement, OFlags::APPEND)?;
        replacement.write_all(appended)?;
        self.contents = now;
        match self.contents.len() as u64 {
            length if length < length_max => Ok(()),
            _ => Err(io::Error::other(format!(
                "more than {} MiB was appended: append the rest again",
                APPENDED_BYTES_MAX >> 20
            ))),
        }
    }

    /// Copies appended bytes until the old version is closed, for [`FOLLOW_TIME_MAX`] at most.
    pub(in crate::kinds::file) async fn follow_last_writer(
        mut self,
        replacement: &File,
        path: &Path,
    ) -> io::Result<()> {
        let deadline = Instant::now() + FOLLOW_TIME_MAX;
        while has_writer(&self.file) == Some(true) && Instant::now() < deadline {
            sleep(FOLLOW_INTERVAL).await;
            self.pass_on_appended(replacement)?;
        }
        if has_writer(&self.file) == Some(true) {
            tracing::warn!(
                "another program still has the old version of {} open: its writes are lost until it reopens the file",
                path.display()
            );
        }
        self.pass_on_appended(replacement)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use mgmt_host::system::paths::resolver::ResolvedEntry;

    use super::*;

    #[test]
    fn only_what_was_appended_is_passed_on_and_overwrites_nothing() {
        for (written, wanted) in [("a\n", "new\n"), ("a\nlate\n", "new\nlate\n"), ("other\n", "new\n")] {
            let bed = crate::bed::TestBed::new();
            let (old, new) = (bed.path("old"), bed.path("new"));
            fs::write(&old, "a\n").unwrap();
            let resolved = ResolvedEntry::of(&old).unwrap();
            let (entry, replacement) = (EntryRef::resolved(&resolved, &old), File::create(&new).unwrap());
            let mut basis = EditBasis::open(entry, entry.stat().unwrap()).unwrap();
            assert!(basis.is_still_at(entry));
            fs::write(&old, written).and_then(|()| fs::write(&new, "new\n")).unwrap();
            assert!(written == "a\n" || !basis.is_still_at(entry));
            basis.pass_on_appended(&replacement).unwrap();
            assert_eq!(fs::read_to_string(&new).unwrap(), wanted);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_program_that_has_only_opened_the_file_stops_the_rename_or_is_followed() {
        let bed = crate::bed::TestBed::new();
        let (old, new) = (bed.path("old"), bed.path("new"));
        fs::write(&old, "a\n").unwrap();
        let resolved = ResolvedEntry::of(&old).unwrap();
        let (entry, replacement) = (EntryRef::resolved(&resolved, &old), File::create(&new).unwrap());
        let basis = EditBasis { was_free: true, ..EditBasis::open(entry, entry.stat().unwrap()).unwrap() };
        let mut writer = File::options().append(true).open(&old).unwrap();
        assert!(!basis.is_still_at(entry));
        fs::rename(&new, &old).unwrap();
        let write = async move {
            for line in ["one\n", "two\n"] {
                sleep(FOLLOW_TIME_MAX / 4).await;
                writer.write_all(line.as_bytes()).unwrap();
            }
        };
        // An edit does not wait for a writer that was there first, but has been silent.
        let basis = EditBasis { was_free: false, ..basis };
        tokio::join!(basis.follow_last_writer(&replacement, &old), write).0.unwrap();
        assert_eq!(fs::read_to_string(&old).unwrap(), "one\ntwo\n");
    }
}
