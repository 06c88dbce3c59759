//! Follows a path one component at a time, and applies the owner rule to each symbolic link.

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, PROC_SUPER_MAGIC, StatxFlags, fstat, fstatfs, openat, readlinkat, statx,
};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::error::{ResolveError, UntrustedLink};

/// The most symbolic links that one path may lead through, as in the kernel.
const LINKS_MAX: u32 = 40;

/// Whether the links of this user are followed wherever they lead.
pub fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw()
}

/// What happens if the path ends at an idle automount point. Those on the way are always mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Automount {
    Trigger,
    Leave,
}

/// An entry that a walk has reached.
#[derive(Debug)]
pub(super) struct Reached {
    /// Opened with `O_PATH`, so that a device or pipe notices nothing.
    handle: OwnedFd,
    /// Its path without links.
    path: PathBuf,
    /// How to open it again, unless it is known to be a directory.
    lookup: Option<Lookup>,
}

#[derive(Debug)]
struct Lookup {
    directory: OwnedFd,
    name: OsString,
    /// `NOFOLLOW`, except for a link in `/proc`.
    flags: OFlags,
}

/// Why a walk ended early.
enum Stop {
    /// The next component cannot be opened.
    At {
        last: Reached,
        error: Errno,
    },
    Failed(ResolveError),
}

impl From<Errno> for Stop {
    fn from(error: Errno) -> Self {
        Self::Failed(error.into())
    }
}

pub(super) fn resolve(path: &Path, automount: Automount) -> Result<Reached, ResolveError> {
    let start = match path.is_absolute() {
        true => Reached::root()?,
        false => Reached::directory(".", std::env::current_dir().unwrap_or_default())?,
    };
    Walk::new().follow_path(start, path, automount).map_err(|stop| match stop {
        Stop::At { error, .. } => error.into(),
        Stop::Failed(error) => error,
    })
}

pub(super) fn followable_text(directory: &Path, name: &OsStr) -> Option<PathBuf> {
    let directory = resolve(directory, Automount::Trigger).ok()?;
    let link = open_handle(&directory.handle, name, OFlags::NOFOLLOW).ok()?;
    let (text, (_, owner)) = (link_text(&link).ok()?, type_and_owner(&link).ok()?);
    // The target of a trusted link is not looked at, because it may be on a dead file server.
    let is_refused = !is_trusted(owner)
        && matches!(Walk::new().follow_link(directory, name, &link, owner, Automount::Leave), Err(Stop::Failed(_)));
    (!is_refused).then_some(text)
}

fn link_text(link: &OwnedFd) -> Result<PathBuf, Errno> {
    Ok(OsString::from_vec(readlinkat(link, c"", Vec::new())?.into_bytes()).into())
}

fn open_handle(directory: impl AsFd, name: &OsStr, flags: OFlags) -> Result<OwnedFd, Errno> {
    openat(directory, name, OFlags::PATH | OFlags::CLOEXEC | flags, Mode::empty())
}

/// The type and owner of an open entry. A dead file server is not asked for them.
fn type_and_owner(handle: &OwnedFd) -> Result<(FileType, u32), Errno> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    match statx(handle, c"", flags, StatxFlags::TYPE | StatxFlags::UID) {
        Err(Errno::NOSYS) => fstat(handle).map(|stat| (FileType::from_raw_mode(stat.st_mode), stat.st_uid)),
        result => result.map(|stat| (FileType::from_raw_mode(stat.stx_mode.into()), stat.stx_uid)),
    }
}

impl Reached {
    fn root() -> Result<Self, Errno> {
        Self::directory("/", "/".into())
    }

    fn directory(name: &str, path: PathBuf) -> Result<Self, Errno> {
        Ok(Self { handle: open_handle(CWD, name.as_ref(), OFlags::DIRECTORY)?, path, lookup: None })
    }

    pub(super) fn into_path(self) -> PathBuf {
        self.path
    }

    /// Opens this very entry with other flags. `None` if another entry has taken its name since the walk.
    pub(super) fn open(self, flags: OFlags) -> Result<Option<OwnedFd>, Errno> {
        let lookup = match &self.lookup {
            None if flags.contains(OFlags::PATH) => return Ok(Some(self.handle)),
            None => return openat(&self.handle, c".", flags, Mode::empty()).map(Some),
            Some(_) if flags.contains(OFlags::PATH) && !flags.contains(OFlags::DIRECTORY) => {
                return Ok(Some(self.handle));
            }
            Some(lookup) => lookup,
        };
        let opened = match openat(&lookup.directory, &lookup.name, flags | lookup.flags, Mode::empty()) {
            Err(Errno::LOOP | Errno::NOENT) => return Ok(None),
            result => result?,
        };
        let identity = |fd: &OwnedFd| fstat(fd).map(|stat| (stat.st_dev, stat.st_ino));
        Ok((identity(&opened)? == identity(&self.handle)?).then_some(opened))
    }
}

struct Walk {
    links_left: u32,
    /// Whether the present component comes from the text of another user's link.
    is_in_untrusted_link: bool,
}

impl Walk {
    const fn new() -> Self {
        Self { links_left: LINKS_MAX, is_in_untrusted_link: false }
    }

    fn follow_path(&mut self, mut here: Reached, path: &Path, automount: Automount) -> Result<Reached, Stop> {
        let mut components = path.components().peekable();
        while let Some(component) = components.next() {
            let automount = if components.peek().is_some() { Automount::Trigger } else { automount };
            here = match component {
                Component::RootDir if here.path == Path::new("/") => here,
                Component::RootDir => Reached::root()?,
                Component::ParentDir => match open_handle(&here.handle, component.as_os_str(), OFlags::DIRECTORY) {
                    Ok(handle) => {
                        Reached { handle, path: here.path.parent().unwrap_or(&here.path).into(), lookup: None }
                    }
                    Err(error) => return Err(Stop::At { last: here, error }),
                },
                Component::Normal(name) => self.enter(here, name, automount)?,
                Component::CurDir | Component::Prefix(_) => here,
            };
        }
        Ok(here)
    }

    fn enter(&mut self, here: Reached, name: &OsStr, automount: Automount) -> Result<Reached, Stop> {
        let path = here.path.join(name);
        // Only a lookup that asks for a directory triggers an automount.
        if automount == Automount::Trigger {
            match open_handle(&here.handle, name, OFlags::NOFOLLOW | OFlags::DIRECTORY) {
                Ok(handle) => return Ok(Reached { handle, path, lookup: None }),
                Err(Errno::NOTDIR) => {}
                Err(error) => return Err(Stop::At { last: here, error }),
            }
        }
        let handle = match open_handle(&here.handle, name, OFlags::NOFOLLOW) {
            Ok(handle) => handle,
            Err(error) => return Err(Stop::At { last: here, error }),
        };
        match type_and_owner(&handle)? {
            (FileType::Symlink, owner) => self.follow_link(here, name, &handle, owner, automount),
            _ => {
                let lookup = Lookup { directory: here.handle, name: name.to_owned(), flags: OFlags::NOFOLLOW };
                Ok(Reached { handle, path, lookup: Some(lookup) })
            }
        }
    }

    fn follow_link(
        &mut self,
        directory: Reached,
        name: &OsStr,
        link: &OwnedFd,
        owner: u32,
        automount: Automount,
    ) -> Result<Reached, Stop> {
        self.links_left = self.links_left.checked_sub(1).ok_or(Errno::LOOP)?;
        let link_path = directory.path.join(name);
        let text = link_text(link)?;
        let was_in_untrusted_link = self.is_in_untrusted_link;
        // Such a link can lead into the mount namespace of a user, who may have put anything below a directory there.
        let is_in_proc = fstatfs(link)?.f_type == PROC_SUPER_MAGIC;
        self.is_in_untrusted_link |= !is_trusted(owner);
        let result = match is_in_proc && !was_in_untrusted_link {
            true => follow_in_kernel(directory, name, &text),
            false => self.follow_path(directory, &text, automount),
        };
        self.is_in_untrusted_link = was_in_untrusted_link;
        let (end, target_exists) = match &result {
            _ if is_trusted(owner) => return result,
            Ok(target) => (target, true),
            Err(Stop::At { last, .. }) => (last, false),
            Err(Stop::Failed(_)) => return result,
        };
        let (end_type, target_owner) = type_and_owner(&end.handle)?;
        if target_owner == owner {
            return result;
        }
        Err(Stop::Failed(ResolveError::Untrusted(Box::new(UntrustedLink {
            link: link_path,
            owner,
            target: end.path.clone(),
            target_owner,
            target_type: target_exists.then_some(end_type),
        }))))
    }
}

/// Follows a link in `/proc`, such as `/proc/1/root` or `/proc/self/fd/0`. Its text only describes the target.
fn follow_in_kernel(directory: Reached, name: &OsStr, text: &Path) -> Result<Reached, Stop> {
    let handle = open_handle(&directory.handle, name, OFlags::empty())?;
    let path = if text.is_absolute() { directory.path.join(name) } else { directory.path.join(text) };
    let lookup = Lookup { directory: directory.handle, name: name.to_owned(), flags: OFlags::empty() };
    Ok(Reached { handle, path, lookup: Some(lookup) })
}
