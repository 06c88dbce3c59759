//! Starts the processes of the bench, and ends the bench as soon as one of them exits unexpectedly, with its log.
//!
//! Rows wait for files, pipes and sockets, and need not look at their processes. `tests/program/bench_processes.rs`
//! tests this file, so it uses no other one of the bench.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mgmt_testkit::proc_folder::ProcFolder;
use mgmt_testkit::process::last_lines;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

struct Supervisor {
    /// By process id.
    running: BTreeMap<u32, (Child, ProcessLog)>,
    directory: Option<PathBuf>,
}

fn supervisor() -> MutexGuard<'static, Supervisor> {
    static SUPERVISOR: Mutex<Supervisor> = Mutex::new(Supervisor { running: BTreeMap::new(), directory: None });
    SUPERVISOR.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Supervisor {
    fn fail_if_exited(&mut self, pid: u32) {
        if let Some((child, log)) = self.running.get_mut(&pid)
            && let Some(status) = child.try_wait().expect("it is our child")
        {
            let report = log.report(status);
            self.fail(&report);
        }
    }

    /// A panic would not reach a row that is blocked. An exit runs no destructors, so this does their work.
    #[allow(clippy::print_stderr, reason = "it takes the place of a panic")]
    fn fail(&mut self, report: &str) -> ! {
        eprintln!("{report}");
        self.running.values_mut().for_each(|(child, _)| kill(child));
        // The row may still write there.
        drop(self.directory.as_ref().map(fs::remove_dir_all));
        std::process::exit(1)
    }
}

fn kill(child: &mut Child) {
    child.kill().and_then(|()| child.wait()).expect("it is our child");
}

pub(crate) fn remove_on_failure(directory: &Path) {
    supervisor().directory = Some(directory.to_owned());
}

/// The standard error of a command. It is in memory, so that it adds nothing to the syncs that rows measure.
struct ProcessLog {
    command: String,
    file: File,
}

impl ProcessLog {
    fn attach(command: &mut Command) -> Self {
        let file = File::from(memfd_create("log", MemfdFlags::CLOEXEC).expect("a free descriptor"));
        command.stderr(file.try_clone().expect("a free descriptor"));
        Self { command: format!("{command:?}"), file }
    }

    fn length(&self) -> u64 {
        self.file.metadata().expect("it is open").len()
    }

    fn read_from(&self, offset: u64) -> String {
        let mut bytes = vec![0; usize::try_from(self.length() - offset).expect("it is in memory")];
        self.file.read_exact_at(&mut bytes, offset).expect("it only grows");
        String::from_utf8_lossy_owned(bytes)
    }

    fn report(&self, status: ExitStatus) -> String {
        let log = last_lines(&self.read_from(0));
        format!("a process of the bench has ended with {status}: {}\nThe end of its log:\n{log}", self.command)
    }
}

/// Runs a command that must exit with this code, and returns how long it took.
pub(crate) fn run_to_exit(mut command: Command, code: i32) -> Duration {
    let log = ProcessLog::attach(&mut command);
    let began = Instant::now();
    let status = command.status().expect("it can be started");
    let time = began.elapsed();
    if status.code() != Some(code) {
        supervisor().fail(&log.report(status));
    }
    time
}

/// A process that must run until this is dropped, which kills it.
pub(crate) struct BenchProcess {
    pid: u32,
    pub(crate) stdin: Option<ChildStdin>,
    pub(crate) stdout: Option<ChildStdout>,
}

impl BenchProcess {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let log = ProcessLog::attach(command);
        // Locked first, so that a failure at this moment leaves no process behind.
        let mut locked = supervisor();
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let (pid, waited) = (child.id(), Pid::from_child(&child));
        let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
        locked.running.insert(pid, (child, log));
        // The thread sleeps in the kernel, where polling would disturb the measurements.
        std::thread::spawn(move || {
            // It fails if the process has been dropped already.
            let _ended = retry_on_intr(|| waitid(WaitId::Pid(waited), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT));
            supervisor().fail_if_exited(pid);
        });
        Self { pid, stdin, stdout }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    pub(crate) fn proc_folder(&self) -> ProcFolder {
        ProcFolder::new(self.pid)
    }

    pub(crate) fn log_length(&self) -> u64 {
        supervisor().running[&self.pid].1.length()
    }

    pub(crate) fn log_from(&self, offset: u64) -> String {
        supervisor().running[&self.pid].1.read_from(offset)
    }
}

impl Drop for BenchProcess {
    fn drop(&mut self) {
        let mut supervisor = supervisor();
        // A row may panic over a broken connection before the waiting thread wakes.
        supervisor.fail_if_exited(self.pid);
        kill(&mut supervisor.running.remove(&self.pid).expect("only this removes it").0);
    }
}
