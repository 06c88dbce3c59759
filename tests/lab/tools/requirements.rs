//! What the tests need from the machine. A test fails without it, and names what to install.

use std::io::Write as _;
use std::path::Path;
use std::sync::Once;

/// A requirement that not every machine meets. All tests need root.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Requirement {
    /// A program in `PATH`, and the package of Debian that has it.
    Program(&'static str, &'static str),
    /// Free loop devices.
    Loop,
    /// strace, with the permission to trace and kill.
    Strace,
    /// User namespaces with separate limits.
    UserNamespaces,
}

const XFS_IO: Requirement = Requirement::Program("xfs_io", "xfsprogs");
/// The needs of tests that mount an ext4 image.
pub(crate) const EXT4_NEEDS: &[Requirement] =
    &[Requirement::Loop, Requirement::Program("mkfs.ext4", "e2fsprogs"), XFS_IO];
/// The needs of tests that mount an XFS image.
pub(crate) const XFS_NEEDS: &[Requirement] = &[Requirement::Loop, XFS_IO];
pub(crate) const ETCDCTL_NEEDS: &[Requirement] = &[Requirement::Program("etcdctl", "etcd-client")];

/// All agents of all tests share the limit of one user, whose default is 128.
const INOTIFY_INSTANCES_MIN: u32 = 4096;

impl Requirement {
    /// Describes what this machine lacks. `None` means that the requirement is met.
    fn missing(self) -> Option<String> {
        match self {
            Self::Program(name, package) => (!in_path(name)).then(|| format!("{name} (apt-get install {package})")),
            Self::Loop => (!Path::new("/dev/loop-control").exists()).then(|| "loop devices (modprobe loop)".into()),
            Self::Strace => (!runs("strace", &["-f", "-o", "/dev/null", "true"]))
                .then(|| "strace that may trace (apt-get install strace)".into()),
            Self::UserNamespaces => {
                let set = "echo 50 > /proc/sys/user/max_inotify_watches";
                (!runs("unshare", &["-U", "-r", "sh", "-c", set])).then(|| "user namespaces with own limits".into())
            }
        }
    }
}

fn in_path(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(name).is_file())
}

fn runs(program: &str, arguments: &[&str]) -> bool {
    std::process::Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
}

/// Fails the test unless the machine has all of this.
#[track_caller]
pub(crate) fn require(needs: &[&[Requirement]]) {
    static LIMIT_RAISED: Once = Once::new();
    assert!(rustix::process::geteuid().is_root(), "the lab needs root");
    mgmt_testkit::process::use_real_machine();
    let missing: Vec<_> = needs.iter().copied().flatten().filter_map(|need| need.missing()).collect();
    assert!(missing.is_empty(), "this test needs {}", missing.join(", "));
    LIMIT_RAISED.call_once(|| {
        let limit = "/proc/sys/fs/inotify/max_user_instances";
        if std::fs::read_to_string(limit).unwrap().trim().parse::<u32>().unwrap() < INOTIFY_INSTANCES_MIN {
            let raised = std::fs::write(limit, INOTIFY_INSTANCES_MIN.to_string());
            raised.unwrap_or_else(|error| panic!("the lab needs {INOTIFY_INSTANCES_MIN} in {limit}: {error}"));
        }
    });
}

/// Prints a result of a test. The test harness would hide the output of a print macro if the test passes.
pub(crate) fn print_result(text: &str) {
    std::io::stderr().write_all(format!("lab: {text}\n").as_bytes()).unwrap();
}
