//! The `svc` kind on a host with a real systemd.

use std::time::{Duration, Instant};

use mgmt_testkit::wait::{self, WAIT_MAX};

use crate::tools::comparison::compare_with_last_release;
use crate::tools::requirements;
use crate::tools::slots::{ALONE, LIGHT};
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

#[test]
fn a_booted_host_runs_the_program() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let facts = host.run(&["mgmt", "facts", "--json"]);
    assert!(facts.contains("systemd"), "{facts}");
    assert_eq!(host.shell("cat /proc/1/comm"), "systemd\n");
    let agent = host.agent("graph: g\nresources:\n  file:\n  - {name: a, path: /srv/a, content: x, state: exists}\n");
    wait::wait_until("the file exists", || host.read("/srv/a").as_deref() == Some("x"));
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

/// A service that runs until it is stopped.
pub(crate) const IDLE_UNIT: &str = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n";
/// A service that never reports that it has started.
pub(crate) const HANGING_UNIT: &str =
    "[Service]\nType=notify\nExecStart=/bin/sleep infinity\nTimeoutStartSec=infinity\n";

/// A service of a test host, checked with systemctl.
struct LabService<'h>(&'h SystemdHost, &'static str);

impl LabService<'_> {
    fn state(&self) -> (String, String) {
        let one = |verb| self.0.run_any(&["systemctl", verb, self.1]).out.trim().to_owned();
        (one("is-active"), one("is-enabled"))
    }

    #[track_caller]
    fn wait_for_state(&self, active: &str, enabled: &str, after: &str) {
        wait::wait_until(&format!("{} is {active} and {enabled} after {after}", self.1), || {
            let (is_active, is_enabled) = self.state();
            is_active == active && (enabled.is_empty() || is_enabled == enabled)
        });
    }

    /// A property, as `systemctl show` prints it.
    fn property(&self, property: &str) -> String {
        self.0.run(&["systemctl", "show", "-P", property, self.1]).trim().to_owned()
    }
}

fn wait_for_log(host: &SystemdHost, text: &str) {
    wait::wait_until(&format!("the agent logs: {text}"), || host.log().contains(text));
}

/// How many times the agent has logged this text.
fn log_count(host: &SystemdHost, text: &str) -> usize {
    host.log().matches(text).count()
}

const SERVICES_GRAPH: &str = "graph: g
resources:
  file:
  - name: /etc/systemd/system/kept.service
    content: |
      [Service]
      ExecStart=/bin/sleep infinity
      [Install]
      WantedBy=multi-user.target
    state: exists
  svc:
  - {name: kept, state: running, startup: enabled}
  - {name: sleeps, state: running, startup: enabled}
  - {name: quiet, state: stopped, startup: disabled}
  - {name: nothing, state: stopped, startup: disabled}
";

#[test]
fn changes_of_services_are_repaired() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    for name in ["sleeps", "quiet"] {
        host.write(&format!("/etc/systemd/system/{name}.service"), IDLE_UNIT);
    }
    host.write("/etc/mgmt/both.yaml", SERVICES_GRAPH);
    let plan = host.run(&["mgmt", "plan", "/etc/mgmt/both.yaml"]);
    assert!(
        plan.contains("svc[sleeps]: would change: is disabled, wanted enabled; is stopped, wanted running"),
        "{plan}"
    );
    assert!(plan.contains("svc[kept]: would be started with the unit from file[/etc/systemd/system/kept."), "{plan}");
    assert_eq!(LabService(&host, "sleeps").state(), ("inactive".into(), "disabled".into()), "a plan changes nothing");

    let agent = host.agent(SERVICES_GRAPH);
    let (kept, sleeps, quiet) = (LabService(&host, "kept"), LabService(&host, "sleeps"), LabService(&host, "quiet"));
    for service in [&kept, &sleeps] {
        service.wait_for_state("active", "enabled", "the start");
    }
    let link = "/etc/systemd/system/multi-user.target.wants";
    for line in [
        "systemctl stop sleeps kept",
        "systemctl disable sleeps kept",
        "systemctl disable --now sleeps kept",
        "kill -9 $(systemctl show -P MainPID sleeps)",
        &format!("rm {link}/sleeps.service {link}/kept.service"),
        "systemctl daemon-reload",
        "systemctl restart kept",
        "rm /etc/systemd/system/kept.service",
        "systemctl stop kept; rm /etc/systemd/system/kept.service; systemctl daemon-reload",
        "echo '# more' >>/etc/systemd/system/kept.service",
        "systemctl mask --runtime quiet; systemctl unmask --runtime quiet",
    ] {
        host.shell(line);
        kept.wait_for_state("active", "enabled", line);
        sleeps.wait_for_state("active", "enabled", line);
    }
    for line in [
        "systemctl start quiet",
        "systemctl enable quiet",
        "systemctl enable --now quiet",
        &format!("ln -s ../quiet.service {link}/"),
    ] {
        host.shell(line);
        quiet.wait_for_state("inactive", "disabled", line);
    }
    // After an edit of the unit file, systemd reloads it, and the service keeps running.
    let run = sleeps.property("InvocationID");
    host.shell("echo 'TimeoutStopSec=77' >>/etc/systemd/system/sleeps.service; sed -i 's/.Install.*//' /etc/systemd/system/sleeps.service");
    host.write("/etc/systemd/system/sleeps.service.d/x.conf", "[Service]\nTimeoutStopSec=78\n");
    wait::wait_until("systemd has read it", || sleeps.property("TimeoutStopUSec") == "1min 18s");
    assert_eq!(sleeps.property("InvocationID"), run);
    // A masked unit cannot be repaired. This is reported, and repaired once it is unmasked.
    host.shell("systemctl mask sleeps 2>&1; rm -f /etc/systemd/system/sleeps.service; ln -s /dev/null /etc/systemd/system/sleeps.service; systemctl daemon-reload; systemctl stop sleeps");
    wait_for_log(&host, "sleeps.service is masked, so mgmt cannot");
    host.shell("rm /etc/systemd/system/sleeps.service");
    host.write("/etc/systemd/system/sleeps.service", IDLE_UNIT);
    sleeps.wait_for_state("active", "enabled", "unmasking");
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
    let again = host.run(&["mgmt", "apply", "--tmp-prefix", "/etc/mgmt/both.yaml"]);
    assert!(!again.contains("changed"), "a second run changes nothing: {again}");
}

const NOTIFIED: &str = "graph: g
resources:
  file:
  - {name: /etc/reads.conf, content: one, state: exists, notify: ['svc[reads]', 'svc[plain]', 'svc[off]']}
  - name: /etc/systemd/system/reads.service.d/x.conf
    content: \"[Service]\\nNice=1\\n\"
    state: exists
    notify: ['svc[reads]']
  svc:
  - {name: reads, state: running}
  - {name: plain, state: running}
  - {name: off, state: stopped}
";

#[test]
fn a_refresh_reloads_or_restarts_running_services() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let reads = "[Service]\nExecStart=/bin/sleep infinity\nExecReload=/bin/sh -c 'echo reloaded >>/run/reloads'\n";
    host.write("/etc/systemd/system/reads.service", reads);
    host.write("/etc/systemd/system/plain.service", IDLE_UNIT);
    host.write("/etc/systemd/system/off.service", IDLE_UNIT);
    host.shell("mkdir -p /etc/systemd/system/reads.service.d");
    let agent = host.agent(NOTIFIED);
    let (reads, plain, off) = (LabService(&host, "reads"), LabService(&host, "plain"), LabService(&host, "off"));
    reads.wait_for_state("active", "", "the start");
    plain.wait_for_state("active", "", "the start");
    wait_for_log(&host, "converged");
    assert_eq!(host.read("/run/reloads"), None, "a service that has just started needs no reload");
    let (run, other) = (reads.property("InvocationID"), plain.property("InvocationID"));
    host.write("/etc/mgmt/graph.yaml", &NOTIFIED.replace("content: one", "content: two"));
    wait::wait_until("it was reloaded", || host.read("/run/reloads").as_deref() == Some("reloaded\n"));
    wait::wait_until("the other was restarted", || {
        ![other.as_str(), ""].contains(&plain.property("InvocationID").as_str())
    });
    assert_eq!(reads.property("InvocationID"), run);
    assert_eq!(off.state().0, "inactive");
    // The unit file itself has changed, so a reload is not enough.
    host.write("/etc/mgmt/graph.yaml", &NOTIFIED.replace("content: one", "content: two").replace("Nice=1", "Nice=2"));
    wait::wait_until("it was restarted", || ![run.as_str(), ""].contains(&reads.property("InvocationID").as_str()));
    reads.wait_for_state("active", "", "its restart");
    assert_eq!(host.read("/run/reloads").as_deref(), Some("reloaded\n"));
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

const TROUBLED: &str = "graph: g
resources:
  svc:
  - {name: oldie, state: running, startup: enabled}
  - {name: fails, state: running, startup: enabled}
  - {name: dies, state: running, startup: enabled}
  - {name: unmet, state: running}
  - {name: heard, state: stopped}
  - {name: waits, state: running, refresh: restart}
";

#[test]
fn apply_names_what_is_wrong_with_services() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let install = "[Install]\nWantedBy=multi-user.target\n";
    let script = "#!/bin/sh\n### BEGIN INIT INFO\n# Provides: oldie\n# Required-Start:\n# Required-Stop:\n\
                  # Default-Start: 2 3 4 5\n# Default-Stop: 0 1 6\n### END INIT INFO\nexit 0\n";
    host.write("/etc/init.d/oldie", script);
    let unit = |name: &str, text: &str| host.write(&format!("/etc/systemd/system/{name}"), text);
    let fails = "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo try >>/run/tries; exit 3'\n";
    unit("fails.service", &format!("{fails}{install}"));
    unit(
        "dies.service",
        &format!("[Service]\nExecStart=/bin/sh -c 'echo >>/run/deaths; sleep 0.3; exit 4'\n{install}"),
    );
    unit("unmet.service", &format!("[Unit]\nConditionPathExists=/no/such\n{IDLE_UNIT}"));
    unit("heard.service", IDLE_UNIT);
    unit("heard.socket", "[Socket]\nListenStream=/run/heard\n");
    unit(
        "waits.service",
        "[Service]\nExecStart=/bin/sleep infinity\nExecReload=/bin/true\nRestart=always\nRestartSec=1h\n",
    );
    host.shell("chmod 755 /etc/init.d/oldie; systemctl daemon-reload; systemctl start heard.socket heard.service");
    host.write("/etc/mgmt/troubled.yaml", TROUBLED);
    let ended = host.run_any(&["mgmt", "apply", "--tmp-prefix", "/etc/mgmt/troubled.yaml"]).expect_code(1);
    for words in [
        "svc[oldie]: is disabled, wanted enabled",
        "dies.service crashed after 0.",
        "systemd did not start unmet.service: ConditionPathExists=/no/such is not met",
        "stopped, but heard.socket will start it again: stop that, too",
    ] {
        assert!(ended.out.contains(words), "{words}: {ended:?}");
    }
    assert_eq!(LabService(&host, "oldie").state().1, "enabled");
    assert_eq!(host.read("/run/tries").as_deref(), Some("try\n"), "a start that fails is tried once");
    assert_eq!(host.read("/run/deaths").as_deref(), Some("\n"));

    // A refresh during the pause before an automatic restart.
    host.shell("kill -9 $(systemctl show -P MainPID waits)");
    let waits = LabService(&host, "waits");
    wait::wait_until("it waits for its restart", || waits.property("SubState").starts_with("auto-restart"));
    let graph = "graph: g\nresources:\n  file:\n  - {name: /etc/waits, content: x, state: exists, notify: ['svc[waits]']}\n  \
                 svc:\n  - {name: waits}\n";
    host.write("/etc/mgmt/refresh.yaml", &graph.replace("{name: waits}", "{name: waits, startup: disabled}"));
    host.run(&["mgmt", "apply", "--tmp-prefix", "/etc/mgmt/refresh.yaml"]);
    assert_eq!(waits.state().0, "active");
}

#[test]
fn a_service_that_systemd_keeps_restarting_fails_until_a_refresh_mends_it() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let unit = "[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestart=always\nRestartSec=1\n\
                ExecStart=/bin/sh -c 'sleep 1.5; test -e /etc/mended && exec sleep infinity'\n";
    host.write("/etc/systemd/system/loops.service", unit);
    let graph = "resources:\n  svc:\n  - {name: loops, state: running}\n";
    let agent = host.agent(graph);
    wait_for_log(&host, "loops.service keeps failing");
    let ended = host.run_any(&["mgmt", "apply", "--tmp-prefix", "/etc/mgmt/graph.yaml"]).expect_code(1);
    assert!(ended.out.contains("loops.service keeps failing"), "{ended:?}");
    let remedy = "  file:\n  - {name: /etc/mended, content: x, notify: ['svc[loops]']}\n";
    host.write("/etc/mgmt/graph.yaml", &format!("{graph}{remedy}"));
    wait::wait_until("all is right", || host.shell("mgmt status --json").contains("\"in_desired_state\": true"));
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

/// systemd does not notice links that change without it.
#[test]
fn a_new_alias_of_a_running_service_stands_for_it() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/systemd/system/behind.service", IDLE_UNIT);
    host.write("/srv/graph.yaml", "resources: {svc: [{name: alias, state: stopped, startup: disabled}]}");
    host.sh("systemctl start behind; test $(systemctl show -P UnitFileState behind) = disabled
        cd /etc/systemd/system; mkdir -p multi-user.target.wants
        ln -s behind.service alias.service; ln -s $PWD/behind.service multi-user.target.wants");
    host.sh("mgmt run --converged-timeout=0 /srv/graph.yaml");
    assert_eq!(LabService(&host, "behind").state(), ("inactive".to_owned(), "disabled".to_owned()));
}

/// Whether systemd loses the process depends on the order of a hash table. With this many aliases, it nearly always does.
#[test]
fn enabling_a_running_service_with_aliases_leaves_one_process() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let aliases = Vec::from_iter((0..50).map(|number| format!("alias{number}.service"))).join(" ");
    host.write("/etc/systemd/system/behind.service", &format!("{IDLE_UNIT}Alias={aliases}\n"));
    host.write("/etc/systemd/system/later.service", &format!("[Unit]\nAfter={aliases}\n{IDLE_UNIT}"));
    host.write("/srv/graph.yaml", "resources: {svc: [{name: behind, state: running, startup: enabled}]}");
    host.sh("systemctl start behind later; mgmt apply /srv/graph.yaml");
    assert_eq!(LabService(&host, "behind").state(), ("active".to_owned(), "enabled".to_owned()));
    assert_eq!(host.sh("pgrep -x sleep | wc -l"), "2\n");
    assert_eq!(host.sh("systemctl stop behind later; pgrep -x sleep | wc -l"), "0\n");
}

#[test]
fn a_service_that_cannot_start_is_reported_and_not_retried_forever() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    // On a busy machine, journald needs a moment to store the line.
    let fails = "[Service]\nType=notify\nExecStart=/bin/sh -c 'echo configuration is bad: line 7; sleep 2; exit 3'\n";
    host.write("/etc/systemd/system/fails.service", fails);
    host.write("/etc/systemd/system/crashes.service", "[Service]\nExecStart=/bin/sh -c 'sleep 0.05; exit 4'\n");
    host.write("/etc/systemd/system/once.service", "[Service]\nType=oneshot\nExecStart=/bin/true\n");
    host.write("/etc/systemd/system/static.service", "[Service]\nExecStart=/bin/sleep infinity\n");
    host.write("/etc/systemd/system/behind.service", &format!("{IDLE_UNIT}Alias=alias.service\n"));
    host.shell("systemctl enable behind");
    let graph = "graph: g
resources:
  svc:
  - {name: fails, state: running}
  - {name: crashes, state: running}
  - {name: once, state: running}
  - {name: missing, state: running}
  - {name: static, state: running, startup: enabled}
  - {name: alias, state: running, startup: enabled}
";
    let agent = host.agent(graph);
    LabService(&host, "static").wait_for_state("active", "static", "the start");
    LabService(&host, "behind").wait_for_state("active", "enabled", "the start");
    for words in [
        "systemd could not start it, Result=exit-code; journal: ",
        "configuration is bad: line 7",
        "there is no unit missing.service on this host",
        "once.service started and exited immediately",
        "crashes.service crashed after 0.",
        "static.service is static",
    ] {
        wait_for_log(&host, words);
    }
    let lines = || host.log().lines().count();
    let steady = wait::wait_until_steady(Duration::from_secs(3), WAIT_MAX, "the retries end", lines);
    crate::tools::requirements::print_result(&format!(
        "four services that cannot run: {steady} lines of log, then nothing"
    ));
    assert!(log_count(&host, "systemd could not start it, Result=exit-code") <= 3, "{}", host.log());
    assert_eq!(log_count(&host, "static.service is static"), 1);
    // They are started once the cause is removed.
    host.write("/etc/systemd/system/missing.service", IDLE_UNIT);
    LabService(&host, "missing").wait_for_state("active", "", "its file");
    host.write("/etc/systemd/system/fails.service", IDLE_UNIT);
    LabService(&host, "fails").wait_for_state("active", "", "its repair");
    agent.stop();
}

#[test]
fn a_start_or_stop_that_hangs_is_cancelled() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/systemd/system/hangs.service", HANGING_UNIT);
    let stubborn =
        "[Service]\nExecStart=/bin/sh -c 'trap \"\" TERM; while :; do sleep 1; done'\nTimeoutStopSec=infinity\n";
    host.write("/etc/systemd/system/stubborn.service", stubborn);
    host.shell("systemctl start stubborn");
    let graph = "graph: g
resources:
  svc:
  - {name: hangs, state: running, meta: {timeout: 300}}
  - {name: stubborn, state: stopped, meta: {timeout: 300}}
";
    let agent = host.agent(graph);
    for words in [
        "cancelled the start of hangs.service",
        "cancelled the stop of stubborn.service",
        "took longer than meta.timeout, 300 ms",
    ] {
        wait_for_log(&host, words);
    }
    wait::wait_until("no job is left", || !host.shell("systemctl list-jobs --no-legend").contains(".service"));
    assert_eq!(agent.stop(), Some(1), "{}", host.log());

    // The first signal waits for the running resource, the second one cancels it.
    host.shell("systemctl kill -s KILL hangs stubborn; systemctl reset-failed");
    let agent = host.agent("graph: g\nresources:\n  svc:\n  - {name: hangs, state: running}\n");
    wait::wait_until("it hangs", || LabService(&host, "hangs").state().0 == "activating");
    let before = log_count(&host, "svc: cancelled the start of");
    agent.signal("INT");
    agent.signal("INT");
    wait::wait_until("the cancel is logged", || log_count(&host, "svc: cancelled the start of") > before);
    drop(agent);
}

#[test]
fn a_lost_connection_to_systemd_is_restored() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/systemd/system/sleeps.service", IDLE_UNIT);
    let agent = host.agent("graph: g\nresources:\n  svc:\n  - {name: sleeps, state: running, startup: enabled}\n");
    let sleeps = LabService(&host, "sleeps");
    sleeps.wait_for_state("active", "enabled", "the start");
    for lost in [
        "systemctl restart dbus",
        "pkill -9 -x dbus-daemon",
        "systemctl daemon-reexec",
        // The bus is down during the change, so nothing can report it.
        "systemctl stop dbus.socket dbus.service 2>/dev/null; systemctl stop sleeps; systemctl start dbus.socket dbus.service",
    ] {
        let before = log_count(&host, "connected to systemd again");
        host.shell(lost);
        wait::wait_until(&format!("it reconnects after {lost}"), || {
            log_count(&host, "connected to systemd again") > before
        });
        sleeps.wait_for_state("active", "enabled", lost);
        host.shell("systemctl stop sleeps");
        sleeps.wait_for_state("active", "enabled", &format!("a stop after {lost}"));
    }
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

#[test]
fn a_long_outage_of_the_bus_is_a_warning() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let unit = format!("printf '%s' '{IDLE_UNIT}' >/etc/systemd/system/sleeps.service");
    let host = SystemdHost::with_service(&unit, "resources: {svc: [{name: sleeps, state: running}]}");
    let wait_for_check = |text| host.wait_for("mgmt status --check || true", text);
    wait_for_check("MGMT OK: 1 of 1");
    host.sh("systemctl stop dbus.socket dbus.service 2>/dev/null; systemctl stop sleeps");
    wait_for_check("MGMT WARNING");
    assert!(host.sh("mgmt status || true").contains("waits for systemd to reconnect to D-Bus"));
    host.sh("systemctl start dbus.socket dbus.service");
    wait_for_check("MGMT OK");
    assert_eq!(host.sh("systemctl is-active sleeps").trim(), "active");
}

#[test]
fn a_service_that_has_just_been_started_is_no_warning() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let unit = format!("printf '%s' '{IDLE_UNIT}' >/etc/systemd/system/sleeps.service");
    let host = SystemdHost::with_service(&unit, "resources: {svc: [{name: sleeps, state: running}]}");
    host.wait_for("mgmt status --check || true", "MGMT OK: 1 of 1");
    let checks =
        host.sh("systemctl stop sleeps; for round in $(seq 20); do mgmt status --check; sleep 0.1; done; true");
    assert_eq!(checks.matches("MGMT OK").count(), 20, "{checks}");
}

#[test]
fn a_contested_service_is_reported_once() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write("/etc/systemd/system/sleeps.service", IDLE_UNIT);
    let agent = host.agent("graph: g\nresources:\n  svc:\n  - {name: sleeps, state: running}\n");
    LabService(&host, "sleeps").wait_for_state("active", "", "the start");
    // The agent waits longer after each repair of a fight, so a long fight would keep the service down for long.
    let stop = || host.shell("systemctl stop sleeps");
    wait::wait_until("the fight is reported", || {
        stop();
        log_count(&host, "contested") > 0
    });
    let start = Instant::now();
    let repairs = log_count(&host, "started (drift");
    wait::wait_until("it is started three more times", || {
        stop();
        log_count(&host, "started (drift") >= repairs + 3
    });
    let took = start.elapsed();
    requirements::print_result(&format!("a fight: {repairs} starts until it is reported, three more in {took:.1?}"));
    assert_eq!(log_count(&host, "contested"), 1, "{}", host.log());
    assert!(repairs >= 10 && took >= Duration::from_secs(2), "three more after {took:?}: {}", host.log());
    LabService(&host, "sleeps").wait_for_state("active", "", "the fight");
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

#[test]
fn signals_arrive_without_other_subscribers() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.shell("systemctl mask --now systemd-logind.service dbus-org.freedesktop.login1.service 2>&1");
    host.write("/etc/systemd/system/sleeps.service", IDLE_UNIT);
    let agent = host.agent("graph: g\nresources:\n  svc:\n  - {name: sleeps, state: running}\n");
    LabService(&host, "sleeps").wait_for_state("active", "", "the start");
    host.shell("kill -9 $(systemctl show -P MainPID sleeps)");
    LabService(&host, "sleeps").wait_for_state("active", "", "a kill without logind");
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

#[test]
fn user_services_are_managed_too() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.run(&["systemctl", "start", "user@0.service"]);
    host.write("/etc/systemd/user/own.service", &IDLE_UNIT.replace("multi-user", "default"));
    let user = |line: &str| host.shell(&format!("XDG_RUNTIME_DIR=/run/user/0 systemctl --user {line} own"));
    let graph = "graph: g\nresources:\n  svc:\n  - {name: own, state: running, startup: enabled, session: true}\n";
    let agent = host.agent_with("XDG_RUNTIME_DIR=/run/user/0", graph);
    for line in ["daemon-reload", "stop", "disable", "kill"] {
        user(line);
        wait::wait_until(&format!("it runs after {line}"), || {
            user("is-active") == "active\n" && user("is-enabled") == "enabled\n"
        });
    }
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
}

/// A timestamp of a unit on the monotonic clock, in microseconds.
fn unit_timestamp_us(host: &SystemdHost, unit: &str, which: &str) -> u64 {
    host.run(&["systemctl", "show", "-P", &format!("{which}TimestampMonotonic"), unit]).trim().parse().unwrap()
}

/// Stops a managed service repeatedly, and returns the median time until systemd starts it again.
fn time_restarts(binary: &str, rounds: usize) -> Duration {
    let host = SystemdHost::boot();
    host.control("put", &[binary, "/usr/local/bin/mgmt"]);
    host.write("/etc/systemd/system/sleeps.service", &format!("[Unit]\nStartLimitIntervalSec=0\n{IDLE_UNIT}"));
    let graph = "graph: g\nresources:\n  svc:\n  - {name: sleeps, state: running, startup: enabled, meta: {limit: 1000, burst: 1000}}\n";
    let agent = host.agent(graph);
    let sleeps = LabService(&host, "sleeps");
    sleeps.wait_for_state("active", "enabled", "the start");
    let mut repairs = Vec::new();
    for _ in 0..rounds {
        let run = sleeps.property("InvocationID");
        host.run(&["systemctl", "stop", "sleeps"]);
        wait::wait_until("it runs again", || {
            sleeps.state().0 == "active" && ![run.as_str(), ""].contains(&sleeps.property("InvocationID").as_str())
        });
        let stopped = unit_timestamp_us(&host, "sleeps", "InactiveEnter");
        repairs.push(unit_timestamp_us(&host, "sleeps", "InactiveExit") - stopped);
    }
    assert_eq!(agent.stop(), Some(0), "{}", host.log());
    repairs.sort_unstable();
    Duration::from_micros(repairs[rounds / 2])
}

#[test]
#[ignore = "long: .ci/release speed"]
fn a_stopped_service_restarts_as_fast_as_with_the_last_release() {
    needs!(ALONE, SYSTEMD_NEEDS);
    compare_with_last_release(["a stopped service, until its next start"], |binary| [time_restarts(binary, 30)]);
}
