//! What leaves the graph, with sshd, sudo, nginx, cron, apt and systemd as the judges. `pruning/stories.yaml` has the
//! stories, and `MGMT_STORY` selects some by a part of their name.

mod edits;

use std::collections::BTreeMap;

use mgmt_testkit::process::ProgramOutput;

use crate::debian_releases::RELEASE_NEEDS;
use crate::laws::roots::Root;
use crate::tools::releases::last_release;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// A Debian with the servers, whose commands have the functions of `pruning/host.sh`.
struct ServerHost(SystemdHost);

impl ServerHost {
    /// It is shut down until [`Self::restore`].
    fn prepare() -> Self {
        let host = Self(SystemdHost::boot_with(&["--root", &Root::Small.make("bookworm"), "--size", "2G"]));
        host.0.write("/usr/lib/lab/host.sh", include_str!("pruning/host.sh"));
        host.0.write("/usr/lib/lab/packages.sh", include_str!("laws/host/packages.sh"));
        host.sh("prepare");
        host.0.control("save", &[]);
        host
    }

    fn restore(&self) {
        self.0.control("restore", &[]);
    }

    fn run(&self, lines: &str) -> ProgramOutput {
        self.0.run_any(&["bash", "-ec", &format!("exec 2>&1; . /usr/lib/lab/host.sh\n{lines}")])
    }

    #[track_caller]
    fn sh(&self, lines: &str) -> String {
        self.run(lines).expect_code(0).out
    }
}

fn check_stories(group: &str, before: impl Fn(&SystemdHost)) {
    let groups: BTreeMap<String, BTreeMap<String, String>> =
        serde_yaml::from_str(include_str!("pruning/stories.yaml")).unwrap();
    let (host, wish) = (ServerHost::prepare(), std::env::var("MGMT_STORY").ok());
    let mut failures = Vec::new();
    for (name, lines) in groups[group].iter().filter(|(name, _)| wish.as_ref().is_none_or(|it| name.contains(it))) {
        host.restore();
        before(&host.0);
        let ProgramOutput { code, out, .. } = host.run(lines);
        failures.extend((code != 0).then(|| format!("BROKEN {name}:\n{out}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn access_ends_and_comes_back() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_stories("access", |_| ());
}

#[test]
fn old_services_end_and_others_keep_working() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_stories("services", |_| ());
}

#[test]
fn an_upgrade_from_the_last_release_prunes_nothing() {
    needs!(MEDIUM, SYSTEMD_NEEDS, RELEASE_NEEDS);
    let program = last_release();
    check_stories("upgrade", |host| host.control("put", &[&program, "/srv/mgmt-old"]));
}
