//! An operator with a home directory and an SSH key, who deploys through the agent of one host.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::host_process::{HostCommandOutput, HostRecipe, MGMT};

#[derive(Debug, Clone)]
pub(crate) struct SiteOperator {
    pub(crate) home: PathBuf,
    pub(crate) via: HostRecipe,
}

impl HostCommandOutput {
    pub(crate) fn of(output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self { code: output.status.code().unwrap_or(-1), out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// Checks the exit code, and that the output or the messages have these texts.
    #[track_caller]
    pub(crate) fn shows(self, code: i32, texts: &[&str]) -> Self {
        let all = format!("{}{}", self.out, self.err);
        assert!(
            self.code == code && texts.iter().all(|text| all.contains(text)),
            "expected {code} and {texts:?}, got {}:\n{all}",
            self.code
        );
        self
    }
}

impl SiteOperator {
    /// The key is `~/.ssh/id_ed25519`, and has this name as its comment.
    pub(crate) fn new(directory: &Path, name: &str, via: &HostRecipe) -> Self {
        let operator = Self { home: directory.join(name), via: via.clone() };
        fs::create_dir_all(operator.home.join(".ssh")).unwrap();
        operator.generate_key(".ssh/id_ed25519", &["-t", "ed25519", "-C", &format!("{name}@laptop")]);
        operator
    }

    /// Returns the path of the public key.
    pub(crate) fn generate_key(&self, file: &str, options: &[&str]) -> String {
        let status = Command::new("ssh-keygen")
            .args(["-q", "-N", ""])
            .args(options)
            .arg("-f")
            .arg(self.home.join(file))
            .status();
        assert!(status.expect("these tests need ssh-keygen: install openssh-client").success());
        format!("{}/{file}.pub", self.home.display())
    }

    pub(crate) fn public_key(&self) -> String {
        format!("{}/.ssh/id_ed25519.pub", self.home.display())
    }

    /// The words are separated by spaces. The options that name the agent come before `--`.
    pub(crate) fn command(&self, line: &str) -> Command {
        let (before, after) = line.split_once(" -- ").map_or((line, None), |(before, after)| (before, Some(after)));
        let mut command = Command::new("timeout");
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", &self.home)
            .current_dir(&self.home);
        command
            .args(["240", &*MGMT])
            .args(before.split(' '))
            .args(["--hostname", &self.via.host, "--prefix"])
            .arg(&self.via.prefix);
        command.args(after.iter().flat_map(|after| ["--"].into_iter().chain(after.split(' ')))).stdin(Stdio::null());
        command
    }

    pub(crate) fn run(&self, line: &str) -> HostCommandOutput {
        HostCommandOutput::of(&self.command(line).output().unwrap())
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json")).shows(0, &[]).out).unwrap()
    }

    /// Creates the site `prod` with the own key and `~/spare`, and lets the host of the agent obey it.
    pub(crate) fn init_site(&self) -> String {
        let spare = self.generate_key("spare", &["-t", "ecdsa"]);
        let created = self.run(&format!("deploy keys init prod --key {} --key {spare}", self.public_key()));
        let site = created.shows(0, &["2 keys; keep 'spare' offline"]).out.trim().to_owned();
        self.run(&format!("obey {site}")).shows(0, &["obeys prod"]);
        site
    }

    /// The words of the line to paste on hosts that join, without `mgmt`.
    pub(crate) fn join_line(&self, options: &str) -> Vec<String> {
        let token = self.json(format!("token create --site prod {options}").trim());
        token["command"].as_str().unwrap().split(' ').skip(1).map(str::to_owned).collect()
    }

    /// Writes a file in the home directory.
    pub(crate) fn write(&self, path: &str, text: impl AsRef<[u8]>) {
        fs::create_dir_all(self.home.join(path).parent().unwrap()).unwrap();
        fs::write(self.home.join(path), text).unwrap();
    }
}
