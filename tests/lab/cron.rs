//! The `cron` kind on a host with a real systemd.

use mgmt_testkit::wait::wait_until;

use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

fn graph(more: &str) -> String {
    format!("graph: g\nresources:\n  cron:\n  - {{name: tick, {more}}}\n")
}

const EVERY_SECOND: &str =
    "schedule: \"*-*-* *:*:*\", accuracy: 0.001, cmd: 'echo \"$(id -un) $HOME $(pwd) $SHELL 100%\" >>/srv/ticks'";

fn ticks(host: &SystemdHost) -> usize {
    host.read("/srv/ticks").unwrap_or_default().lines().count()
}

#[test]
fn a_cron_timer_runs_and_is_repaired_after_changes() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let agent = host.agent(&graph(EVERY_SECOND));
    wait_until("it has run twice", || ticks(&host) >= 2);
    assert_eq!(host.read("/srv/ticks").unwrap().lines().next(), Some("root /root /root /bin/sh 100%"));
    let timer = "mgmt-tick.timer";
    let is = |what: &str, answer: &str| host.shell(&format!("systemctl {what} {timer}")).trim() == answer;
    assert!(is("is-enabled", "enabled") && is("is-active", "active"), "{}", host.log());
    let link = "/etc/systemd/system/timers.target.wants/mgmt-tick.timer";
    let file = "/etc/systemd/system/mgmt-tick.timer";
    let service = "/etc/systemd/system/mgmt-tick.service";
    let (right_timer, right_service) = (host.read(file).unwrap(), host.read(service).unwrap());
    let right = || {
        let files = (host.read(file), host.read(service)) == (Some(right_timer.clone()), Some(right_service.clone()));
        files && is("is-enabled", "enabled") && is("is-active", "active")
    };
    for (what, line) in [
        ("stopped", format!("systemctl stop {timer}")),
        ("disabled", format!("systemctl disable {timer}")),
        ("its link removed", format!("rm {link}")),
        ("its file removed", format!("rm {file}")),
        ("its file changed", format!("echo OnCalendar=2020-01-01 >>{file}; systemctl daemon-reload")),
        ("the service changed", format!("sed -i s/echo/true/ {service}; systemctl daemon-reload")),
    ] {
        let changes = host.log().matches("cron[tick]: ").count();
        assert!(right(), "before it was {what}");
        host.shell(&line);
        wait_until(&format!("the timer is restored after it was {what}"), || {
            host.log().matches("cron[tick]: ").count() > changes && right()
        });
    }
    let before = ticks(&host);
    wait_until("it still runs", || ticks(&host) > before);
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
    let again = host.run(&["mgmt", "apply", "/etc/mgmt/graph.yaml"]);
    assert!(!again.contains("written"), "{again}");
    host.write("/etc/mgmt/graph.yaml", &graph("state: absent"));
    host.run(&["mgmt", "apply", "/etc/mgmt/graph.yaml"]);
    assert!(is("is-active", "inactive") && !host.path(file).exists() && !host.path(service).exists());
    assert!(!host.path(link).is_symlink());
    host.run(&["mgmt", "apply", "/etc/mgmt/graph.yaml"]);
}

#[test]
fn crontab_schedules_work_and_invalid_ones_are_rejected() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let more = "schedule: \"*/20 8,9 * * mon-fri\", cmd: 'true', persistent: true, delay: 90, user: nobody";
    host.write("/etc/mgmt/graph.yaml", &graph(more));
    host.run(&["mgmt", "apply", "/etc/mgmt/graph.yaml"]);
    let shown =
        host.run(&["systemctl", "show", "mgmt-tick.timer", "-p", "TimersCalendar,Persistent,RandomizedDelayUSec"]);
    for wanted in ["OnCalendar=Mon..Fri *-*-* 08,09:00,20,40:00", "Persistent=yes", "RandomizedDelayUSec=1min 30s"] {
        assert!(shown.contains(wanted), "{wanted}: {shown}");
    }
    assert!(host.run(&["systemctl", "show", "mgmt-tick.service", "-p", "User"]).contains("User=nobody"));
    host.write("/etc/mgmt/graph.yaml", &graph("schedule: whenever, cmd: 'true'"));
    let output = host.shell("mgmt apply /etc/mgmt/graph.yaml");
    assert!(output.contains("schedule: ") && output.contains("whenever"), "{output}");
    assert!(host.read("/etc/systemd/system/mgmt-tick.timer").unwrap().contains("08,09"), "the old timer must stay");
    host.write("/etc/mgmt/graph.yaml", &graph("schedule: daily, cmd: 'true', user: stranger"));
    let output = host.shell("mgmt apply /etc/mgmt/graph.yaml");
    assert!(output.contains("user stranger does not exist"), "{output}");
    host.write("/etc/mgmt/graph.yaml", &graph("schedule: '@reboot', cmd: 'touch /srv/booted'"));
    for _ in 0..2 {
        host.run(&["mgmt", "apply", "/etc/mgmt/graph.yaml"]);
        let state = host.shell("systemctl is-enabled mgmt-tick.timer; systemctl is-active mgmt-tick.timer");
        assert_eq!(state.split_whitespace().collect::<Vec<_>>(), ["enabled", "inactive"]);
    }
    assert!(!host.path("/srv/booted").exists(), "it runs at the next boot");
}
