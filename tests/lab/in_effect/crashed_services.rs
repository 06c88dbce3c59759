//! Changes to a host whose service has crashed, and waits for systemd to restart it.

use mgmt_testkit::process::ProgramOutput;

use super::with_agent;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const BREAKABLE: &str = "test -e /srv/broken || exec sleep infinity; sleep $(cat /srv/broken); exit 1";
const WORKING: &str = "exec sleep infinity";

/// The service `app`, which runs a script.
struct CrashedApp {
    host: SystemdHost,
    parameters: &'static str,
}

impl CrashedApp {
    fn boot(restart_delay: &str, parameters: &'static str) -> Self {
        let unit = format!(
            "[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=sh /srv/app.sh\nExecReload=true\n\
             Restart=on-failure\nRestartSec={restart_delay}\n"
        );
        let preparation = format!("echo '{unit}' >/etc/systemd/system/app.service");
        let host = with_agent(&preparation, &resources(BREAKABLE, "one", parameters));
        host.sh("echo 0 >/srv/broken; systemctl kill -s KILL app");
        host.wait_for("mgmt status", "svc[app]");
        Self { host, parameters }
    }

    fn apply(&self, script: &str, motd: &str) -> ProgramOutput {
        let graph = format!("resources: {{{}}}", resources(script, motd, self.parameters));
        self.host.write("/srv/site/graph.yaml", &graph);
        self.host.run_any(&["sh", "-c", "mgmt apply --agent /srv/site --yes --rollback 2>&1"])
    }

    fn expect_rollback(&self, script: &str) {
        self.apply(script, "one").shows(1, &["Verification failed: svc[app]", "Rolled back to version 1"]);
        assert_eq!(self.host.read("/srv/app.sh").as_deref(), Some(BREAKABLE));
    }

    fn expect_working_fix(&self) {
        self.apply(WORKING, "one").shows(0, &["is verified"]);
        assert_eq!(self.host.sh("systemctl show -P SubState app"), "running\n");
    }
}

fn resources(script: &str, motd: &str, parameters: &str) -> String {
    format!(
        "file: [{{path: /srv/app.sh, content: '{script}', notify: ['svc[app]']}}, {{path: /etc/motd, content: {motd}}}],
        svc: [{{name: app, {parameters}}}]"
    )
}

#[test]
fn a_crash_while_the_agent_is_down_is_blamed_on_the_change() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    for (restart, parameters) in [("always", "state: running"), ("no", "refresh: restart")] {
        let unit = format!("[Service]\nExecStart=sh /srv/app.sh\nRestart={restart}\nRestartSec=1\n");
        let preparation = format!(
            "echo '{unit}' >/etc/systemd/system/app.service; echo '{WORKING}' >/srv/app.sh; systemctl start app"
        );
        let app = CrashedApp { host: with_agent(&preparation, &resources(WORKING, "one", parameters)), parameters };
        let kill_agent = "sleep 2; mkdir /run/killed && systemctl kill -s KILL mgmt; exit 1";
        app.apply(kill_agent, "one").shows(1, &["svc[app]", "Rolled back to version 1"]);
        app.host.wait_for("systemctl is-active app", "active");
    }
}

#[test]
fn a_service_that_a_socket_starts_may_exit_when_it_is_idle() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let preparation = format!(
        r"cd /etc/systemd/system; echo '{WORKING}' >/srv/app.sh
        printf '[Service]\nExecStart=sh /srv/app.sh\n' >app.service
        printf '[Socket]\nListenStream=127.0.0.1:8099\n' >app.socket
        systemctl start app.socket app"
    );
    let parameters = "refresh: restart";
    let app = CrashedApp { host: with_agent(&preparation, &resources(WORKING, "one", parameters)), parameters };
    app.apply("sleep 2; exit 1", "one").shows(1, &["svc[app]", "Rolled back to version 1"]);
    app.apply("sleep 2", "one").shows(0, &["refreshed: restarted", "is verified"]);
}

#[test]
fn a_service_in_a_restart_loop_must_recover_after_a_fix() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let app = CrashedApp::boot("100ms", "state: running");
    app.host.wait_for("mgmt status", "keeps failing");
    app.expect_rollback("exit 2");
    app.expect_rollback("sleep 3; exit 2");
    app.expect_working_fix();
}

#[test]
fn a_fix_replaces_a_process_that_is_about_to_crash() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let app = CrashedApp::boot("100ms", "state: running");
    app.host.wait_for("mgmt status", "keeps failing");
    app.host.sh("echo 5 >/srv/broken");
    // The rollback clears the agent's record of the crashes.
    app.expect_rollback("exit 2");
    app.host.wait_for("test $(systemctl show -P NRestarts app) -gt 0 && pgrep -af '^sleep 5'", "sleep 5");
    app.apply(WORKING, "one").shows(0, &["svc[app]: would be restarted", "refreshed: restarted", "is verified"]);
}

#[test]
fn a_fix_does_not_wait_for_systemd_to_restart_the_service() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let app = CrashedApp::boot("1h", "state: running");
    app.expect_rollback("exit 2");
    app.expect_working_fix();
    CrashedApp::boot("1h", "state: running, refreshcmd: systemctl kill -s CONT app").expect_working_fix();
}

#[test]
fn a_crashed_service_can_be_stopped() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let app = CrashedApp { parameters: "state: stopped", ..CrashedApp::boot("1h", "state: running") };
    app.apply(BREAKABLE, "one").shows(0, &["is verified"]);
    assert_eq!(app.host.sh("systemctl show -P SubState app"), "dead\n");
}

#[test]
fn an_unrelated_change_neither_waits_for_a_crashed_service_nor_hides_it() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let app = CrashedApp::boot("1h", "state: running");
    for (motd, version) in [("two", "Version 2 is active"), ("three", "Version 3 is active")] {
        app.apply(BREAKABLE, motd).shows(1, &[version, "svc[app] (was already failing)"]);
    }
}

#[test]
fn a_crash_during_verification_fails_it_without_waiting_for_the_restart() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let app = CrashedApp::boot("1h", "state: running");
    app.expect_working_fix();
    let crash = "{name: crash, cmd: systemctl kill -s KILL app, ifcmd: systemctl is-active app}";
    let graph = format!("resources: {{{}, exec: [{crash}]}}", resources(WORKING, "two", "state: running"));
    app.host.write("/srv/site/graph.yaml", &graph);
    let applied = app.host.run_any(&["sh", "-c", "mgmt apply --agent /srv/site --yes --rollback 2>&1"]);
    applied.shows(1, &["app.service has crashed", "Rolled back to version 2"]);
}

#[test]
fn a_single_run_judges_a_service_between_runs_by_how_the_last_one_ended() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.write(
        "/etc/systemd/system/app.service",
        "[Service]\nExecStart=sh /srv/app.sh\nRestart=always\nRestartSec=1h\n",
    );
    let run = |command: &str, script: &str| {
        host.write("/srv/site/graph.yaml", &format!("resources: {{{}}}", resources(script, "one", "state: running")));
        host.run_any(&["sh", "-c", &format!("mgmt {command} /srv/site 2>&1")])
    };
    let worker = "until test -e /srv/done; do sleep 0.1; done; exit $(cat /srv/done)";
    let end_run = |code: u8| {
        host.sh(&format!("echo {code} >/srv/code; mv /srv/code /srv/done"));
        host.wait_for("systemctl show -P SubState app", "auto-restart");
    };
    run("apply", worker).shows(0, &["svc[app]"]);
    end_run(0);
    run("apply", worker).shows(0, &["app.service exits instead of staying up", "1 reported only"]);

    host.sh("rm /srv/done; systemctl restart app");
    end_run(1);
    run("apply", worker).shows(1, &["app.service has crashed, and systemd waits 3600 s"]);
    run("apply", "sleep 3; exit 1").shows(1, &["svc[app]", "Result=exit-code"]);
    run("apply", WORKING).shows(0, &["restarted"]);
}

#[test]
fn neither_the_start_limit_nor_a_fatal_reload_defeats_a_correct_change() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    // As sshd under ssh.socket, it does not survive its reload.
    let unit = "[Unit]\nStartLimitBurst=2\nStartLimitIntervalSec=1h\n[Service]\nExecStart=sh /srv/app.sh\n\
                ExecReload=kill -HUP $MAINPID\n";
    let parameters = "state: running";
    let preparation = format!("echo '{WORKING}' >/srv/app.sh; echo '{unit}' >/etc/systemd/system/app.service");
    let app = CrashedApp { host: with_agent(&preparation, &resources(WORKING, "one", parameters)), parameters };
    for days in 1..=3 {
        app.apply(&format!("exec sleep {days}d"), "one").shows(0, &["would be reloaded", "restarted", "is verified"]);
        app.host.sh(&format!("pgrep -f '^sleep {days}d'"));
    }
    app.apply("sleep 2; exit 1", "one").shows(1, &["Rolled back to version 4"]);
    app.host.sh("pgrep -f '^sleep 3d'");
}

#[test]
fn an_unrelated_change_is_kept_if_a_crashing_service_was_just_restarted_by_hand() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let app = CrashedApp::boot("100ms", "state: running");
    app.host.sh("echo 2 >/srv/broken; systemctl restart app");
    let other = "svc: [{name: app, state: running}, {name: systemd-journald, refresh: restart}]";
    let files = format!(
        "file: [{{path: /srv/app.sh, content: '{BREAKABLE}', notify: ['svc[app]']}},
        {{path: /etc/motd, content: two, notify: ['svc[systemd-journald]']}}]"
    );
    app.host.write("/srv/site/graph.yaml", &format!("resources: {{{files}, {other}}}"));
    let applied = app.host.run_any(&["sh", "-c", "mgmt apply --agent /srv/site --yes --rollback 2>&1"]);
    applied.shows(1, &["Version 2 is active", "svc[app] (was already failing)"]);
}
