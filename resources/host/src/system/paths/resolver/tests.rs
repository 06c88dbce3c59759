//! Tests of the resolver on a real file system. Only root can create the links of another user.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FileType, RenameFlags, fstat, renameat_with};

use super::*;
use crate::system::paths::RealPaths;

const APP: u32 = 54_321;
const OTHER: u32 = 54_322;

/// `secret/file` belongs to the test's user. `app` and `app/releases/42/file` belong to [`APP`] after [`Tree::with_app`].
struct Tree {
    top: PathBuf,
    _scratch: tempfile::TempDir,
}

impl Tree {
    fn new() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let top = scratch.path().canonicalize().unwrap();
        for directory in ["secret", "app/releases/42"] {
            fs::create_dir_all(top.join(directory)).unwrap();
            fs::write(top.join(directory).join("file"), directory).unwrap();
        }
        Self { top, _scratch: scratch }
    }

    fn with_app() -> Self {
        let tree = Self::new();
        for name in ["app", "app/releases", "app/releases/42", "app/releases/42/file"] {
            lchown(tree.path(name), Some(APP), None).unwrap();
        }
        tree
    }

    fn path(&self, name: &str) -> PathBuf {
        self.top.join(name)
    }

    fn link(&self, name: &str, target: impl AsRef<Path>, owner: Option<u32>) {
        symlink(target, self.path(name)).unwrap();
        lchown(self.path(name), owner, None).unwrap();
    }

    fn read(&self, name: &str) -> io::Result<String> {
        let mut text = String::new();
        open_file(&self.path(name))?.read_to_string(&mut text).map(|_| text)
    }

    /// The link that keeps `name` from being opened or checked.
    fn refused(&self, name: &str) -> UntrustedLink {
        let link = check(&self.path(name)).unwrap_err();
        assert_eq!(UntrustedLink::behind(&self.read(name).unwrap_err()), Some(&*link));
        *link
    }
}

#[test]
fn trusted_links_lead_where_the_kernel_would_go() {
    let tree = Tree::new();
    tree.link("app/current", "releases/42", None);
    tree.link("absolute", tree.path("app/current"), None);
    tree.link("app/releases/42/up", "../../../secret/./", None);
    tree.link("to-file", "absolute/file", None);
    tree.link("dangling", "nothing", None);
    tree.link("loop", "loop", None);
    let names = ["app/current", "absolute", "up", "..", "file", "to-file", "dangling", "loop", "nothing", "secret"];
    for number in 0..names.len().pow(3) {
        let parts = (0..3).map(|place| names[number / names.len().pow(place) % names.len()]);
        let mut path = tree.top.clone();
        for part in parts {
            path.push(part);
            let found = metadata(&path).map(|file| file.ino()).map_err(|error| error.raw_os_error());
            assert_eq!(found, path.metadata().map(|file| file.ino()).map_err(|error| error.raw_os_error()), "{path:?}");
            assert_eq!(real_path(&path).ok(), path.canonicalize().ok(), "{path:?}");
            assert_eq!(open_directory(&path).is_ok(), path.is_dir(), "{path:?}");
        }
    }
    assert_eq!(tree.read("to-file").unwrap(), "app/releases/42");
}

#[test]
fn a_link_in_proc_leads_to_the_open_file_and_not_to_its_name() {
    use std::os::fd::AsRawFd as _;
    let tree = Tree::new();
    let file = File::open(tree.path("secret/file")).unwrap();
    fs::remove_file(tree.path("secret/file")).unwrap();
    tree.link("descriptor", format!("/proc/self/fd/{}", file.as_raw_fd()), None);
    assert_eq!(tree.read("descriptor").unwrap(), "secret");
}

#[test]
fn an_entry_is_not_followed_and_stays_in_its_directory() {
    let tree = Tree::new();
    tree.link("app/link", "releases", None);
    let link = ResolvedEntry::of(&tree.path("app/link")).unwrap();
    assert!(
        link.metadata().unwrap().is_symlink() && link.member_names().is_err() && link.member("42".as_ref()).is_err()
    );
    let release = ResolvedEntry::of(&tree.path("app/link/42")).unwrap();
    fs::rename(tree.path("app"), tree.path("moved")).unwrap();
    assert_eq!(release.member_names().unwrap(), [Path::new("file")]);
    assert!(release.member("file".as_ref()).unwrap().pinned_path().is_file());
}

#[test]
fn the_message_has_the_link_its_owner_and_a_command_that_is_safe_to_paste() {
    let link = UntrustedLink {
        link: "/srv/a;b\n".into(),
        owner: APP,
        target: "/etc".into(),
        target_owner: 0,
        target_type: Some(FileType::Directory),
    };
    assert_eq!(
        link.to_string(),
        "'/srv/a;b?' is a symbolic link owned by UID 54321, and leads to /etc, which is owned by root. mgmt does not \
         follow such a link: remove it or, if you want it followed, run `chown -h root '/srv/a;b?'` (or set `owner: root` \
         if the site declares it). Then apply again, or run `mgmt recheck`"
    );
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_users_link_is_followed_only_to_that_users_files() {
    let tree = Tree::with_app();
    tree.link("app/current", "releases/42", Some(APP));
    tree.link("app/by-root", "../secret", None);
    assert_eq!(tree.read("app/current/file").unwrap(), "app/releases/42");
    assert_eq!(tree.read("app/by-root/file").unwrap(), "secret");

    tree.link("app/directory", "../secret", Some(APP));
    tree.link("app/file", tree.path("secret/file"), Some(APP));
    tree.link("app/through-root", "by-root", Some(APP));
    tree.link("root-through-app", "app/directory", None);
    tree.link("app/out-and-back", "directory/../app/releases", Some(APP));
    tree.link("app/by-other", "releases", Some(OTHER));
    let mut managed = RealPaths::default().for_managed_paths();
    assert_eq!(managed.of_entry(&tree.path("app/current/file")), tree.path("app/releases/42/file"));
    assert_eq!(managed.of_entry(&tree.path("root-through-app/file")), tree.path("app/directory/file"));
    for (path, link, owner, target) in [
        ("app/directory", "app/directory", APP, "secret"),
        ("app/directory/file", "app/directory", APP, "secret"),
        ("app/directory/missing/below", "app/directory", APP, "secret"),
        ("app/file", "app/file", APP, "secret/file"),
        ("app/through-root/file", "app/through-root", APP, "secret"),
        ("root-through-app/file", "app/directory", APP, "secret"),
        ("app/out-and-back/42/file", "app/directory", APP, "secret"),
        ("app/by-other/42/file", "app/by-other", OTHER, "app/releases"),
    ] {
        let refused = tree.refused(path);
        assert_eq!(
            (refused.link, refused.owner, refused.target),
            (tree.path(link), owner, tree.path(target)),
            "{path}"
        );
    }
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_missing_target_belongs_to_the_owner_of_its_directory() {
    let tree = Tree::with_app();
    tree.link("app/next", "releases/43", Some(APP));
    assert_eq!(check(&tree.path("app/next/file")), Ok(()));
    assert_eq!(tree.read("app/next/file").unwrap_err().kind(), io::ErrorKind::NotFound);
    tree.link("app/trap", "../secret/nologin", Some(APP));
    let refused = tree.refused("app/trap");
    assert_eq!((refused.target, refused.target_type), (tree.path("secret"), None));
}

#[test]
#[ignore = "needs root: .ci/run"]
fn a_link_that_is_swapped_in_never_leads_to_roots_files() {
    let tree = Tree::with_app();
    tree.link("app/current", "releases/42", Some(APP));
    tree.link("app/releases/trap", "../../secret", Some(APP));
    tree.link("app/releases/42/trap", tree.path("secret/file"), Some(APP));
    tree.link("app/config", "releases/42/file", Some(APP));
    let (release, is_done) = (File::open(tree.path("app/releases/42")).unwrap(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let [one, other] = ["app/releases/42", "app/releases/trap"].map(|name| tree.path(name));
                renameat_with(&release, "file", &release, "trap", RenameFlags::EXCHANGE).unwrap();
                renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).unwrap();
            }
        });
        let (mut opened, mut refused, mut escaped) = (0, 0, 0);
        while opened < 1000 || refused < 1000 {
            for name in ["app/current/file", "app/releases/42/file", "app/config"] {
                match open(&tree.path(name), OFlags::RDONLY) {
                    Ok(file) if fstat(&file).unwrap().st_uid == APP => opened += 1,
                    Ok(_) => escaped += 1,
                    Err(_) => refused += 1,
                }
            }
        }
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(escaped, 0);
    });
}
