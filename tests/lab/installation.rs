//! The packages, the install script and `mgmt setup`, on hosts with systemd.

use std::process::Command;
use std::sync::LazyLock;

use mgmt_testkit::process::{MGMT, ProgramOutput};

use crate::tools::requirements::{Requirement, print_result};
use crate::tools::slots::{HEAVY, IDLE, MEDIUM};
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};
use crate::tools::watchdog::{SharedSetup, test_time_max};

pub(crate) const PACKAGING_NEEDS: &[Requirement] =
    &[Requirement::Program("rpmbuild", "rpm"), Requirement::Program("lintian", "lintian")];
const BUILD_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/.packaging/build");
const MAIN_PID: &str = "systemctl show -P MainPID mgmt";
const MOTD: &str = "resources: {file: [{path: /etc/motd, content: hello}]}";

/// A directory with the releases `1` and `2`.
pub(crate) static PACKAGES: LazyLock<String> = LazyLock::new(|| {
    let _setup = SharedSetup::begin();
    let directory = format!("{}/packages", env!("CARGO_TARGET_TMPDIR"));
    mgmt_host::system::files::ignore_missing(std::fs::remove_dir_all(&directory)).unwrap();
    for release in ["1", "2"] {
        build_packages(release, &format!("{directory}/{release}"));
    }
    directory
});

fn build_packages(release: &str, directory: &str) {
    let mut build = Command::new(BUILD_SCRIPT);
    build.env("SOURCE_DATE_EPOCH", "1790000000");
    build.args(["--quick", "--binary", &MGMT, "--release", release, "--out", directory]);
    ProgramOutput::run_within(test_time_max(), &mut build).expect_code(0);
}

fn host_without_mgmt() -> SystemdHost {
    let host = SystemdHost::boot_with(&["--bind", &format!("{}:/packages", *PACKAGES), "--size", "2G"]);
    host.sh("rm -rf /usr/local/bin/mgmt /var/lib/mgmt /etc/mgmt /var/lib/man-db/auto-update");
    host
}

fn wait_for_starts(host: &SystemdHost, count: usize) {
    host.wait_for("mgmt events --since 1h | grep -c ' started: '", &count.to_string());
}

#[test]
#[ignore = "long: .ci/release manual"]
fn packages_are_reproducible_and_pass_lintian() {
    needs!(HEAVY.long(), PACKAGING_NEEDS);
    build_packages("1", &format!("{}/again", *PACKAGES));
    let line = "diff -r 1 again; lintian --allow-root --fail-on error,warning 1/*.deb; ar t 1/*.deb; test $(wc -l <1/install.sh) -le 60";
    ProgramOutput::run(Command::new("sh").args(["-ec", line]).current_dir(&*PACKAGES))
        .expect_code(0)
        .expect_text("data.tar.xz");
}

#[test]
fn the_release_build_is_the_default_unless_memory_is_short() {
    needs!(IDLE, PACKAGING_NEEDS);
    // A build takes many minutes, so this cargo only prints its arguments.
    let script = r#"mount -t tmpfs none /sys/fs/cgroup; echo "$2" >/sys/fs/cgroup/memory.max
        echo "MemAvailable: $1 kB" >meminfo; mount --bind meminfo /proc/meminfo
        cargo() { echo "$*"; exit 9; }; export -f cargo; exec "$0" $3"#;
    let directory = tempfile::tempdir().unwrap();
    for (available_kib, cgroup_bytes, option, profile, warns) in [
        ("8000000", "max", "", "dist", false),
        ("8000000", "max", "--quick", "quick", false),
        ("2000000", "max", "", "quick", true),
        ("8000000", "2000000000", "", "quick", true),
        ("2000000", "max", "--smallest", "dist", false),
    ] {
        let mut build = Command::new("unshare");
        build.args(["--mount", "bash", "-ec", script, BUILD_SCRIPT, available_kib, cgroup_bytes, option]);
        let output = ProgramOutput::run(build.current_dir(&directory)).shows(9, &[&format!("--profile {profile} ")]);
        assert_eq!(output.err.contains("Making the quick build instead"), warns, "{output:?}");
    }
}

#[test]
fn the_deb_heals_a_file_and_is_removed_and_purged() {
    // It starts early and builds the packages, which the other tests would wait for.
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PACKAGING_NEEDS);
    let (host, start) = (host_without_mgmt(), std::time::Instant::now());
    host.sh(
        "apt-get install -y /packages/1/*.deb; systemctl is-enabled mgmt; mgmt status --check; ! ss -tulpn | grep mgmt",
    );
    host.write("/etc/mgmt/graph.d/motd.yaml", MOTD);
    host.wait_for("cat /etc/motd", "hello");
    host.sh("rm /etc/motd");
    host.wait_for("cat /etc/motd", "hello");
    print_result(&format!("from the package to a healed file: {:.1?}", start.elapsed()));
    host.wait_for("systemctl status mgmt", "1 of 1 ok");
    host.wait_for("mgmt logs /etc/motd -- -o verbose", "MGMT_AT=/etc/mgmt/graph.d/motd.yaml:1");
    host.run_any(&["mgmt", "setup"]).expect_code(1).expect_text("belongs to a package");
    host.write("/etc/systemd/system/mgmt.service.d/hard.conf", "[Service]\nPrivateTmp=yes\nProtectHome=no");
    host.run_any(&["mgmt", "doctor"]).expect_code(1).expect_text("confines the agent with PrivateTmp\n");
    host.sh("rm -r /etc/systemd/system/mgmt.service.d; systemctl stop mgmt; mgmt cluster init; dpkg -i /packages/2/*.deb; ! systemctl is-active mgmt");
    assert!(
        host.sh("systemctl start mgmt; apt-get remove -y mgmt; ls /var/lib/mgmt/*/history; ! pgrep -x mgmt")
            .contains("mgmt cluster leave")
    );
    host.sh("dpkg -i /packages/2/*.deb; systemctl is-active mgmt");
    host.wait_for("mgmt status", "mesh: master");
    assert_eq!(
        host.sh("dpkg -P mgmt >&2; test ! -e /var/lib/mgmt; find /etc -path '*mgmt*' ! -type d"),
        "/etc/mgmt/graph.d/motd.yaml\n"
    );
}

#[test]
fn the_deb_respects_the_policy_and_an_earlier_unit() {
    needs!(MEDIUM, SYSTEMD_NEEDS, PACKAGING_NEEDS);
    let host = host_without_mgmt();
    host.write("/usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101");
    host.sh("chmod +x /usr/sbin/policy-rc.d; dpkg -i /packages/1/*.deb; ! systemctl is-active mgmt");
    host.sh("dpkg -P mgmt; rm /usr/sbin/policy-rc.d");
    host.write("/etc/systemd/system/mgmt.service", "[Service]\nExecStart=/bin/sleep 1000\nStateDirectory=mgmt");
    let pid = host.sh(&format!("systemctl daemon-reload; systemctl start mgmt; {MAIN_PID}"));
    assert!(host.sh("dpkg -i /packages/1/*.deb").contains("To switch:"));
    assert!(host.shell("mgmt doctor").contains("is outdated or was edited"));
    host.sh("dpkg -P mgmt; test -d /var/lib/mgmt");
    assert_eq!(host.sh(MAIN_PID), pid);
}

#[test]
fn the_graph_upgrades_its_own_agent_without_stopping_anything() {
    needs!(MEDIUM, SYSTEMD_NEEDS, PACKAGING_NEEDS, REPOSITORY_NEEDS);
    let (host, repository) = (host_without_mgmt(), tempfile::tempdir().unwrap());
    let at = repository.path().to_str().unwrap();
    ProgramOutput::run(Command::new("cp").args(["-r", &format!("{}/2/.", *PACKAGES), at])).expect_code(0);
    script("packagekit-repo", &["add", at, "stopper", "1", "--script", "postinst=timeout 50 systemctl stop mgmt"]);
    host.attach_repository(at);
    let pid = host.sh(&format!("dpkg -i /packages/1/*.deb >&2; {MAIN_PID}"));
    // The long command begins while apt works.
    host.write("/etc/apt/apt.conf.d/9test", "DPkg::Pre-Invoke {\"touch /tmp/go\";};");
    host.write(
        "/etc/mgmt/graph.d/a.yaml",
        "
resources:
  file: [{path: /etc/motd, content: hello}]
  pkg: [{name: mgmt, state: newest, notify: ['exec[after]']}]
  exec:
  - {name: once, cmd: 'sleep 1; test ! -e /tmp/go && echo once >>/tmp/runs', shell: /bin/sh}
  - {name: after, cmd: 'echo after >>/tmp/runs', shell: /bin/sh, refreshonly: true}
  - {name: backup, cmd: 'until rm /tmp/end; do sleep 0.5; done; echo backup >>/tmp/runs', shell: /bin/sh,
     ifcmd: 'rm /tmp/go', watchfiles: [/tmp/go]}",
    );
    host.wait_for("mgmt status", "is running: the restart waits for exec[backup]");
    host.wait_for("cat /tmp/runs", "after");
    host.sh("rm /etc/motd");
    host.wait_for("cat /etc/motd", "hello");
    host.sh("rm -f /etc/apt/apt.conf.d/9test /tmp/go; touch /tmp/end");
    wait_for_starts(&host, 2);
    host.wait_until_right();
    assert_eq!(host.sh("cat /tmp/runs; dpkg --audit; ! grep Error /var/log/apt/history.log"), "once\nafter\nbackup\n");
    assert_eq!(host.sh(&format!("test /proc/$({MAIN_PID})/exe -ef /usr/bin/mgmt; {MAIN_PID}")), pid);
    // A stop does not wait for a package whose script waits for the stop.
    host.write("/etc/mgmt/graph.d/b.yaml", "resources: {pkg: [{name: stopper, notify: ['exec[after]']}]}");
    host.wait_for("dpkg -s stopper", "install ok installed");
    host.sh("systemctl start mgmt");
    host.wait_for("cat /tmp/runs", "backup\nafter\n");
}

#[test]
fn the_rpm_is_installed_upgraded_and_removed() {
    needs!(MEDIUM, SYSTEMD_NEEDS, PACKAGING_NEEDS);
    let host = host_without_mgmt();
    // As on Fedora. The database of rpm is empty here, so it does not know /bin/sh.
    host.write("/usr/lib/systemd/system-preset/99-default-disable.preset", "disable *");
    host.sh("rpm -i --nodeps /packages/1/*.rpm");
    assert_eq!(host.shell("systemctl is-enabled mgmt; systemctl is-active mgmt"), "disabled\ninactive\n");
    host.write("/etc/mgmt/graph.d/motd.yaml", MOTD);
    let pid = host.sh(&format!("systemctl enable --now mgmt; {MAIN_PID}; rpm -U --nodeps /packages/2/*.rpm"));
    wait_for_starts(&host, 2);
    assert_eq!(host.sh(MAIN_PID), pid);
    host.sh(
        "rpm -e mgmt; ls /etc/mgmt/graph.d/motd.yaml /var/lib/mgmt/*/history; test ! -e /usr/bin/mgmt; ! pgrep -x mgmt",
    );
}

#[test]
fn the_script_installs_and_a_broken_program_does_not_take_over() {
    needs!(MEDIUM, SYSTEMD_NEEDS, PACKAGING_NEEDS);
    let host = host_without_mgmt();
    assert!(
        host.shell("cp -r /packages/1 /tmp; cd /tmp/1; truncate -s -1 *.xz; ./install.sh")
            .contains("does not match its checksum")
    );
    host.sh("/packages/1/install.sh --dry-run; test ! -e /usr/local/bin/mgmt; test ! -e /etc/mgmt");
    let pid = host.sh(&format!("umask 077; /packages/1/install.sh >&2; {MAIN_PID}"));
    host.sh("mv /usr/local/bin/mgmt /tmp/mgmt; cp /bin/false /usr/local/bin/mgmt; systemctl reload mgmt");
    host.wait_for("/tmp/mgmt status", "the installed binary is not usable");
    host.sh("/tmp/mgmt setup");
    wait_for_starts(&host, 2);
    assert_eq!(host.sh(MAIN_PID), pid);
    host.sh("mgmt setup --remove; test ! -e /usr/local/bin/mgmt; test -d /var/lib/mgmt; ! systemctl cat mgmt");
}
