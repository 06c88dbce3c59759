//! Writers of real files. These tests need a kernel that offers fanotify to their user.

use std::fs::{self, File};
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use super::*;

/// Another process creates them, because children of other tests have our descriptors for a moment.
fn new_files<const N: usize>() -> (tempfile::TempDir, [PathBuf; N]) {
    let folder = tempfile::tempdir().unwrap();
    let paths = std::array::from_fn(|number| folder.path().join(number.to_string()));
    assert!(Command::new("touch").args(&paths).status().unwrap().success());
    (folder, paths)
}

fn start_writer(written: &Path, read: &Path) -> Child {
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec 3>>"$0" 4<"$1"; echo; read line"#]).args([written, read]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
    child
}

#[test]
fn the_kernel_and_the_search_find_only_a_process_that_writes() {
    let (_folder, paths @ [_, _]) = new_files();
    let mut child = start_writer(&paths[0], &paths[1]);
    let [mut asked] = find_writers(&paths, IgnoredWriters::ThisProcess).try_into().unwrap();
    assert_eq!(asked.program(), "another program", "nothing is searched before the name is needed");
    let unnamed = asked.clone();
    asked.find_name();
    assert_eq!(asked.program(), format!("sh (process {})", child.id()));
    assert_eq!(search(&paths, all_processes_but(&[])), [asked.clone()]);
    assert!(asked.path == paths[0] && asked.is_open() && unnamed.is_open());
    child.wait().unwrap();
    assert!(!asked.is_open() && !unnamed.is_open());
}

#[test]
fn an_own_descriptor_is_no_writer_and_hides_none() {
    let (_folder, [path]) = new_files();
    let _own = File::create(&path).unwrap();
    let found = || find_writers([&path], IgnoredWriters::ThisProcess).first().map(FileWriter::program);
    mgmt_testkit::wait::wait_until("no child shares the descriptor", || found().is_none());
    let mut child = start_writer(&path, &path);
    mgmt_testkit::wait::wait_until("it is found", || found() == Some(format!("sh (process {})", child.id())));
    child.wait().unwrap();
}

#[test]
fn a_writer_that_proc_does_not_show_delays_a_start_only_while_it_writes() {
    let (_folder, [path]) = new_files();
    // Like a mapping, a descriptor in transit is in the table of no process.
    let ((sender, _receiver), file) = (UnixDatagram::pair().unwrap(), File::create(&path).unwrap());
    {
        let (mut space, sent) = ([MaybeUninit::uninit(); 64], [file.as_fd()]);
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(&sent)));
        sendmsg(&sender, &[IoSlice::new(b"x")], &mut control, SendFlags::empty()).unwrap();
    }
    drop(file);
    let set_time = |time| File::open(&path).unwrap().set_modified(time).unwrap();
    mgmt_testkit::wait::wait_until("it is found without a name", || {
        set_time(Clock::wall());
        writers_at_start([&path]).first().is_some_and(|writer| writer.holder.is_none())
    });
    set_time(SystemTime::UNIX_EPOCH);
    assert_eq!(writers_at_start([&path]), []);
    assert_eq!(find_writers([&path], IgnoredWriters::ThisProcess).len(), 1);
}

#[test]
fn questions_disturb_neither_each_other_nor_a_program_that_opens_the_file() {
    let (_folder, [opened, written, read]) = new_files();
    let mut child = start_writer(&written, &read);
    let ask = || {
        for _ in 0..2_000 {
            assert_ne!(ask_kernel(&opened), KernelAnswer::Unknown);
            assert_eq!([ask_kernel(&written), ask_kernel(&read)], [KernelAnswer::Written, KernelAnswer::NoWriter]);
        }
    };
    std::thread::scope(|scope| {
        let askers = [scope.spawn(ask), scope.spawn(ask)];
        while !askers.iter().all(|asker| asker.is_finished()) {
            // As `touch` does. During a lease, this would fail.
            rustix::fs::open(&opened, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).unwrap();
            fs::write(&opened, "").unwrap();
        }
    });
    child.wait().unwrap();
}
