//! Calls the program of a script kind.
//!
//! Each call runs a private copy of the files that the graph was loaded with. So an edit that is half written, refused or
//! not trusted never runs, and a deploy can go back after its files are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mgmt_engine::resource::{ApplyContext, Fault, Signal};
use mgmt_host::HostRef;
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::create_private_directories;
use mgmt_host::system::process::RunError;
use rustix::fs::{MemfdFlags, StatVfsMountFlags, memfd_create, statvfs};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::answer::{Answer, Argument, Differences};
use super::manifest::{CallRules, VARIABLE_PREFIX, ValueType};
use crate::kinds::exec::captured::{CapturedCommand, CapturedOutput, RunMode};

/// The name of the program in the folder.
pub const RUN_FILE: &str = "run";
/// The exit code of a `get` that cannot answer yet: `EX_TEMPFAIL`.
const NOT_READY: i32 = 75;
/// The time until it is asked again.
pub(super) const READY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
/// The exit code of a shell for a program that it does not find.
const NOT_FOUND: i32 = 127;
/// The words for `EROFS` in the locale of a call.
const READ_ONLY_ERROR: &str = "Read-only file system";

/// One file of a kind.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScriptFile {
    /// Its contents.
    pub bytes: Vec<u8>,
    /// Whether it has the run bit.
    pub is_executable: bool,
}

/// The folder of a kind.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScriptFolder {
    /// That of the kind.
    pub name: String,
    /// Whether it is part of this program.
    pub is_shipped: bool,
    /// By their paths in the folder.
    pub files: BTreeMap<PathBuf, ScriptFile>,
}

impl ScriptFolder {
    pub(super) fn digest(&self) -> String {
        let files = self.files.iter().map(|(path, file)| (path, file.is_executable, short_digest(&file.bytes)));
        short_digest(format!("{} {:?}", self.shown(), files.collect::<Vec<_>>()))
    }

    fn shown(&self) -> String {
        format!("{}/{}", if self.is_shipped { "library" } else { "kinds" }, self.name)
    }

    /// The words that come before `run` in a call. Naming the interpreter works on file systems with `noexec` too.
    ///
    /// # Errors
    /// Why `run` cannot be started, with the remedy.
    pub fn interpreter(&self) -> Result<Vec<String>, String> {
        let path = format!("{}/{RUN_FILE}", self.shown());
        let run = self.files.get(Path::new(RUN_FILE)).ok_or_else(|| format!("{path} is missing: write it"))?;
        let why = match run.bytes.split(|byte| *byte == b'\n').next().unwrap_or_default() {
            _ if !run.is_executable => &format!("is not executable. Type: chmod +x {path}"),
            [0x7f, b'E', b'L', b'F', ..] => return Ok(Vec::new()),
            [0xef, 0xbb, 0xbf, ..] => "begins with a byte-order mark: save it as UTF-8 without one",
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "is saved as UTF-16: save it as UTF-8",
            line if line.contains(&b'\r') => "has the line ends of Windows (CRLF): save it with those of Unix",
            [b'#', b'!', line @ ..] if !line.trim_ascii().is_empty() => {
                let line = String::from_utf8_lossy(line.trim_ascii());
                return Ok(line.splitn(2, [' ', '\t']).map(|word| word.trim().to_owned()).collect());
            }
            _ => "names no interpreter: begin it with a line such as #!/bin/sh",
        };
        Err(format!("{path} {why}"))
    }

    /// The NAME of each `$p_NAME` that `run` reads and does not assign.
    #[must_use]
    pub fn read_parameters(&self) -> BTreeSet<&str> {
        let run = self.files.get(Path::new(RUN_FILE)).and_then(|file| str::from_utf8(&file.bytes).ok());
        let text = run.unwrap_or_default();
        let code = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        code.flat_map(|line| line.split('$').skip(1))
            .filter_map(|rest| rest.trim_start_matches('{').strip_prefix(VARIABLE_PREFIX))
            .filter_map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next())
            .filter(|name| !name.is_empty() && !text.contains(&format!("{VARIABLE_PREFIX}{name}=")))
            .collect()
    }

    /// Writes the files into a new directory, in memory if possible, so that a full disk stops no repair.
    fn copy(&self) -> io::Result<TempDir> {
        let is_started_by_kernel = |(path, file): (&PathBuf, &ScriptFile)| {
            file.is_executable && !(path.as_os_str() == RUN_FILE && file.bytes.starts_with(b"#!"))
        };
        let needs_exec = self.files.iter().any(is_started_by_kernel);
        let mut places = ["/run".into(), "/dev/shm".into(), std::env::temp_dir(), "/var/tmp".into()];
        places.sort_by_key(|place| {
            needs_exec && statvfs(place).is_ok_and(|disk| disk.f_flag.contains(StatVfsMountFlags::NOEXEC))
        });
        places[1..].iter().fold(self.copy_below(&places[0]), |copy, place| copy.or_else(|_| self.copy_below(place)))
    }

    fn copy_below(&self, place: &Path) -> io::Result<TempDir> {
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("mgmt-kind-").permissions(private).tempdir_in(place)?;
        for (path, file) in &self.files {
            let path = directory.path().join(path);
            path.parent().map_or(Ok(()), create_private_directories)?;
            fs::write(&path, &file.bytes)?;
            fs::set_permissions(path, Permissions::from_mode(if file.is_executable { 0o755 } else { 0o644 }))?;
        }
        Ok(directory)
    }
}

/// What a question has found.
pub(super) enum Reply {
    State(Answer, Differences),
    /// There is no answer yet. The text says what it waits for.
    NotReady(String),
}

/// The program of a kind, with the arguments of one resource.
#[derive(Clone, Copy)]
pub(super) struct ScriptCall<'a> {
    pub(super) folder: &'a ScriptFolder,
    pub(super) rules: CallRules,
    pub(super) arguments: &'a [Argument],
    pub(super) id: &'a str,
    pub(super) is_sensitive: bool,
    pub(super) host: &'a HostRef,
}

/// The files that have to exist while a call runs.
struct CallFiles {
    directory: TempDir,
    _secrets: Vec<File>,
}

impl ScriptCall<'_> {
    fn prepare(&self) -> Result<(CallFiles, BTreeMap<String, String>), Fault> {
        let prepare = || {
            let (directory, mut secrets, mut env) = (self.folder.copy()?, Vec::new(), BTreeMap::new());
            for Argument { name, value_type, value, .. } in self.arguments {
                let mut text = value.clone().unwrap_or_default();
                if *value_type == ValueType::Secret && value.is_some() {
                    // The descriptor stays in this process, so that no other child inherits it.
                    let mut file = File::from(memfd_create("secret", MemfdFlags::CLOEXEC)?);
                    file.write_all(text.as_bytes())?;
                    text = format!("/proc/{}/fd/{}", fs::read_link("/proc/self")?.display(), file.as_raw_fd());
                    secrets.push(file);
                }
                env.insert(format!("{VARIABLE_PREFIX}{name}"), text);
            }
            env.extend(
                mgmt_host::system::tools::proxies().map(|(name, value)| (name.into(), value.display().to_string())),
            );
            env.insert("LC_ALL".to_owned(), "C.UTF-8".to_owned());
            env.insert("MGMT_KIND_DIR".to_owned(), directory.path().display().to_string());
            io::Result::Ok((CallFiles { directory, _secrets: secrets }, env))
        };
        prepare()
            .map_err(|error| Fault::new(format!("cannot make a temporary copy of {}: {error}", self.folder.shown())))
    }

    fn message(&self, verb: &str, what: impl std::fmt::Display) -> String {
        format!("{}/{RUN_FILE} {verb}: {what}", self.folder.shown())
    }

    async fn run(&self, verb: &str, differs: &[String], mode: RunMode<'_>) -> Result<CapturedOutput, Fault> {
        let mut words = self.folder.interpreter().map_err(|why| Fault::new(why).untouched())?;
        let (files, mut env) = self.prepare().map_err(Fault::untouched)?;
        let copy = files.directory.path().display().to_string();
        words.extend([format!("{copy}/{RUN_FILE}"), verb.to_owned()]);
        env.insert("MGMT_DIFFERS".to_owned(), differs.join(" "));
        let is_question = matches!(mode, RunMode::Question { .. });
        let command = CapturedCommand::new(self.host, self.id, words, env).sensitive(self.is_sensitive);
        let fault = match Box::pin(command.run(mode, if is_question { self.rules.get } else { self.rules.set })).await {
            Ok(output) if output.code == Some(0) || (is_question && output.code == Some(NOT_READY)) => {
                return Ok(output);
            }
            Ok(output) if output.code == Some(NOT_FOUND) => Fault::missing(output.ending + &output.last_lines),
            Ok(output) if is_question && self.rules.read_only && output.last_lines.contains(READ_ONLY_ERROR) => {
                Fault::new(format!(
                    "{}{}. `{verb}` sees the files read-only: write only below /tmp, or set `read_only: false` in \
                     kind.yaml",
                    output.ending, output.last_lines
                ))
            }
            Ok(output) => Fault::new(output.ending + &output.last_lines),
            Err(RunError::NotStarted(fault)) => fault.untouched(),
            Err(RunError::Failed(fault)) => fault,
        };
        let message = self.message(verb, &fault).replace(&copy, &self.folder.shown());
        Err(fault.with_message(message))
    }

    async fn ask(&self, verb: &str) -> Result<Result<Answer, String>, Fault> {
        let output = self.run(verb, &[], RunMode::Question { is_read_only: self.rules.read_only }).await?;
        if output.code == Some(NOT_READY) {
            let what = output.last_lines.trim_start_matches([':', ' ']);
            return Ok(Err(if what.is_empty() { "its program to be ready" } else { what }.to_owned()));
        }
        Answer::parse(&output.answer, self.arguments).map(Ok).map_err(|why| Fault::new(self.message(verb, why)))
    }

    fn compare(&self, verb: &str, answer: Answer) -> Result<(Answer, Differences), Fault> {
        let differences = answer.compare(self.arguments).map_err(|why| Fault::new(self.message(verb, why)))?;
        Ok((answer, differences))
    }

    pub(super) async fn get(&self) -> Result<Reply, Fault> {
        match self.ask("get").await? {
            Ok(answer) => self.compare("get", answer).map(|(answer, differences)| Reply::State(answer, differences)),
            Err(what) => Ok(Reply::NotReady(what)),
        }
    }

    /// Like `get`, for callers that cannot come back later.
    pub(super) async fn get_when_ready(&self) -> Result<(Answer, Differences), Fault> {
        let start = tokio::time::Instant::now();
        loop {
            match self.get().await? {
                Reply::State(answer, differences) => return Ok((answer, differences)),
                Reply::NotReady(what) if start.elapsed() >= self.rules.get => return Err(self.never_ready(&what)),
                Reply::NotReady(_) => tokio::time::sleep(READY_INTERVAL).await,
            }
        }
    }

    pub(super) fn never_ready(&self, what: &str) -> Fault {
        Fault::new(self.message("get", format!("has waited {} s for {what}", self.rules.get.as_secs_f64())))
    }

    /// What `get` will answer when the needs are there; `None` if the script does not know.
    pub(super) async fn predict(&self) -> Result<Option<(Answer, Differences)>, Fault> {
        let answer = self.ask("predict").await?.ok().filter(|answer| !answer.is_empty());
        answer.map(|answer| self.compare("predict", answer)).transpose()
    }

    /// Calls `set`, and fails unless `get` confirms it or leaves the rest alone. Returns that rest.
    pub(super) async fn set(&self, differs: &[String], context: &ApplyContext) -> Result<Differences, Fault> {
        let output = self.run("set", differs, RunMode::Change(context)).await?;
        let (answer, remaining) = tokio::select! {
            biased;
            () = context.stop.wait_for(mgmt_engine::resource::Urgency::Cancel) => {
                return Err(Fault::new(self.message("set", "was cancelled before its result was checked")));
            }
            state = self.get_when_ready() => state.map_err(|fault| fault.after_change(true))?,
        };
        if remaining.is_empty() || remaining.left_alone.is_some() {
            return Ok(remaining);
        }
        let remark = answer.type_remark(self.arguments).unwrap_or_default();
        let said = if output.last_lines.is_empty() { "" } else { ". It printed" };
        Err(Fault::new(
            self.message("set", format!("reported success, but {remaining}{remark}{said}{}", output.last_lines)),
        ))
    }

    /// Runs the watch command until it ends, and returns how it has ended.
    pub(super) async fn follow(&self, line: &str, signal: &Signal) -> Result<String, Fault> {
        let (_files, env) = self.prepare()?;
        let words = ["/bin/sh", "-c", line].map(str::to_owned).into();
        CapturedCommand::new(self.host, self.id, words, env).sensitive(self.is_sensitive).follow(signal).await
    }
}
