//! Debian 11 on its own kernel, in an emulated machine. All other hosts of the lab share the kernel of this machine.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};

use mgmt_testkit::process::{MGMT, ProgramOutput};

use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::Requirement;
use crate::tools::slots::{HEAVY, raise_priority};
use crate::tools::systemd_host::{script, scripts};
use crate::tools::watchdog::test_time_max;

const ROOT: &[&str] = &["bullseye", "udev", "kmod", "openssl", "linux-image-cloud-amd64", "qemu-system-x86"];

#[test]
#[ignore = "long: .ci/release other-profiles"]
fn files_commands_and_a_mesh_work_on_linux_5_10() {
    needs!(HEAVY.long(), RELEASE_NEEDS, &[Requirement::Program("mke2fs", "e2fsprogs")]);
    let (root, directory) = (script("make-root", ROOT), tempfile::tempdir_in("/var/tmp").unwrap());
    let (root, path) = (root.trim(), directory.path().to_str().unwrap());
    let programs = directory.path().join("files/usr/local/bin");
    fs::create_dir_all(&programs).unwrap();
    fs::copy(&*MGMT, programs.join("mgmt")).unwrap();
    fs::write(programs.join("check"), include_str!("old_kernel.sh")).unwrap();
    script("kernel-host", &["make", root, path, "bash /usr/local/bin/check 2>&1 </dev/null | cat"]);

    // The demo gives up on a mesh whose emulated processor waits behind other tests.
    raise_priority();
    let mut boot = Command::new(scripts("kernel-host"));
    boot.args(["boot", root, path]).stdin(Stdio::null());
    let output = ProgramOutput::run_within(test_time_max(), &mut boot).expect_code(0).out;
    let parts: BTreeMap<_, _> = output.split("== ").filter_map(|part| part.split_once('\n')).collect();
    for (name, wanted) in [
        ("kernel", "5.10"),
        ("file", "www-data 640 one"),
        ("copied tree", "leaf"),
        ("removed tree", "gone"),
        ("owner of a tree", "www-data"),
        ("archive", "leaf"),
        ("line", "added"),
        ("command", "www-data"),
        ("service", "active"),
        ("mount", "tmpfs"),
        ("sysctl", "11"),
        ("script kind", "32"),
        ("second run", "0"),
        ("mount point in a tree", "1 precious"),
        ("certificate with OpenSSL 1.1.1", "1 needs OpenSSL 3"),
        ("repair", "one"),
        ("graph that is still being written", "one"),
        ("finished graph", "two"),
        ("demo", "0"),
    ] {
        assert_eq!(parts.get(name).map(|part| part.trim()), Some(wanted), "{name}:\n{output}");
    }
}
