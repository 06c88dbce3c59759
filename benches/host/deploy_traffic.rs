//! The traffic of a deploy, and how it grows with the hosts.
//!
//! The bench starts itself with `deploy-meter …` in a network namespace of its own, where loopback carries nothing else.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::figure::{Figure, FigureTarget, FigureUnit};
use crate::supervisor::{BenchProcess, run_to_exit};
use crate::tools::{BenchRun, MgmtBinary, json_output, text_of, wait_until};

/// The first word of the bench in the namespace.
pub(crate) const METER: &str = "deploy-meter";
const SEED: &str = "127.0.0.1:6468";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The last entries have reached all hosts after this time.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The traffic at rest is measured for this long: four polls of each host.
const REST_TIME: Duration = Duration::from_secs(6);

/// One master and its agents take a version that changes one file. The bytes are fitted to a·N + b·N².
pub(crate) fn growth(bench: &BenchRun) -> Vec<Figure> {
    let counts = bench.size_for([15, 30, 60], [3, 6, 12]);
    let in_namespace = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]);
        command
    };
    if !in_namespace().arg("true").status().is_ok_and(|status| status.success()) {
        println!("deploy-traffic is not measured: it needs `unshare`, `ip`, and the right to create namespaces");
        return Vec::new();
    }
    let costs = bench.for_each_binary(|binary| {
        let (root, mut command) = (bench.short_lived_directory(), in_namespace());
        command.arg(std::env::current_exe().expect("the path of this program")).arg(METER);
        command.arg(&binary.0).arg(root.path()).args(counts.map(|count| count.to_string()));
        run_to_exit(command, 0);
        let text = fs::read(root.path().join("costs")).expect("the meter has written it");
        serde_json::from_slice::<Vec<[f64; 3]>>(&text).expect("it is JSON")
    });
    let figure = |what: &str, unit, value: &dyn Fn(&[[f64; 3]]) -> f64| {
        Figure::new(what, unit, &Vec::from_iter(costs.iter().map(|cost| value(cost))))
    };
    let term = |at: usize| move |cost: &[[f64; 3]]| fit(counts.iter().zip(cost).map(|(n, it)| (*n, it[0])))[at];
    let mut figures = vec![
        figure("a deploy to N hosts: bytes × N²", FigureUnit::Count, &term(1)).target(FigureTarget::AtMost(300.0)),
        figure("the same: bytes × N", FigureUnit::Count, &term(0)),
    ];
    for (at, count) in counts.iter().enumerate() {
        let parts = [("bytes", FigureUnit::Count), ("log entries", FigureUnit::Count), ("time", FigureUnit::Millis)];
        for (part, (what, unit)) in parts.into_iter().enumerate() {
            figures.push(figure(&format!("a deploy to {count} hosts: {what}"), unit, &|cost| cost[at][part]));
        }
    }
    figures
}

/// The a and b of a·N + b·N², from a straight line through the bytes for each host.
fn fit(totals: impl Iterator<Item = (u32, f64)>) -> [f64; 2] {
    let points: Vec<_> = totals.map(|(hosts, bytes)| (f64::from(hosts), bytes / f64::from(hosts))).collect();
    let mean = |of: fn(f64, f64) -> f64| points.iter().map(|(x, y)| of(*x, *y)).sum::<f64>() / points.len() as f64;
    let (x, y) = (mean(|x, _| x), mean(|_, y| y));
    let slope = (mean(|x, y| x * y) - x * y) / (mean(|x, _| x * x) - x * x);
    [y - slope * x, slope]
}

/// Runs in the namespace. The words are the binary, a directory, and the numbers of hosts. Writes the bytes, the log
/// entries and the milliseconds of each deploy to the file `costs` there.
pub(crate) fn run_meter(words: &[String]) {
    let mut site = MeteredSite::found(MgmtBinary(PathBuf::from(&words[0])), PathBuf::from(&words[1]));
    let cost = |count: &String| {
        site.grow_to(count.parse().expect("a number"));
        site.measure_deploy()
    };
    let costs = serde_json::to_vec(&Vec::from_iter(words[2..].iter().map(cost))).expect("only numbers");
    fs::write(site.root.join("costs"), costs).expect("space");
}

fn loopback_bytes() -> f64 {
    let table = fs::read_to_string("/proc/self/net/dev").expect("/proc");
    let received = table.split_once("lo:").and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    received.expect("the kernel counts them")
}

/// Hosts that obey one site. The first one is the master.
struct MeteredSite {
    binary: MgmtBinary,
    root: PathBuf,
    hosts: Vec<BenchProcess>,
    /// The line for `mgmt obey`.
    site: String,
    token: String,
    version: u64,
}

impl MeteredSite {
    fn found(binary: MgmtBinary, root: PathBuf) -> Self {
        let mut site = Self { binary, root, hosts: Vec::new(), site: String::new(), token: String::new(), version: 0 };
        [".ssh", "site", "files"].iter().try_for_each(|name| fs::create_dir(site.root.join(name))).expect("space");
        for key in [".ssh/id_ed25519", "spare"] {
            let mut command = Command::new("ssh-keygen");
            command.args(["-q", "-N", "", "-t", "ed25519", "-C", &key[1..4], "-f"]).arg(site.root.join(key));
            run_to_exit(command, 0);
        }
        site.start(&["--listen", SEED, "--new-cluster"]);
        site.token = site.output(&["token", "create", "--uses", "1000"]);
        site.site = site.output(&["deploy", "keys", "init", "bench", "--key=.ssh/id_ed25519.pub", "--key=spare.pub"]);
        site.output(&["obey", &site.site]);
        site.deploy();
        site
    }

    fn command(&self, host: usize, words: &[&str]) -> Command {
        let mut command = self.binary.command_for(words, &format!("h{host}"), &self.root.join(format!("h{host}")));
        command.env("HOME", &self.root).env_remove("SSH_AUTH_SOCK").current_dir(&self.root);
        command
    }

    /// Repeats a command on the master until it succeeds, and returns what it prints.
    fn output(&self, words: &[&str]) -> String {
        let mut text = String::new();
        wait_until(&words.join(" "), POLL_INTERVAL, || {
            let output = self.command(0, words).stdout(Stdio::piped()).output().expect("it can be started");
            text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            output.status.success()
        });
        text
    }

    fn start(&mut self, options: &[&str]) {
        let host = self.hosts.len();
        let mut command = self.command(host, &["run", "empty", "--label", &format!("name=h{host}")]);
        self.hosts.push(BenchProcess::spawn(command.args(options)));
    }

    fn grow_to(&mut self, count: usize) {
        for host in self.hosts.len()..count {
            run_to_exit(self.command(host, &["obey", &self.site]), 0);
            // Masters limit the handshakes from one address.
            let (address, token) = (format!("127.1.{}.{}:0", host / 250, host % 250 + 1), self.token.clone());
            self.start(&["--listen", &address, "--seeds", SEED, "--token", &token]);
        }
        wait_until("all hosts run the last version", POLL_INTERVAL, || {
            json_output(self.command(0, &["deploy", "status", "--json"])).is_some_and(|status| {
                status["hosts"].as_object().is_some_and(|hosts| hosts.len() == count) && status["missing"] == 0
            })
        });
    }

    fn deploy(&mut self) {
        self.version += 1;
        let path = format!("{}/{{{{ facts.labels.name }}}}", text_of(&self.root.join("files")));
        let graph = format!("resources:\n  file: [{{name: motd, path: '{path}', content: 'v{}'}}]\n", self.version);
        fs::write(self.root.join("site/graph.yaml"), graph).expect("space");
        run_to_exit(self.command(0, &["deploy", "site", "--yes", "--soak=1s", "--require-all"]), 0);
    }

    fn revision(&self) -> f64 {
        let status = json_output(self.command(0, &["status", "--local", "--json"])).expect("the master runs");
        status["mesh"]["revision"].as_f64().expect("it is a member")
    }

    /// The traffic at rest is subtracted.
    fn measure_deploy(&mut self) -> [f64; 3] {
        sleep(SETTLE_TIME);
        let before = loopback_bytes();
        sleep(REST_TIME);
        let (revision, bytes, began) = (self.revision(), loopback_bytes(), Instant::now());
        self.deploy();
        let time = began.elapsed();
        sleep(SETTLE_TIME);
        let at_rest = (bytes - before) * began.elapsed().div_duration_f64(REST_TIME);
        [loopback_bytes() - bytes - at_rest, self.revision() - revision, time.as_secs_f64() * 1e3]
    }
}
