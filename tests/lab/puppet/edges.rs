//! Small manifests on hosts that already hold data. Each tool applies them on a host of its own, and the hosts are compared.
//!
//! In the files of `edges`, `### NAME` starts a case, and `@/` is its directory. A line with `$ ` prepares the host. One
//! with `? ` prints what to compare besides that directory. One with `! ` says that the hosts differ, by quoting the row of
//! docs/reference/puppet.md that explains it. One with `!8 ` says the same for Puppet 8 alone. All other lines are the
//! manifest. The cases of a file share one catalog.

use std::fmt::Write as _;

use super::hosts::{PUPPET_NEEDS, repository};
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/puppet/edges");
const MANUAL: &str = include_str!("../../../docs/reference/puppet.md");
const FILES: [&str; 7] = [
    "files-and-commands",
    "system",
    "file-parameters",
    "exec-parameters",
    "line-parameters",
    "account-parameters",
    "system-parameters",
];

/// Debian 13 has Puppet 8.
const PUPPET_8_ROOT: &[&str] = &[
    "trixie",
    "cron",
    "dpkg-dev",
    "puppet-agent",
    "puppet-module-puppetlabs-stdlib",
    "puppet-module-puppetlabs-concat",
    "puppet-module-puppetlabs-inifile",
    "puppet-module-puppetlabs-cron-core",
    "puppet-module-puppetlabs-host-core",
    "puppet-module-puppetlabs-mount-core",
    "puppet-module-puppetlabs-sshkeys-core",
];

/// Makes the module `m`, whose files are the sources of the cases.
const MODULE: &str = "mkdir -p /srv/site/modules/m/files; cd /srv/site/modules/m/files; mkdir -p tree/sub t2
    echo real >real; echo sp >'with space'; ln -s real alias; echo c >t2/c
    cd tree; echo a >a; echo h >.hid; echo b >sub/b; echo '#!/bin/sh' >x.sh; chmod 755 x.sh; ln -s a lnk";
/// The header of Puppet's parsed files has the time.
const LIST_FILES: &str = r#"find . -mindepth 1 -printf '%p %y %m %u:%g %l\n' | sort
find . -type f | sort | while read -r f; do echo "$f: $(grep -v '^# HEADER' "$f" | head -c 400 | cat -A | tr -d '\n')"; done"#;

struct Case {
    name: String,
    lines: Vec<String>,
}

impl Case {
    fn all_in(file: &str) -> Vec<Self> {
        let text = std::fs::read_to_string(format!("{DIRECTORY}/{file}.txt")).unwrap();
        let read = |block: &str| {
            let (name, rest) = block.split_once('\n').unwrap();
            let lines = rest.lines().map(|line| line.replace("@/", &format!("/srv/t/{name}/"))).collect();
            Self { name: name.to_owned(), lines }
        };
        format!("\n{text}").split("\n### ").skip(1).map(read).collect()
    }

    /// The lines with a mark, or those without any.
    fn part(&self, mark: Option<&str>) -> String {
        let mark_of = |line: &str| ["$ ", "? ", "! ", "!8 "].into_iter().find(|mark| line.starts_with(mark));
        let lines = self.lines.iter().filter(|line| mark_of(line) == mark);
        lines.map(|line| format!("{}\n", &line[mark.map_or(0, str::len)..])).collect()
    }

    /// The rows of the manual by which mgmt differs from this version of Puppet.
    fn differences(&self, version: u8) -> String {
        self.part(Some("! ")) + &self.part(Some(&format!("!{version} ")))
    }
}

/// Prepares the host, applies all cases with one tool, and returns the state of each and the log.
fn states(host: &SystemdHost, cases: &[Case], command: &str) -> (Vec<String>, String) {
    let mut manifest = "Exec { path => '/usr/sbin:/usr/bin:/sbin:/bin' }\n".to_owned();
    let (mut prepare, mut show) = (String::new(), String::new());
    for case @ Case { name, .. } in cases {
        writeln!(manifest, "class t_{name} {{\n{}}}\ninclude t_{name}", case.part(None)).unwrap();
        writeln!(prepare, "mkdir -p /srv/t/{name}; cd /srv/t/{name}\n{}", case.part(Some("$ "))).unwrap();
        writeln!(show, "echo '### case'; cd /srv/t/{name}\n{LIST_FILES}\n{}", case.part(Some("? "))).unwrap();
    }
    host.sh(MODULE);
    for (file, text) in [("site.pp", manifest), ("prepare.sh", prepare), ("show.sh", show)] {
        host.write(&format!("/srv/site/{file}"), &text);
    }
    let run = |line: &str| {
        host.shell(&format!("export HOME=/root LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive; {line} 2>&1"))
    };
    run("rm -rf /var/lib/mgmt /etc/mgmt; : >/etc/resolv.conf; bash /srv/site/prepare.sh");
    let log = run(&format!("{command} /srv/site/site.pp --modulepath /srv/site/modules:/usr/share/puppet/modules"));
    assert!(log.contains("Applied catalog") || log.contains("converged "), "{log}");
    let states: Vec<_> = run("bash /srv/site/show.sh").split("### case\n").skip(1).map(str::to_owned).collect();
    assert_eq!(states.len(), cases.len());
    (states, log)
}

/// Fails for each difference that the manual does not have. Returns the marked cases that do not differ.
fn compare(files: &[&str], version: u8, boot: impl Fn() -> SystemdHost) -> Vec<String> {
    let (mut wrong, mut needlessly_marked) = (String::new(), Vec::new());
    for file in files {
        let cases = Case::all_in(file);
        let [(theirs, their_log), (ours, our_log)] =
            ["puppet apply", "mgmt apply --puppet"].map(|command| states(&boot(), &cases, command));
        let mut documented = 0;
        for (case, (theirs, ours)) in cases.iter().zip(theirs.iter().zip(&ours)) {
            match (case.differences(version).is_empty(), theirs == ours) {
                (true, true) => {}
                (true, false) => {
                    let (name, logs) = (&case.name, their_log.lines().chain(our_log.lines()));
                    let said: Vec<_> = logs.filter(|line| line.contains(name)).collect();
                    writeln!(wrong, "### {name}\n-- Puppet\n{theirs}-- mgmt\n{ours}-- logs\n{}", said.join("\n"))
                        .unwrap();
                }
                (false, true) => needlessly_marked.push(case.name.clone()),
                (false, false) => documented += 1,
            }
        }
        print_result(&format!("{file}: of {} cases, {documented} differ as the manual says", cases.len()));
    }
    assert!(wrong.is_empty(), "{wrong}");
    needlessly_marked
}

fn compare_with_puppet_7(files: &[&str]) {
    let packages = repository("cron");
    let boot = || {
        let host = SystemdHost::boot_with(&["--size", "3G"]);
        host.attach_repository(packages.path().to_str().unwrap());
        host.sh("apt-get install -qy --no-install-recommends cron");
        host
    };
    assert_eq!(compare(files, 7, boot), [""; 0], "these are marked, and do not differ");
}

#[test]
fn each_marked_difference_is_in_the_manual() {
    let marks: String = FILES.into_iter().flat_map(Case::all_in).map(|case| case.differences(8)).collect();
    let missing: Vec<_> = marks.lines().filter(|mark| !MANUAL.contains(&format!("\n| {mark} |"))).collect();
    assert!(!marks.is_empty() && missing.is_empty(), "{missing:?}");
}

#[test]
fn files_and_commands_end_as_with_puppet() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS, SITE_NEEDS);
    compare_with_puppet_7(&FILES[..1]);
}

#[test]
#[ignore = "long: .ci/release puppet"]
fn the_other_edges_end_as_with_puppet_7() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS, SITE_NEEDS);
    compare_with_puppet_7(&FILES[1..]);
}

#[test]
#[ignore = "long: .ci/release puppet"]
fn all_edges_end_as_with_puppet_8() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let boot = || {
        let host = SystemdHost::boot_release(PUPPET_8_ROOT);
        assert!(host.sh("puppet --version").starts_with("8."));
        host
    };
    print_result(&format!("marked, and equal with Puppet 8: {:?}", compare(&FILES, 8, boot)));
}
