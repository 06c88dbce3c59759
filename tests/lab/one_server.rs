//! An operator makes ordinary mistakes on one realistic server, with `apply --agent`, `apply --ssh` and `deploy`. curl and
//! a new SSH login with sudo judge the result from another machine, also after a reboot.
//!
//! A short run takes a sample of `edits.yaml`, which `MGMT_SEED` chooses. `MGMT_SLOW=1` takes all, and `MGMT_EDITS` those
//! whose names contain its text.

mod server;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use mgmt_testkit::process::ProgramOutput;
use mgmt_testkit::random::{Random, first_seed};
use mgmt_testkit::terminal::TerminalSession;
use serde::Deserialize;

use crate::ssh::SSH_NEEDS;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::SYSTEMD_NEEDS;
use crate::tools::test_size::short_or_full;
use server::{APPLY, LOGIN_REQUEST, Route, SITE, Server};

/// The mistakes in a short run, for each way to apply. It also has one harmless edit.
const SAMPLE_SIZE: usize = 2;
const EDITS_PER_SERVER: usize = 11;
const ROLLBACK_TEXTS: [&str; 3] = ["Rolled back to version 1", "rolled back on shop", "rolled back to version 1"];
/// How long a server that is expected to be broken gets to prove otherwise.
const BROKEN_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Ending {
    Refused,
    RolledBack,
    Reported,
    Silent,
    Harmless,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SiteEdit {
    name: String,
    edit: String,
    ends: Ending,
    says: Option<String>,
    in_deploy: Option<DeployResult>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeployResult {
    ends: Ending,
    says: Option<String>,
}

impl SiteEdit {
    fn expected(&self, route: Route) -> (Ending, Option<&str>) {
        match &self.in_deploy {
            Some(result) if route == Route::Deploy => (result.ends, result.says.as_deref()),
            _ => (self.ends, self.says.as_deref()),
        }
    }
}

fn chosen_edits(route: Route) -> Vec<SiteEdit> {
    let text =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/one_server/edits.yaml")).unwrap();
    let mut edits: Vec<SiteEdit> = serde_yaml::from_str(&text).unwrap();
    if let Ok(text) = std::env::var("MGMT_EDITS") {
        edits.retain(|edit| text.split('|').any(|part| edit.name.contains(part)));
        return edits;
    }
    Random::new(first_seed() ^ route as u64).shuffle(&mut edits);
    let (mut harmless, mut mistakes): (Vec<_>, Vec<_>) = edits.into_iter().partition(|it| it.ends == Ending::Harmless);
    harmless.truncate(short_or_full(1, usize::MAX));
    mistakes.truncate(short_or_full(SAMPLE_SIZE, usize::MAX));
    mistakes.append(&mut harmless);
    mistakes
}

/// Applies the site as an operator who agrees to everything except a lockout, and logs in again when asked to.
fn apply_at_terminal(server: &Server) -> ProgramOutput {
    let mut terminal = server.at_terminal(&[], APPLY);
    while let Some(prompt) = terminal.next_of(&["[y/N] ", "[Y/n] ", "type the host name", LOGIN_REQUEST]) {
        match prompt {
            // The terminal shows whether the agent got the confirmation.
            LOGIN_REQUEST => drop(server.run_as("ops", &[], "sudo -n mgmt confirm")),
            // That is not the host name, so it declines a lockout.
            _ => _ = terminal.type_line("y"),
        }
    }
    terminal.finish()
}

fn ending_of(server: &Server, edit: &SiteEdit) -> Result<Ending, String> {
    server.restore();
    server.edit(&edit.edit);
    let ProgramOutput { code, out: screen, .. } =
        if server.route == Route::Agent { apply_at_terminal(server) } else { server.apply_remotely() };
    let (expected, text) = edit.expected(server.route);
    let is_broken_on_purpose = matches!(expected, Ending::Reported | Ending::Silent);
    let patience = if is_broken_on_purpose { BROKEN_WAIT } else { 12 * BROKEN_WAIT };
    let mut verdict = server.check(patience);
    let is_first_version = match server.route {
        Route::Agent => server.host.shell("mgmt status").contains("site: version 1 (verified)"),
        Route::Ssh => server.host.shell(&format!("diff -r {SITE} /var/lib/mgmt/shop/ssh/site")).is_empty(),
        Route::Deploy => server.host.shell("mgmt status").contains("runs version 1"),
    };
    server.reboot(&[]);
    verdict = verdict.and(server.check(patience).map_err(|problem| format!("after a reboot: {problem}")));
    let ending = match code {
        _ if is_first_version && code != 0 && ROLLBACK_TEXTS.iter().any(|text| screen.contains(text)) => {
            Ending::RolledBack
        }
        _ if is_first_version && code != 0 => Ending::Refused,
        0 if !screen.contains("warning") && verdict.is_ok() => Ending::Harmless,
        0 if !screen.contains("warning") => Ending::Silent,
        _ => Ending::Reported,
    };
    let has_text = text.is_none_or(|text| screen.contains(text));
    if ending == expected && has_text && (verdict.is_ok() || is_broken_on_purpose) {
        return Ok(ending);
    }
    Err(format!("{edit:?}\nended as {ending:?} with exit code {code}; the judges: {verdict:?}\n{screen}"))
}

fn check_edits(route: Route) {
    let edits = chosen_edits(route);
    // Most of the time is spent waiting, so a long run uses several servers.
    let waiting = Mutex::new(edits.iter());
    let next = || waiting.lock().unwrap().next();
    let work = || {
        let server = Server::build(route);
        std::iter::from_fn(next).map(|edit| ending_of(&server, edit)).collect::<Vec<_>>()
    };
    let results: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..edits.len().div_ceil(EDITS_PER_SERVER)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let mut counts = BTreeMap::<_, usize>::new();
    let mut failures = Vec::new();
    for result in results {
        match result {
            Ok(ending) => *counts.entry(ending).or_default() += 1,
            Err(failure) => failures.push(failure),
        }
    }
    print_result(&format!("one server, {route:?}: {counts:?}"));
    assert!(failures.is_empty() && !counts.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn the_agent_catches_mistakes_and_keeps_harmless_edits() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    check_edits(Route::Agent);
}

#[test]
fn an_apply_over_ssh_catches_mistakes_and_keeps_harmless_edits() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    check_edits(Route::Ssh);
}

#[test]
fn a_deploy_catches_mistakes_and_keeps_harmless_edits() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    check_edits(Route::Deploy);
}

/// Applies the site, and returns when the agent waits for a login.
fn apply_until_login_test(server: &Server, options: &[&str]) -> TerminalSession {
    let mut terminal = server.at_terminal(options, APPLY);
    terminal.wait_for("[y/N] ").type_line("y").wait_for(LOGIN_REQUEST);
    terminal
}

#[test]
fn only_a_new_login_of_the_operator_keeps_a_change_to_access() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let server = Server::build(Route::Agent);
    server.restore();

    server.edit("sed -i 's/\\[sudo, /[/' graph.yaml");
    server.run_as("ops", &[], &format!("sudo mgmt plan {SITE}")).shows(0, &["warning: ", "sudo"]);
    server.run_as("ops", &[], &format!("{APPLY} --rollback")).shows(65, &["--accept-lockout"]);
    server.edit("sed -i 's/\\[staff-ssh/[sudo, staff-ssh/' graph.yaml; echo 'X11Forwarding no' >>sshd.conf");

    let shared = server.control_path();
    let mut terminal = apply_until_login_test(&server, &["-oControlMaster=yes", &shared]);
    server.run_as("ops", &[&shared], "sudo mgmt confirm").shows(1, &["opened before the change"]);
    server.run_as("bela", &[], "sudo mgmt confirm").shows(77, &["only ops can confirm version 2"]);
    server.host.run_any(&["env", "SUDO_USER=ops", "mgmt", "confirm"]).shows(1, &["proves nothing"]);
    server.run_as("bela", &[], APPLY).shows(75, &["applied by ops, is waiting up to"]);
    server.run_as("ops", &[], "sudo mgmt confirm").shows(0, &["Version 2 is verified"]);
    terminal.finish().shows(0, &["a new login works"]);
    assert_eq!(server.host.sh("ls /etc/systemd/system | grep -c rescue || true"), "0\n");

    // Without a terminal, nobody could log in.
    server.edit("echo 'MaxAuthTries 5' >>sshd.conf");
    server.run_as("ops", &[], &format!("{APPLY} --rollback")).shows(0, &["no login was tested"]);

    // A login proves nothing about a file that sshd has not read, however often the site is applied.
    server.edit("echo 'MaxSessions 5' >>sshd.conf; sed -i '/svc.ssh/d' graph.yaml");
    for _ in 0..2 {
        server.run_as("ops", &[], APPLY).shows(0, &["Version 4 is active.", "(not loaded by svc[ssh])"]);
    }
    server.host.sh("systemctl restart ssh");
    server.run_as("ops", &[], APPLY).shows(0, &["Version 4 is verified."]);
}

#[test]
fn a_lockout_is_rolled_back_without_the_command_the_agent_or_power() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let server = Server::build(Route::Agent);
    server.restore();
    server.edit("sed -i 's/Port 22/Port 2222/' sshd.conf");
    let interruptions: [(&str, &dyn Fn()); 3] = [
        ("after a lost connection", &|| {}),
        ("after a power cut", &|| server.reboot(&["--kill"])),
        ("without an agent", &|| drop(server.host.sh("systemctl stop mgmt"))),
    ];
    for (when, interrupt) in interruptions {
        drop(apply_until_login_test(&server, &[]));
        interrupt();
        server.host.wait_for("mgmt status", "site: version 1 (verified)");
        server.assert_works(when);
        server.host.wait_for("mgmt confirm; ls /etc/systemd/system | grep -c rescue", "nothing needs confirmation\n0");
    }
}
