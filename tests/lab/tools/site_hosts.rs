//! Booted hosts on one network that share a copy of an example site, and install real packages of Debian.

use std::ops::Index;
use std::time::Duration;

use mgmt_testkit::wait::{delay_for, wait_within};

use super::network::LabNetwork;
use super::systemd_host::{SystemdHost, script};
use crate::tools::requirements::Requirement;

/// The needs of such a site, besides those of a network and of systemd.
pub(crate) const SITE_NEEDS: &[Requirement] = &[
    Requirement::Program("dpkg-scanpackages", "dpkg-dev"),
    Requirement::Program("curl", "curl"),
    Requirement::Program("ssh-keygen", "openssh-client"),
];

/// The longest wait, which may include installing packages on a busy machine.
const INSTALL_TIME_MAX: Duration = Duration::from_secs(400);
/// A check starts several programs. This pause after one that has failed leaves the processors to the hosts.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The hosts, by name. The first one is the only master. The site is `/srv/site` on all of them.
pub(crate) struct SiteHosts {
    hosts: Vec<(&'static str, SystemdHost)>,
    pub(crate) network: LabNetwork,
    _directory: tempfile::TempDir,
}

impl SiteHosts {
    pub(crate) fn boot(example: &str, names: &[&'static str], packages: &str) -> Self {
        let (directory, network) = (tempfile::tempdir().unwrap(), LabNetwork::new(names.len()));
        let [site, repository] = ["site", "repository"].map(|name| directory.path().join(name).display().to_string());
        let example = format!("{}/examples/{example}", env!("CARGO_MANIFEST_DIR"));
        assert!(std::process::Command::new("cp").args(["-r", &example, &site]).status().unwrap().success());
        script("packagekit-repo", &["new", &repository]);
        script(
            "packagekit-repo",
            &Vec::from_iter(["debian", &repository].into_iter().chain(packages.split_whitespace())),
        );
        let boot = |(name, number): (&&'static str, usize)| {
            let host = SystemdHost::boot_with(&[
                "--netns",
                &network.namespace(number),
                "--size",
                "2G",
                "--bind",
                &format!("{site}:/srv/site"),
            ]);
            host.attach_repository(&repository);
            host.sh(&format!("hostname {name}; echo 127.0.1.1 {name} >>/etc/hosts; : >/etc/resolv.conf; rm -f /etc/ssh/ssh_host_* /var/lib/man-db/auto-update"));
            (*name, host)
        };
        Self { hosts: names.iter().zip(1..).map(boot).collect(), network, _directory: directory }
    }

    /// Starts the agent of a host. The first host founds the mesh, and the others join with a token.
    pub(crate) fn start(&self, name: &str, arguments: &str) {
        let (founder, first) = &self.hosts[0];
        let mesh = match name == *founder {
            true => format!("--new-cluster --listen {}", self.network.address(1)),
            false => format!("--seeds {} --token {}", self.network.address(1), first.sh("mgmt token create").trim()),
        };
        self[name].start_agent(&format!("{arguments} {mesh}"));
        first.wait_for("mgmt members", name);
    }
}

impl Index<&str> for SiteHosts {
    type Output = SystemdHost;

    fn index(&self, name: &str) -> &SystemdHost {
        &self.hosts.iter().find(|(other, _)| *other == name).unwrap().1
    }
}

impl SystemdHost {
    /// Runs lines in a shell. All must succeed.
    #[track_caller]
    pub(crate) fn sh(&self, lines: &str) -> String {
        self.run(&["sh", "-ec", &format!("export DEBIAN_FRONTEND=noninteractive no_proxy='*'; {lines}")])
    }

    /// Sends SIGSTOP to the agent, and waits until it has taken effect. Threads stop one by one, and one that still runs
    /// can make a repair.
    #[track_caller]
    pub(crate) fn suspend_agent(&self) {
        self.sh("agent=$(systemctl show --value -p MainPID mgmt); kill -STOP $agent
            while grep -h ^State /proc/$agent/task/*/status | grep -qv stopped; do sleep 0.02; done");
    }

    #[track_caller]
    pub(crate) fn continue_agent(&self) {
        self.sh("kill -CONT $(systemctl show --value -p MainPID mgmt)");
    }

    /// Applies a site with these resources, in flow style. It must end with this code, and print these texts.
    #[track_caller]
    pub(crate) fn expect_apply(&self, resources: &str, code: i32, texts: &[&str]) -> String {
        self.write("/srv/site/graph.yaml", &format!("resources: {{{resources}}}"));
        let ended = self.run_any(&["mgmt", "apply", "/srv/site"]);
        let output = ended.out + &ended.err;
        let is_expected = ended.code == code && texts.iter().all(|text| output.contains(text));
        assert!(is_expected, "{resources}: not {code} with {texts:?}, but {}:\n{output}", ended.code);
        output
    }

    /// Starts `mgmt run` as the unit `agent`.
    pub(crate) fn start_agent(&self, arguments: &str) {
        self.sh(&format!(
            "systemd-run --collect -u agent -p StandardError=append:/var/log/mgmt.log mgmt run {arguments}"
        ));
    }

    /// Waits until a command prints a text.
    #[track_caller]
    pub(crate) fn wait_for(&self, line: &str, text: &str) {
        let mut output = String::new();
        let waited = wait_within(INSTALL_TIME_MAX, || {
            assert!(!crate::tools::watchdog::is_overdue(), "`{line}` still does not print {text}, but:\n{output}");
            output = self.shell(&format!("export no_proxy='*'; {line}"));
            if !output.contains(text) {
                delay_for(CHECK_INTERVAL);
            }
            output.contains(text)
        });
        assert!(waited.is_some(), "`{line}` does not print {text}, but:\n{output}");
    }

    #[track_caller]
    pub(crate) fn wait_until_right(&self) {
        self.wait_for("mgmt status --local --json", r#""in_desired_state": true"#);
    }
}
