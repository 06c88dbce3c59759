//! Gives new files the SELinux label that the policy has for their path. Without SELinux, all of this does nothing.
//!
//! By itself, the kernel labels a file after its directory, and knows no final path of a file with a temporary name.
//! The program is static and cannot load libselinux, so this module reads the policy's `file_contexts` itself.

mod file_contexts;

use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use mgmt_engine::resource::{Fault, PathProblem};
use parking_lot::Mutex;
use rustix::fs::{FileType, XattrFlags, getxattr, lsetxattr};
use rustix::io::Errno;

use crate::system::files::{if_present, paths_in};
use crate::system::paths::RealPaths;
use file_contexts::FileContexts;

/// The label that the next files of this thread get.
const CREATION_LABEL: &str = "/proc/thread-self/attr/fscreate";
/// Answers a label with its canonical form, and changes nothing.
const LABEL_CHECKER: &str = "/sys/fs/selinux/context";
const LABEL_ATTRIBUTE: &str = "security.selinux";
/// The most that the kernel accepts in [`CREATION_LABEL`].
const LABEL_BYTES_MAX: usize = 4096;
/// The endings of the policy's files: rules from the weakest to the strongest, and then equivalent directories.
const POLICY_FILES: [&str; 5] = ["", ".homedirs", ".local", ".subs", ".subs_dist"];

/// The path of `file_contexts`; `None` if SELinux is off.
static POLICY: LazyLock<Option<String>> = LazyLock::new(|| {
    Path::new("/sys/fs/selinux/enforce").exists().then_some(())?;
    let config = std::fs::read_to_string("/etc/selinux/config").ok()?;
    let name = config.lines().rev().find_map(|line| line.trim().strip_prefix("SELINUXTYPE="))?;
    Some(format!("/etc/selinux/{}/contexts/files/file_contexts", name.trim().trim_matches('"')))
});

/// The inode and change time of each file of the policy.
type PolicyVersion = [Option<(u64, i64, i64)>; 5];

/// The rules, read again after `semanage` or `useradd` has changed them.
fn rules(policy: &str) -> io::Result<Arc<FileContexts>> {
    static CACHE: Mutex<Option<(PolicyVersion, Arc<FileContexts>)>> = Mutex::new(None);
    let paths = POLICY_FILES.map(|ending| PathBuf::from(format!("{policy}{ending}")));
    let version =
        paths.each_ref().map(|path| path.metadata().ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec())));
    let mut cache = CACHE.lock();
    if let Some((_, rules)) = cache.as_ref().filter(|(known, _)| *known == version) {
        return Ok(Arc::clone(rules));
    }
    let read =
        |path: &PathBuf| Ok(String::from_utf8_lossy(&if_present(std::fs::read(path))?.unwrap_or_default()).into());
    let texts = paths.iter().map(read).collect::<io::Result<Vec<String>>>()?;
    let rules = Arc::new(FileContexts::parse(&texts[..3], &texts[3..]));
    *cache = Some((version, Arc::clone(&rules)));
    Ok(rules)
}

fn label_fault(path: &Path, error: impl PathProblem) -> Fault {
    Fault::path("set the SELinux label of", path, error)
}

/// The label that the policy has for a path; `None` if it has none, or SELinux is off.
pub fn policy_label(path: &Path, file_type: FileType) -> Result<Option<String>, Fault> {
    let Some(policy) = POLICY.as_ref() else { return Ok(None) };
    let rules = rules(policy).map_err(|error| label_fault(path, error))?;
    Ok(rules.label(&RealPaths::default().of_entry(path), file_type).map(str::to_owned))
}

/// A label for `path` as the kernel spells it, which resolves aliases of types and sorts categories.
pub fn canonical_label(label: String, path: &Path) -> Result<String, Fault> {
    if POLICY.is_none() {
        return Ok(label);
    }
    let mut answer = String::new();
    let file = std::fs::OpenOptions::new().read(true).write(true).open(LABEL_CHECKER);
    match file.and_then(|mut file| {
        file.write_all(format!("{label}\0").as_bytes()).and_then(|()| file.read_to_string(&mut answer))
    }) {
        Ok(_) => Ok(answer.trim_end_matches('\0').to_owned()),
        // A package may bring the type.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            Err(Fault::missing(label_fault(path, format!("the policy does not have {label}")).to_string()))
        }
        Err(error) => Err(label_fault(path, error)),
    }
}

/// Calls `create`, which makes one entry that is or will be at `path`, and lets that entry begin with its label.
///
/// # Errors
/// The policy cannot be read, or forbids this process to choose labels.
pub fn creating<T>(path: &Path, file_type: FileType, create: impl FnOnce() -> T) -> Result<T, Fault> {
    // Only root can give every label. The files of another user keep that of their directory.
    let Some(policy) = POLICY.as_ref().filter(|_| rustix::process::geteuid().is_root()) else { return Ok(create()) };
    let rules = rules(policy).map_err(|error| label_fault(path, error))?;
    let Some(label) = rules.label(&RealPaths::default().of_entry(path), file_type) else { return Ok(create()) };
    creating_with(label, path, create)
}

/// Calls `create`, which copies the program `original` to `path`, and lets the copy begin with the label of the
/// original. systemd may not start a program that has the label of a state file.
///
/// # Errors
/// The label cannot be read, or the policy forbids this process to choose labels.
pub fn copying_program<T>(original: &Path, path: &Path, create: impl FnOnce() -> T) -> Result<T, Fault> {
    if POLICY.is_none() {
        return Ok(create());
    }
    let mut label = [0; LABEL_BYTES_MAX];
    let length = getxattr(original, LABEL_ATTRIBUTE, &mut label[..]).map_err(|error| label_fault(path, error))?;
    creating_with(String::from_utf8_lossy(&label[..length]).trim_end_matches('\0'), path, create)
}

fn creating_with<T>(label: &str, path: &Path, create: impl FnOnce() -> T) -> Result<T, Fault> {
    let set = |label: &str| std::fs::OpenOptions::new().write(true).open(CREATION_LABEL)?.write_all(label.as_bytes());
    set(label).map_err(|error| label_fault(path, format!("{label}: {error}")))?;
    let result = create();
    // A single line end means no label.
    set("\n").map_err(|error| label_fault(path, error))?;
    Ok(result)
}

/// Labels a tree that is about to be renamed to `final_path`. No other user may be able to change it.
///
/// # Errors
/// The policy or the tree cannot be read, or a label is refused.
pub fn label_tree(tree: &Path, final_path: &Path) -> Result<(), Fault> {
    let Some(policy) = POLICY.as_ref().filter(|_| rustix::process::geteuid().is_root()) else { return Ok(()) };
    let rules = rules(policy).map_err(|error| label_fault(final_path, error))?;
    let mut unvisited = vec![(tree.to_owned(), RealPaths::default().of_entry(final_path))];
    while let Some((entry, path)) = unvisited.pop() {
        let fault = |error: io::Error| label_fault(&path, error);
        let file_type = FileType::from_raw_mode(entry.symlink_metadata().map_err(fault)?.mode());
        if let Some(label) = rules.label(&path, file_type) {
            match lsetxattr(&entry, LABEL_ATTRIBUTE, format!("{label}\0").as_bytes(), XattrFlags::empty()) {
                // A file system such as NFS has one label for all its files.
                Ok(()) | Err(Errno::NOTSUP) => {}
                Err(error) => return Err(fault(error.into())),
            }
        }
        if file_type == FileType::Directory {
            let members = paths_in(&entry).map_err(fault)?;
            unvisited.extend(
                members.into_iter().filter_map(|member| Some((member.clone(), path.join(member.file_name()?)))),
            );
        }
    }
    Ok(())
}
