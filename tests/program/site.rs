//! Writes sites and runs commands on them.

use std::process::Command;

use mgmt_testkit::wait::{wait_until};
use mgmt_testkit::directory::{ProgramDirectory};
use mgmt_testkit::process::{TestProcess, ProgramOutput};


/// A directory with these files. The text starts with `graph.yaml`; a line `== NAME` starts another file.
pub(crate) fn site(files: &str) -> ProgramDirectory {
    let directory = ProgramDirectory::new();
    for file in format!("graph.yaml\n{}", files.trim()).split("\n== ") {
        let (name, text) = file.split_once('\n').unwrap_or((file, ""));
        directory.write(name, format!("{text}\n"));
    }
    directory
}

impl ProgramDirectory {
    /// Runs a command, which must end with this code.
    #[track_caller]
    pub(crate) fn ends(&self, code: i32, line: &str) -> ProgramOutput {
        let ended = self.mgmt(line.split_whitespace());
        assert_eq!(ended.code, code, "{line}:\n{}{}", ended.out, ended.err);
        ended
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.ends(0, line).out
    }

    /// Starts an agent, and waits until it has converged.
    pub(crate) fn start(&self, arguments: &str) -> TestProcess {
        let agent = self.agent(format!("run -v {arguments}").split_whitespace());
        agent.wait_for_log("converged after", 1);
        agent
    }

    pub(crate) fn wait_for_file(&self, path: &str, text: &str) {
        wait_until(&format!("{path} is {text:?}"), || self.read(path) == text);
    }

    pub(crate) fn wait_for_output(&self, line: &str, text: &str) {
        wait_until(&format!("`{line}` prints {text}"), || self.mgmt(line.split_whitespace()).out.contains(text));
    }

    #[track_caller]
    pub(crate) fn edit(&self, path: &str, old: &str, new: &str) {
        assert!(self.read(path).contains(old), "{path} has no {old}");
        self.write("edited", self.read(path).replace(old, new));
        std::fs::rename(self.path("edited"), self.path(path)).unwrap();
    }

    #[track_caller]
    pub(crate) fn shell(&self, line: &str) -> String {
        let output = Command::new("sh")
            .args(["-ec", line])
            .current_dir(&self.root)
            .env("EXAMPLES", concat!(env!("CARGO_MANIFEST_DIR"), "/examples"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}
