//! Full and read-only disks, for managed files and for the state directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use mgmt_testkit::process::{MGMT, ProgramOutput};
use rustix::process::Signal;

use crate::tools::agent::LabAgent;
use crate::tools::directory::{HOST, LabDirectory, file, temporary_files};
use crate::tools::disk::{FileSystemKind, LabDisk, LabMount};
use crate::tools::requirements::{EXT4_NEEDS, Requirement};
use crate::tools::slots::{IDLE, LIGHT};

#[test]
fn a_full_disk_keeps_the_old_version_and_reports_the_cause() {
    needs!(LIGHT, EXT4_NEEDS);
    let scratch = LabDirectory::new();
    let disk = LabDisk::new(&scratch, FileSystemKind::Ext4);
    let directory = disk.path().join("files");
    fs::create_dir(&directory).unwrap();
    let path = directory.join("a");
    let (old, new) = ("old\n".repeat(50_000), "new version\n".repeat(50_000));
    scratch.apply(&scratch.graph(&file(&path, &old))).expect_code(0);
    disk.fill();
    let graph = scratch.graph(&file(&path, &new));
    let intact = || {
        assert!(fs::read_to_string(&path).unwrap() == old, "the old version is damaged");
        assert_eq!(temporary_files(&directory), Vec::<std::path::PathBuf>::new());
    };
    scratch.apply(&graph).expect_code(1).expect_text("No space left on device").expect_text(path.to_str().unwrap());
    intact();
    let agent = LabAgent::start(&scratch, &graph);
    agent.wait_until("it has failed", || agent.fault().is_some_and(|fault| fault.contains("No space left on device")));
    intact();
    assert_eq!(agent.stop(), 1, "a resource is in the failed state at the end");
    let agent = LabAgent::start(&scratch, &graph);
    agent.wait_until("it has failed", || agent.fault().is_some());
    disk.free_space();
    agent.signal(Signal::HUP);
    agent.wait_until("a reload has repaired it", || fs::read_to_string(&path).is_ok_and(|is| is == new));
    agent.wait_until_converged();
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_file_is_repaired_within_a_minute_of_free_space() {
    needs!(IDLE.long(), EXT4_NEEDS);
    let scratch = LabDirectory::new();
    let disk = LabDisk::new(&scratch, FileSystemKind::Ext4);
    let directory = disk.path().join("files");
    fs::create_dir(&directory).unwrap();
    let path = directory.join("a");
    disk.fill();
    let agent = LabAgent::start(&scratch, &scratch.graph(&file(&path, &"new\n".repeat(50_000))));
    agent.wait_until("it has failed", || agent.fault().is_some());
    disk.free_space();
    // No event reports free space, so only the periodic check can notice it.
    agent.wait_until("it is repaired later", || fs::metadata(&path).is_ok_and(|of| of.size() == 200_000));
    assert_eq!(agent.stop(), 0);
}

#[test]
fn a_full_state_disk_is_reported_and_repairs_continue() {
    needs!(LIGHT, EXT4_NEEDS);
    let scratch = LabDirectory::new();
    let disk = LabDisk::new(&scratch, FileSystemKind::Ext4);
    let (path, done) = (scratch.path("a"), scratch.path("refreshed"));
    let text = format!(
        "graph: lab\nresources:\n  file:\n  - {{name: a, path: {path:?}, content: \"good\\n\"}}\n  exec:\n  - {{name: tell, \
         cmd: \"echo >> {}\", shell: /bin/sh, refreshonly: true}}\nedges:\n- {{name: e, from: {{kind: file, name: a}}, \
         to: {{kind: exec, name: tell}}, notify: true}}\n",
        done.display()
    );
    let graph = scratch.graph(&text);
    let run = |prefix: &str| {
        let mut command = std::process::Command::new(&*MGMT);
        command.args(["run", "--hostname", HOST, "--prefix"]).arg(disk.path().join(prefix)).arg(&graph);
        command
    };
    let agent = LabAgent::start_as(&scratch, run("early"), &disk.path().join("early"));
    agent.wait_until_converged();
    disk.fill();
    let refreshed = || fs::metadata(&done).map_or(0, |of| of.size());
    let before = refreshed();
    fs::write(&path, "bad\n").unwrap();
    agent.wait_until("drift is repaired without saved state", || {
        fs::read_to_string(&path).is_ok_and(|is| is == "good\n")
    });
    agent.wait_until("the refresh is not lost", || refreshed() > before);
    agent.wait_for_log("cannot save pending refreshes", 1);
    assert_eq!(agent.stop(), 0);
    // The backup has freed some of the reserve.
    disk.fill();
    // A new run cannot start, and exits with the code for disk errors.
    ProgramOutput::run(&mut run("late")).expect_code(74).expect_text("No space left on device");
}

#[test]
fn resources_on_a_read_only_disk_fail_until_it_is_writable() {
    needs!(LIGHT, EXT4_NEEDS);
    let scratch = LabDirectory::new();
    let disk = LabDisk::new(&scratch, FileSystemKind::Ext4);
    let path = disk.path().join("a");
    let graph = scratch.graph(&file(&path, "good\n"));
    disk.read_only(true);
    scratch.plan(&graph).expect_code(0).expect_text("would fail").expect_text("ead-only file system");
    scratch.apply(&graph).expect_code(1).expect_text("ead-only file system");
    disk.read_only(false);
    scratch.apply(&graph).expect_code(0);
    // The disk becomes read-only while the agent runs, just after the drift.
    let agent = LabAgent::start_converged(&scratch, &graph);
    agent.pause();
    fs::write(&path, "bad\n").unwrap();
    disk.read_only(true);
    agent.signal(Signal::CONT);
    agent.wait_until("it has failed", || agent.fault().is_some_and(|fault| fault.contains("ead-only file system")));
    assert_eq!(fs::read_to_string(&path).unwrap(), "bad\n");
    disk.read_only(false);
    fs::write(&path, "worse\n").unwrap();
    agent.wait_until("an event has repaired it", || fs::read_to_string(&path).is_ok_and(|is| is == "good\n"));
    assert_eq!(temporary_files(disk.path()), Vec::<std::path::PathBuf>::new());
    assert_eq!(agent.stop(), 0);
}

#[test]
fn immutable_files_and_mount_points_fail_and_stay_unchanged() {
    needs!(LIGHT, EXT4_NEEDS, &[Requirement::Program("chattr", "e2fsprogs")]);
    let scratch = LabDirectory::new();
    let disk = LabDisk::new(&scratch, FileSystemKind::Ext4);
    let (immutable, mounted) = (disk.path().join("immutable"), disk.path().join("mounted"));
    let other = scratch.path("other");
    for path in [&immutable, &mounted, &other] {
        fs::write(path, "theirs\n").unwrap();
    }
    let chattr = |how: &str| {
        assert!(std::process::Command::new("chattr").arg(how).arg(&immutable).status().unwrap().success());
    };
    chattr("+i");
    let _bound = crate::tools::disk::LabMount::new(&["--bind", other.to_str().unwrap()], &mounted);
    let graph =
        scratch.graph(&crate::tools::directory::files([(immutable.clone(), "ours\n"), (mounted.clone(), "ours\n")]));
    let ended = scratch.apply(&graph);
    let plan = scratch.plan(&graph);
    chattr("-i");
    ended.expect_code(1).expect_text("immutable").expect_text("mount point").expect_text("2 failed");
    plan.expect_code(0).expect_text("2 would fail").expect_text("immutable").expect_text("mount point");
    for path in [&immutable, &mounted, &other] {
        assert_eq!(fs::read_to_string(path).unwrap(), "theirs\n");
    }
    assert_eq!(temporary_files(disk.path()), Vec::<std::path::PathBuf>::new());
}

#[test]
fn a_file_that_does_not_fit_into_the_state_directory_stays_until_its_loss_is_confirmed() {
    needs!(LIGHT, EXT4_NEEDS);
    let scratch = LabDirectory::new();
    fs::create_dir_all(scratch.prefix()).unwrap();
    let _state = LabMount::memory(&scratch.prefix(), 8);
    let disk = LabDisk::new(&scratch, FileSystemKind::Ext4);
    let [replaced, absent] = ["replaced", "absent"].map(|name| disk.path().join(name));
    [&replaced, &absent].into_iter().for_each(|path| fs::write(path, vec![1; 12 << 20]).unwrap());
    let graph = scratch.graph(&format!(
        "resources: {{file: [{{name: a, path: {}, content: new}}, {{path: {}, state: absent}}]}}",
        replaced.display(),
        absent.display()
    ));
    scratch.apply(&graph).expect_code(1).expect_text("would overwrite 1 file").expect_text("no room for a backup");
    assert!(replaced.metadata().unwrap().len() == 12 << 20 && !absent.exists());
    let mut confirm = std::process::Command::new(&*MGMT);
    confirm.args(["confirm", "file[a]", "--yes", "--hostname", HOST, "--prefix"]).arg(scratch.prefix());
    ProgramOutput::run(&mut confirm).expect_code(0);
    scratch.apply(&graph).expect_code(0);
    assert_eq!(fs::read_to_string(&replaced).unwrap(), "new");
}
