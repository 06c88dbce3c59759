//! Starts programs, waits for them with a time limit, and kills what is left.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::proc_folder::ProcFolder;
use crate::wait::{WAIT_MAX, wait_within};

/// The directory where Cargo puts the programs of this profile. Test programs are below its `build` directory.
pub fn profile_directory() -> PathBuf {
    let test_program = std::env::current_exe().unwrap();
    let build = test_program.ancestors().find(|directory| directory.ends_with("build"));
    build.and_then(Path::parent).expect("the test program is in Cargo's build directory").to_owned()
}

/// The program under test: `MGMT_BIN`, or the `mgmt` that Cargo built with the test program.
pub static MGMT: LazyLock<String> = LazyLock::new(|| {
    let built = || profile_directory().join("mgmt");
    let path = std::env::var_os("MGMT_BIN").map_or_else(built, Into::into);
    assert!(path.is_file(), "{} does not exist: run `cargo build`, or set MGMT_BIN", path.display());
    std::path::absolute(path).unwrap().into_os_string().into_string().expect("the path is UTF-8")
});

/// The time limit of one command. Longer than the limits of the program itself, so that a failure shows its message.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(300);
/// Lines of a log that are shown when something fails.
const LOG_TAIL_LINES: usize = 40;

/// The variable that hands the program its machine: package locks, fstab, systemd, and the mgmt service.
pub const MACHINE_ROOT: &str = "MGMT_TEST_MACHINE_ROOT";
/// A machine without any of that, and a user without settings. Without `HOME`, programs ask the account files.
const EMPTY_MACHINE: [(&str, &str); 3] = [
    (MACHINE_ROOT, "/nonexistent/mgmt-test-machine"),
    ("HOME", "/nonexistent/mgmt-test-home"),
    ("GIT_CONFIG_NOSYSTEM", "1"),
];

static USES_REAL_MACHINE: AtomicBool = AtomicBool::new(false);

/// Lets all later commands of this process see the real machine. Only the lab calls this.
pub fn use_real_machine() {
    USES_REAL_MACHINE.store(true, Ordering::Relaxed);
}

/// A command without input, on an empty machine. It inherits no variable but `PATH`.
///
/// `words` is the program, or a launcher (`ip netns exec NAME`, `strace …`) followed by the program.
pub fn clean_command<S: AsRef<OsStr>>(words: impl IntoIterator<Item = S>) -> Command {
    let mut words = words.into_iter();
    let mut command = Command::new(words.next().expect("the program at least"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    command.args(words).env_clear().env("PATH", &path).stdin(Stdio::null());
    if !USES_REAL_MACHINE.load(Ordering::Relaxed) {
        let wrappers = crate::repository_path("tests/kit/wrappers").into_os_string();
        command.envs(EMPTY_MACHINE).env("PATH", [wrappers, path].join(OsStr::new(":")));
    }
    command
}

/// Runs a command to its end.
#[track_caller]
pub fn run_to_end(mut command: Command) -> ProgramOutput {
    ProgramOutput::run(&mut command)
}

/// Copies a file and makes it executable, in another process. A child that another test is starting would hold a file
/// of this process open for writing, and such a file cannot be executed.
pub fn install_executable(from: &Path, to: &Path) {
    ProgramOutput::run(clean_command(["install", "-m", "755"]).arg(from).arg(to)).expect_code(0);
}

/// Copies the program under test.
pub fn copy_program(to: &Path) {
    install_executable(Path::new(&*MGMT), to);
}

/// The exit code and the output of a finished process.
#[derive(Debug, Clone)]
pub struct ProgramOutput {
    /// 128 + N if signal N ended it.
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl ProgramOutput {
    /// Runs a command to its end.
    #[track_caller]
    pub fn run(command: &mut Command) -> Self {
        Self::run_within(COMMAND_TIME_MAX, command)
    }

    /// The same with another time limit.
    #[track_caller]
    pub fn run_within(most: Duration, command: &mut Command) -> Self {
        let mut process = TestProcess::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let pipes = [read_in_thread(process.take_stdout()), read_in_thread(process.take_stderr())];
        let [out, err] = pipes
            .map(|text| text.recv_timeout(most).unwrap_or_else(|error| panic!("{command:?} has not ended: {error}")));
        Self { code: process.wait_for_exit(), out, err }
    }

    /// Checks the exit code, and that the output or the messages have these texts.
    #[track_caller]
    pub fn shows(self, code: i32, texts: &[&str]) -> Self {
        let all = format!("{}{}", self.out, self.err);
        let is_right = self.code == code && texts.iter().all(|text| all.contains(text));
        assert!(is_right, "expected {code} and {texts:?}, got {}:\n{all}", self.code);
        self
    }

    #[track_caller]
    pub fn expect_code(self, code: i32) -> Self {
        self.shows(code, &[])
    }

    #[track_caller]
    pub fn expect_text(self, text: &str) -> Self {
        let code = self.code;
        self.shows(code, &[text])
    }
}

fn read_in_thread(mut from: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes).unwrap();
        sender.send(String::from_utf8_lossy_owned(bytes))
    });
    receiver
}

/// A running process, killed when dropped.
pub struct TestProcess {
    child: Child,
    log: Option<File>,
}

impl TestProcess {
    /// Starts a command with the input and output that it has been given. It has no log.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        // The command of `mgmt lock` has its parent in another process group. Under `nohup` or `setsid`, its end would
        // orphan the group of the tests, and the kernel would then resume each agent that another test has suspended.
        if command.get_args().any(|word| word == "lock") {
            command.process_group(0);
        }
        Self { child: command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")), log: None }
    }

    /// Starts a command whose standard error is the log.
    #[track_caller]
    pub fn spawn_logged(command: &mut Command) -> Self {
        Self::spawn_with_log(command, tempfile::tempfile().unwrap())
    }

    /// Starts a command that appends both its output and its standard error to a file, which is the log.
    #[track_caller]
    pub fn spawn_logged_to(command: &mut Command, log: &Path) -> Self {
        let log = File::options().create(true).read(true).append(true).open(log).unwrap();
        Self::spawn_with_log(command.stdout(log.try_clone().unwrap()), log)
    }

    #[track_caller]
    fn spawn_with_log(command: &mut Command, log: File) -> Self {
        let mut process = Self::spawn(command.stderr(log.try_clone().unwrap()));
        process.log = Some(log);
        process
    }

    /// Its process id. Under a launcher that stays (strace), the launcher's.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn proc_folder(&self) -> ProcFolder {
        ProcFolder::new(self.pid())
    }

    pub fn take_stdout(&mut self) -> ChildStdout {
        self.child.stdout.take().expect("the output is a pipe")
    }

    pub fn take_stderr(&mut self) -> ChildStderr {
        self.child.stderr.take().expect("the standard error is a pipe")
    }

    pub fn take_stdin(&mut self) -> ChildStdin {
        self.child.stdin.take().expect("the input is a pipe")
    }

    pub fn log(&self) -> String {
        let Some(log) = &self.log else { return String::new() };
        let mut bytes = vec![0; usize::try_from(log.metadata().unwrap().len()).unwrap()];
        // A plain read would move the position at which the process writes.
        log.read_exact_at(&mut bytes, 0).unwrap();
        String::from_utf8_lossy_owned(bytes)
    }

    /// How many times the log has this text.
    pub fn log_count(&self, text: &str) -> usize {
        self.log().matches(text).count()
    }

    pub fn log_tail(&self) -> String {
        last_lines(&self.log())
    }

    /// Waits for a condition. Panics with the end of the log after `most`.
    #[track_caller]
    pub fn wait_until_within(&self, most: Duration, what: &str, condition: impl FnMut() -> bool) {
        let waited = wait_within(most, condition);
        assert!(waited.is_some(), "waited {most:?} in vain until {what}; the log:\n{}", self.log_tail());
    }

    #[track_caller]
    pub fn wait_until(&self, what: &str, condition: impl FnMut() -> bool) {
        self.wait_until_within(WAIT_MAX, what, condition);
    }

    /// Waits until the log has this text at least this many times.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str, times: usize) {
        self.wait_until(&format!("'{text}' is logged {times} times"), || self.log_count(text) >= times);
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Suspends the process, and returns when all its threads are stopped. A thread on another processor runs for a
    /// moment after the signal, and could still react to the next event.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        self.wait_until("all its threads are stopped", || self.proc_folder().is_stopped());
    }

    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Waits for the end, and returns the exit code: 128 + N if signal N ended the process.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> i32 {
        let waited = wait_within(WAIT_MAX, || !self.is_running());
        assert!(waited.is_some(), "process {} has not ended; the log:\n{}", self.pid(), self.log_tail());
        let status = self.child.wait().unwrap();
        status.code().unwrap_or_else(|| 128 + status.signal().unwrap())
    }

    /// Stops the process with SIGTERM, and returns its exit code.
    #[track_caller]
    pub fn stop(mut self) -> i32 {
        self.signal(Signal::TERM);
        self.wait_for_exit()
    }

    /// Ends the process with SIGKILL.
    pub fn kill(self) {
        drop(self);
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        // It may have ended already.
        let _gone = self.child.kill();
        let _status = self.child.wait();
    }
}

pub fn last_lines(log: &str) -> String {
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}
