//! The floors: the fewest system calls for the task of a row. Each runs in its own process, like the program.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use rustix::fs::inotify::{CreateFlags, Reader, WatchFlags, add_watch, init};
use rustix::fs::{fsync, syncfs};

use crate::tools::{contents, entry};

pub(crate) fn run(words: &[String]) {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<usize>().expect("a number");
    match *words.as_slice() {
        ["visible", directory, count] => converge(Path::new(directory), number(count), false),
        ["durable", directory, count] => converge(Path::new(directory), number(count), true),
        ["check", directory, count] => check(Path::new(directory), number(count)),
        ["guard", directory, how] => guard(Path::new(directory), how),
        ["hold", count] => hold_descriptors(number(count)),
        ["relay", directory] => relay(Path::new(directory)),
        ["copy", source, target] => copy(Path::new(source), Path::new(target)),
        ["spawn", count, at_once] => spawn(number(count), number(at_once), Command::status),
        ["capture", count, at_once] => spawn(number(count), number(at_once), |command| {
            command.process_group(0).stdin(Stdio::null()).output().map(|output| output.status)
        }),
        _ => panic!("no such floor: {words:?}"),
    }
}

/// No floor, but a bystander. It ends with its input.
fn hold_descriptors(count: usize) {
    let _files: Vec<_> = (0..count).map(|_| File::open("/dev/null").expect("a free descriptor")).collect();
    println!("ready");
    std::io::stdin().read_to_end(&mut Vec::new()).expect("a pipe");
}

fn temporary(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!(".f{number:06}"))
}

/// Writes files like the program, each under a temporary name first. With `durable` one sync covers the data of all
/// files before any rename, and another one covers the renames.
fn converge(directory: &Path, count: usize, durable: bool) {
    for n in 0..count {
        let path = temporary(directory, n);
        let mut file = File::options().write(true).create_new(true).open(&path).expect("the file does not exist");
        file.write_all(contents(n).as_bytes()).expect("space");
        drop(file);
        if !durable {
            fs::rename(path, entry(directory, n)).expect("a rename");
        }
    }
    if durable {
        let handle = File::open(directory).expect("the directory");
        syncfs(&handle).expect("a disk");
        for n in 0..count {
            fs::rename(temporary(directory, n), entry(directory, n)).expect("a rename");
        }
        fsync(&handle).expect("a disk");
    }
}

/// Opens, stats, reads and compares each file.
fn check(directory: &Path, count: usize) {
    let mut buffer = [0; 128];
    for n in 0..count {
        let mut file = File::open(entry(directory, n)).expect("it exists");
        let length = rustix::fs::fstat(&file).expect("a stat").st_size;
        let read = file.read(&mut buffer).expect("a read");
        assert!(length == 100 && buffer[..read] == *contents(n).as_bytes(), "file {n} is wrong");
    }
}

/// Watches a directory and repairs its only file after every change. Prints the microseconds from each event to the end
/// of its repair. `how` tells whether the file is synced: a missing one before the rename, any other after it.
fn guard(directory: &Path, how: &str) {
    let inotify = init(CreateFlags::CLOEXEC).expect("an inotify instance");
    let flags = WatchFlags::DELETE | WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_FROM | WatchFlags::MOVED_TO;
    add_watch(&inotify, directory, flags).expect("a watch");
    println!("ready");
    let (path, new, want) = (entry(directory, 0), temporary(directory, 0), contents(0));
    let handle = File::open(directory).expect("the directory");
    let mut buffer = [MaybeUninit::uninit(); 64 * 1024];
    let mut events = Reader::new(&inotify, &mut buffer);
    loop {
        let event = events.next().expect("events");
        let began = Instant::now();
        let ours = event.file_name().is_some_and(|name| path.file_name().is_some_and(|own| *own == *os(name)));
        if !ours || fs::read(&path).is_ok_and(|is| is == want.as_bytes()) {
            continue;
        }
        let mut file = File::create(&new).expect("a file");
        file.write_all(want.as_bytes()).expect("space");
        if how == "durable" && !path.exists() {
            file.sync_all().expect("a disk");
        }
        fs::rename(&new, &path).expect("a rename");
        if how == "durable" {
            file.sync_data().expect("a disk");
            fsync(&handle).expect("a disk");
        }
        println!("{}", began.elapsed().as_micros());
    }
}

/// Copies the file `source` to `one` and `two` whenever a rename replaces it.
fn relay(directory: &Path) {
    let inotify = init(CreateFlags::CLOEXEC).expect("an inotify instance");
    add_watch(&inotify, directory, WatchFlags::MOVED_TO).expect("a watch");
    println!("ready");
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = Reader::new(&inotify, &mut buffer);
    loop {
        if events.next().expect("events").file_name() == Some(c"source") {
            let content = fs::read(directory.join("source")).expect("it exists");
            for copy in ["one", "two"] {
                fs::write(temporary(directory, 0), &content).expect("space");
                fs::rename(temporary(directory, 0), directory.join(copy)).expect("a rename");
            }
        }
    }
}

/// Makes a durable copy of a file whenever a rename replaces it.
fn copy(source: &Path, target: &Path) {
    let inotify = init(CreateFlags::CLOEXEC).expect("an inotify instance");
    add_watch(&inotify, source.parent().expect("a directory"), WatchFlags::MOVED_TO).expect("a watch");
    let (directory, new) = (File::open(target.parent().expect("a directory")), target.with_extension("new"));
    let directory = directory.expect("it exists");
    println!("ready");
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut events = Reader::new(&inotify, &mut buffer);
    loop {
        events.next().expect("events");
        let mut file = File::create(&new).expect("a file");
        file.write_all(&fs::read(source).expect("it exists")).and_then(|()| file.sync_data()).expect("a disk");
        fs::rename(&new, target).expect("a rename");
        fsync(&directory).expect("a disk");
    }
}

fn os(name: &std::ffi::CStr) -> &std::ffi::OsStr {
    std::os::unix::ffi::OsStrExt::from_bytes(name.to_bytes())
}

/// Runs `/bin/true` many times, with this many processes at the same time.
fn spawn(count: usize, at_once: usize, run: fn(&mut Command) -> std::io::Result<ExitStatus>) {
    let left = AtomicUsize::new(count);
    thread::scope(|scope| {
        for _ in 0..at_once {
            scope.spawn(|| {
                let take = |left: usize| left.checked_sub(1);
                while left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                    assert!(run(&mut Command::new("/bin/true")).expect("a process").success());
                }
            });
        }
    });
}
