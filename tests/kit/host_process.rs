//! A host: one process of the program, which does not outlive its test, and its view of the mesh.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::kv_pipe::KvPipeClient;
use crate::process::{MGMT, ProgramOutput, TestProcess, clean_command, last_lines};
use crate::wait::{WAIT_MAX, wait_within};

/// A member as `members --json` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedMember {
    pub host: String,
    pub master: bool,
    pub state: String,
    pub zone: String,
    pub address: String,
}

/// What `members --json` shows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberList {
    pub leader: Option<String>,
    pub members: Vec<ListedMember>,
}

impl MemberList {
    fn of(value: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let member = |value: &Value| ListedMember {
            host: text(&value["host"]),
            master: value["role"] == "master",
            state: text(&value["state"]),
            zone: text(&value["zone"]),
            address: text(&value["address"]),
        };
        let members = value["members"].as_array().expect("members is a list").iter().map(member).collect();
        Self { leader: value["leader"].as_str().map(str::to_owned), members }
    }

    /// The names of the masters.
    pub fn masters(&self) -> Vec<&str> {
        self.members.iter().filter(|member| member.master).map(|member| member.host.as_str()).collect()
    }

    /// The names of the learners.
    pub fn learners(&self) -> Vec<&str> {
        self.members.iter().filter(|member| !member.master).map(|member| member.host.as_str()).collect()
    }

    /// The names of all members.
    pub fn hosts(&self) -> Vec<&str> {
        self.members.iter().map(|member| member.host.as_str()).collect()
    }

    /// Whether all members are up and there is a leader.
    pub fn is_healthy(&self) -> bool {
        self.leader.is_some() && self.members.iter().all(|member| member.state == "up")
    }
}

/// How a host is started.
#[derive(Debug, Clone)]
pub struct HostRecipe {
    /// Words before the program: nothing, or `ip netns exec NAME`, `strace ..`.
    pub launcher: Vec<String>,
    /// The program for the host and its commands: the one under test, or another release.
    pub program: String,
    /// A program that runs instead and receives the path and arguments of the original: nothing, or another version.
    pub replacement_program: Vec<String>,
    pub host: String,
    pub prefix: PathBuf,
    /// The command, `run` by default.
    pub run_command: String,
    /// Arguments after host name and prefix.
    pub args: Vec<String>,
    pub environment: Vec<(String, String)>,
}

impl HostRecipe {
    /// A host with an empty graph.
    pub fn new(prefix: &Path, host: &str) -> Self {
        Self {
            launcher: Vec::new(),
            program: MGMT.clone(),
            replacement_program: Vec::new(),
            host: host.to_owned(),
            prefix: prefix.to_owned(),
            run_command: "run".to_owned(),
            args: vec!["empty".to_owned()],
            environment: Vec::new(),
        }
    }

    /// Sets the words before the program.
    pub fn with_launcher(mut self, launcher: &[&str]) -> Self {
        self.launcher = launcher.iter().map(|word| (*word).to_owned()).collect();
        self
    }

    /// Adds arguments.
    pub fn with_args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Adds an environment variable.
    pub fn with_env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn start(self) -> HostProcess {
        HostProcess::start(self)
    }

    /// The state directory of this host.
    pub fn state_dir(&self) -> PathBuf {
        self.prefix.join(&self.host)
    }

    fn command(&self, program: &[&str]) -> Command {
        let mut command = clean_command(self.launcher.iter().map(String::as_str).chain(program.iter().copied()));
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// A command for this host, without the launcher. The options that name the host come before a `--`.
    pub fn host_command(&self, words: &[&str]) -> Command {
        let (before, after) = words.split_at(words.iter().position(|word| *word == "--").unwrap_or(words.len()));
        let mut command = clean_command([&self.program]);
        command.args(before).args(["--hostname", &self.host, "--prefix"]).arg(&self.prefix).args(after);
        command
    }

    /// Runs a command for this host and waits for its end.
    pub fn run_command<S: AsRef<std::ffi::OsStr>>(&self, words: impl IntoIterator<Item = S>) -> ProgramOutput {
        let place = [OsString::from("--hostname"), (&self.host).into(), "--prefix".into(), self.prefix.clone().into()];
        self.run_plain_command(words.into_iter().map(|word| word.as_ref().to_owned()).chain(place))
    }

    /// Runs a command that concerns no host, in the environment of this one.
    pub fn run_plain_command<S: AsRef<std::ffi::OsStr>>(&self, words: impl IntoIterator<Item = S>) -> ProgramOutput {
        ProgramOutput::run(self.command(&[&self.program]).args(words))
    }

    /// The output of a command with `--json`, or `None` if the command fails.
    pub fn query_json(&self, words: &[&str]) -> Option<Value> {
        let ended = self.run_command(words.iter().copied().chain(["--json"]));
        (ended.code == 0).then(|| serde_json::from_str(&ended.out).expect("--json prints JSON"))
    }

    pub fn members(&self) -> Option<MemberList> {
        self.query_json(&["members"]).map(|value| MemberList::of(&value))
    }

    pub fn status(&self) -> Option<Value> {
        self.query_json(&["status"])
    }

    /// Starts `kv pipe` on this host's store.
    pub fn pipe(&self) -> Option<KvPipeClient> {
        KvPipeClient::open(self.host_command(&["kv", "pipe"]))
    }
}

/// A running host.
pub struct HostProcess {
    pub recipe: HostRecipe,
    process: Option<TestProcess>,
    log: PathBuf,
}

impl HostProcess {
    fn start(recipe: HostRecipe) -> Self {
        let logs = recipe.prefix.with_extension("logs");
        fs::create_dir_all(&logs).unwrap();
        let mut peer = Self { log: logs.join(format!("{}.log", recipe.host)), recipe, process: None };
        peer.restart();
        peer
    }

    /// Starts the host again with the same recipe. It appends to the same log file.
    pub fn restart(&mut self) {
        assert!(self.process.is_none(), "{} runs", self.recipe.host);
        let instead = self.recipe.replacement_program.iter().map(String::as_str);
        let mut command = self.recipe.command(&instead.chain([self.recipe.program.as_str()]).collect::<Vec<_>>());
        command
            .arg(&self.recipe.run_command)
            .args(["--hostname", &self.recipe.host])
            .arg("--prefix")
            .arg(&self.recipe.prefix);
        self.process = Some(TestProcess::spawn_logged_to(command.args(&self.recipe.args), &self.log));
    }

    pub fn host(&self) -> &str {
        &self.recipe.host
    }

    /// The log of all its runs.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Its present run.
    #[track_caller]
    pub fn process(&self) -> &TestProcess {
        self.process.as_ref().expect("it runs")
    }

    /// Its process id. Under a launcher that stays (strace), the launcher's.
    pub fn pid(&self) -> u32 {
        self.process().pid()
    }

    pub fn signal(&self, signal: Signal) {
        self.process().signal(signal);
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(TestProcess::is_running)
    }

    /// Ends the process with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends a signal, waits for the end, and returns the exit code.
    #[track_caller]
    pub fn stop_with(&mut self, signal: Signal) -> i32 {
        self.signal(signal);
        self.wait_for_exit()
    }

    /// Waits for the end and returns the exit code.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> i32 {
        self.process.take().expect("it runs").wait_for_exit()
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        last_lines(&self.log())
    }
}

/// The hosts of one test, by name.
#[derive(Default)]
pub struct HostProcesses(pub BTreeMap<String, HostProcess>);

impl HostProcesses {
    pub fn start(&mut self, recipe: HostRecipe) -> &mut HostProcess {
        let host = recipe.host.clone();
        assert!(!self.0.contains_key(&host), "{host} exists already");
        self.0.entry(host).or_insert(recipe.start())
    }

    #[track_caller]
    pub fn get(&mut self, host: &str) -> &mut HostProcess {
        self.0.get_mut(host).unwrap_or_else(|| panic!("no {host}"))
    }

    /// The recipes of the hosts that run.
    pub fn running_recipes(&mut self) -> Vec<HostRecipe> {
        self.0.values_mut().filter_map(|peer| peer.is_running().then(|| peer.recipe.clone())).collect()
    }

    /// Waits until every running host shows members that satisfy `good`. Returns the waiting time.
    #[track_caller]
    pub fn wait_for_members(&mut self, most: Duration, what: &str, good: impl Fn(&MemberList) -> bool) -> Duration {
        let mut left = self.running_recipes();
        // One host at a time, because each question starts a program.
        let waited = wait_within(most, || {
            while left.last().and_then(HostRecipe::members).is_some_and(|members| good(&members)) {
                left.pop();
            }
            left.is_empty()
        });
        waited.unwrap_or_else(|| panic!("waited in vain for {most:?}: {what}\n{}", self.describe()))
    }

    /// Waits until every running host shows this many masters and learners, all of them up, and a leader.
    #[track_caller]
    pub fn wait_until_formed(&mut self, masters: usize, learners: usize) -> Duration {
        let what = format!("a mesh of {masters} masters and {learners} learners");
        self.wait_for_members(WAIT_MAX, &what, |members| {
            members.is_healthy() && (members.masters().len(), members.learners().len()) == (masters, learners)
        })
    }

    /// The same, and until no change of masters is under way. New masters are listed while the old ones are still
    /// needed, so only after this may a test stop one.
    #[track_caller]
    pub fn wait_until_settled(&mut self, masters: usize, learners: usize) {
        self.wait_until_formed(masters, learners);
        for recipe in self.running_recipes() {
            let status = || recipe.query_json(&["status", "--local"]).unwrap_or_default();
            let waited = wait_within(WAIT_MAX, || status()["mesh"]["changing"] == false);
            assert!(waited.is_some(), "the masters still change\n{}", self.describe());
        }
    }

    /// The members as any running host shows them, once there is a leader.
    #[track_caller]
    pub fn members(&mut self) -> MemberList {
        let live = self.running_recipes();
        let mut found = None;
        let waited = wait_within(WAIT_MAX, || {
            found = live.iter().find_map(|recipe| recipe.members().filter(|members| members.leader.is_some()));
            found.is_some()
        });
        assert!(waited.is_some(), "no host knows a leader\n{}", self.describe());
        found.expect("the wait has ended with an answer")
    }

    /// The members and the last log lines of every host, to explain a failure.
    pub fn describe(&mut self) -> String {
        let mut text = String::new();
        for peer in self.0.values_mut() {
            let runs = peer.is_running();
            let members = if runs { peer.recipe.members() } else { None };
            let lines = members.map_or_else(String::new, |members| {
                let all = members
                    .members
                    .iter()
                    .map(|one| format!("{}{}:{}", one.host, if one.master { "*" } else { "" }, one.state));
                format!("leader {:?}; {}", members.leader, all.collect::<Vec<_>>().join(" "))
            });
            let _infallible = writeln!(text, "== {} (runs: {runs}) {lines}\n{}", peer.host(), peer.log_tail());
        }
        text
    }
}
