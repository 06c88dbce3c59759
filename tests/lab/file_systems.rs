//! Mounts of file systems that the kernel lists with other words than those that mounted them.

use std::process::Command;

use mgmt_testkit::process::{MGMT, ProgramOutput};

use crate::tools::directory::LabDirectory;
use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;

/// Prepares a device in a mount namespace of its own. The first run must mount it, and the second one change nothing.
fn check_mounted_once(prepare: &str, parameters: &str) {
    let scratch = LabDirectory::new();
    let directory = scratch.directory("work");
    let mount =
        format!("{{name: DIR/point, persist: false, {parameters}}}").replace("DIR", directory.to_str().unwrap());
    let graph = scratch.graph(&format!("resources:\n  mount:\n  - {mount}\n"));
    let script = format!(
        "mkdir point; {prepare} >&2; trap 'umount point' EXIT
         for run in 1 2; do \"$0\" apply --tmp-prefix --detailed-exitcode \"$1\" >&2; echo $?; done"
    );
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script]).arg(&*MGMT).arg(graph).current_dir(directory);
    let ended = ProgramOutput::run(&mut command);
    assert_eq!(ended.out, "2\n0\n", "{ended:?}");
}

#[test]
fn a_compressed_btrfs_subvolume_is_mounted_once() {
    needs!(LIGHT, &[Requirement::Loop, Requirement::Program("mkfs.btrfs", "btrfs-progs")]);
    check_mounted_once(
        "(truncate -s 128M disk; mkfs.btrfs -q disk; mount disk point; btrfs subvolume create point/home; umount point)",
        "device: DIR/disk, fstype: btrfs, options: [loop, subvol=home, compress=zstd]",
    );
}

#[test]
fn a_fuse_file_system_is_mounted_once() {
    needs!(LIGHT, &[Requirement::Loop, Requirement::Program("ntfs-3g", "ntfs-3g")]);
    check_mounted_once(
        "truncate -s 16M disk; mkntfs -qFf disk",
        "device: DIR/disk, fstype: ntfs-3g, options: [loop, uid=1000, umask=027]",
    );
}
