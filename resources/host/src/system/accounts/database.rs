//! One account file, parsed and cached until the file changes. Must not know about `getent`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use mgmt_engine::resource::Fault;
use parking_lot::Mutex;

/// A user, with the groups it is a member of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountUser {
    /// Login name.
    pub name: String,
    /// User number.
    pub uid: u32,
    /// Number of the primary group.
    pub gid: u32,
    /// The GECOS field, usually the full name.
    pub comment: String,
    /// Home directory.
    pub home: PathBuf,
    /// Login shell.
    pub shell: PathBuf,
    /// Numbers of all groups, the primary one first, the others ascending.
    pub groups: Vec<u32>,
}

/// The largest account file that is read. It has about a million accounts.
pub(super) const FILE_BYTES_MAX: u64 = 64 << 20;

/// Device, inode, size and modification time of a file. `None`: the file does not exist.
pub(super) type FileVersion = Option<(u64, u64, u64, i64, i64)>;

/// An account file with its parsed contents.
#[derive(Debug)]
pub(super) struct AccountFile<T> {
    path: PathBuf,
    cache: Mutex<Option<(FileVersion, Arc<T>)>>,
}

/// Contents that are parsed line by line. Unusable lines are skipped, as in every libc.
pub(super) trait ParseLines: Default {
    fn add_line(&mut self, line: &str);
}

impl<T: ParseLines> AccountFile<T> {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, cache: Mutex::new(None) }
    }

    /// A value that changes when the file is written or replaced.
    pub(super) fn version(&self) -> Result<FileVersion, Fault> {
        match fs::metadata(&self.path) {
            Ok(metadata) => {
                Ok(Some((metadata.dev(), metadata.ino(), metadata.size(), metadata.mtime(), metadata.mtime_nsec())))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Fault::path("read", &self.path, error)),
        }
    }

    /// The current contents; empty if the file does not exist.
    pub(super) fn read(&self) -> Result<Arc<T>, Fault> {
        let mut cache = self.cache.lock();
        let fault = |error| Fault::path("read", &self.path, error);
        let version = self.version()?;
        if let Some((parsed_version, parsed)) = &*cache
            && *parsed_version == version
        {
            return Ok(Arc::clone(parsed));
        }
        let mut text = Vec::new();
        if version.is_some() {
            let file = fs::File::open(&self.path).map_err(fault)?;
            file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text).map_err(fault)?;
        }
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(Fault::path("read", &self.path, format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
        }
        let mut parsed = T::default();
        // As every libc does, this keeps a carriage return: it is a part of the shell or of the last member.
        String::from_utf8_lossy(&text).split('\n').for_each(|line| parsed.add_line(line.trim_start()));
        // Keyed by the version seen before reading: a write in between makes the next caller read again.
        let parsed = Arc::new(parsed);
        *cache = Some((version, Arc::clone(&parsed)));
        Ok(parsed)
    }
}

/// `/etc/passwd`.
#[derive(Debug, Default)]
pub(super) struct PasswdFile {
    pub(super) by_name: BTreeMap<String, AccountUser>,
    pub(super) name_of: BTreeMap<u32, String>,
}

impl ParseLines for PasswdFile {
    fn add_line(&mut self, line: &str) {
        if let Some(user) = parse_user(line) {
            // The first of two entries counts, as in every libc.
            self.name_of.entry(user.uid).or_insert_with(|| user.name.clone());
            self.by_name.entry(user.name.clone()).or_insert(user);
        }
    }
}

/// One group of `/etc/group`.
#[derive(Debug)]
pub(super) struct GroupEntry {
    pub(super) name: String,
    pub(super) gid: u32,
    pub(super) members: Vec<String>,
}

/// `/etc/group`.
#[derive(Debug, Default)]
pub(super) struct GroupFile {
    pub(super) by_name: BTreeMap<String, GroupEntry>,
    /// Further lines with a name of `by_name`. A login gets their numbers too.
    pub(super) repeated: Vec<GroupEntry>,
    pub(super) name_of: BTreeMap<u32, String>,
}

impl ParseLines for GroupFile {
    fn add_line(&mut self, line: &str) {
        if let Some(group) = parse_group(line) {
            self.name_of.entry(group.gid).or_insert_with(|| group.name.clone());
            match self.by_name.entry(group.name.clone()) {
                Entry::Vacant(place) => _ = place.insert(group),
                Entry::Occupied(_) => self.repeated.push(group),
            }
        }
    }
}

/// The users that the account files list for a group.
#[derive(Debug, Default, Clone)]
pub struct GroupUsers {
    /// Also those that only `/etc/gshadow` has, whom `newgrp` admits.
    pub members: BTreeSet<String>,
    /// They can add any member with `gpasswd`.
    pub administrators: BTreeSet<String>,
}

/// `/etc/gshadow`, without the passwords.
#[derive(Debug, Default)]
pub(super) struct GroupShadowFile {
    pub(super) by_name: BTreeMap<String, GroupUsers>,
}

impl ParseLines for GroupShadowFile {
    fn add_line(&mut self, line: &str) {
        let names = |list: &str| list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        if let [name, _, administrators, members] = line.split(':').collect::<Vec<_>>()[..] {
            let users = GroupUsers { members: names(members), administrators: names(administrators) };
            self.by_name.entry(name.to_owned()).or_insert(users);
        }
    }
}

/// `name:password:uid:gid:gecos:home:shell`, without the groups.
pub(super) fn parse_user(line: &str) -> Option<AccountUser> {
    let mut parts = line.split(':');
    let name = parts.next().filter(|name| !name.is_empty() && !name.starts_with(['#', '+', '-']))?;
    let uid = parts.nth(1)?.parse().ok()?;
    let gid = parts.next()?.parse().ok()?;
    let comment = parts.next()?.to_owned();
    let home = parts.next()?;
    let shell = parts.next().filter(|shell| !shell.is_empty()).unwrap_or("/bin/sh");
    Some(AccountUser {
        name: name.to_owned(),
        uid,
        gid,
        comment,
        home: home.into(),
        shell: shell.into(),
        groups: Vec::new(),
    })
}

/// `name:password:gid:member,member`.
pub(super) fn parse_group(line: &str) -> Option<GroupEntry> {
    let mut parts = line.split(':');
    let name = parts.next().filter(|name| !name.is_empty() && !name.starts_with(['#', '+', '-']))?;
    let gid = parts.nth(1)?.parse().ok()?;
    let members = parts.next().unwrap_or_default().split(',').filter(|member| !member.is_empty());
    Some(GroupEntry { name: name.to_owned(), gid, members: members.map(str::to_owned).collect() })
}
