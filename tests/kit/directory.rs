//! The temporary directory of a test, and runs of the program in it.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::process::{MGMT, ProgramOutput, TestProcess, clean_command, install_executable, run_to_end};
use crate::repository_path;

/// Gives the files that tests write the same modes for every user. All tests set the same value, so it is no race.
pub fn set_usual_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
}

/// A directory in which the program runs. Every user may enter it, because some tests run the program as `nobody`.
pub struct ProgramDirectory {
    _removed_on_drop: tempfile::TempDir,
    pub root: PathBuf,
}

impl Default for ProgramDirectory {
    fn default() -> Self {
        Self::new()
    }
}

impl ProgramDirectory {
    pub fn new() -> Self {
        set_usual_umask();
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o755)).unwrap();
        fs::create_dir(root.join("tmp")).unwrap();
        Self { _removed_on_drop: directory, root }
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }

    /// Creates a directory, with its parents.
    pub fn directory(&self, path: &str) -> PathBuf {
        let path = self.path(path);
        fs::create_dir_all(&path).unwrap();
        path
    }

    /// Writes a file in place, and creates its parents.
    pub fn write(&self, path: &str, text: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Replaces a file by a rename, as a careful editor does, so that no reader finds a part of it.
    pub fn replace(&self, path: &str, text: impl AsRef<[u8]>) -> PathBuf {
        // The new file is not beside the old one, where an agent that follows the directory would see it.
        let new = format!("tmp/{}.new", path.replace('/', "-"));
        self.write(&new, text);
        fs::rename(self.path(&new), self.path(path)).unwrap();
        self.path(path)
    }

    /// Writes a file that can be executed at once.
    pub fn write_script(&self, path: &str, text: &str) -> PathBuf {
        let source = format!("{path}.source");
        self.write(&source, text);
        install_executable(&self.path(&source), &self.path(path));
        fs::remove_file(self.path(&source)).unwrap();
        self.path(path)
    }

    /// The text of a file. A missing file is empty.
    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    /// Copies a shipped example. The path `moved` in its files becomes `mgmt` in this directory.
    pub fn example(&self, folder: &str, moved: &str) {
        let from = repository_path("examples").join(folder);
        for entry in fs::read_dir(&from).unwrap_or_else(|error| panic!("{}: {error}", from.display())) {
            let entry = entry.unwrap();
            let text = fs::read_to_string(entry.path()).unwrap();
            let text = if moved.is_empty() { text } else { text.replace(moved, self.path("mgmt").to_str().unwrap()) };
            fs::write(self.path(entry.file_name().to_str().unwrap()), text).unwrap();
        }
    }

    /// The program, with this directory for its state, its temporary files and its relative paths.
    pub fn command<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Command {
        self.command_of(&[&MGMT], args)
    }

    /// The same for another program: another version, or a launcher followed by [`MGMT`].
    pub fn command_of<S: AsRef<OsStr>>(&self, program: &[&str], args: impl IntoIterator<Item = S>) -> Command {
        let mut command = clean_command(program);
        command.args(args).current_dir(&self.root);
        command.env("STATE_DIRECTORY", self.path("state")).env("TMPDIR", self.path("tmp"));
        command
    }

    /// Runs the program to its end.
    #[track_caller]
    pub fn mgmt<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> ProgramOutput {
        run_to_end(self.command(args))
    }

    /// Starts the program as an agent.
    pub fn agent<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> TestProcess {
        TestProcess::spawn_logged(self.command(args).stdout(Stdio::null()))
    }
}
