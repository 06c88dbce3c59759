//! The temporary directory of a test, and runs of the program in it.

use std::fmt::Write as _;
use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{MGMT, ProgramOutput, clean_command};

/// The host name for all runs.
pub(crate) const HOST: &str = "lab";

/// A temporary directory with the graph file and the state of the host [`HOST`].
pub(crate) struct LabDirectory(ProgramDirectory);

impl Deref for LabDirectory {
    type Target = ProgramDirectory;

    fn deref(&self) -> &ProgramDirectory {
        &self.0
    }
}

impl LabDirectory {
    pub(crate) fn new() -> Self {
        Self(ProgramDirectory::new())
    }

    /// The default state directory.
    pub(crate) fn prefix(&self) -> PathBuf {
        self.path("state")
    }

    /// Replaces the graph file by a rename, as a careful editor does.
    pub(crate) fn graph(&self, text: &str) -> PathBuf {
        self.replace("graph.yaml", text)
    }

    /// A command that reads a graph. It is not started yet.
    pub(crate) fn graph_command(&self, verb: &str, graph: &Path) -> Command {
        let mut command = clean_command([&*MGMT]);
        command.arg(verb).args(["--hostname", HOST]).arg("--prefix").arg(self.prefix()).arg(graph);
        command
    }

    pub(crate) fn apply(&self, graph: &Path) -> ProgramOutput {
        ProgramOutput::run(&mut self.graph_command("apply", graph))
    }

    pub(crate) fn plan(&self, graph: &Path) -> ProgramOutput {
        ProgramOutput::run(&mut self.graph_command("plan", graph))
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
