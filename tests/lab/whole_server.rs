//! A server from its package to its running service, by one graph with automatic edges. Then each part is changed from
//! outside, and repaired.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use mgmt_testkit::wait::wait_until;

use crate::tools::requirements::print_result;
use crate::tools::slots::{HEAVY, MEDIUM};
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};
use crate::tools::test_size::short_or_full;

const DAEMON: &str = "/usr/sbin/labd=#!/bin/sh
mkdir -p /run/labd
echo $$ >/run/labd/pid
trap 'cat /etc/labd/labd.conf >>/run/labd/reloads' HUP
trap 'rm -f /run/labd/pid; exit 0' TERM
while :; do sleep 1000 & wait $!; done";

const UNIT: &str = "/lib/systemd/system/labd.service=[Unit]
Description=a daemon of the lab
[Service]
ExecStart=/bin/sh /usr/sbin/labd
ExecReload=/bin/kill -HUP $MAINPID
KillMode=mixed
[Install]
WantedBy=multi-user.target";

/// It has one explicit edge: a change of the file refreshes the service.
const GRAPH: &str = "graph: server
resources:
  svc:
  - name: labd
    state: running
    startup: enabled
  file:
  - name: configuration
    path: /etc/labd/labd.conf
    state: exists
    content: |
      greeting = hello
    notify: [\"svc[labd]\"]
  pkg:
  - name: labd
    state: installed
";

/// The state of the server, read from outside of its host.
struct LabServer {
    host: SystemdHost,
    pid: PathBuf,
    wanted: PathBuf,
    database: PathBuf,
    reloads: PathBuf,
    configuration: PathBuf,
    unit: PathBuf,
}

impl LabServer {
    fn start() -> Self {
        let mut host = SystemdHost::boot();
        host.package("labd", "1.0", &["--file", DAEMON, "--file", UNIT, "--file", "/etc/labd/README=mine"]);
        host.attach();
        Self {
            pid: host.path("/run/labd/pid"),
            wanted: host.path("/etc/systemd/system/multi-user.target.wants/labd.service"),
            database: host.path("/var/lib/dpkg/status"),
            reloads: host.path("/run/labd/reloads"),
            configuration: host.path("/etc/labd/labd.conf"),
            unit: host.path("/usr/lib/systemd/system/labd.service"),
            host,
        }
    }

    fn is_installed(&self) -> bool {
        let status = fs::read_to_string(&self.database).unwrap_or_default();
        status.split("\n\n").any(|part| {
            part.lines().any(|line| line == "Package: labd") && part.contains("\nStatus: install ok installed\n")
        })
    }

    fn runs(&self) -> bool {
        self.pid.exists()
    }

    fn is_enabled(&self) -> bool {
        self.wanted.is_symlink()
    }

    fn is_configured(&self) -> bool {
        fs::read_to_string(&self.configuration).is_ok_and(|text| text == "greeting = hello\n")
    }

    fn plan(&self) -> String {
        self.host.shell("mgmt plan --hostname lab --prefix /var/lib/mgmt /etc/mgmt/graph.yaml")
    }

    /// How many times the daemon has reloaded its configuration.
    fn reloads(&self) -> usize {
        fs::read_to_string(&self.reloads).map_or(0, |text| text.lines().count())
    }

    fn is_converged(&self) -> bool {
        self.is_installed() && self.is_configured() && self.is_enabled() && self.unit.exists() && self.runs()
    }

    /// Runs a command that undoes something, and prints the time until it is repaired. The time counts from the first
    /// check that sees the change, or else from the end of the command.
    fn time_repair(&self, what: &str, command: &[&str], repaired: impl Fn() -> bool) {
        let mut command = self.host.command(command);
        let mut child = command.spawn().unwrap();
        let (mut undone, mut seen) = (None, false);
        wait_until(&format!("the change is visible: {what}"), || {
            seen |= !repaired();
            if seen && undone.is_none() {
                undone = Some(Instant::now());
            }
            seen || child.try_wait().unwrap().is_some()
        });
        let undone = undone.unwrap_or_else(Instant::now);
        wait_until(&format!("the change is repaired: {what}"), &repaired);
        print_result(&format!(
            "server: {what}: repaired {:.1} ms after it was visible",
            undone.elapsed().as_secs_f64() * 1e3
        ));
        assert!(child.wait().unwrap().success(), "{what}");
        wait_until(&format!("the whole server is repaired after: {what}"), || self.is_converged());
    }
}

#[test]
fn the_story_of_a_server() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let server = LabServer::start();
    let start = Instant::now();
    let agent = server.host.agent(GRAPH);
    wait_until("the server is installed, configured, enabled and running", || server.is_converged());
    print_result(&format!("server: from nothing to running: {:.2} s", start.elapsed().as_secs_f64()));
    let log = server.host.log();
    assert!(!log.contains("failed"), "the first order of resources was wrong:\n{log}");
    wait_until("the agent has converged", || server.host.log().contains("converged"));
    assert_eq!(server.reloads(), 0, "a service that has just started needs no reload");

    server.time_repair("stop the service", &["systemctl", "stop", "labd"], || server.runs());
    server.time_repair("disable it", &["systemctl", "disable", "labd"], || server.is_enabled());
    let before = server.reloads();
    server.time_repair("change the configuration", &["sh", "-c", "echo oops >/etc/labd/labd.conf"], || {
        server.is_configured()
    });
    wait_until("the daemon has reloaded it", || server.reloads() > before);
    // After a crash, a refresh would restart it.
    server.time_repair("kill -9 its process", &["systemctl", "kill", "-s", "KILL", "labd"], || {
        server.host.read("/run/labd/pid").is_some_and(|pid| server.host.path(&format!("/proc/{}", pid.trim())).exists())
    });
    server
        .time_repair("delete the unit file", &["rm", "/usr/lib/systemd/system/labd.service"], || server.unit.exists());
    // apt holds its lock until then, and the next command needs it.
    wait_until("the transaction has ended", || server.host.log().contains("labd.service: repaired"));
    server.time_repair("remove the package", &["dpkg", "-r", "labd"], || server.is_installed());
    // The daemon still runs after the removal of its package, so only a plan shows whether everything was checked.
    wait_until("a plan finds nothing to do", || server.is_converged() && server.plan().contains("plan: 3 ok"));
    assert_eq!(agent.stop(), Some(0), "{}", server.host.log());
    assert!(server.plan().contains("plan: 3 ok"), "the state has changed after the agent ended");
}

#[test]
fn two_hundred_services_and_five_hundred_packages_in_one_graph() {
    needs!(HEAVY, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let mut host = SystemdHost::boot();
    let (services, packages) = short_or_full((20, 30), (200, 500));
    host.packages("many", packages);
    host.attach();
    let mut graph = "graph: large\nresources:\n  svc:\n".to_owned();
    for number in 1..=services {
        let unit = format!("/etc/systemd/system/s{number}.service");
        host.write(&unit, "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n");
        graph += &format!("  - {{name: s{number}, state: running, startup: enabled}}\n");
    }
    graph += "  pkg:\n";
    for number in 1..=packages {
        graph += &format!("  - {{name: many{number}, state: installed}}\n");
    }
    host.write("/etc/mgmt/large.yaml", &graph);
    let apply = |what: &str| {
        let start = Instant::now();
        let ended =
            host.run_any(&["mgmt", "apply", "--prefix", "/var/lib/large", "/etc/mgmt/large.yaml"]).expect_code(0);
        let last = ended.out.lines().last().unwrap_or_default();
        print_result(&format!(
            "{services} services and {packages} packages, {what}: {:.2} s: {last}",
            start.elapsed().as_secs_f64()
        ));
        last.to_owned()
    };
    let first = apply("converge");
    assert!(first.contains(&format!("{} changed", services + packages)), "{first}");
    let second = apply("re-check");
    assert!(second.contains(&format!("{} ok", services + packages)), "{second}");
    let agent = host.agent(&graph);
    wait_until("the agent is converged", || host.log().contains("converged"));
    let memory = host.shell("grep RssAnon /proc/$(cat /run/agent.pid)/status");
    print_result(&format!("{services} services and {packages} packages, an agent: {}", memory.trim()));
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}
