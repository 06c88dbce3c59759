//! The kind `reboot`. Its graphs run only on hosts of the lab, which have their own systemd and process namespace.

use mgmt_testkit::wait::wait_until;

use crate::tools::network::{LabNetwork, NETWORK_NEEDS};
use crate::tools::one_host_site::{DEPLOY_NEEDS, deploy, deploying_host};
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};

const GRAPH_FILE: &str = "/etc/mgmt/graph.d/a.yaml";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Notes each shutdown in a file that all hosts share.
const WITNESS: &str = "[Service]\nRemainAfterExit=yes\nExecStart=true\n\
    ExecStop=sh -c 'echo down %H >>/srv/shared/log'\n[Install]\nWantedBy=multi-user.target\n";
/// The test decides when a host is ready, because each boot empties `/run`.
const UPDATE: &str = "resources:
  pkg_lists: [{name: daily}]
  pkg_upgrade: [{name: all}]
  wait: [{name: application, path: /run/ready, timeout: 3600}]
  reboot: [{name: host}]
";

/// Services in one mesh, of which the first three may be masters. An update of `lab-kernel` asks for a reboot.
struct Fleet {
    hosts: Vec<(String, SystemdHost)>,
    shared: tempfile::TempDir,
    _network: LabNetwork,
}

impl Fleet {
    fn boot(count: usize) -> Self {
        let (shared, network) = (tempfile::tempdir().unwrap(), LabNetwork::new(count));
        let directory = shared.path().display();
        let repository = format!("{directory}/repository");
        script("packagekit-repo", &["new", &repository]);
        script("packagekit-repo", &["add", &repository, "lab-kernel", "1"]);
        script(
            "packagekit-repo",
            &["add", &repository, "lab-kernel", "2", "--script", "postinst=touch /run/reboot-required"],
        );
        let mut hosts: Vec<(String, SystemdHost)> = Vec::new();
        for number in 1..=count {
            let bind = format!("{directory}:/srv/shared");
            let host = SystemdHost::boot_with(&["--netns", &network.namespace(number), "--bind", &bind]);
            host.attach_repository(&repository);
            host.write("/etc/systemd/system/witness.service", WITNESS);
            host.sh("rm -rf /var/lib/mgmt /etc/mgmt; : >/etc/resolv.conf; touch /run/ready /srv/shared/log
                systemctl enable --now witness; dpkg -i /srv/shared/repository/lab-kernel_1_all.deb");
            if let Some((_, first)) = hosts.first() {
                let role = if number <= 3 { "--role admin" } else { "" };
                let join = first.sh(&format!("mgmt token create {role} 2>&1 | grep 'mgmt join'"));
                host.sh(&format!("mgmt setup; {join}"));
            } else {
                let settings = format!("mesh: {{new_cluster: true, listen: '{}'}}\n", network.address(1));
                host.write("/etc/mgmt/agent.yaml", &settings);
                host.sh("mgmt setup");
                host.wait_for("mgmt members", "leads");
            }
            hosts.push((host.sh("hostname").trim().to_owned(), host));
        }
        Self { hosts, shared, _network: network }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.shared.path().join("log")).unwrap()
    }
}

fn wait_for_boot_after(host: &SystemdHost, boot: &str) {
    // While a host starts, its root is still that of this machine.
    let is_up = || host.path("/var/lib/mgmt").exists() && host.path("/run/systemd/container").exists();
    wait_until("the host has booted again", || host.read(BOOT_ID).is_some_and(|now| now != boot) && is_up());
}

#[test]
fn five_hosts_reboot_once_each_after_the_one_before_is_ready() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, REPOSITORY_NEEDS);
    let fleet = Fleet::boot(5);
    let (first_name, first) = &fleet.hosts[0];
    first.sh("systemd-run -u backup mgmt lock --ttl 120 reboot -- tail -f /dev/null");
    first.wait_for("mgmt locks", "holds");
    let mut waiting: Vec<_> =
        fleet.hosts.iter().map(|(name, host)| (name, host, host.read(BOOT_ID).unwrap())).collect();
    waiting.iter().for_each(|(_, host, _)| host.write(GRAPH_FILE, UPDATE));
    waiting.iter().for_each(|(_, host, _)| host.wait_for("mgmt status", &format!("its turn, after {first_name}.")));
    assert_eq!(fleet.log(), "");
    first.shell("systemctl stop --no-block backup");

    let mut expected = String::new();
    while !waiting.is_empty() {
        let next = || waiting.iter().position(|(name, ..)| fleet.log().contains(&format!("down {name}\n")));
        wait_until("the next host shuts down", || next().is_some());
        let number = next().unwrap();
        let (name, host, boot) = waiting.remove(number);
        wait_for_boot_after(host, &boot);
        host.wait_for("mgmt status", "keeps its turn, and waits for wait[application]");
        waiting.iter().for_each(|(_, other, _)| other.wait_for("mgmt status", &format!("its turn, after {name}.")));
        expected += &format!("down {name}\n");
        assert_eq!(fleet.log(), expected);
        host.write("/run/ready", "");
    }
    for (_, host) in &fleet.hosts {
        host.wait_for("mgmt locks", "no lock is held");
        host.wait_until_right();
        assert!(!host.path("/run/mgmt-reboot-requested").exists());
    }
    assert_eq!(fleet.log(), expected);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn a_count_of_two_lets_two_hosts_go() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, REPOSITORY_NEEDS);
    let fleet = Fleet::boot(3);
    let graph = UPDATE.replace("name: host", "name: host, sema: 'cluster/web:2'");
    let [(_, last), others @ ..] = &fleet.hosts[..] else { unreachable!() };
    for (_, host) in others {
        let boot = host.read(BOOT_ID).unwrap();
        host.write(GRAPH_FILE, &graph);
        wait_for_boot_after(host, &boot);
        host.wait_for("mgmt status", "keeps its turn");
    }
    last.write(GRAPH_FILE, &graph);
    last.wait_for("mgmt status", "mgmt locks --break web");
    assert_eq!(fleet.log().lines().count(), 2);
    let boot = last.read(BOOT_ID).unwrap();
    others[1].1.write("/run/ready", "");
    wait_for_boot_after(last, &boot);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn a_needed_master_waits_with_its_reboot_and_hands_over_before_its_service_goes() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, REPOSITORY_NEEDS);
    let fleet = Fleet::boot(3);
    let [(_, staying), (_, needed), (name, down)] = &fleet.hosts[..] else { unreachable!() };
    let boot = needed.read(BOOT_ID).unwrap();
    staying.wait_for("mgmt members", "Failure tolerance: 1 master");
    down.sh("systemctl stop mgmt");
    needed.write(GRAPH_FILE, UPDATE);
    needed.wait_for("mgmt status", &format!("waits for {name} to come back up"));
    assert_eq!(fleet.log(), "");
    down.sh("systemctl start mgmt");
    wait_for_boot_after(needed, &boot);
    needed.wait_for("mgmt members", "Failure tolerance: 1 master");

    down.sh("systemctl stop mgmt");
    assert!(needed.sh("mgmt setup --remove 2>&1").contains("1 of 3 votes"));
    needed.sh("! systemctl is-active mgmt");
    staying.wait_for("mgmt kv put k 1 && echo written", "written");
}

#[test]
fn a_host_that_stays_away_stops_the_others_until_its_turn_is_freed() {
    needs!(LIGHT, SYSTEMD_NEEDS, NETWORK_NEEDS, REPOSITORY_NEEDS);
    let fleet = Fleet::boot(2);
    let [(_, master), (name, lost)] = &fleet.hosts[..] else { unreachable!() };
    let boot = master.read(BOOT_ID).unwrap();
    lost.sh("systemctl disable mgmt");
    let list = "{path: /srv/shared/list, content: '{{ web | length }}'}";
    master.write(GRAPH_FILE, &format!("collect: [{{map: web}}]\nresources: {{file: [{list}]}}"));
    let entry = "  kv: [{name: web, mapped: true, value: 80, while_healthy: true}]\n";
    lost.write(GRAPH_FILE, &format!("resources:\n{entry}"));
    master.wait_for("cat /srv/shared/list", "1");
    lost.write(GRAPH_FILE, &format!("{UPDATE}{entry}"));
    wait_until("it shuts down", || !fleet.log().is_empty());
    assert_eq!(master.sh("cat /srv/shared/list"), "0", "it leaves the list before it goes down");
    master.write(GRAPH_FILE, UPDATE);
    // By then, the lease of a semaphore would have ended.
    master.wait_for(&format!("mgmt members | grep '{name} '"), "down");
    master.wait_for("mgmt status", &format!("after {name}. If a host stays down, run `mgmt locks --break reboot"));
    assert!(master.sh("mgmt locks").contains(&format!("{name}  reboots")));
    master.run_any(&["mgmt", "locks", "--break", "reboot"]).expect_code(75).expect_text("--force");
    assert_eq!(fleet.log(), format!("down {name}\n"));
    master.shell(&format!("mgmt locks --break reboot --holder {name} --force"));
    wait_for_boot_after(master, &boot);
    // The only master keeps its turn through its own reboot.
    master.wait_for("mgmt status", "keeps its turn");
    master.write("/run/ready", "");
    master.wait_for("mgmt locks", "no lock is held");
}

#[test]
fn a_host_without_a_mesh_reboots_only_when_it_may_and_never_in_a_loop() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    // Each boot removes the file, so it notifies again.
    let graph = |parameters: &str| {
        format!(
            "resources:
  file: [{{path: /run/setting, content: x, notify: 'reboot[host]'}}]
  wait: [{{name: work, path: /srv/done, timeout: 3600}}]
  reboot: [{{name: host, {parameters}}}]\n"
        )
    };
    let host = SystemdHost::with_service("touch /srv/done", "resources: {noop: [{name: own}]}\n");
    let boot = host.read(BOOT_ID).unwrap();
    let mgmt = |words: &[&str], parameters: &str| {
        host.write("/srv/graph.yaml", &graph(parameters));
        host.run_any(&[&["mgmt"], words, &["/srv/graph.yaml"]].concat())
    };
    mgmt(&["apply"], "meta: {window: '02:00-03:00'}").expect_text("write `window` and `sema` beside `name`");
    mgmt(&["validate"], "cooldown: 1}, {name: second").expect_text("the reboot of this host");
    mgmt(&["plan"], "").expect_text("needs a reboot: notified by a resource");
    mgmt(&["apply", "--noop"], "");
    assert!(!host.path("/run/mgmt-reboot-requested").exists());
    mgmt(&["apply"], "").expect_code(0).expect_text("2 changed");
    mgmt(&["apply", "--detailed-exitcode"], "").expect_code(0).expect_text("this host needs a reboot");

    let closed = format!("window: {} 02:00-03:00", host.sh("LC_ALL=C date -d '3 days' +%a").trim());
    host.write(GRAPH_FILE, &graph(&closed));
    host.wait_for("mgmt status", "waits for the maintenance window");
    host.wait_until_right();
    host.write(GRAPH_FILE, &graph("meta: {noop: true}"));
    host.wait_for("mgmt status | grep -c 'a reboot is needed'", "0");
    host.sh("mgmt pause /run/setting; systemctl restart mgmt");
    host.write(GRAPH_FILE, &graph("window: 00:00-24:00"));
    host.wait_for("mgmt status", "waits for all pauses to end");
    host.sh("rm /srv/done; mgmt resume /run/setting");
    host.wait_for("mgmt status", "and waits for wait[work]");
    assert_eq!(host.read(BOOT_ID).unwrap(), boot);

    host.write("/srv/done", "");
    wait_for_boot_after(&host, &boot);
    host.wait_for("mgmt status", "reboot loop detected");
    host.sh("systemctl restart mgmt");
    host.wait_for("mgmt status", "reboot loop detected");
    assert_eq!(host.sh("mgmt events --since 1h").matches("rebooting the host").count(), 1);
}

#[test]
fn only_a_good_version_reboots_and_only_after_its_trial() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = deploying_host();
    let (boot, plain) = (host.read(BOOT_ID).unwrap(), "  reboot: [{name: host}]\n");
    let notifying = format!("{plain}  file: [{{path: /srv/setting, content: x, notify: 'reboot[host]'}}]\n");
    deploy(&host, plain).expect_code(0);
    deploy(&host, &format!("{notifying}  wait: [{{name: it, path: /srv/none, timeout: 0}}]\n")).expect_code(5);
    host.wait_until_right();
    assert!(!host.path("/run/mgmt-reboot-requested").exists());
    assert_eq!(host.read(BOOT_ID).unwrap(), boot);

    // The reboot may end this command.
    deploy(&host, &notifying);
    wait_for_boot_after(&host, &boot);
    host.wait_for("journalctl -u mgmt", "the host is ready again");
    let log = host.sh("journalctl -u mgmt");
    assert!(log.find("version 3 passed verification").unwrap() < log.find("rebooting the host").unwrap(), "{log}");
}

#[test]
fn a_dead_package_source_holds_back_no_reboot_but_an_upgrade_of_mgmt_starts_none() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let dead_source = "rm -f /etc/apt/sources.list.d/*; echo 'deb file:/srv/none ./' >/etc/apt/sources.list";
    let host = SystemdHost::with_service("true", "resources: {noop: [{name: own}]}\n");
    let boot = host.read(BOOT_ID).unwrap();
    host.sh(dead_source);
    host.write(GRAPH_FILE, "resources: {pkg_lists: [{name: daily}], reboot: [{name: host}]}\n");
    host.wait_for("mgmt status", "1 failed");
    // The dead source held back such a request of mgmt 0.1.0.
    host.sh("systemctl stop mgmt; echo 1 notified >/run/mgmt-reboot-requested; systemctl start mgmt");
    host.wait_for("mgmt status", "by the upgrade of mgmt");
    host.wait_for("mgmt status", "1 failed");
    assert_eq!(host.read(BOOT_ID).unwrap(), boot);
    host.shell("mgmt resume --yes");
    wait_for_boot_after(&host, &boot);
    host.wait_for("journalctl -u mgmt", "the host is ready again");
}
