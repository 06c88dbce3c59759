//! A client of the mesh, through `mgmt kv pipe`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::cluster::StoreConnection;
use crate::supervisor::BenchProcess;
use crate::tools::STEP_TIME_MAX;

pub(crate) struct PipeClient {
    /// Dropped first, because it would exit at the end of its input.
    _process: BenchProcess,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl PipeClient {
    pub(crate) fn start(mut command: Command) -> Self {
        let mut process = BenchProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let (requests, answers) =
            (process.stdin.take().expect("it is a pipe"), process.stdout.take().expect("it is a pipe"));
        Self { requests, answers: BufReader::new(answers), _process: process }
    }

    fn send(&mut self, request: &str) {
        self.requests.write_all(format!("1 {request}\n").as_bytes()).expect("the pipe reads");
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.answers.read_line(&mut line).expect("a line"), 0, "`mgmt kv pipe` has ended");
        line
    }

    /// The last word of the next line, which must start with these words.
    fn receive(&mut self, start: &str) -> String {
        let line = self.read_line();
        assert!(line.starts_with(start), "`mgmt kv pipe` answers: {line}");
        line.split_whitespace().next_back().expect("it has words").to_owned()
    }
}

impl StoreConnection for PipeClient {
    fn send_put(&mut self, key: &str, value: &str) {
        self.send(&format!("PUT {key} {value}"));
    }

    fn finish_put(&mut self) {
        self.receive("1 OK");
    }

    fn try_put(&mut self, key: &str, value: &str) -> bool {
        self.send_put(key, value);
        self.read_line().starts_with("1 OK")
    }

    fn get(&mut self, key: &str) -> String {
        self.send(&format!("GET {key}"));
        self.receive("1 OK")
    }

    fn watch(&mut self, key: &str) {
        self.send(&format!("WATCH {key}"));
        self.receive("1 OK");
    }

    fn next_event(&mut self) -> String {
        // Requests time out in the agent, but a watch waits forever.
        if self.answers.buffer().is_empty() {
            let timeout = Timespec::try_from(STEP_TIME_MAX).expect("it is short");
            let ready = poll(&mut [PollFd::new(self.answers.get_ref(), PollFlags::IN)], Some(&timeout));
            assert_eq!(ready, Ok(1), "the watch reports no event");
        }
        self.receive("1 EV")
    }
}
