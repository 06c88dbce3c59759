//! Completes the version of a file that was replaced while a program was writing it. An editor that saves by creating a
//! new file triggers the repair before it has written anything.

use std::fs::File;
use std::io;
use std::time::Duration;

use rustix::fs::{CWD, Stat, fstat};
use tokio::time::{Instant, sleep};

use super::{NewVersion, UndoChange, VersionForm};
use crate::safety::undo::copy::copy_open_entry;
use crate::safety::undo::remove_stored;
use crate::system::files::writers::{has_writer, link_to};

/// The file is already repaired, but its dependents wait. A daemon may never close it.
const WAIT_TIME_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl UndoChange<'_> {
    /// Waits briefly until no program writes the replaced file `old`, and copies it again if it has changed.
    pub(in crate::safety) async fn keep_late_writes(&self, old: &File) {
        if let Err(error) = self.update_version(old).await {
            self.report(Err(error));
        }
    }

    async fn update_version(&self, old: &File) -> io::Result<()> {
        let Some((store, index)) = self.store.zip(self.index_of(&fstat(old)?)) else { return Ok(()) };
        let deadline = Instant::now() + WAIT_TIME_MAX;
        while has_writer(old) == Some(true) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        let contents = |stat: &Stat| (stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
        let now = fstat(old)?;
        let mut versions = self.unsynced.lock();
        if contents(&now) == contents(&versions[index].original) {
            return Ok(());
        }
        let version = versions.remove(index);
        remove_stored(&version.partial())?;
        if version.form == VersionForm::Link && now.st_size.unsigned_abs() > store.limits().file_size {
            // The link has all that was written, and gets the rest.
            return Ok(());
        }
        copy_open_entry(&File::open(link_to(old))?, (CWD, &version.partial()))?;
        versions.push(version);
        Ok(())
    }

    fn index_of(&self, file: &Stat) -> Option<usize> {
        let is_copy_of_file = |NewVersion { form, original, .. }: &NewVersion| {
            *form != VersionForm::Complete && (original.st_dev, original.st_ino) == (file.st_dev, file.st_ino)
        };
        self.unsynced.lock().iter().position(is_copy_of_file)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;
    use crate::safety::undo::{UndoLimits, UndoStore};

    /// Removes a file that `write` has open and has not written yet. Returns the contents of its versions.
    async fn kept_after(has_second_name: bool, write: impl AsyncFnOnce(File)) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let store = UndoStore::in_directory(folder.path());
        let path = folder.path().join("a");
        store.set_limits(UndoLimits { file_size: 8, ..UndoLimits::default() });
        let writer = File::create(&path).unwrap();
        let old = File::open(&path).unwrap();
        if has_second_name {
            // It is then copied without a link, as on another file system.
            fs::hard_link(&path, folder.path().join("b")).unwrap();
        }
        let change = UndoChange::begin(Some(&store));
        change.replacing((CWD, &path), &path, |_| Ok(()), || fs::remove_file(&path)).unwrap();
        // Without the kernel's answer there is no wait, so the writer has to be quick.
        match has_writer(&old) {
            Some(_) => _ = tokio::join!(biased; change.keep_late_writes(&old), write(writer)),
            None => {
                write(writer).await;
                change.keep_late_writes(&old).await;
            }
        }
        change.finish();
        store.versions().unwrap().iter().map(|version| fs::read_to_string(&version.stored).unwrap()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_version_has_what_the_editor_writes_after_the_repair() {
        for has_second_name in [false, true] {
            let save = async |mut file: File| {
                for part in ["my ", "edit"] {
                    sleep(WAIT_TIME_MAX / 4).await;
                    file.write_all(part.as_bytes()).unwrap();
                }
            };
            assert_eq!(kept_after(has_second_name, save).await, ["my edit"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_outgrows_the_limit_is_kept_whole() {
        for has_second_name in [false, true] {
            let save = async |mut file: File| file.write_all(b"more than eight").unwrap();
            assert_eq!(kept_after(has_second_name, save).await, ["more than eight"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_program_that_keeps_the_file_open_does_not_block_the_repair() {
        let mut open = None;
        let log = async |mut file: File| {
            file.write_all(b"started").unwrap();
            open = Some(file);
        };
        assert_eq!(kept_after(false, log).await, ["started"]);
    }
}
