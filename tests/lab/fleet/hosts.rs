//! The hosts of a fleet. Each exports one file, and collects those of its role and one that is for all.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use mgmt_testkit::host_process::{HostProcess, HostRecipe};
use mgmt_testkit::process::MGMT;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};
use serde_json::Value;

use crate::tools::test_mesh::{TestMesh, expect_success};
use crate::tools::test_size::number_from;

/// The hosts with the lowest numbers are admins: three masters and two spares.
pub(super) const ADMINS: usize = 5;
/// Hosts with one role.
const ROLE_HOSTS: usize = 10;

/// The number of agents that was asked for.
pub(super) fn full_size() -> Option<usize> {
    number_from("MGMT_HOSTS")
}

pub(super) struct Fleet {
    pub(super) mesh: TestMesh,
    /// The number of hosts that were started.
    pub(super) hosts: usize,
    /// The one token of all agents.
    token: String,
    /// The directory for the states of agents.
    states: PathBuf,
}

/// A command that ends with its test.
pub(super) struct RunningCommand(pub(super) Child);

impl Drop for RunningCommand {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

impl Fleet {
    /// Starts the admins, on a network with room for this many agents.
    pub(super) fn new(agents_max: usize, states: Option<&Path>) -> Self {
        let mesh = TestMesh::hosts(ADMINS + agents_max);
        let states = states.map_or_else(|| mesh.scratch.path(""), Path::to_owned);
        let mut fleet = Self { mesh, hosts: 0, token: String::new(), states };
        fleet.grow(1);
        fleet.mesh.peers.wait_until_formed(1, 0);
        fleet.run(1, &["cluster", "size", "3"]);
        fleet.mesh.allow_test_keys();
        fleet.token = fleet.mesh.token(&["--role", "admin", "--uses", "4"]);
        fleet.grow(ADMINS - 1);
        fleet.mesh.peers.wait_until_formed(3, 2);
        fleet.token = fleet.mesh.token(&["--uses", &agents_max.to_string()]);
        fleet
    }

    pub(super) const fn all(&self) -> RangeInclusive<usize> {
        1..=self.hosts
    }

    pub(super) const fn agents(&self) -> RangeInclusive<usize> {
        ADMINS + 1..=self.hosts
    }

    pub(super) fn directory(&self, host: usize) -> PathBuf {
        self.mesh.scratch.path(&format!("files{host}"))
    }

    /// Writes the graph of a host. The first host also exports the file for all.
    pub(super) fn write_graph(&self, host: usize, content: &str) -> PathBuf {
        let (role, directory) = (host / ROLE_HOSTS, self.directory(host));
        let export = |name: &str, content: &str| {
            format!("  - {{name: '@@{name}', path: /exported/{name}, state: exists, content: '{content}'}}\n")
        };
        let collect = |name: &str| format!("- {{kind: file, pattern: {}/, name: '{name}'}}\n", directory.display());
        let exports = match host {
            1 => export("role0-1", "first") + &export("all", content),
            _ => export(&format!("role{role}-{host}"), content),
        };
        let text =
            format!("resources:\n  file:\n{exports}collect:\n{}{}", collect(&format!("role{role}-*")), collect("all"));
        self.mesh.scratch.replace(&format!("graph{host}/graph.yaml"), &text)
    }

    /// The recipe of a new host, which joins with the token.
    pub(super) fn new_recipe(&self, host: usize) -> HostRecipe {
        fs::create_dir(self.directory(host)).unwrap();
        self.mesh.scratch.directory(&format!("graph{host}"));
        let mut recipe = self.mesh.remote(host).with_args(&["--listen", "0.0.0.0"]);
        recipe.args[0] = self.write_graph(host, "first").display().to_string();
        if host > ADMINS {
            recipe.prefix = self.states.join(format!("host{host}"));
        } else {
            // A real master does not wait for its processor behind hundreds of agents.
            recipe.launcher.extend(["nice", "-n", "-15"].map(str::to_owned));
        }
        if host == 1 { recipe } else { recipe.with_args(&["--seeds", &self.mesh.listen(1), "--token", &self.token]) }
    }

    /// Starts more hosts at once, and returns the time until all hosts have all of their files.
    pub(super) fn grow(&mut self, more: usize) -> Duration {
        let recipes: Vec<_> = (self.hosts + 1..=self.hosts + more).map(|host| self.new_recipe(host)).collect();
        let start = Instant::now();
        recipes.into_iter().for_each(|recipe| _ = self.mesh.peers.start(recipe));
        self.hosts += more;
        let wanted = |host: usize| 1 + self.all().filter(|other| other / ROLE_HOSTS == host / ROLE_HOSTS).count();
        self.wait_for_each(self.all(), "it has its files", |host| {
            fs::read_dir(self.directory(host)).unwrap().count() == wanted(host)
        });
        start.elapsed()
    }

    pub(super) fn host(&self, host: usize) -> &HostProcess {
        &self.mesh.peers.0[&format!("p{host}")]
    }

    pub(super) fn host_mut(&mut self, host: usize) -> &mut HostProcess {
        self.mesh.peers.get(&format!("p{host}"))
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, host: usize, words: &[&str]) -> String {
        let ended = self.host(host).recipe.run_command(words);
        expect_success(&ended);
        ended.out
    }

    /// Starts a command of a host, whose input is a pipe.
    pub(super) fn spawn(&self, host: usize, [verb, rest]: [&[&str]; 2], output: impl Into<Stdio>) -> RunningCommand {
        let (recipe, mut command) = (&self.host(host).recipe, Command::new(&*MGMT));
        command.args(verb).args(["--hostname", &recipe.host, "--prefix"]).arg(&recipe.prefix).args(rest);
        RunningCommand(command.stdin(Stdio::piped()).stdout(output).spawn().unwrap())
    }

    /// The status of a host alone; null if it does not answer.
    pub(super) fn status(&self, host: usize) -> Value {
        self.host(host).recipe.query_json(&["status", "--local"]).unwrap_or(Value::Null)
    }

    /// The number of the host that a field of the mesh status names.
    pub(super) fn named_by(&self, host: usize, field: &str) -> Option<usize> {
        Some(self.status(host)["mesh"].pointer(field)?.as_str()?[1..].parse().unwrap())
    }

    /// The hosts whose rows in a list satisfy a condition.
    pub(super) fn count(&self, host: usize, (verb, list): (&str, &str), is_counted: impl Fn(&Value) -> bool) -> usize {
        let output = self.host(host).recipe.query_json(&[verb]).unwrap_or(Value::Null);
        output[list].as_array().into_iter().flatten().filter(|row| is_counted(row)).count()
    }

    #[track_caller]
    pub(super) fn wait_for_each(
        &self,
        hosts: impl IntoIterator<Item = usize>,
        what: &str,
        mut holds: impl FnMut(usize) -> bool,
    ) -> Duration {
        let start = Instant::now();
        for host in hosts {
            let has_held = wait_within(WAIT_MAX, || holds(host)).is_some();
            assert!(
                has_held,
                "p{host}: {what}\n{}\n{}\n== p1\n{}",
                self.status(host),
                self.host(host).log_tail(),
                self.host(1).log_tail()
            );
        }
        start.elapsed()
    }

    /// Waits until the leader has heard of all hosts, and there are this many masters.
    #[track_caller]
    pub(super) fn wait_until_up(&self, masters: usize) {
        self.wait_for_each([1], "all hosts are up", |host| {
            delay_for(Duration::from_millis(200));
            self.host(host).recipe.members().is_some_and(|list| list.is_healthy() && list.masters().len() == masters)
        });
    }

    /// Changes the file for all, and waits until these hosts have it.
    #[track_caller]
    pub(super) fn change_all(&self, hosts: impl IntoIterator<Item = usize>, content: &str) -> Duration {
        self.write_graph(1, content);
        self.wait_for_file(hosts, "all", content)
    }

    /// Changes the export of an agent, and waits until the hosts of its role have it.
    #[track_caller]
    pub(super) fn change_role_file(&self, agent: usize, content: &str) -> Duration {
        self.write_graph(agent, content);
        let role = agent / ROLE_HOSTS;
        self.wait_for_file(self.all().filter(|host| host / ROLE_HOSTS == role), &format!("role{role}-{agent}"), content)
    }

    #[track_caller]
    fn wait_for_file(&self, hosts: impl IntoIterator<Item = usize>, name: &str, content: &str) -> Duration {
        self.wait_for_each(hosts, "it has the change", |host| {
            fs::read_to_string(self.directory(host).join(name)).is_ok_and(|is| is == content)
        })
    }
}
