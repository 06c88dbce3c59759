//! What the tests need from the machine, and how they skip without it.

use std::io::Write as _;
use std::path::Path;

/// A requirement that not every machine meets.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Requirement {
    /// The test runs as root.
    Root,
    /// A program in `PATH`.
    Program(&'static str),
    /// Free loop devices.
    Loop,
    /// strace, with the permission to trace and kill.
    Strace,
    /// User namespaces with separate limits.
    UserNamespaces,
    /// The permission to download packages from Debian.
    Downloads,
}

/// The needs of tests that mount an ext4 image.
pub(crate) const EXT4_NEEDS: &[Requirement] =
    &[Requirement::Root, Requirement::Loop, Requirement::Program("mkfs.ext4"), Requirement::Program("xfs_io")];
/// The needs of tests that mount an XFS image.
pub(crate) const XFS_NEEDS: &[Requirement] =
    &[Requirement::Root, Requirement::Loop, Requirement::Program("mkfs.xfs"), Requirement::Program("xfs_io")];

impl Requirement {
    /// The name of what is missing, or `None` if nothing is.
    fn missing(self) -> Option<String> {
        match self {
            Self::Root => (!rustix::process::geteuid().is_root()).then(|| "root".to_owned()),
            Self::Program(name) => (!in_path(name)).then(|| name.to_owned()),
            Self::Downloads => {
                std::env::var_os("MGMT_LAB_DOWNLOAD").is_none().then(|| "MGMT_LAB_DOWNLOAD=1".to_owned())
            }
            Self::Loop => (!Path::new("/dev/loop-control").exists()).then(|| "loop devices".to_owned()),
            Self::Strace => {
                (!runs("strace", &["-f", "-o", "/dev/null", "true"])).then(|| "strace that may trace".into())
            }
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

/// Whether a test can run here. `place` is the path of a function in the test. With `MGMT_LAB=require` it panics
/// instead of skipping.
pub(crate) fn has(place: &str, needs: &[&[Requirement]]) -> bool {
    let name = place.trim_end_matches("::here").trim_start_matches("lab::");
    let lab = std::env::var("MGMT_LAB").unwrap_or_default();
    let missing = if lab.is_empty() {
        "set MGMT_LAB=1 (needs root)".to_owned()
    } else {
        let missing: Vec<_> = needs.iter().copied().flatten().filter_map(|need| need.missing()).collect();
        if missing.is_empty() {
            return true;
        }
        assert!(lab != "require", "{name} needs {}", missing.join(", "));
        format!("needs {}", missing.join(", "))
    };
    print_line(&format!("skipped: {name}: {missing}"));
    false
}

/// Prints a result of a test.
pub(crate) fn print_result(text: &str) {
    print_line(&format!("lab: {text}"));
}

/// Writes to stderr directly, because the test harness hides the output of print macros from tests that pass.
fn print_line(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}
