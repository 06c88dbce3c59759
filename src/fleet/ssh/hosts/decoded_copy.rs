//! A private copy of an inventory without byte-order marks, which Ansible's INI parser reads as part of the first line.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use mgmt_host::system::text::TextEncoding;
use mgmt_site::document;

/// Ansible looks for these beside the inventory.
const VARIABLE_DIRECTORIES: [&str; 2] = ["group_vars", "host_vars"];

pub(super) struct DecodedCopy {
    pub(super) path: PathBuf,
    _directory: tempfile::TempDir,
}

impl DecodedCopy {
    /// `None` if Ansible can read the file or directory as it is.
    pub(super) fn of(inventory: &Path) -> io::Result<Option<Self>> {
        let source = std::path::absolute(inventory)?;
        if !has_mark(&source) {
            return Ok(None);
        }
        // An inventory may contain passwords.
        let directory = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir()?;
        let path = directory.path().join(source.file_name().unwrap_or("inventory".as_ref()));
        mirror(&source, &path)?;
        for name in VARIABLE_DIRECTORIES {
            symlink(source.with_file_name(name), path.with_file_name(name))?;
        }
        Ok(Some(Self { path, _directory: directory }))
    }
}

/// Ansible accepts the mark in YAML, and reports unreadable files itself.
fn has_mark(path: &Path) -> bool {
    let is_yaml = path.extension().is_some_and(|ending| ending == "yaml" || ending == "yml");
    if is_yaml || VARIABLE_DIRECTORIES.iter().any(|name| path.ends_with(name)) {
        return false;
    } else if let Ok(entries) = fs::read_dir(path) {
        // Links to directories could form a cycle.
        return entries.flatten().map(|it| it.path()).any(|it| !is_directory_link(&it) && has_mark(&it));
    }
    let mut start = [0; 3];
    path.is_file()
        && fs::File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && TextEncoding::of(&start) != TextEncoding::Unmarked
}

fn is_directory_link(path: &Path) -> bool {
    path.is_symlink() && path.is_dir()
}

/// Decodes the files that have a mark, and links to everything else.
fn mirror(source: &Path, target: &Path) -> io::Result<()> {
    if source.is_file() {
        return document::read_text(source).map_or_else(|_| symlink(source, target), |text| fs::write(target, text));
    }
    fs::create_dir(target)?;
    fs::read_dir(source)?.try_for_each(|entry| {
        let name = entry?.file_name();
        let (source, target) = (source.join(&name), target.join(&name));
        if !is_directory_link(&source) && has_mark(&source) {
            mirror(&source, &target)
        } else {
            symlink(source, target)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_removed_and_variables_stay_beside_the_inventory() {
        let directory = tempfile::tempdir().unwrap();
        let (root, file) = (directory.path(), directory.path().join("hosts.ini"));
        fs::create_dir(root.join("group_vars")).unwrap();
        fs::write(root.join("group_vars/web"), "ansible_user: ops").unwrap();
        symlink(".", root.join("cycle")).unwrap();
        fs::write(&file, "[web]\na\n").unwrap();
        assert!(DecodedCopy::of(&file).unwrap().is_none() && DecodedCopy::of(root).unwrap().is_none());
        let marked = "\u{feff}[web]\na\n";
        for bytes in [marked.as_bytes().to_vec(), marked.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            fs::write(&file, &bytes).unwrap();
            let [of_file, of_root] = [file.as_path(), root].map(|path| DecodedCopy::of(path).unwrap().unwrap());
            for copy in [of_file.path.clone(), of_root.path.join("hosts.ini")] {
                assert_eq!(fs::read_to_string(&copy).unwrap(), "[web]\na\n");
                assert!(copy.with_file_name("group_vars").join("web").exists());
            }
            assert_eq!(fs::read(&file).unwrap(), bytes);
        }
    }
}
