//! Tests of regular files.

use super::*;
use crate::kinds::file::contents::{ContentStream, SourcePart};

#[test]
fn a_missing_file_is_created_only_with_state() {
    let bench = Bench::new();
    assert_eq!(bench.converge(&[("path", "a"), ("content", "hello")]).0, "converged");
    let file = [("path", "a"), ("content", "hello"), ("state", "exists")];
    assert_eq!(bench.converge(&file), ok("missing", "created, 5 bytes"));
    assert_eq!((bench.read("a"), bench.mode("a")), ("hello".to_owned(), 0o644));
    assert_eq!(bench.converge(&file).0, "converged");
}

#[test]
fn without_state_what_exists_is_corrected() {
    let bench = Bench::new();
    bench.write("a", "old");
    assert_eq!(
        bench.converge(&[("path", "a"), ("content", "new")]),
        ok("content differs", "content replaced, 3 bytes")
    );
    assert_eq!(bench.read("a"), "new");
}

#[test]
fn contents_and_mode_are_corrected_together() {
    let bench = Bench::new();
    bench.write("a", "x");
    bench.set_mode("a", 0o600);
    let result = bench.converge(&[("path", "a"), ("content", "y"), ("mode", "0644")]);
    assert_eq!(result, ok("content differs, mode is 0600, wanted 0644", "content replaced, 1 bytes"));
    assert_eq!(bench.mode("a"), 0o644);
}

#[test]
fn a_mode_alone_is_set_in_place() {
    let bench = Bench::new();
    let before = fs::metadata(bench.write("a", "x")).unwrap().ino();
    bench.set_mode("a", 0o600);
    let result = bench.converge(&[("path", "a"), ("mode", "0644")]);
    assert_eq!(result, ok("mode is 0600, wanted 0644", "mode set to 0644"));
    assert_eq!(fs::metadata(bench.path("a")).unwrap().ino(), before, "the file is not written again");
    assert_eq!(bench.converge(&[("path", "a"), ("mode", "go-r,u+x")]).0, "mode is 0644, wanted 0700");
}

#[test]
fn an_unmanaged_mode_is_kept() {
    let bench = Bench::new();
    bench.write("a", "x");
    bench.set_mode("a", 0o4751);
    bench.converge(&[("path", "a"), ("content", "y")]);
    assert_eq!(bench.mode("a"), 0o4751);
}

#[test]
fn empty_content_is_an_empty_file_and_no_content_is_not_managed() {
    let bench = Bench::new();
    bench.write("a", "x");
    assert_eq!(bench.converge(&[("path", "a"), ("state", "exists")]).0, "converged");
    assert_eq!(bench.converge(&[("path", "a"), ("content", "")]).0, "content differs");
    assert_eq!(bench.read("a"), "");
    assert_eq!(bench.converge(&[("path", "b"), ("state", "exists")]), ok("missing", "created, 0 bytes"));
}

#[test]
fn the_original_format_creates_files_without_state() {
    let bench = Bench { original_format: true, ..Bench::new() };
    assert_eq!(bench.converge(&[("path", "a")]), ok("missing", "created, 0 bytes"));
    bench.write("a", "x");
    assert_eq!(bench.converge(&[("path", "a")]).0, "converged");
    assert_eq!(bench.converge(&[("path", "b"), ("content", "x")]).0, "missing");
}

#[test]
fn absent_removes_files_and_links() {
    let bench = Bench::new();
    let absent = [("path", "a"), ("state", "absent"), ("content", "legal")];
    assert_eq!(bench.converge(&absent).0, "converged");
    bench.write("a", "x");
    assert_eq!(bench.converge(&absent), ok("exists, wanted absent", "removed"));
    bench.write("target", "x");
    symlink("target", bench.path("a")).unwrap();
    assert_eq!(bench.converge(&absent), ok("exists, wanted absent", "removed"));
    assert!(bench.exists("target"));
    bench.write("file", "x");
    assert_eq!(bench.converge(&[("path", "file/below"), ("state", "absent")]).0, "converged");
}

#[test]
fn a_source_is_copied() {
    let bench = Bench::new();
    bench.write("from", "hello");
    bench.set_mode("from", 0o600);
    let file = [("path", "to"), ("source", "from"), ("state", "exists")];
    assert_eq!(bench.converge(&file), ok("missing", "created, 5 bytes"));
    assert_eq!((bench.read("to"), bench.mode("to")), ("hello".to_owned(), 0o600));
    bench.write("from", "jello");
    assert_eq!(bench.converge(&file).0, "content differs");
    fs::remove_file(bench.path("from")).unwrap();
    assert!(bench.check(&file).starts_with("fault: cannot read source from: No such file"));
    fs::create_dir(bench.path("from")).unwrap();
    assert_eq!(
        bench.check(&file),
        "fault: cannot read source from: it is a directory: end `path` with a slash to copy its contents"
    );
}

#[test]
fn large_contents_are_compared_and_copied() {
    let bench = Bench::new();
    let mut large = "0123456789abcdef".repeat(200_000);
    bench.write("from", &large);
    let file = [("path", "to"), ("source", "from"), ("state", "exists")];
    assert_eq!(bench.converge(&file), ok("missing", "created, 3200000 bytes"));
    large.replace_range(3_100_000..3_100_001, "x");
    bench.write("from", &large);
    assert_eq!(bench.converge(&file).0, "content differs");
    assert_eq!(bench.read("to"), large);
    assert_eq!(bench.converge(&[("path", "given"), ("content", &large), ("state", "exists")]).0, "missing");
    assert_eq!(bench.read("given"), large);
    large.replace_range(0..1, "x");
    assert_eq!(
        bench.pending_repair(&[("path", "given"), ("content", &large)]).content_change(),
        None,
        "too large to be shown"
    );
}

#[test]
fn fragments_are_concatenated() {
    let bench = Bench::new();
    bench.write("parts/20-b", "b\n");
    bench.write("parts/10-a", "a\n");
    bench.write("parts/inner/no", "no\n");
    bench.write("parts/.mgmt~1-1", "no\n");
    bench.write("head", "head\n");
    let file = [("path", "all"), ("fragments", "head parts head"), ("state", "exists")];
    runtime().block_on(bench.pending_repair(&file).apply(ApplyContext::for_cause(Cause::First))).unwrap();
    fs::remove_file(bench.path("parts/.mgmt~1-1")).unwrap();
    assert_eq!(bench.read("all"), "head\na\nb\nhead\n");
    bench.write("parts/20-b", "B\n");
    assert_eq!(bench.converge(&file).0, "content differs");
    fs::remove_file(bench.path("head")).unwrap();
    assert!(bench.check(&file).starts_with("fault: cannot read fragment head"));
}

#[test]
fn files_of_a_directory_start_on_lines_of_their_own() {
    let bench = Bench::new();
    let file = [("path", "all"), ("fragments", "head head parts head"), ("state", "exists")];
    bench.write("head", "head");
    bench.write("parts/1", "\u{feff}one");
    bench.write("parts/2", "\u{feff}two\r\n");
    bench.write("parts/3", "");
    bench.write("parts/4", "four");
    bench.converge(&file);
    assert_eq!(bench.read("all"), "headhead\none\ntwo\r\nfour\nhead");
    fs::write(bench.path("parts/5"), b"\xff\xfef\0").unwrap();
    assert!(bench.check(&file).contains("cannot use fragment parts/5: it is UTF-16 text"));
}

#[test]
fn a_missing_directory_is_found_by_the_check() {
    let bench = Bench::new();
    let file = [("path", "no/a"), ("content", "x"), ("state", "exists")];
    assert_eq!(bench.check(&file), "fault: cannot create no/a: its directory no does not exist");
    bench.write("no", "x");
    assert_eq!(bench.check(&file), "fault: cannot create no/a: no is not a directory");
}

#[test]
fn a_file_replaces_a_directory_only_with_force() {
    let bench = Bench::new();
    bench.write("a/b/c", "x");
    let file = [("path", "a"), ("content", "x"), ("state", "exists")];
    assert!(
        bench.check(&file).starts_with("fault: cannot manage a: it is a directory, but should be a file; set force")
    );
    let result = bench.converge(&[("path", "a"), ("content", "x"), ("state", "exists"), ("force", "true")]);
    assert_eq!(result, ok("is a directory, wanted a file", "content replaced, 1 bytes"));
    assert_eq!(bench.read("a"), "x");
}

#[test]
fn attributes_of_a_directory_can_be_corrected_without_a_slash() {
    let bench = Bench::new();
    fs::create_dir(bench.path("a")).unwrap();
    assert_eq!(bench.converge(&[("path", "a"), ("mode", "0711")]).1, "mode set to 0711");
}

#[test]
fn replacing_a_pipe_needs_force() {
    let bench = Bench::new();
    rustix::fs::mkfifoat(rustix::fs::CWD, bench.path("a"), rustix::fs::Mode::RWXU).unwrap();
    assert!(bench.check(&[("path", "a"), ("content", "x")]).contains("it is a pipe, but should be a file"));
    let result = bench.converge(&[("path", "a"), ("content", "x"), ("force", "true")]);
    assert_eq!(result.0, "is a pipe, wanted a file");
}

#[test]
fn acl_and_extended_attributes_are_kept() {
    use rustix::fs::{XattrFlags, getxattr, setxattr};
    let bench = Bench::new();
    let path = bench.write("a", "old");
    setxattr(&path, "user.mgmt", b"kept", XattrFlags::empty()).expect("TMPDIR supports extended attributes");
    bench.converge(&[("path", "a"), ("content", "new")]);
    let mut value = [0; 16];
    assert_eq!(getxattr(&path, "user.mgmt", &mut value[..]), Ok(4));
    assert_eq!(&value[..4], b"kept");
    // Version 2; user::rw-, user:1:r--, group::r--, mask::rw-, other::---
    let acl: Vec<u8> = [2_u32.to_le_bytes().to_vec()]
        .into_iter()
        .chain([(1_u16, 6_u16, u32::MAX), (2, 4, 1), (4, 4, u32::MAX), (16, 6, u32::MAX), (32, 0, u32::MAX)].map(
            |(tag, permissions, id)| [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat(),
        ))
        .flatten()
        .collect();
    setxattr(&path, "system.posix_acl_access", &acl, XattrFlags::empty()).expect("TMPDIR supports ACL");
    bench.converge(&[("path", "a"), ("content", "newer")]);
    let mut value = [0; 128];
    let length = getxattr(&path, "system.posix_acl_access", &mut value[..]).unwrap();
    assert_eq!(&value[..length], acl);
}

#[test]
fn a_change_shows_contents_unless_they_are_secret() {
    let bench = Bench::new();
    bench.write("a", "old");
    let change = bench.pending_repair(&[("path", "a"), ("content", "new")]).content_change();
    let shown = ContentChange { before: Some(b"old".to_vec()), after: Some(b"new".to_vec()), hidden: false };
    assert_eq!(change, Some(shown.clone()));
    let change = bench.pending_repair(&[("path", "a"), ("content", "new"), ("mode", "0640")]).content_change();
    assert_eq!(change, Some(ContentChange { hidden: true, ..shown.clone() }), "it will be secret");
    bench.set_mode("a", 0o600);
    let change = bench.pending_repair(&[("path", "a"), ("content", "new"), ("mode", "0644")]).content_change();
    assert_eq!(change, Some(ContentChange { hidden: true, ..shown }), "it was secret");
    assert_eq!(bench.pending_repair(&[("path", "a"), ("mode", "0644")]).content_change(), None);
    let removal = ContentChange { before: Some(b"old".to_vec()), after: None, hidden: true };
    assert_eq!(bench.pending_repair(&[("path", "a"), ("state", "absent")]).content_change(), Some(removal));
    let change = bench.pending_repair(&[("path", "b"), ("content", ""), ("state", "exists")]).content_change();
    assert_eq!(change, Some(ContentChange { before: None, after: Some(Vec::new()), hidden: false }));
}

#[test]
fn setting_attributes_opens_only_files_and_directories() {
    let bench = Bench::new();
    let path = bench.path("a");
    rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
    // Opening a device can have any effect, from resetting a line to arming a watchdog. A pipe shows it by its writer.
    let (opened_sender, opened_receiver) = std::sync::mpsc::channel();
    let (tid_sender, tid_receiver) = std::sync::mpsc::channel();
    let writer = std::thread::spawn({
        let path = path.clone();
        move || {
            tid_sender.send(rustix::thread::gettid().as_raw_nonzero()).unwrap();
            let pipe = fs::OpenOptions::new().write(true).open(path).unwrap();
            opened_sender.send(()).unwrap();
            drop(pipe);
        }
    });
    let stat = format!("/proc/self/task/{}/stat", tid_receiver.recv().unwrap());
    // The writer sleeps as soon as it waits for a reader.
    while !fs::read_to_string(&stat).unwrap().rsplit(')').next().unwrap().starts_with(" S") {
        std::thread::yield_now();
    }
    bench.converge(&[("path", "a"), ("mode", "0600")]);
    assert_eq!(bench.mode("a"), 0o600);
    assert!(opened_receiver.recv_timeout(std::time::Duration::from_millis(200)).is_err(), "it was opened");
    drop(fs::File::open(&path).unwrap());
    writer.join().unwrap();
}

#[test]
fn a_new_version_does_not_inherit_the_acl_of_its_directory() {
    use rustix::fs::{XattrFlags, getxattr, setxattr};
    let bench = Bench::new();
    let path = bench.write("a", "old");
    bench.set_mode("a", 0o640);
    // Version 2; user::rwx, user:1:r--, group::r--, mask::r--, other::---
    let entries = [(1_u16, 7_u16, u32::MAX), (2, 4, 1), (4, 4, u32::MAX), (16, 4, u32::MAX), (32, 0, u32::MAX)];
    let acl: Vec<u8> = std::iter::once(2_u32.to_le_bytes().to_vec())
        .chain(entries.map(|(tag, permissions, id)| {
            [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat()
        }))
        .flatten()
        .collect();
    setxattr(bench.root.path(), "system.posix_acl_default", &acl, XattrFlags::empty()).expect("TMPDIR supports ACL");
    bench.converge(&[("path", "a"), ("content", "new")]);
    let mut value = [0; 128];
    assert_eq!(getxattr(&path, "system.posix_acl_access", &mut value[..]), Err(rustix::io::Errno::NODATA));
    assert_eq!(bench.mode("a"), 0o640);
}

#[test]
fn a_source_that_becomes_a_pipe_is_not_waited_for() {
    let bench = Bench::new();
    let path = bench.path("from");
    rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let stream = ContentStream::Files { parts: vec![SourcePart::whole(path)], length: 0 };
        sender.send(stream.check_readable().map_err(|fault| fault.to_string())).unwrap();
    });
    let result = receiver.recv_timeout(mgmt_testkit::wait::WAIT_MAX).expect("the check does not wait for a writer");
    assert!(result.unwrap_err().ends_with("it is not a regular file"));
}

#[test]
fn contents_need_not_be_text() {
    let bench = Bench::new();
    let mut params = Params::default();
    params.set("path", ParamValue::Text(bench.text("a")));
    params.set("state", ParamValue::Text("exists".to_owned()));
    params.set("content", ParamValue::Bytes(vec![0, 0xff, b'\n', 0x80]));
    let resource = bench.build(params).unwrap().resource;
    let Ok(CheckResult::Drifted(repair)) = check(&resource, &CheckContext::for_cause(Cause::First)) else {
        panic!("no drift")
    };
    runtime().block_on(repair.apply(ApplyContext::for_cause(Cause::First))).unwrap();
    assert_eq!(fs::read(bench.path("a")).unwrap(), [0, 0xff, b'\n', 0x80]);
    assert_eq!(outcome_text(check(&resource, &CheckContext::for_cause(Cause::Drift))), "converged");
}
