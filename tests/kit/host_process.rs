//! A host: one process of the program, which does not outlive its test, and its view of the mesh.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::kv_pipe::KvPipeClient;
use super::{WAIT_MAX, wait_within};

/// The program under test: `MGMT_BIN`, or the one that was built with the tests.
pub(crate) static MGMT: LazyLock<String> =
    LazyLock::new(|| std::env::var("MGMT_BIN").unwrap_or_else(|_| env!("CARGO_BIN_EXE_mgmt").to_owned()));
/// The time limit of one command. Longer than the limits of the program itself, so that a failure shows its message.
const COMMAND_TIMEOUT_SECONDS: &str = "70";
/// Lines of a log that are shown when something fails.
const LOG_TAIL_LINES: usize = 30;

/// The exit code and the output of a command.
#[derive(Debug, Clone)]
pub(crate) struct HostCommandOutput {
    /// 128 + N if signal N ended it.
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// A member as `members --json` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedMember {
    pub(crate) host: String,
    pub(crate) master: bool,
    pub(crate) state: String,
    pub(crate) zone: String,
    pub(crate) address: String,
}

/// What `members --json` shows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MemberList {
    pub(crate) leader: Option<String>,
    pub(crate) members: Vec<ListedMember>,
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
    pub(crate) fn masters(&self) -> Vec<&str> {
        self.members.iter().filter(|member| member.master).map(|member| member.host.as_str()).collect()
    }

    /// The names of the learners.
    pub(crate) fn learners(&self) -> Vec<&str> {
        self.members.iter().filter(|member| !member.master).map(|member| member.host.as_str()).collect()
    }

    /// The names of all members.
    pub(crate) fn hosts(&self) -> Vec<&str> {
        self.members.iter().map(|member| member.host.as_str()).collect()
    }

    /// Whether all members are up and there is a leader.
    pub(crate) fn is_healthy(&self) -> bool {
        self.leader.is_some() && self.members.iter().all(|member| member.state == "up")
    }
}

/// How a host is started.
#[derive(Debug, Clone)]
pub(crate) struct HostRecipe {
    /// Words before the program: nothing, or `ip netns exec NAME`, `strace ..`.
    pub(crate) launcher: Vec<String>,
    /// A program that runs instead and receives the path and arguments of the original: nothing, or another version.
    pub(crate) replacement_program: Vec<String>,
    pub(crate) host: String,
    pub(crate) prefix: PathBuf,
    /// The command, `run` by default.
    pub(crate) run_command: String,
    /// Arguments after host name and prefix.
    pub(crate) args: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
}

impl HostRecipe {
    /// A host with an empty graph.
    pub(crate) fn new(prefix: &Path, host: &str) -> Self {
        Self {
            launcher: Vec::new(),
            replacement_program: Vec::new(),
            host: host.to_owned(),
            prefix: prefix.to_owned(),
            run_command: "run".to_owned(),
            args: vec!["empty".to_owned()],
            environment: Vec::new(),
        }
    }

    /// Sets the words before the program.
    pub(crate) fn with_launcher(mut self, launcher: &[&str]) -> Self {
        self.launcher = launcher.iter().map(|word| (*word).to_owned()).collect();
        self
    }

    /// Adds arguments.
    pub(crate) fn with_args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Adds an environment variable.
    pub(crate) fn with_env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(crate) fn start(self) -> HostProcess {
        HostProcess::start(self)
    }

    /// The state directory of this host.
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.prefix.join(&self.host)
    }

    fn command(&self, program: &[&str]) -> Command {
        let mut words = self.launcher.iter().map(String::as_str).chain(program.iter().copied());
        let mut command = Command::new(words.next().expect("the program at least"));
        command.args(words).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs(self.environment.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
        command
    }

    /// Runs a command for this host and waits for its end.
    pub(crate) fn run_command<S: AsRef<std::ffi::OsStr>>(
        &self,
        words: impl IntoIterator<Item = S>,
    ) -> HostCommandOutput {
        let place = [OsString::from("--hostname"), (&self.host).into(), "--prefix".into(), self.prefix.clone().into()];
        self.run_plain_command(words.into_iter().map(|word| word.as_ref().to_owned()).chain(place))
    }

    /// Runs a command that concerns no host, in the environment of this one.
    pub(crate) fn run_plain_command<S: AsRef<std::ffi::OsStr>>(
        &self,
        words: impl IntoIterator<Item = S>,
    ) -> HostCommandOutput {
        let mut command = self.command(&["timeout"]);
        command.arg(COMMAND_TIMEOUT_SECONDS).arg(&*MGMT).args(words);
        let output = command.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().unwrap_or_else(|| 128 + output.status.signal().unwrap_or_default());
        HostCommandOutput { code, out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// The output of a command with `--json`, or `None` if the command fails.
    pub(crate) fn query_json(&self, words: &[&str]) -> Option<Value> {
        let ended = self.run_command(words.iter().copied().chain(["--json"]));
        (ended.code == 0).then(|| serde_json::from_str(&ended.out).expect("--json prints JSON"))
    }

    pub(crate) fn members(&self) -> Option<MemberList> {
        self.query_json(&["members"]).map(|value| MemberList::of(&value))
    }

    pub(crate) fn status(&self) -> Option<Value> {
        self.query_json(&["status"])
    }

    /// Starts `kv pipe` on this host's store.
    pub(crate) fn pipe(&self) -> Option<KvPipeClient> {
        let mut command = Command::new(&*MGMT);
        command.args(["kv", "pipe", "--hostname", &self.host]).arg("--prefix").arg(&self.prefix);
        KvPipeClient::open(command)
    }
}

/// A running host.
pub(crate) struct HostProcess {
    pub(crate) recipe: HostRecipe,
    child: Option<Child>,
    log: PathBuf,
}

impl HostProcess {
    fn start(recipe: HostRecipe) -> Self {
        let logs = recipe.prefix.with_extension("logs");
        fs::create_dir_all(&logs).unwrap();
        let mut peer = Self { log: logs.join(format!("{}.log", recipe.host)), recipe, child: None };
        peer.restart();
        peer
    }

    /// Starts the host again with the same recipe. It appends to the same log file.
    pub(crate) fn restart(&mut self) {
        assert!(self.child.is_none(), "{} runs", self.recipe.host);
        let log = fs::File::options().create(true).append(true).open(&self.log).unwrap();
        let instead = self.recipe.replacement_program.iter().map(String::as_str);
        let mut command = self.recipe.command(&instead.chain([MGMT.as_str()]).collect::<Vec<_>>());
        command
            .arg(&self.recipe.run_command)
            .args(["--hostname", &self.recipe.host])
            .arg("--prefix")
            .arg(&self.recipe.prefix);
        command.args(&self.recipe.args).stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(command.spawn().unwrap());
    }

    pub(crate) fn host(&self) -> &str {
        &self.recipe.host
    }

    /// The log of all its runs.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Its process id. Under a launcher that stays (strace), the launcher's.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("it runs").id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.child.as_ref().expect("it runs")), signal).unwrap();
    }

    /// Whether the process still runs.
    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// Ends the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have ended already.
            let _gone = child.kill();
            let _gone = child.wait();
        }
    }

    /// Sends a signal, waits for the end, and returns the exit code.
    #[track_caller]
    pub(crate) fn stop_with(&mut self, signal: Signal) -> i32 {
        self.signal(signal);
        self.wait_for_exit()
    }

    /// Waits for the end and returns the exit code.
    #[track_caller]
    pub(crate) fn wait_for_exit(&mut self) -> i32 {
        let mut ended = None;
        let waited = wait_within(WAIT_MAX, || {
            ended = self.child.as_mut().expect("it runs").try_wait().unwrap();
            ended.is_some()
        });
        assert!(waited.is_some(), "{} has not ended; its log:\n{}", self.host(), self.log_tail());
        self.child = None;
        let ended = ended.expect("it has ended");
        ended.code().unwrap_or_else(|| 128 + ended.signal().unwrap_or_default())
    }

    /// The last lines of its log.
    pub(crate) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

impl Drop for HostProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The hosts of one test, by name.
#[derive(Default)]
pub(crate) struct HostProcesses(pub(crate) BTreeMap<String, HostProcess>);

impl HostProcesses {
    pub(crate) fn start(&mut self, recipe: HostRecipe) -> &mut HostProcess {
        let host = recipe.host.clone();
        assert!(!self.0.contains_key(&host), "{host} exists already");
        self.0.entry(host).or_insert(recipe.start())
    }

    #[track_caller]
    pub(crate) fn get(&mut self, host: &str) -> &mut HostProcess {
        self.0.get_mut(host).unwrap_or_else(|| panic!("no {host}"))
    }

    /// The recipes of the hosts that run.
    pub(crate) fn running_recipes(&mut self) -> Vec<HostRecipe> {
        self.0.values_mut().filter_map(|peer| peer.is_running().then(|| peer.recipe.clone())).collect()
    }

    /// Waits until every running host shows members that satisfy `good`. Returns the waiting time.
    #[track_caller]
    pub(crate) fn wait_for_members(
        &mut self,
        most: Duration,
        what: &str,
        good: impl Fn(&MemberList) -> bool,
    ) -> Duration {
        let live = self.running_recipes();
        let mut left: Vec<&HostRecipe> = live.iter().collect();
        let waited = wait_within(most, || {
            left.retain(|recipe| !recipe.members().is_some_and(|members| good(&members)));
            left.is_empty()
        });
        waited.unwrap_or_else(|| panic!("waited in vain for {most:?}: {what}\n{}", self.describe()))
    }

    /// Waits until every running host shows this many masters and learners, all of them up, and a leader.
    #[track_caller]
    pub(crate) fn wait_until_formed(&mut self, masters: usize, learners: usize) -> Duration {
        let what = format!("a mesh of {masters} masters and {learners} learners");
        self.wait_for_members(WAIT_MAX, &what, |members| {
            members.is_healthy() && (members.masters().len(), members.learners().len()) == (masters, learners)
        })
    }

    /// The members as any running host shows them, once there is a leader.
    #[track_caller]
    pub(crate) fn members(&mut self) -> MemberList {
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
    pub(crate) fn describe(&mut self) -> String {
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
