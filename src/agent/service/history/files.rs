//! The files of the history: `current.jsonl`, and older ones that are named after their last line.
//!
//! The agent, `apply` and the commands of an operator all append, one at a time, under a lock on the directory.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use mgmt_base::failure::Failure;
use mgmt_base::time::parse_past;
use mgmt_host::system::files::{create_private_directories, if_present, paths_in};
use mgmt_host::system::text::without_mark;
use serde::{Deserialize, Serialize};

use super::entry::{HistoryEntry, HistoryHead};

const HISTORY_FORMAT: u64 = 1;
const CURRENT_FILE: &str = "current.jsonl";
/// No line that this program writes is longer.
const HISTORY_LINE_BYTES_MAX: u64 = 256 << 10;
/// Each file gets this part of the size and of the days.
const HISTORY_PARTS: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLimits {
    /// Bytes of all files.
    pub size: u64,
    /// Days after its last line that a file is kept.
    pub days: u64,
}

impl Default for HistoryLimits {
    fn default() -> Self {
        Self { size: 64 << 20, days: 90 }
    }
}

/// The directory of a host's history.
#[derive(Debug, Clone)]
pub struct HistoryFiles(pub PathBuf);

impl HistoryFiles {
    /// The history in this state directory. The first line creates it.
    ///
    /// # Errors
    /// A newer version has written it.
    pub fn open(directory: &Path) -> Result<Self, Failure> {
        let files = Self(directory.join("history"));
        match first_line(&files.current()) {
            Ok(line) if line["format_version"].as_u64() > Some(HISTORY_FORMAT) => {
                Err(Failure::too_new(files.current().display()))
            }
            // Readers and writers report other errors. They must not keep an agent from starting.
            _ => Ok(files),
        }
    }

    fn current(&self) -> PathBuf {
        self.0.join(CURRENT_FILE)
    }

    /// All files, the oldest first.
    fn paths(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = paths_in(&self.0)?;
        paths.retain(|path| path.extension().is_some_and(|ending| ending == "jsonl"));
        Ok(paths)
    }

    fn lock(&self) -> io::Result<File> {
        create_private_directories(&self.0)?;
        let directory = File::open(&self.0)?;
        directory.lock().map(|()| directory)
    }

    /// Appends all of these lines or none, and returns the new head. An incomplete last line is cut first.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub fn append(&self, mut entries: Vec<HistoryEntry>) -> io::Result<HistoryHead> {
        let _lock = self.lock()?;
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(self.current())?;
        let (length, (end, head)) = (file.metadata()?.len(), read_end(&file)?);
        if end < length {
            file.set_len(end)?;
            entries.insert(0, HistoryEntry::note("cut", format!("an incomplete last line of {} bytes", length - end)));
        }
        let mut head = head.map_or_else(|| self.head(), Ok)?;
        if end == 0
            && let Some(first) = entries.first_mut()
        {
            (first.format_version, first.previous) = (Some(HISTORY_FORMAT), Some(head.hash.clone()));
        }
        let lines = entries.into_iter().map(|entry| entry.into_line(&mut head)).collect::<Result<String, _>>()?;
        if let Err(error) = file.write_all_at(lines.as_bytes(), end) {
            file.set_len(end)?;
            return Err(error);
        }
        Ok(head)
    }

    /// The number and hash of the last line. An empty history has the number 0.
    pub(super) fn head(&self) -> io::Result<HistoryHead> {
        for path in self.paths()?.iter().rev() {
            if let (_, Some(head)) = read_end(&File::open(path)?)? {
                return Ok(head);
            }
        }
        Ok(HistoryHead::default())
    }

    /// Puts the appended lines on stable storage.
    ///
    /// # Errors
    /// The disk fails.
    pub fn sync(&self) -> io::Result<()> {
        if_present(File::open(self.current()))?.map_or(Ok(()), |file| file.sync_all())
    }

    /// Begins a new file if the present one has had its share, and removes the files beyond the limits.
    pub fn rotate(&self, limits: HistoryLimits, now: SystemTime) -> io::Result<()> {
        let _lock = self.lock()?;
        let Some(current) = if_present(self.current().metadata())?.filter(|file| file.len() > 0) else { return Ok(()) };
        let days_since = |time| now.duration_since(time).map_or(0, |age| age.as_secs() / 86_400);
        let (share, mut paths) = (limits.size / HISTORY_PARTS, self.paths()?);
        paths.retain(|path| *path != self.current());
        let start = first_line(&self.current()).map(|line| line["time"].as_str().map(parse_past));
        let is_full = current.len() >= share
            || matches!(start, Ok(Some(Ok(start))) if days_since(start) > limits.days / HISTORY_PARTS);
        let mut total = share + if is_full { current.len() } else { 0 };
        let mut is_beyond = false;
        for path in paths.iter().rev() {
            let file = path.metadata()?;
            total = total.saturating_add(file.len());
            is_beyond |= total > limits.size || days_since(file.modified()?) >= limits.days;
            if is_beyond {
                std::fs::remove_file(path)?;
            }
        }
        if is_full {
            self.sync()?;
            std::fs::rename(self.current(), self.0.join(format!("{:020}.jsonl", self.head()?.seq)))?;
        }
        Ok(())
    }

    /// The last lines, the latest first. It reads at most 1 KiB for each, and leaves out damaged ones.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn latest(&self, count: usize) -> io::Result<Vec<HistoryEntry>> {
        let Some(lock) = if_present(File::open(&self.0))? else { return Ok(Vec::new()) };
        lock.lock_shared()?;
        let (mut ends, mut room) = (Vec::new(), (count as u64) << 10);
        for path in self.paths()?.iter().rev() {
            if room == 0 {
                break;
            }
            let file = File::open(path)?;
            let length = file.metadata()?.len();
            let mut bytes = vec![0; length.min(room) as usize];
            file.read_exact_at(&mut bytes, length.saturating_sub(room))?;
            room = room.saturating_sub(length);
            ends.push(bytes);
        }
        drop(lock);
        let lines = ends.iter().flat_map(|bytes| bytes.rsplit(|byte| *byte == b'\n'));
        Ok(lines.flat_map(serde_json::from_slice).take(count).collect())
    }

    /// Passes each line to `visit`, with its file and its number there. An incomplete last line is left out.
    ///
    /// # Errors
    /// A file cannot be read, or `visit` fails.
    pub fn for_each_line(
        &self,
        mut visit: impl FnMut(&Path, u64, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let failure = |error| Failure::path("read", &self.0, &error);
        let Some(lock) = if_present(File::open(&self.0)).map_err(failure)? else { return Ok(()) };
        let open = |path: PathBuf| Ok((BufReader::new(File::open(&path)?), path));
        let files: io::Result<Vec<_>> = lock.lock_shared().and_then(|()| self.paths()?.into_iter().map(open).collect());
        // A slow reader must not block the agent.
        drop(lock);
        for (mut reader, path) in files.map_err(failure)? {
            for number in 1.. {
                let line = read_line(&mut reader).map_err(failure)?;
                if !line.ends_with(b"\n") && (line.len() as u64) < HISTORY_LINE_BYTES_MAX {
                    break;
                } else if !line.trim_ascii().is_empty() {
                    visit(&path, number, &line)?;
                }
            }
        }
        Ok(())
    }
}

fn read_line(reader: &mut BufReader<File>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    reader.take(HISTORY_LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok(without_mark(&line).to_vec())
}

fn first_line(path: &Path) -> io::Result<serde_json::Value> {
    Ok(serde_json::from_slice(&read_line(&mut BufReader::new(File::open(path)?))?)?)
}

/// The end of the last complete line of a file, and the last head that can be read.
fn read_end(file: &File) -> io::Result<(u64, Option<HistoryHead>)> {
    let (length, mut window) = (file.metadata()?.len(), 4096);
    loop {
        let start = length.saturating_sub(window);
        let mut bytes = vec![0; (length - start) as usize];
        file.read_exact_at(&mut bytes, start)?;
        let complete = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let head = bytes[..complete].rsplit(|byte| *byte == b'\n').flat_map(serde_json::from_slice).next();
        // A power failure may leave many zeros.
        if head.is_some() || start == 0 || window >= HistoryLimits::default().size {
            return Ok((start + complete as u64, head));
        }
        window *= 4;
    }
}
