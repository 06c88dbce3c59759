//! A running agent, which is killed at the end of its test.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;

use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::process::TestProcess;
use serde_json::Value;

use crate::tools::directory::{HOST, LabDirectory};

/// `mgmt run` in the background: its process, and its status.
pub(crate) struct LabAgent {
    process: TestProcess,
    prefix: PathBuf,
}

impl LabAgent {
    /// Starts an agent and waits until it has converged.
    pub(crate) fn start_converged(scratch: &LabDirectory, graph: &Path) -> Self {
        let agent = Self::start(scratch, graph);
        agent.wait_until_converged();
        agent
    }

    pub(crate) fn start(scratch: &LabDirectory, graph: &Path) -> Self {
        Self::start_as(scratch, scratch.graph_command("run", graph), &scratch.prefix())
    }

    /// Starts an agent with another command, whose state is in `prefix`.
    pub(crate) fn start_as(scratch: &LabDirectory, mut command: Command, prefix: &Path) -> Self {
        let log = (0..).map(|n| scratch.path(&format!("agent-{n}.log"))).find(|path| !path.exists()).unwrap();
        Self { process: TestProcess::spawn_logged_to(&mut command, &log), prefix: prefix.to_owned() }
    }

    /// The status, or `None` while the agent does not answer.
    pub(crate) fn status(&self) -> Option<Value> {
        HostRecipe::new(&self.prefix, HOST).status()
    }

    /// A number from its status, by JSON pointer.
    pub(crate) fn status_number(&self, pointer: &str) -> u64 {
        let status = self.status().expect("it runs");
        status.pointer(pointer).and_then(Value::as_u64).unwrap_or_default()
    }

    /// The message of a failed resource, if there is one.
    pub(crate) fn fault(&self) -> Option<String> {
        let status = self.status()?;
        status["resources"].as_array()?.iter().find_map(|resource| Some(resource["fault"].as_str()?.to_owned()))
    }

    #[track_caller]
    pub(crate) fn wait_until_converged(&self) {
        self.wait_until("it has converged", || self.status().is_some_and(|status| status["converged"] == true));
    }

    /// Stops the agent with SIGTERM, and returns its exit code.
    #[track_caller]
    pub(crate) fn stop(self) -> i32 {
        self.process.stop()
    }

    /// Ends the agent with SIGKILL.
    pub(crate) fn kill(self) {
        self.process.kill();
    }
}

impl Deref for LabAgent {
    type Target = TestProcess;

    fn deref(&self) -> &TestProcess {
        &self.process
    }
}

impl DerefMut for LabAgent {
    fn deref_mut(&mut self) -> &mut TestProcess {
        &mut self.process
    }
}
