//! The temporary directory of a test, and runs of the program in it.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

pub(crate) use crate::mesh_support::host_process::MGMT;

/// The host name for all runs.
pub(crate) const HOST: &str = "lab";

/// A temporary directory. Every user may enter it, because some tests run the program as `nobody`.
pub(crate) struct LabDirectory(tempfile::TempDir);

impl LabDirectory {
    pub(crate) fn new() -> Self {
        let directory = tempfile::Builder::new().prefix("mgmt-lab-").tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        Self(directory)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Creates a directory in it.
    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        let path = self.path(name);
        fs::create_dir(&path).unwrap();
        path
    }

    /// The default state directory.
    pub(crate) fn prefix(&self) -> PathBuf {
        self.path("state")
    }

    /// Replaces the graph file by a rename, as a careful editor does.
    pub(crate) fn graph(&self, text: &str) -> PathBuf {
        self.graph_named("graph.yaml", text)
    }

    pub(crate) fn graph_named(&self, name: &str, text: &str) -> PathBuf {
        let (path, new) = (self.path(name), self.path(&format!("{name}.new")));
        fs::write(&new, text).unwrap();
        fs::rename(&new, &path).unwrap();
        path
    }

    /// A command that reads a graph. It is not started yet.
    pub(crate) fn graph_command(&self, verb: &str, graph: &Path) -> Command {
        let mut command = Command::new(&*MGMT);
        command.arg(verb).args(["--hostname", HOST]).arg("--prefix").arg(self.prefix()).arg(graph).stdin(Stdio::null());
        command
    }

    pub(crate) fn apply(&self, graph: &Path) -> RunOutput {
        RunOutput::run(&mut self.graph_command("apply", graph))
    }

    pub(crate) fn plan(&self, graph: &Path) -> RunOutput {
        RunOutput::run(&mut self.graph_command("plan", graph))
    }
}

/// The exit code and the output of a finished run.
#[derive(Debug)]
pub(crate) struct RunOutput {
    /// `None` if a signal ended it.
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl RunOutput {
    pub(crate) fn run(command: &mut Command) -> Self {
        let Output { status, stdout, stderr } = command.output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("the output is UTF-8");
        Self { code: status.code(), out: text(stdout), err: text(stderr) }
    }

    /// Panics unless the exit code is this one.
    #[track_caller]
    pub(crate) fn expect_code(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{}{}", self.out, self.err);
        self
    }

    /// Panics unless the output contains this text.
    #[track_caller]
    pub(crate) fn expect_text(self, text: &str) -> Self {
        assert!(self.out.contains(text) || self.err.contains(text), "no '{text}' in:\n{}{}", self.out, self.err);
        self
    }
}

/// A graph with these files and contents.
pub(crate) fn files<C: AsRef<str>>(files: impl IntoIterator<Item = (PathBuf, C)>) -> String {
    let mut text = "graph: lab\nresources:\n  file:\n".to_owned();
    for (path, content) in files {
        let path = path.display().to_string();
        writeln!(text, "  - {{name: {path:?}, path: {path:?}, content: {:?}, state: exists}}", content.as_ref())
            .unwrap();
    }
    text
}

/// A graph with one file.
pub(crate) fn file(path: &Path, content: &str) -> String {
    files([(path.to_owned(), content)])
}

/// Temporary files of the program at or below a directory.
pub(crate) fn temporary_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with(".mgmt~") {
            found.push(entry.path());
        }
        if entry.file_type().unwrap().is_dir() {
            found.append(&mut temporary_files(&entry.path()));
        }
    }
    found
}

/// Copies the program, in another process. A child that another test is starting would hold a file of this process open
/// for writing, and such a file cannot be executed.
pub(crate) fn copy_program(to: &Path) {
    RunOutput::run(Command::new("install").args(["-m", "755", &MGMT]).arg(to)).expect_code(0);
}
