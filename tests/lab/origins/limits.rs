//! Hosts on which origins are not available, and what observing costs other programs.

use mgmt_testkit::wait::wait_until;

use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const GRAPH: &str = "resources: {file: [{path: /srv/w/a, content: right}, {path: /srv/w/, state: exists}]}";
const DROP_IN: &str = "/etc/systemd/system/mgmt.service.d/limit.conf";
const LIMITATION: &str = "mgmt cannot tell who changes a resource: ";

/// Returns the event of the repair.
fn damage(host: &SystemdHost) -> String {
    host.wait_until_right();
    let drifts = || host.shell("mgmt events | grep drift");
    let before = drifts().lines().count();
    host.sh("echo x >/srv/w/a; sleep 0.2; :");
    wait_until("the file is repaired", || drifts().lines().count() > before);
    drifts().lines().last().unwrap().to_owned()
}

#[test]
fn without_fanotify_repairs_work_and_only_doctor_and_who_mention_it() {
    needs!(LIGHT, SYSTEMD_NEEDS, &[Requirement::Strace]);
    let host = SystemdHost::with_service("", GRAPH);
    let old_kernel = "NotifyAccess=all\nExecStart=\nExecStart=strace -D -f -qq -o /dev/null -e trace=fanotify_init \
                      -e inject=fanotify_init:error=EINVAL /usr/local/bin/mgmt agent";
    for (directives, reason) in [
        ("CapabilityBoundingSet=~CAP_SYS_ADMIN", "needs root with CAP_SYS_ADMIN"),
        ("SystemCallFilter=@system-service", "system call filter"),
        (old_kernel, "needs Linux 5.9"),
    ] {
        host.write(DROP_IN, &format!("[Service]\n{directives}\n"));
        host.sh("systemctl daemon-reload; systemctl restart mgmt");
        assert!(!damage(&host).contains(" by "), "{directives}");
        for view in ["mgmt doctor", "mgmt who /srv/w/a"] {
            let output = host.shell(view);
            assert!(output.contains(LIMITATION) && output.contains(reason), "{view}: {output}");
        }
        let others = host.sh("mgmt status --check; mgmt status; journalctl -u mgmt");
        assert!(!others.contains(LIMITATION) && !others.contains("fanotify"), "{others}");
    }
}

#[test]
fn the_setting_takes_effect_without_a_restart_and_no_writer_waits_for_the_agent() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::with_service("", GRAPH);
    let agent = host.sh("systemctl show -PMainPID mgmt");
    let agent = agent.trim();
    let is_named = || damage(&host).contains(") by sh");
    wait_until("a change is attributed", is_named);
    assert!(!host.shell("mgmt doctor; mgmt who /srv/w/a").contains("cannot tell"));

    host.write("/etc/mgmt/agent.yaml", "origins: off\n");
    host.wait_for("mgmt who /srv/w/a", "the setting `origins` is off");
    host.wait_for(&format!("grep -lx origins /proc/{agent}/task/*/comm | wc -l"), "0");
    assert!(!is_named());
    host.sh("rm /etc/mgmt/agent.yaml");
    wait_until("a change is attributed again", is_named);

    // More events than the kernel queues. The agent loses some, so it must not name the one writer that it has seen.
    let flood = "python3 -c \"import os; [(open(f'/srv/w/{n}', 'w').close(), os.remove(f'/srv/w/{n}')) for n in range(17000)]\"";
    let before = host.shell("mgmt events | grep -c drift");
    host.suspend_agent();
    host.sh(&format!(": >>/srv/w/a; {flood}; cp /etc/issue /srv/w/a"));
    host.continue_agent();
    host.wait_for("cat /srv/w/a", "right");
    wait_until("the repair is reported", || host.shell("mgmt events | grep -c drift") != before);
    let event = host.sh("mgmt events | grep drift | tail -1");
    assert!(!event.contains(" by "), "{event}");
    wait_until("a change is attributed after the overflow", is_named);
    assert_eq!(host.sh("systemctl show -PMainPID mgmt").trim(), agent);
}
