//! Writes checked members below an open directory that no other process writes to.
//!
//! A symbolic link in the path of a member is never followed, and nothing outside of the directory is touched. Must not
//! know where members come from.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, chownat, fchmod, fchown, futimens, linkat,
    mkdirat, openat, statat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;

use mgmt_engine::resource::Fault;

use crate::kinds::archive::member::{ArchiveMember, NewEntry, member_fault};
use crate::kinds::file::{TreeError, open_subdirectory};

/// The mode of directories that the archive does not mention.
const DIRECTORY_MODE: u32 = 0o755;
/// Buffer size for file contents.
const CHUNK_BYTES: usize = 64 << 10;

/// A directory tree that is being written.
pub(super) struct TreeWriter {
    root: OwnedFd,
    owner: (Option<Uid>, Option<Gid>),
    /// The directory of the last member, kept open because members of one directory usually follow each other.
    last_dir: Option<(PathBuf, OwnedFd)>,
    /// Path, mode and time of directories. They are set at the end, when nothing more is written into them.
    directories: Vec<(PathBuf, u32, Option<i64>)>,
    buffer: Vec<u8>,
    /// How many members were written.
    pub(super) count: u64,
    /// Whether nothing was written but the top directory itself.
    pub(super) is_empty: bool,
    /// Whether some users may not read all members.
    pub(super) is_private: bool,
}

impl TreeWriter {
    pub(super) fn new(root: OwnedFd, user: Option<u32>, group: Option<u32>) -> Self {
        Self {
            root,
            owner: (user.map(Uid::from_raw), group.map(Gid::from_raw)),
            last_dir: None,
            directories: vec![(PathBuf::new(), DIRECTORY_MODE, None)],
            buffer: vec![0; CHUNK_BYTES],
            count: 0,
            is_empty: true,
            is_private: false,
        }
    }

    pub(super) fn write_member(&mut self, member: &ArchiveMember, contents: &mut dyn Read) -> Result<(), Fault> {
        self.count += 1;
        self.is_empty &= member.path.as_os_str().is_empty();
        if let NewEntry::File(mode) | NewEntry::Directory(mode) = member.entry {
            self.is_private |= !Mode::from_raw_mode(mode).contains(Mode::ROTH);
        }
        self.write(member, contents)
            .map_err(|why| member_fault(std::os::unix::ffi::OsStrExt::as_bytes(member.path.as_os_str()), &why))
    }

    fn write(&mut self, member: &ArchiveMember, contents: &mut dyn Read) -> Result<(), String> {
        if let NewEntry::Directory(mode) = member.entry {
            self.open_dir(&member.path)?;
            self.directories.push((member.path.clone(), mode, member.modified));
            return Ok(());
        }
        let (Some(parent), Some(name)) = (member.path.parent(), member.path.file_name()) else {
            return Err("it has no name".to_owned());
        };
        let name = Path::new(name);
        match &member.entry {
            NewEntry::File(mode) => self.write_file(parent, name, *mode, member.modified, contents),
            NewEntry::Symlink(target) => {
                let (owner, directory) = (self.owner, self.open_dir(parent)?);
                create_or_replace(directory, name, || symlinkat(target, directory, name))?;
                set_owner(owner, |user, group| chownat(directory, name, user, group, AtFlags::SYMLINK_NOFOLLOW))?;
                let times = member.modified.map(times);
                times
                    .map_or(Ok(()), |times| utimensat(directory, name, &times, AtFlags::SYMLINK_NOFOLLOW))
                    .map_err(errno_text)
            }
            NewEntry::Hardlink(target) => self.write_hard_link(parent, name, target),
            NewEntry::Directory(_) => Ok(()),
        }
    }

    fn write_file(
        &mut self,
        parent: &Path,
        name: &Path,
        mode: u32,
        modified: Option<i64>,
        contents: &mut dyn Read,
    ) -> Result<(), String> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let (owner, directory) = (self.owner, self.open_dir(parent)?);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file =
            File::from(create_or_replace(directory, name, || openat(directory, name, flags, Mode::RUSR | Mode::WUSR))?);
        loop {
            let count = match contents.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.to_string()),
            };
            file.write_all(&buffer[..count]).map_err(|error| error.to_string())?;
        }
        // The owner is set first, because changing it clears the set-user-id bit.
        set_owner(owner, |user, group| fchown(&file, user, group))?;
        fchmod(&file, Mode::from_raw_mode(mode)).map_err(errno_text)?;
        modified.map_or(Ok(()), |time| futimens(&file, &times(time))).map_err(errno_text)?;
        self.buffer = buffer;
        Ok(())
    }

    /// Creates a hard link to a file that was written before.
    fn write_hard_link(&mut self, parent: &Path, name: &Path, target: &Path) -> Result<(), String> {
        const MISSING_TARGET: &str = "it is a hard link to a file that does not come before it";
        let (Some(source_dir), Some(source_name)) = (target.parent(), target.file_name()) else {
            return Err(MISSING_TARGET.to_owned());
        };
        let source_dir =
            self.open_dir(source_dir).map_err(|_| MISSING_TARGET)?.try_clone().map_err(|error| error.to_string())?;
        let stat = statat(&source_dir, source_name, AtFlags::SYMLINK_NOFOLLOW).map_err(|_| MISSING_TARGET)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(MISSING_TARGET.to_owned());
        }
        let directory = self.open_dir(parent)?;
        create_or_replace(directory, name, || linkat(&source_dir, source_name, directory, name, AtFlags::empty()))
    }

    /// Opens a directory of the tree, and creates missing ones on the way.
    fn open_dir(&mut self, path: &Path) -> Result<&OwnedFd, String> {
        if self.last_dir.as_ref().is_none_or(|(last_path, _)| last_path != path) {
            let mut directory = self.root.try_clone().map_err(|error| error.to_string())?;
            let mut current_path = PathBuf::new();
            for name in path {
                current_path.push(name);
                directory = match open_subdirectory(&directory, Path::new(name)) {
                    Ok(opened) => opened,
                    Err(TreeError(Errno::NOENT)) => {
                        mkdirat(&directory, name, Mode::RWXU).map_err(errno_text)?;
                        self.directories.push((current_path.clone(), DIRECTORY_MODE, None));
                        open_subdirectory(&directory, Path::new(name)).map_err(|error| error.to_string())?
                    }
                    Err(TreeError(Errno::NOTDIR | Errno::LOOP)) => {
                        return Err(format!("{} is not a directory in this archive", current_path.display()));
                    }
                    Err(error) => return Err(error.to_string()),
                };
            }
            self.last_dir = Some((path.to_path_buf(), directory));
        }
        let Some((_, directory)) = &self.last_dir else { unreachable!("entered above") };
        Ok(directory)
    }

    /// Sets owners, modes and times of directories, the deepest first, and returns the top directory.
    pub(super) fn finish(mut self) -> Result<OwnedFd, Fault> {
        self.last_dir = None;
        // If a directory was mentioned several times, the last one counts. The map sorts children after their parents.
        let directories: BTreeMap<_, _> =
            self.directories.drain(..).map(|(path, mode, modified)| (path, (mode, modified))).collect();
        for (path, (mode, modified)) in directories.into_iter().rev() {
            let result = self.set_dir_attributes(&path, mode, modified);
            result.map_err(|why| Fault::path("set the attributes of the unpacked directory", &path, why))?;
        }
        Ok(self.root)
    }

    fn set_dir_attributes(&mut self, path: &Path, mode: u32, modified: Option<i64>) -> Result<(), String> {
        let owner = self.owner;
        let directory = self.open_dir(path)?;
        set_owner(owner, |user, group| fchown(directory, user, group))?;
        fchmod(directory, Mode::from_raw_mode(mode)).map_err(errno_text)?;
        modified.map_or(Ok(()), |time| futimens(directory, &times(time))).map_err(errno_text)
    }
}

/// Creates an entry. An earlier member with the same name is replaced, unless it is a directory.
fn create_or_replace<T>(parent: impl AsFd, name: &Path, create: impl Fn() -> Result<T, Errno>) -> Result<T, String> {
    match create() {
        Err(Errno::EXIST) => {}
        result => return result.map_err(errno_text),
    }
    unlinkat(parent, name, AtFlags::empty())
        .map_err(|_| "the archive has a directory with the same name".to_owned())?;
    create().map_err(errno_text)
}

fn set_owner(
    (user, group): (Option<Uid>, Option<Gid>),
    change: impl Fn(Option<Uid>, Option<Gid>) -> Result<(), Errno>,
) -> Result<(), String> {
    if user.is_none() && group.is_none() {
        return Ok(());
    }
    change(user, group).map_err(|error| format!("cannot set its owner: {error}"))
}

fn times(modified: i64) -> Timestamps {
    let time = Timespec { tv_sec: modified, tv_nsec: 0 };
    Timestamps { last_access: time, last_modification: time }
}

fn errno_text(error: Errno) -> String {
    error.to_string()
}
