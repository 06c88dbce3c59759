//! Sites that were playbooks: the order of modules and refreshes, with Ansible as the judge, and what their plans say.

use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};

/// A step of a role. Each one appends a line to `/run/order`.
#[derive(Clone, Copy)]
enum Step {
    /// A task that changes something, and notifies this service.
    Task(&'static str, Option<&'static str>),
    /// A task that needs the refreshed service.
    AfterFlush(&'static str, &'static str),
}

/// The role `mail` is skipped.
const ROLES: [(&str, &[Step]); 4] = [
    ("base", &[Step::Task("base", Some("web"))]),
    ("mail", &[Step::Task("mail", None)]),
    ("app", &[Step::Task("app", Some("web")), Step::Task("cache", None)]),
    ("last", &[Step::Task("last", None)]),
];
const FLUSHING_ROLES: [(&str, &[Step]); 2] =
    [("base", &[Step::Task("base", Some("web")), Step::AfterFlush("migrate", "web")]), ROLES[3]];

fn write_both(host: &SystemdHost, roles: &[(&str, &[Step])]) {
    for (number, (role, steps)) in roles.iter().enumerate() {
        let (mut tasks, mut commands, mut previous) = (String::new(), String::new(), None);
        for step in *steps {
            let (name, notify, flushed) = match *step {
                Step::Task(name, notify) => (name, notify, None),
                Step::AfterFlush(name, service) => (name, None, Some(service)),
            };
            // Without an order, the first role would end last.
            let cmd = format!("sleep 0.{}; echo {name} >>/run/order", 4 - number);
            tasks.extend(flushed.map(|_| "- meta: flush_handlers\n"));
            tasks += &format!("- {{shell: '{cmd}', notify: {:?}}}\n", Vec::from_iter(notify));
            let after =
                previous.replace(format!("exec[{name}]")).into_iter().chain(flushed.map(|it| format!("svc[{it}]")));
            let notify = Vec::from_iter(notify.map(|service| format!("svc[{service}]")));
            let after = Vec::from_iter(after);
            commands +=
                &format!("  - {{name: {name}, cmd: '{cmd}', shell: /bin/sh, after: {after:?}, notify: {notify:?}}}\n");
        }
        let service = if number == 0 { "  svc: [{name: web, state: running, refresh: restart}]\n" } else { "" };
        host.write(&format!("/srv/roles/{role}/tasks/main.yaml"), &tasks);
        host.write(
            &format!("/srv/site/modules/{role}/graph.yaml"),
            &format!("resources:\n{service}  exec:\n{commands}"),
        );
    }
    let list = |key: &str| {
        Vec::from_iter(roles.iter().map(|(role, _)| format!("{{{key}: {role}, when: {}}}", *role != "mail"))).join(", ")
    };
    let handlers = "[{name: web, systemd: {name: web, state: restarted}}]";
    let play = format!("- {{hosts: localhost, gather_facts: no, roles: [{}], handlers: {handlers}}}", list("role"));
    host.write("/srv/play.yaml", &play);
    host.write("/srv/site/graph.yaml", &format!("{{ordered: true, use: [{}]}}", list("module")));
}

#[test]
fn tasks_and_handlers_run_in_the_order_of_a_playbook() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let (directory, host) = (tempfile::tempdir().unwrap(), SystemdHost::boot());
    let repository = directory.path().to_str().unwrap();
    script("packagekit-repo", &["new", repository]);
    script("packagekit-repo", &["debian", repository, "ansible-core"]);
    host.attach_repository(repository);
    host.sh("rm -f /var/lib/man-db/auto-update; apt-get install -qy ansible-core");
    let unit = "[Service]\nExecStartPre=sh -c 'echo handler >>/run/order'\nExecStart=sleep infinity\n";
    host.write("/etc/systemd/system/web.service", unit);
    host.sh("rm -rf /var/lib/mgmt /etc/mgmt; systemctl daemon-reload; systemctl start web");
    let order =
        |command: &str| host.sh(&format!("systemctl reset-failed; rm /run/order; {command} >&2; xargs </run/order"));
    for (roles, expected) in
        [(&FLUSHING_ROLES[..], "base handler migrate last\n"), (&ROLES, "base app cache last handler\n")]
    {
        write_both(&host, roles);
        assert_eq!(order("LC_ALL=C.UTF-8 ansible-playbook /srv/play.yaml"), expected);
        assert_eq!(order("mgmt apply /srv/site"), expected);
    }
    assert_eq!(order("mgmt apply /srv/site --only app"), "app cache handler\n");

    // A running agent keeps the order for the resources that a new graph changes.
    host.sh("mgmt setup; mgmt apply --agent /srv/site --yes --soak 0");
    host.wait_until_right();
    assert!(host.sh("mgmt plan").starts_with("plan: 8 ok"), "{}", host.sh("mgmt plan"));
    host.sh("sed -i 's/sleep 0/sleep 00/' /srv/site/modules/base/graph.yaml /srv/site/modules/last/graph.yaml");
    assert_eq!(order("mgmt apply --agent /srv/site --yes --soak 0"), "base last handler\n");
}

/// Applies a changed file that notifies a unit, after `preparation`. Returns the output and the unit's state.
fn notify(host: &SystemdHost, name: &str, unit: &str, preparation: &str) -> (String, String) {
    let unit = format!("{unit}\n[Install]\nWantedBy=multi-user.target\n");
    host.write(&format!("/etc/systemd/system/{name}.service"), &unit);
    host.sh(&format!("systemctl daemon-reload; {preparation}"));
    let file = format!("{{path: /etc/{name}.conf, content: new, notify: ['svc[{name}]']}}");
    host.write("/srv/site/graph.yaml", &format!("resources: {{file: [{file}], svc: [{{name: {name}}}]}}"));
    let output = host.sh("mgmt plan /srv/site 2>&1; mgmt apply /srv/site 2>&1");
    (output, host.sh(&format!("systemctl show -P ActiveState {name}")).trim().to_owned())
}

#[test]
fn a_refresh_is_never_dropped_silently() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.sh("rm -rf /var/lib/mgmt /etc/mgmt");
    let daemon = "[Service]\nExecStart=sleep infinity";
    let timer = r"printf '[Timer]\nOnActiveSec=1d\n' >/etc/systemd/system/job.timer; systemctl start job.timer";
    let (output, state) = notify(
        &host,
        "failed",
        &format!("{daemon}\nExecStartPre=test -e /etc/failed.conf"),
        "! systemctl start failed",
    );
    assert!(state == "active" && output.contains("would be restarted, because it has failed"), "{output}");
    let (output, state) = notify(&host, "stopped", daemon, "systemctl enable stopped");
    assert!(state == "inactive" && output.contains("warning: svc: stopped.service was notified"), "{output}");
    for (name, unit, preparation, expected) in [
        ("once", "[Service]\nType=oneshot\nExecStart=false", "systemctl enable once; ! systemctl start once", "failed"),
        ("unmet", &format!("[Unit]\nConditionPathExists=/no\n{daemon}"), "systemctl enable --now unmet", "inactive"),
        ("disabled", daemon, "true", "inactive"),
        ("job", "[Service]\nType=exec\nExecStart=/missing", &format!("{timer}; ! systemctl start job"), "failed"),
    ] {
        let (output, state) = notify(&host, name, unit, preparation);
        assert!(state == expected && !output.contains("warning"), "{name} is {state}: {output}");
    }

    // Like fail2ban, it cannot reload during its first seconds.
    let slow = "[Service]\nExecStart=sh -c 'sleep 4; touch /run/ready; exec sleep infinity'\nExecReload=cp /run/ready /run/reloaded";
    let (output, _) = notify(&host, "slow", slow, "systemctl start slow");
    assert!(host.read("/run/reloaded").is_some() && output.contains("would be reloaded\n"), "{output}");
    // It has no handler for the signal yet.
    let (output, state) =
        notify(&host, "early", &format!("{daemon}\nExecReload=kill -HUP $MAINPID"), "systemctl start early");
    assert!(state == "active" && output.contains("restarted"), "{output}");
}

#[test]
fn a_renamed_host_keeps_its_pending_refreshes_and_its_undo_copies() {
    needs!(MEDIUM, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    host.sh("rm -rf /var/lib/mgmt /etc/mgmt; echo old >/etc/web.conf");
    host.write(
        "/srv/site/graph.yaml",
        "resources:
  hostname: [{name: renamed}]
  exec: [{name: reload, cmd: 'cp /etc/web.crt /run/loaded', refreshonly: true}]
  file:
  - {path: /etc/web.conf, content: new, notify: ['exec[reload]']}
  - {path: /run/matches-new-name, content: '', hosts: [renamed]}",
    );
    host.sh("! mgmt apply /srv/site");
    host.sh("touch /etc/web.crt; mgmt plan /srv/site | grep 'exec.reload.: would run'; mgmt apply /srv/site");
    host.sh("test -e /run/loaded -a -e /run/matches-new-name; mgmt undo --yes /etc/web.conf");
    assert_eq!(host.sh("cat /etc/web.conf; ls /var/lib/mgmt"), "old\nrenamed\n");
}

#[test]
fn a_plan_shows_jobs_and_conffiles_and_waits_for_a_repository_package() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let mut host = SystemdHost::boot();
    host.package("vendor-release", "1.0", &[]);
    host.package("webd", "1.0", &["--conf", "/etc/webd.conf=port 80"]);
    host.attach();
    host.sh("rm -rf /var/lib/mgmt /etc/mgmt; apt-get install -qy webd");
    let run = |verb: &str, resources: &str| {
        host.write("/srv/site/graph.yaml", &format!("resources: {{{resources}}}"));
        host.sh(&format!("mgmt {verb} /srv/site 2>&1"))
    };
    let shows = |resources: &str, text: &str| {
        let plan = run("plan", resources);
        assert!(plan.contains(text), "{plan}");
    };
    shows("pkg: [{name: tool}]", "! pkg[tool]: would fail");
    shows("pkg: [{name: tool}, {name: vendor-release}]", "? pkg[tool]: unknown, because");

    let resources = |word: &str| {
        format!(
            "file: [{{path: /etc/webd.conf, content: {word}}}], cron: [{{name: job, schedule: daily, cmd: echo {word}}}]"
        )
    };
    shows(&resources("one"), "the first change to this conffile of webd");
    run("apply", &resources("one"));
    shows(&resources("two"), "/etc/systemd/system/mgmt-job.service:\n");
    let plan = run("plan", &resources("two"));
    assert!(
        !plan.contains("conffile") && plan.lines().any(|it| it.contains("+ExecStart=") && it.contains("two")),
        "{plan}"
    );
}
