//! Reads and writes `.ssh/authorized_keys` in a home directory. The user owns that directory and may change it at any
//! time, so every step starts at an open directory and follows no symbolic link: mgmt runs as root and must not read or
//! write elsewhere.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use mgmt_engine::resource::ContentChange;
use mgmt_host::safety::Safeguards;
use mgmt_host::safety::change::{Change, Keep, PathChange};
use mgmt_host::system::accounts::database::AccountUser;
use mgmt_host::system::paths::resolver::{self, ResolveError};
use mgmt_host::system::selinux;
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid, fchmod, fchown, fstat, fsync, mkdirat, openat, renameat, unlinkat,
};
use rustix::io::Errno;

use mgmt_engine::resource::{Cause, Fault};

use crate::kinds::file::edited::EDIT_ATTEMPTS_MAX;
use crate::kinds::user::authorized_keys::{AuthorizedKeys, KeysEdit};

/// The directory with the keys, in the home directory.
pub(super) const DIRECTORY: &str = ".ssh";
/// The file with the keys, in that directory.
pub(super) const FILE: &str = "authorized_keys";
const NEW_FILE: &str = ".authorized_keys.mgmt-new";
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// The largest file that is read: some thousand keys.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// What is there now.
#[derive(Default)]
struct PresentKeys {
    directory: Option<OwnedFd>,
    text: Vec<u8>,
    /// Whether directory and file belong to the user alone.
    is_private: bool,
    file: Option<FileId>,
}

/// A device and an inode.
type FileId = (u64, u64);

/// The file of keys before and after a repair, for a plan. Without `user`, the account is new. Without `keys`, it is
/// removed.
pub(super) fn planned_change(user: Option<&AccountUser>, keys: Option<&AuthorizedKeys>) -> Option<ContentChange> {
    // The check reports a file that cannot be read.
    let before = if let Some(user) = user { read(user).ok()?.1.text } else { Vec::new() };
    let after = if let Some(keys) = keys { Some(keys.new_text(&before)?.0) } else { None };
    (!before.is_empty() || after.is_some()).then_some(ContentChange { before: Some(before), after, hidden: true })
}

pub(super) fn file_of(user: &AccountUser) -> PathBuf {
    user.home.join(DIRECTORY).join(FILE)
}

/// Describes how the keys differ from the wanted ones.
pub(super) fn difference(user: &AccountUser, keys: &AuthorizedKeys) -> Result<Option<String>, Fault> {
    let (_, present) = read(user)?;
    let change = keys.new_text(&present.text).map(|(_, change)| change);
    // Without wanted keys, there is no need for a file.
    let needs_file = !keys.lines.is_empty() || present.directory.is_some();
    Ok(change.or_else(|| (needs_file && !present.is_private).then(|| "wrong owner or mode".to_owned())))
}

pub(super) fn would_edit(user: &AccountUser, keys: &dyn KeysEdit) -> Result<bool, Fault> {
    Ok(keys.edit(&read(user)?.1.text).is_some())
}

/// Writes the wanted keys, and makes directory and file private to the user.
pub(super) fn write(user: &AccountUser, keys: &dyn KeysEdit, safety: &Safeguards, cause: Cause) -> Result<(), Fault> {
    // The resource of a user and the removals of its keys write the same file.
    static TURNS: [parking_lot::Mutex<()>; 16] = [const { parking_lot::Mutex::new(()) }; 16];
    let _turn = TURNS[user.uid as usize % TURNS.len()].lock();
    // This refuses the links of the user before anything is copied.
    let verified = read(user)?.1.file;
    let directory = user.home.join(DIRECTORY);
    let paths = [(directory.clone(), PathChange::Attributes), (directory.join(FILE), PathChange::Entry)];
    // Public keys are kept also for a sensitive resource, whose secret is its password.
    let mut change = safety.change(&paths, cause, Keep::ALWAYS)?;
    for _ in 0..EDIT_ATTEMPTS_MAX {
        if try_write(user, keys, &change, verified)? {
            change.done(None);
            return Ok(());
        }
    }
    Err(Fault::path("edit", &user.home.join(DIRECTORY).join(FILE), "another program keeps writing it"))
}

/// Returns false, and leaves the file alone, if another program has changed it meanwhile.
fn try_write(
    user: &AccountUser,
    keys: &dyn KeysEdit,
    change: &Change<'_>,
    verified: Option<FileId>,
) -> Result<bool, Fault> {
    let path = user.home.join(DIRECTORY);
    let fault = |error: Errno| Fault::path("write keys into", &path, error);
    let (home, present) = read_again(user, verified)?;
    let directory = match present.directory {
        Some(directory) => directory,
        None => {
            let create = || mkdirat(&home, DIRECTORY, Mode::from_raw_mode(DIRECTORY_MODE));
            selinux::creating(&path, FileType::Directory, create)?.map_err(fault)?;
            open_directory(home.as_fd(), &path)?.ok_or_else(|| fault(Errno::NOENT))?
        }
    };
    let (uid, gid) = (Some(Uid::from_raw(user.uid)), Some(Gid::from_raw(user.gid)));
    fchown(&directory, uid, gid)
        .and_then(|()| fchmod(&directory, Mode::from_raw_mode(DIRECTORY_MODE)))
        .map_err(fault)?;
    let text = keys.edit(&present.text).unwrap_or_else(|| present.text.clone());
    match unlinkat(&directory, NEW_FILE, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(error) => return Err(fault(error)),
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let create = || openat(&directory, NEW_FILE, flags, Mode::from_raw_mode(FILE_MODE));
    let mut file = File::from(selinux::creating(&path.join(FILE), FileType::RegularFile, create)?.map_err(fault)?);
    file.write_all(&text).map_err(|error| Fault::path("write keys into", &path, error))?;
    fchown(&file, uid, gid).and_then(|()| fsync(&file)).map_err(fault)?;
    if read_again(user, verified)?.1.text != present.text {
        unlinkat(&directory, NEW_FILE, AtFlags::empty()).map_err(fault)?;
        return Ok(false);
    }
    let rename = || renameat(&directory, NEW_FILE, &directory, FILE);
    change.replacing(directory.as_fd(), Path::new(FILE), &path.join(FILE), rename).map_err(fault)?;
    change.sync_blocking();
    fsync(&directory).map_err(fault)?;
    Ok(true)
}

fn read(user: &AccountUser) -> Result<(OwnedFd, PresentKeys), Fault> {
    read_again(user, None)
}

/// `verified` is a file that was safe to read. The restore point may have linked it since.
fn read_again(user: &AccountUser, verified: Option<FileId>) -> Result<(OwnedFd, PresentKeys), Fault> {
    let home = resolver::open(&user.home, OFlags::RDONLY | OFlags::DIRECTORY).map_err(|error| match error {
        ResolveError::Untrusted(link) => link.fault(&user.home),
        ResolveError::Os(error) => {
            let why = format!("{error}. Keys need a home directory: create it with `mkhomedir_helper {}`", user.name);
            Fault::path("open", &user.home, why)
        }
    })?;
    let path = user.home.join(DIRECTORY);
    let Some(directory) = open_directory(home.as_fd(), &path)? else {
        return Ok((home, PresentKeys::default()));
    };
    let stat = fstat(&directory).map_err(|error| Fault::path("read", &path, error))?;
    check_owner(&stat, user, &path)?;
    let is_private = is_private(&stat, user, DIRECTORY_MODE);
    let path = path.join(FILE);
    let fault = |error: Errno| Fault::path("read", &path, error);
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match openat(&directory, FILE, flags, Mode::empty()) {
        Ok(file) => file,
        Err(Errno::NOENT) => return Ok((home, PresentKeys { directory: Some(directory), ..PresentKeys::default() })),
        Err(Errno::LOOP) => return Err(symbolic_link(&path)),
        Err(error) => return Err(fault(error)),
    };
    let stat = fstat(&file).map_err(fault)?;
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Err(Fault::path("read", &path, "it is not a regular file"));
    }
    let id = (stat.st_dev, stat.st_ino);
    if verified != Some(id) {
        check_links(&stat, user, &path)?;
    }
    check_owner(&stat, user, &path)?;
    let mut text = Vec::new();
    let result = File::from(file).take(FILE_BYTES_MAX + 1).read_to_end(&mut text);
    result.map_err(|error| Fault::path("read", &path, error))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(Fault::path("edit", &path, format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let is_private = is_private && self::is_private(&stat, user, FILE_MODE);
    Ok((home, PresentKeys { directory: Some(directory), text, is_private, file: Some(id) }))
}

fn open_directory(home: std::os::fd::BorrowedFd<'_>, path: &Path) -> Result<Option<OwnedFd>, Fault> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat(home, DIRECTORY, flags, Mode::empty()) {
        Ok(directory) => Ok(Some(directory)),
        Err(Errno::NOENT) => Ok(None),
        Err(Errno::LOOP | Errno::NOTDIR) => Err(symbolic_link(path)),
        Err(error) => Err(Fault::path("open", path, error)),
    }
}

fn symbolic_link(path: &Path) -> Fault {
    Fault::path(
        "use",
        path,
        "it is a symbolic link or not a directory. mgmt does not follow links that a user can change",
    )
}

/// Fails if a directory or file belongs to another user: it was put there, and its contents are not for this one.
/// A user could link a file of root here, and would get a copy of it. A link to the user's own file is harmless, and must
/// not block a revocation.
fn check_links(stat: &Stat, user: &AccountUser, path: &Path) -> Result<(), Fault> {
    if stat.st_nlink == 1 || stat.st_uid == user.uid {
        return Ok(());
    }
    Err(Fault::path("read", path, format!("it has other hard links, and does not belong to {}", user.name)))
}

fn check_owner(stat: &Stat, user: &AccountUser, path: &Path) -> Result<(), Fault> {
    if stat.st_uid == user.uid || stat.st_uid == 0 {
        return Ok(());
    }
    Err(Fault::path("use", path, format!("it belongs to uid {}, not to {}", stat.st_uid, user.name)))
}

fn is_private(stat: &Stat, user: &AccountUser, mode: u32) -> bool {
    stat.st_uid == user.uid && stat.st_mode & 0o7777 == mode
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use super::*;

    fn write(user: &AccountUser, keys: &dyn KeysEdit) -> Result<(), Fault> {
        super::write(user, keys, &Safeguards::new(&mgmt_host::Machine::of_process()), Cause::First)
    }
    use crate::kinds::user::authorized_keys::parse_keys;

    const KEY: &str = "ssh-ed25519 AAAAC3alice alice@desk";

    /// A home directory of the user that runs the test.
    fn home() -> (tempfile::TempDir, AccountUser, AuthorizedKeys) {
        let directory = tempfile::tempdir().unwrap();
        let metadata = directory.path().metadata().unwrap();
        let user = AccountUser {
            name: "alice".to_owned(),
            uid: metadata.uid(),
            gid: metadata.gid(),
            comment: String::new(),
            home: directory.path().to_owned(),
            shell: "/bin/sh".into(),
            groups: Vec::new(),
        };
        (directory, user, parse_keys(&[KEY.to_owned()], false).unwrap())
    }

    #[tokio::test]
    async fn going_back_restores_the_keys_or_removes_new_ones() {
        for earlier in [None, Some("ssh-ed25519 AAAAC3bob\n")] {
            let (home, user, keys) = home();
            let (file, point) = (home.path().join(DIRECTORY).join(FILE), home.path().join("before"));
            if let Some(text) = earlier {
                fs::create_dir(home.path().join(DIRECTORY)).unwrap();
                fs::write(&file, text).unwrap();
            }
            let safety = Safeguards::in_directory(&mgmt_host::Machine::of_process(), home.path());
            safety.restore_point.open(&point).unwrap();
            super::write(&user, &keys, &safety, Cause::First).unwrap();
            let outcome = mgmt_host::safety::restore_point::restore(&point, &[]).await;
            assert!(outcome.problems.is_empty() && outcome.kept.is_empty());
            assert_eq!(fs::read_to_string(&file).ok().as_deref(), earlier);
            assert_eq!(safety.undo.unwrap().versions().unwrap().len(), earlier.iter().len());
        }
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn keys_are_written_with_private_modes() {
        let (directory, user, keys) = home();
        assert_eq!(difference(&user, &keys).unwrap().as_deref(), Some("1 to set"));
        write(&user, &keys).unwrap();
        assert_eq!(difference(&user, &keys), Ok(None));
        let (ssh, file) = (directory.path().join(".ssh"), directory.path().join(".ssh/authorized_keys"));
        assert_eq!((fs::read_to_string(&file).unwrap(), mode(&ssh), mode(&file)), (format!("{KEY}\n"), 0o700, 0o600));
        fs::set_permissions(&ssh, Permissions::from_mode(0o777)).unwrap();
        assert_eq!(difference(&user, &keys).unwrap().as_deref(), Some("wrong owner or mode"));
        write(&user, &keys).unwrap();
        assert_eq!((difference(&user, &keys), mode(&ssh)), (Ok(None), 0o700));
    }

    #[test]
    fn links_are_not_followed() {
        let (directory, user, keys) = home();
        let elsewhere = tempfile::tempdir().unwrap();
        symlink(elsewhere.path(), directory.path().join(".ssh")).unwrap();
        assert!(write(&user, &keys).unwrap_err().to_string().contains("symbolic link"));
        assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
        fs::remove_file(directory.path().join(".ssh")).unwrap();
        fs::create_dir(directory.path().join(".ssh")).unwrap();
        fs::write(elsewhere.path().join("secret"), "x").unwrap();
        let file = directory.path().join(".ssh/authorized_keys");
        symlink(elsewhere.path().join("secret"), &file).unwrap();
        assert!(write(&user, &keys).unwrap_err().to_string().contains("symbolic link"));
        fs::remove_file(&file).unwrap();
        fs::hard_link(elsewhere.path().join("secret"), &file).unwrap();
        let stranger = AccountUser { uid: user.uid + 1, ..user.clone() };
        let refusal = check_links(&rustix::fs::stat(&file).unwrap(), &stranger, &file).unwrap_err();
        assert!(refusal.to_string().contains("hard links"));
        write(&user, &keys).unwrap();
        assert!(fs::read_to_string(&file).unwrap().contains(KEY));
        assert_eq!(fs::read_to_string(elsewhere.path().join("secret")).unwrap(), "x");
    }

    #[test]
    fn a_missing_home_directory_is_a_failure() {
        let (directory, user, keys) = home();
        drop(directory);
        assert!(difference(&user, &keys).unwrap_err().to_string().contains("Keys need a home directory"));
    }
}
