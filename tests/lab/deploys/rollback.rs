//! Versions that break a service, lock the operator out, cut the host off, or keep its agent from starting.

use mgmt_testkit::process::ProgramOutput;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::one_host_site::{self, DEPLOY_NEEDS};
use crate::tools::site_hosts::{SITE_NEEDS, SiteHosts};
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const HOSTS: [&str; 3] = ["lb1", "web1", "web2"];
const RULES: &str = "flush ruleset\n";
const SITE: &str = "deploy: {site: prod, soak: 1, first: web1}
resources:
  svc:
  - {name: nginx, state: running, hosts: [role=web]}
  - {name: nftables, state: running, hosts: [role=web]}
  exec:
  - {name: count, cmd: 'echo first >>/var/tmp/runs', shell: /bin/sh}
  file:
  - {name: /etc/nginx/conf.d/site.conf, source: site.conf, notify: 'svc[nginx]', hosts: [role=web]}
  - {name: /etc/nftables.conf, source: nftables.conf, notify: 'svc[nftables]', hosts: [role=web]}
";
const SERVER: &str = "server { listen 8080; return 200 one; }\n";

/// Three services that run version 1. The operator works on `web2`, and reaches the mesh through ssh to `lb1`.
fn deployed_site() -> SiteHosts {
    let site = SiteHosts::boot("healing", &HOSTS, "nginx openssh-server");
    let (lb1, laptop, address) = (&site["lb1"], &site["web2"], site.network.address(1));
    std::thread::scope(|scope| {
        for host in HOSTS.map(|name| &site[name]) {
            scope.spawn(|| host.sh("apt-get install -qy nginx openssh-server; ssh-keygen -A; systemctl restart ssh; rm -rf /var/lib/mgmt /etc/mgmt ~root/.ssh; mkdir -p /etc/mgmt/graph.d ~root/.ssh"));
        }
    });
    lb1.write("/etc/mgmt/agent.yaml", &format!("mesh: {{new_cluster: true, listen: '{address}'}}\n"));
    site["web1"].write("/etc/mgmt/graph.d/own.yaml", "resources: {noop: [{name: own}]}\n");
    HOSTS.iter().for_each(|name| drop(site[name].sh("mgmt setup")));
    lb1.wait_for("mgmt members", "lb1");
    laptop.sh(&format!(
        "printf 'Host lb1\\nHostName {address}\\nStrictHostKeyChecking no\\nLogLevel error\\n' >~root/.ssh/config"
    ));
    let key = laptop.sh("ssh-keygen -qt ed25519 -N '' -C anna -f ~root/.ssh/id_ed25519; cat ~root/.ssh/id_ed25519.pub");
    lb1.sh(&format!("echo '{}' >~root/.ssh/authorized_keys", key.trim()));
    lb1.sh(&format!(
        "mgmt obey {}",
        laptop.sh("HOME=/srv/anna mgmt deploy keys init prod --key ~root/.ssh/id_ed25519.pub --via lb1")
    ));
    let line =
        laptop.sh("HOME=/srv/anna mgmt token create --uses 2 --label role=web --via lb1 2>&1 | grep 'mgmt join'");
    ["web1", "web2"].iter().for_each(|name| drop(site[name].sh(&line)));
    laptop.wait_for("HOME=/srv/anna mgmt deploy status --via lb1", "3 hosts (lb1, web1, web2)");
    deploy(laptop, &[]).expect_code(0);
    assert_eq!(site["web1"].sh("curl -s localhost:8080"), "one");
    assert!(site["web1"].sh("mgmt status").contains("ignored while a version is deployed: /etc/mgmt/graph.d/own.yaml"));
    site
}

/// Deploys the first version with these files in place of its own.
fn deploy(laptop: &SystemdHost, files: &[(&str, &str)]) -> ProgramOutput {
    for (name, text) in [("graph.yaml", SITE), ("site.conf", SERVER), ("nftables.conf", RULES)].iter().chain(files) {
        laptop.write(&format!("/srv/anna/site/{name}"), text);
    }
    laptop.run_any(&["env", "HOME=/srv/anna", "MGMT_VIA=lb1", "timeout", "280", "mgmt", "deploy", "/srv/anna/site"])
}

/// The version has stopped at `web1`, for this reason, and has left no trace.
#[track_caller]
fn assert_back(site: &SiteHosts, ended: ProgramOutput, reason: &str) {
    let out = ended.expect_code(5).out;
    assert!(
        out.contains("web1  rolled back to version 1")
            && out.contains(reason)
            && out.contains("1 rolled back, 2 not started")
            && !out.contains("not restored"),
        "{out}"
    );
    crate::tools::requirements::print_result(out.lines().find(|line| line.contains("web1  rolled back")).unwrap());
    let web1 = &site["web1"];
    web1.wait_until_right();
    assert_eq!(
        site["lb1"].sh(&format!("curl -s {}:8080; ssh-keyscan {0} >/dev/null 2>&1", site.network.address(2))),
        "one"
    );
    web1.wait_for("ls /etc/systemd/system/mgmt-rescue.* 2>&1", "No such file");
}

#[test]
fn a_broken_service_and_a_closed_firewall_go_back() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let site = deployed_site();
    let (web1, laptop) = (&site["web1"], &site["web2"]);
    let state = "cat /proc/sys/net/ipv4/tcp_keepalive_time /etc/hosts /etc/fstab; ls /etc/nginx/conf.d /etc/sysctl.d; findmnt /mnt; systemctl list-timers --no-legend 'mgmt-cron*' | wc -l; ls /etc/systemd/system | grep -v rescue";
    let before = web1.shell(state);
    let graph = SITE.replace("echo first", "echo second")
        + "  - {name: /etc/nginx/conf.d/added.conf, content: '# added', hosts: [role=web]}
  line:
  - {name: extra, path: /etc/hosts, line: 192.0.2.1 extra}
  sysctl:
  - {name: net.ipv4.tcp_keepalive_time, value: '77'}
  mount:
  - {name: /mnt, device: tmpfs, fstype: tmpfs}
  cron:
  - {name: report, cmd: 'true', schedule: 30 2 * * *}
";
    assert_back(&site, deploy(laptop, &[("graph.yaml", &graph), ("site.conf", "serwer {}\n")]), "svc[nginx]");
    assert_eq!(web1.shell(state), before);
    assert_eq!(HOSTS.map(|name| site[name].read("/var/tmp/runs").unwrap()), ["first\n", "first\nsecond\n", "first\n"]);
    web1.sh("systemctl restart mgmt");
    web1.wait_until_right();
    assert_eq!(web1.read("/var/tmp/runs").unwrap(), "first\nsecond\n");

    let firewall = |rule: &str| {
        format!("{RULES}table inet filter {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}\n")
    };
    assert_back(
        &site,
        deploy(laptop, &[("nftables.conf", &firewall("tcp dport 22 drop"))]),
        "port 22 is no longer reachable",
    );
    assert_back(
        &site,
        deploy(laptop, &[("nftables.conf", &firewall("iif != lo drop"))]),
        "no member answered for 60 s",
    );

    // The new program passes for mgmt, and ends when it is started as the agent.
    let program = "#!/bin/sh\ncase \"$*\" in --version) echo mgmt 9.9.9;; *--help) ;; *) exit 1;; esac\n";
    let graph = format!("{SITE}  - {{name: /usr/local/bin/mgmt, source: mgmt, mode: '0755', hosts: [role=web]}}\n");
    assert_back(&site, deploy(laptop, &[("graph.yaml", &graph), ("mgmt", program)]), "the agent did not start");
    deploy(laptop, &[("site.conf", &SERVER.replace("one", "two"))]).expect_code(0);
    assert_eq!(web1.sh("curl -s localhost:8080"), "two");
}

/// Appends numbered lines to the files that exist, as a daemon does, and logs each line that it has written.
const WRITER: &str = "n=0
while :; do
  for file in /srv/orders.db /srv/spool/queue /srv/app.conf; do
    n=$((n + 1))
    echo line $n | dd of=$file conv=nocreat,notrunc oflag=append status=none 2>/dev/null && echo line $n >>/var/tmp/written
  done
  test -d /srv/spool && touch /srv/spool/queue
  sleep 0.1
done
";

#[test]
fn failing_trials_lose_no_byte_of_a_program_that_writes() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let site = deployed_site();
    let (web1, laptop) = (&site["web1"], &site["web2"]);
    web1.write("/var/tmp/writer", WRITER);
    web1.write("/srv/app.service", "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n");
    web1.sh(
        "echo old >/srv/app.conf; systemctl enable --now /srv/app.service; systemd-run -u writer sh /var/tmp/writer",
    );
    let graph = SITE.replace("  svc:\n", "  svc:\n  - {name: app, state: stopped, startup: disabled, hosts: [web1]}\n")
        + "  - {name: /srv/orders.db, state: exists, mode: '0600'}
  - {name: /srv/spool/, state: exists}
  - {name: /srv/app.conf, mode: '0600'}
";
    for crashes in [false, true] {
        let ended = std::thread::scope(|scope| {
            let deploying = scope.spawn(|| deploy(laptop, &[("graph.yaml", &graph), ("site.conf", "serwer {}\n")]));
            if crashes {
                web1.wait_for("cat /srv/orders.db", "line");
                web1.sh("systemctl kill -s KILL --kill-whom=main mgmt");
            }
            deploying.join().unwrap().expect_code(5).out
        });
        assert!(ended.contains("saved for `mgmt undo`") && ended.contains("/srv/orders.db"), "{ended}");
        let state = "test -e /srv/orders.db || echo $(systemctl is-active app; systemctl is-enabled app; stat -c %a /srv/app.conf)";
        web1.wait_for(state, "active enabled 644");
        web1.wait_until_right();
    }
    web1.sh("systemctl stop writer");
    let listed: serde_json::Value = serde_json::from_str(&web1.sh("mgmt undo --list --json /srv/orders.db")).unwrap();
    let copies = listed["versions"].as_array().unwrap().iter().map(|version| version["copy"].as_str().unwrap());
    let found = web1.sh(&format!("cat /srv/app.conf /srv/spool/queue {}", copies.collect::<Vec<_>>().join(" ")));
    let (found, written) = (found.lines().collect::<std::collections::BTreeSet<_>>(), web1.sh("cat /var/tmp/written"));
    assert!(written.lines().count() > 30, "{written}");
    assert_eq!(written.lines().find(|line| !found.contains(line)), None);
}

#[test]
fn a_rollback_refreshes_only_the_units_that_the_deploy_refreshed() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = one_host_site::deploying_host();
    let unit = "[Service]\nExecStart=/bin/sleep infinity\n";
    host.write("/etc/systemd/system/checked.service", unit);
    host.write(
        "/etc/systemd/system/reloaded.service",
        &format!("{unit}ExecReload=/bin/sh -c 'cat /srv/app.conf >>/srv/loaded'\n"),
    );
    let graph = "  file: [{path: /srv/app.conf, content: one, notify: ['svc[checked]', 'svc[reloaded]']}]
  svc:
  - {name: checked, state: running, check: test ! -e /srv/garbage}
  - {name: reloaded, state: running}
";
    one_host_site::deploy(&host, graph).expect_code(0);
    let run = || host.sh("systemctl show -p ActiveState -p InvocationID checked");
    let before = run();
    host.sh("touch /srv/garbage; : >/srv/loaded");
    one_host_site::deploy(&host, &graph.replace("one", "two")).shows(5, &["the check failed", "rolled back"]);
    assert_eq!((run(), &*host.sh("cat /srv/loaded")), (before, "twoone"));
}

/// A host with the unit `app`, which runs a script and which systemd restarts.
fn host_with_restarted_app() -> SystemdHost {
    let host = one_host_site::deploying_host();
    host.write("/etc/systemd/system/app.service", "[Service]\nExecStart=/bin/sh /srv/app.sh\nRestart=always\n");
    host
}

fn deploy_app(host: &SystemdHost, script: &str, soak: &str) -> ProgramOutput {
    let file = format!("{{path: /srv/app.sh, content: '{script}', notify: ['svc[app]']}}");
    let resources = format!("resources:\n  file: [{file}]\n  svc: [{{name: app, state: running}}]\n");
    host.write("/srv/site/graph.yaml", &format!("{}{resources}", one_host_site::DEPLOY_POLICY));
    host.deploy_site(&format!("--soak {soak}"))
}

#[test]
fn crashes_that_systemd_hides_restart_the_soak_and_the_third_rolls_back() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = host_with_restarted_app();
    let deploy = |script| deploy_app(&host, script, "7s");
    deploy("mkdir /srv/crashed || exec sleep infinity; sleep 2; exit 1").expect_code(0);
    assert_eq!(host.sh("systemctl show --value -p NRestarts app"), "1\n");
    deploy("exec sleep infinity").expect_code(0);
    // Only one crash falls within the first soak.
    deploy("sleep 4; exit 1").shows(5, &["rolled back to version 2", "svc[app]"]);
    // The first soak would end while the service is down.
    host.write("/etc/systemd/system/app.service.d/slow.conf", "[Service]\nRestartSec=10\n");
    deploy("sleep 1; exit 1").shows(5, &["rolled back to version 2", "svc[app]"]);
}

#[test]
fn a_service_that_exits_cleanly_right_after_its_restart_is_rolled_back() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = host_with_restarted_app();
    deploy_app(&host, "exec sleep infinity", "1s").expect_code(0);
    // With these delays, the unit does not reach systemd's start limit.
    for delay in ["3s", "1h"] {
        host.write("/etc/systemd/system/app.service.d/slow.conf", &format!("[Service]\nRestartSec={delay}\n"));
        host.sh("systemctl daemon-reload");
        deploy_app(&host, &format!("echo {delay}"), "2s")
            .shows(5, &["rolled back to version 1", "svc[app]", "needs Type=forking"]);
        host.wait_for("systemctl show -P SubState app", "running");
    }
}

#[test]
fn a_deploy_does_not_wait_out_a_long_restart_delay() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = host_with_restarted_app();
    let drop_in = "/etc/systemd/system/app.service.d/slow.conf";
    host.write(drop_in, "[Service]\nRestartSec=1h\n");
    host.write("/srv/app.sh", "true");
    one_host_site::deploy(&host, "  svc: [{name: app, state: running}]\n")
        .shows(5, &["svc[app]: app.service", "exited", "worker: true"]);
    deploy_app(&host, "exec sleep infinity", "1s").expect_code(0);
    let crash = ["app.service has crashed, and systemd waits 3600 s", "rolled back to version 2"];
    deploy_app(&host, "sleep 3; exit 1", "10s").shows(5, &crash);

    // The same for a service that is only notified.
    host.sh("sed -i 's/, state: running//; s/exit 1/exit 2/' /srv/site/graph.yaml");
    host.deploy_site("--soak 10s").shows(5, &crash);

    // If a reload caused the crash, the rollback cannot reload the service.
    host.write(drop_in, "[Service]\nRestartSec=1h\nExecReload=kill -HUP $MAINPID\n");
    host.sh("systemctl daemon-reload");
    deploy_app(&host, "trap \". /srv/app.sh\" HUP; while :; do sleep 0.2; done", "1s").expect_code(0);
    deploy_app(&host, "sleep 3; exit 1", "10s").shows(5, &["would be reloaded", "rolled back to version 5"]);
    assert_eq!(host.sh("systemctl show -P SubState app"), "running\n");
}

#[test]
fn a_fix_for_a_crashing_service_passes_only_if_it_works() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = host_with_restarted_app();
    deploy_app(&host, "test -e /srv/broken || exec sleep infinity; sleep 3; exit 1", "1s").expect_code(0);
    let wait_for_loop = || host.wait_for("mgmt status", "keeps failing");
    host.sh("touch /srv/broken; systemctl restart app");
    wait_for_loop();
    let failed = deploy_app(&host, "sleep 3; exit 2", "7s").shows(5, &["rolled back to version 1", "svc[app]"]);
    assert!(!failed.out.contains("not caused by this version"), "{failed:?}");
    wait_for_loop();
    deploy_app(&host, "test -e /srv/broken-too || exec sleep infinity; exit 1", "7s").expect_code(0);

    // The soak must not run out while the service waits for systemd to restart it.
    host.write("/etc/systemd/system/app.service.d/slow.conf", "[Service]\nRestartSec=12\n");
    host.sh("touch /srv/broken-too; systemctl daemon-reload; systemctl restart app");
    host.wait_for("mgmt status", "systemd to restart it");
    deploy_app(&host, "sleep 2; exit 2", "6s").shows(5, &["rolled back to version 3", "svc[app]"]);
}

#[test]
fn a_deploy_reports_a_crashed_service_that_it_leaves_alone() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = host_with_restarted_app();
    host.write("/etc/systemd/system/app.service.d/slow.conf", "[Service]\nRestartSec=1h\n");
    let healthy = deploy_app(&host, "exec sleep infinity", "1s").expect_code(0);
    assert!(!healthy.out.contains("not verified"), "{healthy:?}");
    host.sh("systemctl kill -s KILL app; echo '  noop: [{name: new}]' >>/srv/site/graph.yaml");
    host.wait_for("mgmt status", "app.service has crashed");
    host.deploy_site("").shows(0, &["(already failing before the deploy): svc[app]"]);
    let fixed = deploy_app(&host, "exec sleep 1d", "1s").expect_code(0);
    assert!(!fixed.out.contains("not verified"), "{fixed:?}");
    assert_eq!(host.sh("systemctl show -P SubState app"), "running\n");
}
