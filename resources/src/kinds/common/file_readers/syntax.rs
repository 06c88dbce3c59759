//! Refuses a change that would break the configuration of sshd or sudo, according to that program's own test.
//!
//! The test runs on a private copy of the configuration. A test that cannot run refuses nothing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{Cause, Fault};
use mgmt_host::Machine;
use mgmt_host::system::accounts::config_files::ConfigFiles;
use mgmt_host::system::accounts::sshd_config::{SshdConfig, SshdSetting};
use mgmt_host::system::accounts::sudoers::{self, SudoPolicy};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::tools::Tool;
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::managed_text::{ManagedText, PlannedFiles};
use super::program::AccessProgram;

/// A passed test serves the other resources of a new graph for this long, so that many files do not need a test each.
const PASS_VALIDITY: Duration = Duration::from_secs(2);
const MISSING_HOST_KEYS: &str = "no hostkeys available";
/// sshd's last test, which fails while its service is stopped.
const MISSING_RUNTIME_DIRECTORY: &str = "Missing privilege separation directory";

/// Changes that are only tested individually are made one at a time.
static SINGLE_CHANGE: Mutex<()> = Mutex::const_new(());

/// All changes that a graph makes to one program's configuration.
#[derive(Debug)]
pub(super) struct GraphChanges {
    declared: Vec<(ManagedText, AnyResource)>,
    pub(super) removals: OnceLock<Vec<ManagedText>>,
    /// The paths that other resources write or use, and that may be host keys.
    key_paths: BTreeSet<PathBuf>,
    is_rollback: AtomicBool,
    passed_at: Mutex<Option<Instant>>,
}

impl PartialEq for GraphChanges {
    fn eq(&self, other: &Self) -> bool {
        self.is_rollback() == other.is_rollback()
            && self.key_paths == other.key_paths
            && self.declared.len() == other.declared.len()
            && self.declared.iter().zip(&other.declared).all(|((_, one), (_, other))| one.equals(&**other))
    }
}

enum TestResult {
    Passed,
    /// With the program's first complaint.
    Failed(String),
    NotRun,
}

impl GraphChanges {
    pub(super) fn new(declared: Vec<(ManagedText, AnyResource)>, key_paths: BTreeSet<PathBuf>) -> Self {
        Self { declared, removals: OnceLock::new(), key_paths, is_rollback: false.into(), passed_at: Mutex::default() }
    }

    pub(super) fn mark_as_rollback(&self) {
        self.is_rollback.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_rollback(&self) -> bool {
        self.is_rollback.load(Ordering::Relaxed)
    }

    /// Decides on the repair of `own`, and returns a guard to hold until the repair has ended.
    ///
    /// If the graph as a whole fails the test or cannot be tested, a change that passes alone still goes ahead. So does one that only
    /// removes text. A mistake in one file therefore delays no revocation in another.
    pub(super) async fn admit(
        &self,
        own: &ManagedText,
        test: &SyntaxTest,
        cause: Cause,
    ) -> Result<Option<MutexGuard<'static, ()>>, Fault> {
        if self.passes(test, cause).await? {
            return Ok(None);
        }
        let turn = SINGLE_CHANGE.lock().await;
        let text = own.clone();
        let only_removes = run_blocking(move || PlannedFiles::after([&text]).and_then(|it| it.only_removes())).await?;
        if only_removes.unwrap_or(false) {
            return Ok(Some(turn));
        }
        match (test.run(Vec::new(), &self.key_paths).await?, test.run(vec![own.clone()], &self.key_paths).await?) {
            (TestResult::Passed, TestResult::Failed(complaint)) => {
                let command = test.program.test_command();
                let message =
                    format!("the file was not changed, because `{command}` would fail afterwards: {complaint}");
                Err(Fault::new(message).untouched())
            }
            _ => Ok(Some(turn)),
        }
    }

    async fn passes(&self, test: &SyntaxTest, cause: Cause) -> Result<bool, Fault> {
        let mut passed_at = self.passed_at.lock().await;
        if matches!(cause, Cause::First | Cause::Reload) && passed_at.is_some_and(|time| time.elapsed() < PASS_VALIDITY)
        {
            return Ok(true);
        }
        let texts = self.removals.get().into_iter().flatten().chain(self.declared.iter().map(|(text, _)| text));
        let has_passed = matches!(test.run(texts.cloned().collect(), &self.key_paths).await?, TestResult::Passed);
        *passed_at = has_passed.then(Instant::now);
        Ok(has_passed)
    }
}

/// Remembers the files that a parser reads.
struct RecordedFiles<'a> {
    files: &'a dyn ConfigFiles,
    read: RefCell<BTreeMap<PathBuf, String>>,
}

impl ConfigFiles for RecordedFiles<'_> {
    fn read(&self, path: &Path) -> io::Result<Option<String>> {
        let text = self.files.read(path)?;
        self.read.borrow_mut().extend(text.clone().map(|text| (path.to_owned(), text)));
        Ok(text)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.files.list(directory)
    }
}

fn path_in_copy(copy: &Path, path: &Path) -> PathBuf {
    copy.join(path.strip_prefix("/").unwrap_or(path))
}

#[derive(Clone)]
pub(super) struct SyntaxTest {
    program: AccessProgram,
    main_file: PathBuf,
    tool: PathBuf,
}

impl SyntaxTest {
    /// `None` if the program is not installed.
    pub(super) fn new(program: AccessProgram, machine: &Machine) -> Option<Self> {
        let name = program.test_command().split(' ').next()?;
        let mut places = ["/usr/sbin", "/usr/bin"].into_iter().map(|directory| machine.path(directory).join(name));
        Some(Self { program, main_file: machine.path(program.main_file()), tool: places.find(|it| it.exists())? })
    }

    /// Tests the configuration with these changes.
    async fn run(&self, changes: Vec<ManagedText>, key_paths: &BTreeSet<PathBuf>) -> Result<TestResult, Fault> {
        let not_run = |why: &dyn std::fmt::Display| {
            tracing::debug!("cannot run `{}`: {why}", self.program.test_command());
            Ok(TestResult::NotRun)
        };
        let test = self.clone();
        let copy = match run_blocking(move || test.write_copy(&PlannedFiles::after(&changes)?)).await? {
            Ok(copy) => copy,
            Err(error) => return not_run(&error),
        };
        let tool =
            Tool::new(self.tool.to_string_lossy().into_owned()).args(self.program.test_command().split(' ').skip(1));
        let output = match tool.arg("-f").arg(path_in_copy(copy.path(), &self.main_file)).run().await {
            Ok(output) if output.status.success() || output.stderr.contains(MISSING_RUNTIME_DIRECTORY) => {
                return Ok(TestResult::Passed);
            }
            Ok(output) => output,
            Err(fault) => return not_run(&fault),
        };
        // Another resource may be about to create the key.
        let awaits_key = output.stderr.contains(MISSING_HOST_KEYS)
            && output.stderr.split_whitespace().any(|word| key_paths.contains(Path::new(word)));
        if output.status.code().is_none() || awaits_key {
            return not_run(&output.last_lines());
        }
        // Later lines may quote a private file.
        let is_complaint = |line: &&str| {
            !line.is_empty() && !line.contains("Deprecated option") && !line.contains("Unsupported option")
        };
        let complaint = output.stderr.lines().chain(output.stdout.lines()).map(str::trim).find(is_complaint);
        let complaint = complaint.unwrap_or_default().replace(&*copy.path().to_string_lossy(), "");
        Ok(TestResult::Failed(blank_secrets(&complaint).into_owned()))
    }

    /// Copies the files that the program would read, and makes their includes refer to the copies. Blocks.
    fn write_copy(&self, files: &dyn ConfigFiles) -> io::Result<TempDir> {
        let files = RecordedFiles { files, read: RefCell::default() };
        match self.program {
            AccessProgram::Sshd => drop(SshdConfig::read(&self.main_file, &files)?),
            AccessProgram::Sudo => drop(SudoPolicy::read(&self.main_file, &files)?),
        }
        let private = std::fs::Permissions::from_mode(0o700);
        let copy = tempfile::Builder::new().prefix("mgmt-check-").permissions(private).tempdir()?;
        for (path, text) in files.read.into_inner() {
            if path.iter().any(|part| part == "..") {
                return Err(io::Error::other("an included path contains `..`"));
            }
            let target = path_in_copy(copy.path(), &path);
            std::fs::create_dir_all(target.parent().unwrap_or(&target))?;
            let lines = text
                .split_inclusive('\n')
                .map(|line| self.redirect_include(line, copy.path()).unwrap_or_else(|| line.to_owned()));
            std::fs::write(target, lines.collect::<String>())?;
        }
        Ok(copy)
    }

    /// `None` if the line includes nothing.
    fn redirect_include(&self, line: &str, copy: &Path) -> Option<String> {
        let directory = self.main_file.parent()?;
        let in_copy = |path: &str| path_in_copy(copy, &directory.join(path)).display().to_string();
        match self.program {
            AccessProgram::Sshd => {
                let setting = SshdSetting::parse(line).filter(|setting| setting.keyword == "include")?;
                Some(format!("Include {}\n", Vec::from_iter(setting.arguments.iter().map(|it| in_copy(it))).join(" ")))
            }
            AccessProgram::Sudo => {
                // A relative path starts at the including file, which is a copy too.
                let (path, _) = sudoers::include_of(line.trim()).filter(|(path, _)| path.starts_with('/'))?;
                Some(line.replacen(path, &in_copy(path), 1))
            }
        }
    }
}
