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
use mgmt_host::shell::quoted;
use mgmt_host::system::checksum::short_digest;
use mgmt_host::system::files::create_private_directories;
use mgmt_host::system::process::RunError;
use mgmt_host::system::text::TextEncoding;
use rustix::fs::{MemfdFlags, StatVfsMountFlags, memfd_create, statvfs};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::answer::{Answer, Argument, Differences, Frames};
use super::manifest::{CallRules, VARIABLE_PREFIX, ValueType};
use crate::kinds::exec::captured::{CapturedCommand, CapturedOutput, RunMode};

/// The name of the program in the folder.
pub const RUN_FILE: &str = "run";
/// The exit code of a `get` that cannot answer yet: `EX_TEMPFAIL`.
const NOT_READY: i32 = 75;
const PRELUDE: &str = include_str!("../../../library/prelude.sh");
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
        let run = self.files.get(Path::new(RUN_FILE)).ok_or_else(|| format!("{path} is missing: create it"))?;
        let why = match run.bytes.split(|byte| *byte == b'\n').next().unwrap_or_default() {
            _ if !run.is_executable => &format!("is not executable. Run: chmod +x {path}"),
            [0x7f, b'E', b'L', b'F', ..] => return Ok(Vec::new()),
            line if TextEncoding::of(line) == TextEncoding::Utf8 => {
                "begins with a byte-order mark: save it as UTF-8 without one"
            }
            line if TextEncoding::of(line).is_utf16() => "is saved as UTF-16: save it as UTF-8",
            line if line.contains(&b'\r') => "has Windows line endings (CRLF): save it with Unix line endings (LF)",
            [b'#', b'!', line @ ..] if !line.trim_ascii().is_empty() => {
                let line = String::from_utf8_lossy(line.trim_ascii());
                return Ok(line.splitn(2, [' ', '\t']).map(|word| word.trim().to_owned()).collect());
            }
            _ => "has no shebang line: begin it with a line such as #!/bin/sh",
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
    fn copy(&self, inputs: &[(&str, &str)]) -> io::Result<TempDir> {
        let is_started_by_kernel = |(path, file): (&PathBuf, &ScriptFile)| {
            file.is_executable && !(path.as_os_str() == RUN_FILE && file.bytes.starts_with(b"#!"))
        };
        let needs_exec = self.files.iter().any(is_started_by_kernel);
        let mut places = ["/run".into(), "/dev/shm".into(), std::env::temp_dir(), "/var/tmp".into()];
        places.sort_by_key(|place| {
            needs_exec && statvfs(place).is_ok_and(|disk| disk.f_flag.contains(StatVfsMountFlags::NOEXEC))
        });
        places[1..]
            .iter()
            .fold(self.copy_below(&places[0], inputs), |copy, place| copy.or_else(|_| self.copy_below(place, inputs)))
    }

    fn copy_below(&self, place: &Path, inputs: &[(&str, &str)]) -> io::Result<TempDir> {
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("mgmt-kind-").permissions(private).tempdir_in(place)?;
        for (path, file) in &self.files {
            let path = directory.path().join(path);
            path.parent().map_or(Ok(()), create_private_directories)?;
            fs::write(&path, &file.bytes)?;
            fs::set_permissions(path, Permissions::from_mode(if file.is_executable { 0o755 } else { 0o644 }))?;
        }
        inputs.iter().try_for_each(|(variable, text)| fs::write(input_path(&directory, variable), text))?;
        Ok(directory)
    }
}

/// The file that a variable names. No folder has hidden files of its own.
fn input_path(directory: &TempDir, variable: &str) -> PathBuf {
    directory.path().join(format!(".{variable}"))
}

/// One entry in a list of resources: a call of a function of the prelude.
pub(super) fn list_entry(kind: &str, number: usize, variables: &BTreeMap<String, String>) -> String {
    let words: Vec<_> = variables.iter().map(|(name, value)| format!("{name}={}", quoted(value))).collect();
    format!("mgmt_resource {kind} MGMT_RESOURCE={number} {}\n", words.join(" "))
}

/// The variables of a resource, in which secrets are empty.
pub(super) fn public_variables(arguments: &[Argument]) -> BTreeMap<String, String> {
    let value = |it: &Argument| it.value.clone().filter(|_| it.value_type != ValueType::Secret).unwrap_or_default();
    let given: Vec<_> = arguments.iter().filter(|it| it.value.is_some()).map(|it| &*it.name).collect();
    let values = arguments.iter().map(|argument| (format!("{VARIABLE_PREFIX}{}", argument.name), value(argument)));
    values.chain([("MGMT_GIVEN".to_owned(), given.join(" "))]).collect()
}

/// All variables of a resource. That of a secret names a file in memory, which is added to `secrets`.
fn variables(arguments: &[Argument], secrets: &mut Vec<File>) -> io::Result<BTreeMap<String, String>> {
    let mut variables = public_variables(arguments);
    for Argument { name, value_type, value, .. } in arguments {
        if let (ValueType::Secret, Some(secret)) = (value_type, value) {
            // The descriptor stays in this process, so that no other child inherits it.
            let mut file = File::from(memfd_create("secret", MemfdFlags::CLOEXEC)?);
            file.write_all(secret.as_bytes())?;
            let path = format!("/proc/{}/fd/{}", fs::read_link("/proc/self")?.display(), file.as_raw_fd());
            variables.insert(format!("{VARIABLE_PREFIX}{name}"), path);
            secrets.push(file);
        }
    }
    Ok(variables)
}

/// The resources of the kinds in `sees`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SeenResources {
    pub(super) list: String,
    /// Whether the graph has more of them, whose parameters are not known.
    pub(super) is_partial: bool,
}

/// What one call gets besides the arguments of its resource.
#[derive(Clone, Copy, Default)]
struct Request<'a> {
    verb: &'a str,
    differs: &'a [String],
    undo_data: Option<&'a str>,
    /// The resources of a batch, which take the place of that one.
    batch: Option<&'a [&'a [Argument]]>,
}

/// What a `get` that is not ready waits for.
fn awaited_object(output: &CapturedOutput) -> String {
    let what = output.last_lines.trim_start_matches([':', ' ']);
    if what.is_empty() { "its program to be ready" } else { what }.to_owned()
}

/// What a question has found.
#[derive(Debug, Clone)]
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
    pub(super) seen: &'a SeenResources,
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
    fn prepare(&self, request: Request<'_>) -> Result<(CallFiles, BTreeMap<String, String>), Fault> {
        let prepare = || {
            let (mut secrets, mut list, mut env) = (Vec::new(), String::new(), BTreeMap::new());
            for (number, arguments) in (1..).zip(request.batch.unwrap_or(&[self.arguments])) {
                env = variables(arguments, &mut secrets)?;
                list += &list_entry(&self.folder.name, number, &env);
            }
            if request.batch.is_some() {
                env.clear();
            }
            let mut inputs = vec![("MGMT_PRELUDE", PRELUDE), ("MGMT_RESOURCES", &list), ("MGMT_SEEN", &self.seen.list)];
            inputs.extend(request.undo_data.map(|data| ("MGMT_UNDO_FILE", data)));
            let directory = self.folder.copy(&inputs)?;
            for (variable, _) in inputs {
                env.insert(variable.to_owned(), input_path(&directory, variable).display().to_string());
            }
            env.insert("MGMT_SEEN_ALL".to_owned(), (!self.seen.is_partial).to_string());
            env.insert("MGMT_DIFFERS".to_owned(), request.differs.join(" "));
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

    /// Runs the program to its end, with any exit code.
    async fn capture(&self, request: Request<'_>, mode: RunMode<'_>) -> Result<CapturedOutput, Fault> {
        let mut words = self.folder.interpreter().map_err(|why| Fault::new(why).untouched())?;
        let (files, env) = self.prepare(request).map_err(Fault::untouched)?;
        let copy = files.directory.path().display().to_string();
        words.extend([format!("{copy}/{RUN_FILE}"), request.verb.to_owned()]);
        let limit = if matches!(mode, RunMode::Question { .. }) { self.rules.get } else { self.rules.set };
        let command = CapturedCommand::new(self.host, self.id, words, env).sensitive(self.is_sensitive);
        let shown = |text: &str| text.replace(&copy, &self.folder.shown());
        let fault = match Box::pin(command.run(mode, limit)).await {
            Ok(output) => return Ok(CapturedOutput { last_lines: shown(&output.last_lines), ..output }),
            Err(RunError::NotStarted(fault)) => fault.untouched(),
            Err(RunError::Failed(fault)) => fault,
        };
        let message = shown(&self.message(request.verb, &fault));
        Err(fault.with_message(message))
    }

    async fn run(&self, request: Request<'_>, mode: RunMode<'_>) -> Result<CapturedOutput, Fault> {
        let (verb, is_question) = (request.verb, matches!(mode, RunMode::Question { .. }));
        let fault = match self.capture(request, mode).await? {
            output if output.code == Some(0) || (is_question && output.code == Some(NOT_READY)) => {
                return Ok(output);
            }
            output if output.code == Some(NOT_FOUND) => Fault::missing(output.ending + &output.last_lines),
            output if is_question && self.rules.read_only && output.last_lines.contains(READ_ONLY_ERROR) => {
                Fault::new(format!(
                    "{}{}. `{verb}` runs on a read-only file system: write only below /tmp, or set `read_only: \
                     false` in kind.yaml",
                    output.ending, output.last_lines
                ))
            }
            output => Fault::new(output.ending + &output.last_lines),
        };
        let message = self.message(verb, &fault);
        Err(fault.with_message(message))
    }

    async fn ask(&self, verb: &str, batch: Option<&[&[Argument]]>) -> Result<Result<Answer, String>, Fault> {
        let mode = RunMode::Question { is_read_only: self.rules.read_only };
        let output = self.run(Request { verb, batch, ..Request::default() }, mode).await?;
        if output.code == Some(NOT_READY) {
            return Ok(Err(awaited_object(&output)));
        }
        let text = Frames::split(&output.answer, 1).answer(0).unwrap_or_default();
        Answer::parse(text.as_bytes(), self.arguments).map(Ok).map_err(|why| Fault::new(self.message(verb, why)))
    }

    /// The replies for a batch. A resource without one has to ask alone: so it learns why it has failed, and its message
    /// holds nothing of the others.
    pub(super) async fn get_many(&self, all: &[&[Argument]]) -> Vec<Option<Reply>> {
        let (mut replies, mut open) = (vec![None; all.len()], Vec::from_iter(0..all.len()));
        let mode = RunMode::Question { is_read_only: self.rules.read_only };
        while open.len() > 1 {
            let batch: Vec<_> = open.iter().map(|number| all[*number]).collect();
            let request = Request { verb: "get", batch: Some(&batch), ..Request::default() };
            let Ok(output) = self.capture(request, mode).await else { break };
            let frames = Frames::split(&output.answer, batch.len());
            match (output.code, frames.last) {
                (_, None) if self.is_sensitive => break,
                (Some(0), _) => {
                    for (position, number) in std::mem::take(&mut open).into_iter().enumerate() {
                        let Some(text) = frames.answer(position) else {
                            open.push(number);
                            continue;
                        };
                        let reply = |answer: Answer| answer.compare(all[number]).map(|it| Reply::State(answer, it));
                        replies[number] = Answer::parse(text.as_bytes(), all[number]).and_then(reply).ok();
                    }
                }
                (Some(NOT_READY), None) => {
                    open.drain(..).for_each(|number| replies[number] = Some(Reply::NotReady(awaited_object(&output))));
                }
                (_, Some(failed)) => _ = open.remove(failed),
                (_, None) => break,
            }
        }
        replies
    }

    fn compare(&self, verb: &str, answer: Answer) -> Result<(Answer, Differences), Fault> {
        let differences = answer.compare(self.arguments).map_err(|why| Fault::new(self.message(verb, why)))?;
        Ok((answer, differences))
    }

    pub(super) async fn get(&self) -> Result<Reply, Fault> {
        match self.ask("get", self.rules.batch.then_some(&[self.arguments])).await? {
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
        Fault::new(
            self.message("get", format!("timed out after {} s waiting for {what}", self.rules.get.as_secs_f64())),
        )
    }

    /// What `get` will answer when the needs are there; `None` if the script does not know.
    pub(super) async fn predict(&self) -> Result<Option<(Answer, Differences)>, Fault> {
        let answer = self.ask("predict", None).await?.ok().filter(|answer| !answer.is_empty());
        answer.map(|answer| self.compare("predict", answer)).transpose()
    }

    pub(super) async fn change(
        &self,
        verb: &str,
        differs: &[String],
        context: &ApplyContext,
    ) -> Result<CapturedOutput, Fault> {
        self.run(Request { verb, differs, ..Request::default() }, RunMode::Change(context)).await
    }

    /// Calls `undo` unless the thing is as it was, and fails unless `get` confirms it.
    pub(super) async fn undo(&self, earlier: &Answer, context: &ApplyContext) -> Result<(), Fault> {
        let data = earlier.undo_data();
        // The change may have broken `get`, and needs its undo all the more then.
        if matches!(self.get().await, Ok(Reply::State(now, _)) if now.has_values_of(earlier) && now.undo_data() == data)
        {
            return Ok(());
        } else if data.contains(char::REPLACEMENT_CHARACTER) {
            return Err(Fault::new(self.message("get", "printed data for `undo` that is not UTF-8")));
        }
        self.run(Request { verb: "undo", undo_data: Some(&data), ..Request::default() }, RunMode::Change(context))
            .await?;
        match self.get_when_ready().await? {
            (now, _) if now.has_values_of(earlier) || now.undo_data() == data => Ok(()),
            _ => Err(Fault::new(self.message("undo", "reported success, but `get` does not find the earlier state"))),
        }
    }

    pub(super) async fn refresh(&self, context: &ApplyContext) -> Result<(), Fault> {
        let rest = self.change_and_confirm("refresh", &[], context).await?;
        rest.require_wanted_values()
    }

    pub(super) async fn set(&self, differs: &[String], context: &ApplyContext) -> Result<Differences, Fault> {
        self.change_and_confirm("set", differs, context).await
    }

    /// Fails unless `get` confirms the change, or leaves the rest alone. Returns that rest.
    async fn change_and_confirm(
        &self,
        verb: &str,
        differs: &[String],
        context: &ApplyContext,
    ) -> Result<Differences, Fault> {
        let output = self.change(verb, differs, context).await?;
        let (answer, remaining) = tokio::select! {
            biased;
            () = context.stop.wait_for(mgmt_engine::resource::Urgency::Cancel) => {
                return Err(Fault::new(self.message(verb, "was cancelled before its result was checked")));
            }
            state = self.get_when_ready() => state.map_err(|fault| fault.after_change(true))?,
        };
        // A script may report removals only once the rest is right, so that their hold delays no other repair.
        let is_next_step = remaining.removals.is_some() && !remaining.names.iter().any(|name| differs.contains(name));
        if remaining.is_empty() || remaining.reported_only.is_some() || is_next_step {
            return Ok(remaining);
        }
        let remark = answer.type_remark(self.arguments).unwrap_or_default();
        let said = if output.last_lines.is_empty() { "" } else { ". It printed" };
        Err(Fault::new(
            self.message(verb, format!("reported success, but {remaining}{remark}{said}{}", output.last_lines)),
        ))
    }

    /// Runs the watch command until it ends, and returns how it has ended.
    pub(super) async fn follow(&self, line: &str, signal: &Signal) -> Result<String, Fault> {
        let (_files, env) = self.prepare(Request::default())?;
        let words = ["/bin/sh", "-c", line].map(str::to_owned).into();
        CapturedCommand::new(self.host, self.id, words, env).sensitive(self.is_sensitive).follow(signal).await
    }
}
