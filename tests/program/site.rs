//! Writes sites and runs commands on them.

use std::fs;
use std::ops::Deref;
use std::os::unix::fs::PermissionsExt as _;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{ProgramOutput, TestProcess};
use mgmt_testkit::repository_path;
use mgmt_testkit::wait::wait_until;
use sha2::{Digest as _, Sha256};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{LineEnding, PrivateKey};

/// A directory with the files of a site.
pub(crate) struct SiteDirectory(ProgramDirectory);

impl Deref for SiteDirectory {
    type Target = ProgramDirectory;

    fn deref(&self) -> &ProgramDirectory {
        &self.0
    }
}

/// A directory with these files. The text starts with `graph.yaml`; a line `== NAME` starts another file.
pub(crate) fn site(files: &str) -> SiteDirectory {
    let directory = ProgramDirectory::new();
    for file in format!("graph.yaml\n{}", files.trim()).split("\n== ") {
        let (name, text) = file.split_once('\n').unwrap_or((file, ""));
        directory.write(name, format!("{text}\n"));
    }
    SiteDirectory(directory)
}

impl SiteDirectory {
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
        self.replace(path, self.read(path).replace(old, new));
    }

    #[track_caller]
    pub(crate) fn shell(&self, line: &str) -> String {
        let mut command = self.command_of(&["sh"], ["-ec", line]);
        ProgramOutput::run(command.env("EXAMPLES", repository_path("examples"))).expect_code(0).out
    }

    /// Writes an SSH key to `name` and `name.pub`.
    pub(crate) fn generate_key(&self, name: &str) {
        let key = PrivateKey::from(Ed25519Keypair::from_seed(&Sha256::digest(name).into()));
        self.write(name, key.to_openssh(LineEnding::LF).unwrap().as_bytes());
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o600)).unwrap();
        self.write(&format!("{name}.pub"), key.public_key().to_openssh().unwrap() + "\n");
    }
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
