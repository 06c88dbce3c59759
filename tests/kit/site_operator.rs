//! An operator with a home directory and an SSH key, who deploys through the agent of one host.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::host_process::HostRecipe;
use crate::process::{ProgramOutput, clean_command, run_to_end};

#[derive(Debug, Clone)]
pub struct SiteOperator {
    pub home: PathBuf,
    pub via: HostRecipe,
}

impl SiteOperator {
    /// The key is `~/.ssh/id_ed25519`, and has this name as its comment.
    pub fn new(directory: &Path, name: &str, via: &HostRecipe) -> Self {
        let operator = Self { home: directory.join(name), via: via.clone() };
        fs::create_dir_all(operator.home.join(".ssh")).unwrap();
        operator.generate_key(".ssh/id_ed25519", &["-t", "ed25519", "-C", &format!("{name}@laptop")]);
        operator
    }

    /// Returns the path of the public key.
    pub fn generate_key(&self, file: &str, options: &[&str]) -> String {
        let mut command = clean_command(["ssh-keygen", "-q", "-N", ""]);
        ProgramOutput::run(command.args(options).arg("-f").arg(self.home.join(file))).expect_code(0);
        format!("{}/{file}.pub", self.home.display())
    }

    pub fn public_key(&self) -> String {
        format!("{}/.ssh/id_ed25519.pub", self.home.display())
    }

    /// The words are separated by spaces. The options that name the agent come before `--`.
    pub fn command(&self, line: &str) -> Command {
        let mut command = self.via.host_command(&line.split(' ').collect::<Vec<_>>());
        command.env("HOME", &self.home).current_dir(&self.home);
        command
    }

    pub fn run(&self, line: &str) -> ProgramOutput {
        run_to_end(self.command(line))
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json")).shows(0, &[]).out).unwrap()
    }

    /// Creates the site `prod` with the own key and `~/spare`, and lets the host of the agent obey it.
    pub fn init_site(&self) -> String {
        let spare = self.generate_key("spare", &["-t", "ecdsa"]);
        let created = self.run(&format!("deploy keys init prod --key {} --key {spare}", self.public_key()));
        let site = created.shows(0, &["2 keys; keep 'spare' offline"]).out.trim().to_owned();
        self.run(&format!("obey {site}")).shows(0, &["obeys prod"]);
        site
    }

    /// The words of the line to paste on hosts that join, without `mgmt`.
    pub fn join_line(&self, options: &str) -> Vec<String> {
        let token = self.json(format!("token create --site prod {options}").trim());
        token["command"].as_str().unwrap().split(' ').skip(1).map(str::to_owned).collect()
    }

    /// Writes a file in the home directory.
    pub fn write(&self, path: &str, text: impl AsRef<[u8]>) {
        fs::create_dir_all(self.home.join(path).parent().unwrap()).unwrap();
        fs::write(self.home.join(path), text).unwrap();
    }
}
