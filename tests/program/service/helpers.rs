//! Starts the service in a test directory, and talks to it.

use std::io::{Read, Write};
use std::net::TcpStream;

use mgmt_testkit::process::{ProgramOutput, TestProcess, run_to_end};
use mgmt_testkit::wait::wait_until;
use serde_json::Value;

use crate::site::SiteDirectory;

/// A file that refreshes a command, which counts its runs in `runs`.
pub(crate) const NOTIFYING: &str = "
resources:
  file:
  - {name: a, path: a, content: right, notify: ['exec[count]']}
  exec:
  - {name: count, cmd: 'printf x >>runs', shell: /bin/sh, cwd: ., refreshonly: true}";

impl SiteDirectory {
    /// Starts `mgmt agent` on `graph.yaml`, and waits until it has converged.
    pub(crate) fn service(&self) -> TestProcess {
        let agent = self.agent("agent --config . --graph graph.yaml --hostname h".split(' '));
        agent.wait_for_log("converged after", 1);
        agent
    }

    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    pub(crate) fn wait_until_idle(&self) {
        wait_until("the agent is idle", || {
            let status = self.json("status");
            status["converged"] == true && status["counts"]["busy"].is_null()
        });
    }

    pub(crate) fn count(&self, directory: &str) -> usize {
        std::fs::read_dir(self.path(directory)).unwrap().count()
    }

    pub(crate) fn with_editor(&self, editor: &str, line: &str) -> ProgramOutput {
        let mut command = self.command(line.split(' '));
        command.env("EDITOR", editor);
        run_to_end(command)
    }

    /// Starts `mgmt page`, and returns its address and its path.
    pub(crate) fn page(&self) -> (TestProcess, String, String) {
        let mut command = self.command(["page", "--port", "0"]);
        command.stdout(std::fs::File::create(self.path("url")).unwrap());
        let page = TestProcess::spawn_logged(&mut command);
        page.wait_for_log("password", 1);
        let url = self.read("url");
        let (address, path) = url.trim().trim_start_matches("http://").split_once('/').unwrap();
        (page, address.replace("localhost", "127.0.0.1"), format!("/{path}"))
    }
}

/// Sends `METHOD PATH`, and returns the whole answer.
pub(crate) fn http(address: &str, request: &str, host: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "{request} HTTP/1.1\r\nHost: {host}\r\n\r\n").unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

pub(crate) fn metrics_address(agent: &TestProcess) -> String {
    agent.log().split_once("metrics: http://").unwrap().1.split('/').next().unwrap().to_owned()
}
