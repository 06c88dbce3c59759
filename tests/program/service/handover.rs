//! `mgmt apply SITE --agent`. The agent's settings are in `etc`, and `OUT` in a graph is the directory that it manages.

use std::process::Stdio;

use mgmt_testkit::process::{MGMT, TestProcess, run_to_end};
use mgmt_testkit::terminal::TerminalSession;
use mgmt_testkit::wait::wait_until;

use crate::site::{SiteDirectory, assert_has, site};

/// These files, and an agent that reads its settings from `etc`.
pub(super) fn host_with(files: &str) -> (SiteDirectory, TestProcess) {
    let host = site(&format!("#\n{}", files.trim_start()));
    host.directory("etc/graph.d");
    let out = host.directory("out");
    host.shell(&format!("grep -rl OUT . | xargs -r sed -i 's|OUT|{}|g'", out.display()));
    let agent = start_agent(&host);
    (host, agent)
}

/// Its soak and its patience with health checks are a tenth as long as usual.
pub(super) fn start_agent(host: &SiteDirectory) -> TestProcess {
    let mut command = host.command("agent --config etc --hostname h".split(' '));
    let agent = TestProcess::spawn_logged(command.env("MGMT_TEST_TIMER_DIVISOR", "10").stdout(Stdio::null()));
    host.wait_for_output("status", "converged");
    agent
}

/// Runs a line at a terminal.
pub(super) fn at_terminal(host: &SiteDirectory, line: &str) -> TerminalSession {
    let line = format!("stty cols 1000; exec \"$MGMT\" --color never {line}");
    TerminalSession::start(host.command_of(&["script"], ["-qec", &line, "/dev/null"]).env("MGMT", &*MGMT))
}

const SITE: &str = "
== work/graph.yaml
prune: web
resources:
  file:
  - {path: OUT/app, source: app.conf}
  exec:
  - {name: count, cmd: 'printf x >>OUT/runs', shell: /bin/sh, refreshonly: true}
== work/app.conf
good";

fn settings_entries(host: &SiteDirectory) -> String {
    host.shell("LC_ALL=C ls -A etc | grep -vx .sites | xargs").trim().to_owned()
}

#[test]
fn a_site_is_copied_planned_enforced_and_then_has_nothing_to_do() {
    let (host, agent) = host_with(&format!("{SITE}\n== work/.git/HEAD\nx\n== work/untracked\nx"));
    host.shell("chmod 664 work/graph.yaml; chmod 775 work; chmod 4750 work/untracked");
    let out = host.ends(2, "apply work/ --agent --detailed-exitcode").out;
    assert_has(&out, &["out/app]: would change: missing", "plan: 1 would change, 1 ok\n+ file[", ": 1 changed, 1 ok"]);
    assert_eq!(host.read("out/app"), "good\n");
    assert_eq!(host.shell("cd etc/site; stat -c %a . graph.yaml untracked; ls -A | wc -l"), "700\n664\n750\n3\n");
    assert_eq!(host.read("etc/agent.d/site.yaml"), format!("graph: {}\n", host.path("etc/site").display()));

    let record = host.json("apply work --agent --detailed-exitcode");
    assert_eq!((&record["counts"]["changed"], &record["counts"]["ok"]), (&0.into(), &2.into()), "{record}");
    assert_eq!(record["plan"]["counts"]["ok"], 2);
    assert_eq!(settings_entries(&host), "agent.d graph.d site");
    assert_eq!(agent.log_count("restarting the agent"), 0);

    // A new source is no drift, so it does not call the `on_drift` hook.
    host.write("work/app.conf", "other\n");
    assert_has(&host.ok("apply work --agent"), &["content replaced, 6 bytes (new graph"]);
    host.write("work/app.conf", "good\n");
    host.ok("apply work --agent");

    // The copy is enforced without the original, also after a restart.
    host.shell("rm -r work out/app");
    host.wait_for_file("out/app", "good\n");
    agent.stop();
    host.shell("rm out/app");
    let _agent = host.agent("agent --config etc --hostname h".split(' '));
    host.wait_for_file("out/app", "good\n");
}

#[test]
fn the_new_check_mode_and_notification_apply_to_the_new_source() {
    let (host, agent) = host_with(SITE);
    host.ok("apply work --agent");
    let rules = "source: app.conf, check: 'grep -q good %', mode: '0600', notify: ['exec[count]']";
    host.edit("work/graph.yaml", "source: app.conf", rules);
    host.write("work/app.conf", "broken\n");
    assert_has(&host.ends(1, "apply work --agent").out, &["! file[", "not converged after", "1 failed"]);
    assert_eq!(host.read("out/app"), "good\n");
    assert_eq!(agent.log_count("content replaced"), 0);

    host.write("work/app.conf", "good again\n");
    assert_has(&host.ok("apply work --agent"), &["+ exec[count]", "2 changed, 0 ok"]);
    assert_eq!(host.shell("stat -c %a out/app; cat out/app out/runs"), "600\ngood again\nx");
}

#[test]
fn the_plan_uses_the_settings_of_the_agent_and_pruning_does_not_wait() {
    let (host, _agent) = host_with(
        "== etc/agent.yaml
labels: {role: web}
removals: 1
== work/graph.yaml
prune: web
resources:
  file:
  - {path: OUT/web, content: x, hosts: ['role=web']}
  - {path: OUT/a, content: x}
  - {path: OUT/b, content: x}
  - {path: OUT/c, content: x}",
    );
    assert_has(&host.ok("apply work --agent"), &["plan: 4 would change", "4 changed"]);
    host.shell("sed -i /out.a,/d work/graph.yaml");
    let out = host.ok("apply work --agent");
    assert_eq!(out.matches("- file[").count(), 2, "{out}");
    assert_has(&out, &["1 changed, 3 ok"]);
    assert!(!host.path("out/a").exists() && !out.contains("remnant"), "{out}");

    host.shell("sed -i '/out.[bc],/d' work/graph.yaml");
    let out = host.ok("apply work --agent");
    assert_eq!(out.matches("than the `removals` limit allows").count(), 1, "{out}");
    assert_has(&out, &["plan: 1 ok\nconverged in"]);
    assert!(host.path("out/b").exists());
}

#[test]
fn the_operator_is_known_to_pruning_and_to_the_history() {
    let (host, _agent) = host_with(
        "== work/graph.yaml
prune: web
resources:
  file:
  - {path: OUT/stays, content: x}
  - {path: OUT/anna/authorized_keys, content: x, parents: true}
  - {path: OUT/bela/authorized_keys, content: x, parents: true}
  - {path: OUT/cleo/authorized_keys, content: x, parents: true}",
    );
    let apply = || {
        let mut command = host.command("apply work --agent".split(' '));
        command.env("SUDO_USER", "anna");
        run_to_end(command).expect_code(0).out
    };
    apply();
    host.wait_for_output("who out/stays", "by anna");
    host.shell("sed -i '/out.anna/d; /out.bela/d' work/graph.yaml");
    assert_eq!(apply().matches("removing it could lock you out").count(), 1);
    assert!(host.path("out/anna/authorized_keys").exists() && !host.path("out/bela/authorized_keys").exists());
}

#[test]
fn an_invalid_site_a_full_disk_or_an_interruption_leaves_the_old_site() {
    let (host, _agent) = host_with(SITE);
    host.ok("apply work --agent");
    let installed = host.read("etc/site/graph.yaml");
    host.write("work/app.conf", "new\n");
    host.edit("work/graph.yaml", "source:", "sorce:");
    let place = format!("{}:4:", host.path("work/graph.yaml").display());
    assert_has(&host.ends(65, "apply work --agent").err, &[&place, "keeps its current graph"]);
    assert_eq!(settings_entries(&host), "agent.d graph.d site");

    // A limit on the size of files stands in for a full disk.
    host.write("work/large", [0; 4096]);
    let limited = ["sh", "-c", "trap '' XFSZ; ulimit -f 1; exec \"$0\" \"$@\"", &MGMT];
    run_to_end(host.command_of(&limited, ["apply", "work", "--agent"]))
        .shows(74, &["cannot copy", "keeps its current graph"]);

    // Only the agent objects to a graph file outside the copy that others can change.
    host.write("open.yaml", &installed);
    host.shell("chmod 666 open.yaml; ln -sf $PWD/open.yaml work/graph.yaml");
    assert_has(&host.ends(65, "apply work --agent").err, &["writable by other users", "keeps its current graph"]);
    host.shell("rm work/graph.yaml");

    let out = host.path("out").display().to_string();
    let guard = format!("touch {out}/planning; while test -e {out}/planning; do sleep 0.1; done");
    host.write("work/graph.yaml", format!("{installed}  - {{name: slow, cmd: 'true', ifcmd: \"sh -c '{guard}'\"}}\n"));
    let command = host.agent("apply work --agent".split(' '));
    wait_until("the plan runs its guard", || host.path("out/planning").exists());
    command.kill();
    host.shell("rm out/planning out/app");
    wait_until("the copy is removed", || settings_entries(&host) == "agent.d graph.d site");
    host.wait_for_file("out/app", "good\n");
    assert_eq!(host.read("etc/site/graph.yaml"), installed);
}

#[test]
fn a_site_that_was_copied_by_hand_is_taken_over_and_can_be_copied_by_hand_again() {
    let (host, agent) = host_with(SITE);
    host.shell("cp -r work etc/site; chmod 700 etc/site");
    host.shell("mkdir etc/agent.d; echo \"graph: $PWD/etc/site\" >etc/agent.d/site.yaml");
    host.wait_for_file("out/app", "good\n");
    host.edit("work/graph.yaml", "out/app", "out/renamed");
    let ended = host.ends(0, "apply work --agent");
    assert_has(&ended.err, &["etc/site.before-1"]);
    assert_eq!(host.shell("ls out"), "renamed\n");
    assert_has(&host.read("etc/site.before-1/graph.yaml"), &["out/app"]);
    assert_eq!(agent.log_count("restarting the agent"), 1);

    host.edit("work/graph.yaml", "out/renamed", "out/third");
    host.shell("cp work/graph.yaml etc/site/");
    host.wait_for_file("out/third", "good\n");
}

#[test]
fn a_previous_site_is_kept_unless_it_matches_the_record_of_its_installation() {
    let (host, _agent) = host_with(SITE);
    host.ok("apply work --agent");
    for change in [
        "echo x >etc/site/later.conf",
        "echo '# edited on the server' >>etc/site/graph.yaml",
        "rm $(find . -name installed-site)",
        "echo damaged >$(find . -name installed-site)",
    ] {
        host.shell(&format!("{change}; echo more >>work/app.conf"));
        let contents = host.shell("cd etc/site; grep -r . | sort");
        assert_has(&host.ends(0, "apply work --agent").err, &["etc/site.before-1;"]);
        assert_eq!(host.shell("cd etc/site.before-1; grep -r . | sort"), contents, "{change}");
        host.ok("apply work --agent");
        assert_eq!(settings_entries(&host), "agent.d graph.d site site.before-1", "{change}");
        host.shell("rm -r etc/site.before-1");
    }

    // Only the agent rejects this graph, after the exchange. The record of the running site must outlast that.
    host.shell("cp -r work rejected; mv rejected/graph.yaml open.yaml; chmod 666 open.yaml");
    host.shell("ln -s $PWD/open.yaml rejected/graph.yaml");
    assert_has(&host.ends(65, "apply rejected --agent").err, &["writable by other users"]);
    host.ok("apply work --agent");
    assert_eq!(settings_entries(&host), "agent.d graph.d site");
}

#[test]
fn other_graphs_deploys_and_options_that_would_not_last_are_refused() {
    let other = "== etc/graph.d/a.yaml\nresources: {file: [{path: OUT/other, content: x}]}";
    let (host, _agent) = host_with(&format!("{SITE}\n{other}"));
    for option in ["--set=a=b", "--only=a", "--except=a", "--label=a=b", "--noop", "--no-autoedges", "--ssh=a"] {
        let name = option.split('=').next().unwrap();
        assert_has(&host.ends(64, &format!("apply work --agent {option}")).err, &[name, "--agent"]);
    }
    for line in ["apply --agent", "apply - --agent", "apply empty --agent", "apply work --yes", "apply work --root ."] {
        host.ends(64, line);
    }
    assert_has(&host.ends(1, "apply work --agent").err, &["unrelated graph", "remove the files in"]);
    host.shell("rm etc/graph.d/a.yaml");
    host.ok("apply work --agent");
    assert_has(&host.ends(64, "apply etc/site --agent").err, &["the agent's own copy"]);
    host.edit("work/graph.yaml", "prune: web", "prune: 'web");
    assert_has(&host.ends(65, "apply work --agent").err, &["work/graph.yaml:", "keeps its current graph"]);
    host.edit("work/graph.yaml", "prune: 'web", "prune: db");
    assert_has(&host.ends(1, "apply work --agent").err, &["unrelated site", "run `mv "]);
    host.write("nameless.yaml", "resources: {noop: [{name: a}]}");
    assert_has(&host.ends(1, "apply nameless.yaml --agent").err, &["unrelated site", "no such name"]);
    host.shell("mv etc/site etc/site.old");
    host.ok("apply work --agent");

    host.write("etc/agent.yaml", format!("obey: prod:SHA256:{}@1\nmesh: {{no_network: true}}\n", "a".repeat(64)));
    assert_has(&host.ends(1, "apply work --agent").err, &["is enrolled in prod", "mgmt deploy"]);
}

#[test]
fn a_graph_that_the_agent_has_not_loaded_yet_is_not_replaced() {
    let (host, agent) = host_with(SITE);
    host.ok("apply work --agent");
    agent.stop();
    // The next agent waits for the files that have vanished.
    host.shell("rm -r etc/site etc/agent.d/site.yaml");
    host.write("etc/graph.d/a.yaml", "resources: {noop: [{name: other}]}");
    let _agent = host.agent("agent --config etc --hostname h".split(' '));
    wait_until("the agent answers", || host.mgmt(["status"]).code == 0);
    assert_has(&host.ends(1, "apply work --agent").err, &["unrelated graph"]);
}

#[test]
fn a_setting_that_was_just_removed_counts() {
    let (host, _agent) = host_with(SITE);
    host.ok("apply work --agent");
    host.ok("apply work --agent");
    host.write("etc/graph.d/a.yaml", "resources: {noop: [{name: other}]}");
    host.shell("rm -r etc/site etc/agent.d/site.yaml");
    assert_has(&host.ends(1, "apply work --agent").err, &["unrelated graph"]);
}

#[test]
fn a_site_that_reaches_outside_its_directory_needs_root() {
    let (host, _agent) = host_with(
        "== repo/shared/text
shared
== repo/modules/motd/graph.yaml
resources: {file: [{path: OUT/motd, content: x}]}
== repo/web/including.j2
{% include '../shared/text' %}",
    );
    let file = |keys: &str| format!("resources: {{file: [{{path: '{}', {keys}}}]}}", host.path("out/a").display());
    let computed = format!("values: {{from: ../shared}}\n{}", file("source: '{{ from }}/text'"));
    let uses_module = "use: [{module: motd}]".to_owned();
    for graph in [file("source: ../shared/text"), file("template: including.j2"), computed, uses_module] {
        host.write("repo/web/graph.yaml", &graph);
        let remedy = format!("--root {}`", host.path("repo").display());
        assert_has(&host.ends(65, "apply repo/web --agent").err, &[&remedy]);
        host.ok("apply repo/web --agent --root repo");
    }
    assert_eq!(host.shell("cat out/a out/motd"), "shared\nx");
    assert_has(&host.ends(64, "apply repo/web --agent --root out").err, &["--root must be a directory above"]);

    // A file with another name is copied alone, and an absolute path is a file of the host.
    host.write("repo/alone.yaml", file(&format!("source: '{}'", host.path("out/motd").display())));
    host.ok("apply repo/alone.yaml --agent");
    assert_eq!(host.shell("ls etc/site; cat out/a"), "alone.yaml\nx");
}

#[test]
fn a_command_that_ran_once_in_the_site_is_neither_planned_nor_run_again() {
    let graph = "resources: {exec: [{name: once, cmd: 'printf x >>OUT/runs', shell: /bin/sh, cwd: .}]}";
    let (host, _agent) = host_with(&format!("== work/graph.yaml\n{graph}"));
    assert_has(&host.ok("apply work --agent"), &["exec[once]: would run", "1 changed"]);
    assert_has(&host.ok("apply work --agent"), &["plan: 1 ok"]);
    assert_eq!(host.read("out/runs"), "x");
}

#[test]
fn the_starter_site_is_applied_twice_although_it_manages_its_own_directory() {
    let (host, _agent) = host_with("");
    assert_has(&host.ok("init work"), &["sudo mgmt apply work --agent"]);
    let out = host.ok("apply work --agent");
    assert!(host.path("etc/site/files/f1").exists() && !out.contains(".site-new"), "{out}");
    let out = host.ok("apply work --agent --detailed-exitcode");
    assert!(out.starts_with("plan: 6 ok\nconverged in"), "{out}");
}

#[test]
fn the_wait_outlasts_a_restart_and_ends_at_the_time_limit() {
    let (host, agent) = host_with(
        "== work/graph.yaml
resources:
  file:
  - {path: OUT/../etc/agent.yaml, content: 'labels: {role: web}'}
  wait:
  - {name: ready, path: OUT/ready}",
    );
    let mut command = host.agent("apply work --agent".split(' '));
    agent.wait_for_log("restarting the agent", 1);
    host.write("out/ready", "x");
    assert_eq!(command.wait_for_exit(), 0, "{}", command.log());

    host.edit("work/graph.yaml", "out/ready", "out/never");
    let ended = host.ends(3, "apply work --agent --max-runtime 0.2");
    assert_has(&ended.out, &["timed out after", "1 not finished"]);
    assert_has(&ended.err, &["The agent continues"]);
}
