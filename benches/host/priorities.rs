//! The order in which the threads of many hosts get the cores of one machine: masters, the threads with which agents
//! talk to them, and then the other work of agents.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_testkit::proc_folder::ProcFolder;
use rustix::io::Errno;
use rustix::process::{Pid, setpriority_process};

use crate::supervisor::BenchProcess;
use crate::tools::wait_within;

const MASTER_NICENESS: i32 = -20;
const WORK_NICENESS: i32 = 19;
const START_TIME_MAX: Duration = Duration::from_secs(600);

pub(crate) struct MeshPriorities {
    /// Agents that have no thread for the mesh yet. It would inherit a lower priority.
    starting: Vec<ProcFolder>,
}

impl MeshPriorities {
    pub(crate) fn with_masters(masters: &[BenchProcess]) -> Self {
        let threads = masters.iter().flat_map(|master| master.proc_folder().threads());
        threads.for_each(|thread| set_niceness(&thread, MASTER_NICENESS));
        Self { starting: Vec::new() }
    }

    pub(crate) fn add_agent(&mut self, agent: &BenchProcess) {
        self.starting.push(agent.proc_folder());
        self.lower_started_agents();
    }

    pub(crate) fn finish(mut self) {
        wait_within(START_TIME_MAX, "all agents have started", Duration::from_millis(100), || {
            self.lower_started_agents();
            self.starting.is_empty()
        });
    }

    fn lower_started_agents(&mut self) {
        let is_mesh = |thread: &PathBuf| fs::read(thread.join("comm")).is_ok_and(|name| name == b"mesh\n");
        self.starting.retain(|agent| {
            let (mesh, others): (Vec<_>, Vec<_>) = agent.threads().into_iter().partition(is_mesh);
            if !mesh.is_empty() {
                others.iter().for_each(|thread| set_niceness(thread, WORK_NICENESS));
            }
            mesh.is_empty()
        });
    }
}

fn set_niceness(thread: &Path, niceness: i32) {
    let id = thread.file_name().and_then(|name| Pid::from_raw(name.to_str()?.parse().ok()?)).expect("a thread id");
    match setpriority_process(Some(id), niceness) {
        Ok(()) | Err(Errno::SRCH) => {}
        Err(error) => panic!("cannot set the priority of a thread: {error}. Run this row as root"),
    }
}
