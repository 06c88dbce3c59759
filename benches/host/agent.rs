//! A running agent without a mesh.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::supervisor::BenchProcess;
use crate::tools::{MgmtBinary, json_output, text_of, wait_until};

/// A running agent, killed when dropped.
pub(crate) struct BenchAgent<'a> {
    pub(crate) process: BenchProcess,
    binary: &'a MgmtBinary,
    state: PathBuf,
}

impl<'a> BenchAgent<'a> {
    /// Starts an agent with a graph, and waits until it has converged.
    pub(crate) fn start(binary: &'a MgmtBinary, graph: &Path) -> Self {
        Self::start_with(binary, &["run"], graph)
    }

    /// The same with these words before the file.
    pub(crate) fn start_with(binary: &'a MgmtBinary, words: &[&str], file: &Path) -> Self {
        Self::start_in(binary, words, file, std::convert::identity)
    }

    /// The same for `run`, with this text as the machine's `agent.yaml`.
    pub(crate) fn start_with_settings(binary: &'a MgmtBinary, graph: &Path, settings: &str) -> Self {
        let machine = graph.with_file_name("machine");
        std::fs::create_dir_all(machine.join("etc/mgmt")).expect("space");
        std::fs::write(machine.join("etc/mgmt/agent.yaml"), settings).expect("space");
        Self::start_in(binary, &["run"], graph, |mut command| {
            command.env("MGMT_TEST_MACHINE_ROOT", &machine);
            command
        })
    }

    /// The same for `run`, with a copy of `/etc` that only this agent and its commands see. Needs root.
    pub(crate) fn start_with_own_etc(binary: &'a MgmtBinary, graph: &Path) -> Self {
        const SCRIPT: &str = r#"mkdir "$0" && cp -a /etc/. "$0" && mount --bind "$0" /etc && exec "$@""#;
        Self::start_in(binary, &["run"], graph, |agent| {
            let mut command = Command::new("unshare");
            command.args(["--mount", "sh", "-c", SCRIPT]).arg(graph.with_file_name("etc"));
            command.arg(agent.get_program()).args(agent.get_args()).stdin(Stdio::null()).stdout(Stdio::null());
            command
        })
    }

    fn start_in(binary: &'a MgmtBinary, words: &[&str], file: &Path, adapt: impl FnOnce(Command) -> Command) -> Self {
        let state = file.with_file_name("agent");
        let mut command = adapt(binary.command_for(&[words, &[text_of(file)]].concat(), "bench", &state));
        let agent = Self { process: BenchProcess::spawn(&mut command), binary, state };
        agent.wait_until_converged();
        agent
    }

    pub(crate) fn wait_until_converged(&self) {
        wait_until("the agent converges", Duration::from_millis(20), || {
            json_output(self.command(&["status", "--json"])).is_some_and(|status| status["converged"] == true)
        });
    }

    /// The milliseconds from an event to the end of its repair, for the last repairs of drift.
    pub(crate) fn repair_times(&self, count: usize) -> Vec<f64> {
        let output = self.command(&["events", "--json"]).stdout(Stdio::piped()).output().expect("it can be started");
        let lines = output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let events = lines.map(|line| serde_json::from_slice::<Value>(line).expect("an event a line"));
        let repairs = events.filter(|event| event["event"] == "changed" && event["cause"] == "drift");
        let times: Vec<_> = repairs.filter_map(|event| event["since_event_ms"].as_f64()).collect();
        assert!(2 * times.len() >= count, "only {} of {count} repairs have an event", times.len());
        times[times.len().saturating_sub(count)..].to_vec()
    }

    /// A command for this agent.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        self.binary.command_for(words, "bench", &self.state)
    }
}
