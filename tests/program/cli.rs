//! Output and exit codes of the commands, tested with the real program.

use std::collections::BTreeMap;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::proc_folder::any_process_with;
use mgmt_testkit::process::{MGMT, ProgramOutput, run_to_end};
use mgmt_testkit::wait::wait_until;
use rustix::process::Signal;
use serde_json::Value;

const GOOD: &str = "graph: good\nresources:\n  file:\n  - {name: a, path: a, content: x, state: exists}\n";
const FAILS: &str = "graph: fails\nresources:\n  file:\n  - {name: b, path: none/b, content: x, state: exists}\n";
const NOOP: &str = "graph: still\nresources:\n  noop:\n  - {name: n}\n";

fn bench(files: &[(&str, &str)]) -> ProgramDirectory {
    let bench = ProgramDirectory::new();
    for (name, text) in files {
        bench.write(name, text);
    }
    bench
}

pub(crate) fn json(ended: &ProgramOutput) -> Value {
    let value: Value = serde_json::from_str(&ended.out).unwrap_or_else(|error| panic!("{error}: {ended:?}"));
    assert_eq!(value["format_version"], 1, "{value}");
    value
}

#[test]
fn exit_codes_match_the_outcome() {
    let both = format!("{GOOD}{}", FAILS.split_once("file:\n").unwrap().1);
    let bench =
        bench(&[("good.yaml", GOOD), ("fails.yaml", FAILS), ("both.yaml", &both), ("wrong.yaml", "graph: ''\n")]);
    let code = |line: &str| bench.mgmt(line.split_whitespace()).code;
    assert_eq!(code("plan good.yaml"), 0);
    assert_eq!(code("plan --detailed-exitcode good.yaml"), 2);
    assert_eq!(code("plan fails.yaml"), 0, "the plan itself succeeded");
    assert_eq!(code("plan --detailed-exitcode fails.yaml"), 4);
    assert_eq!(code("plan --detailed-exitcode both.yaml"), 6);
    assert_eq!(code("apply --detailed-exitcode both.yaml"), 6);
    assert_eq!(code("apply --detailed-exitcode both.yaml"), 4, "the changed file is in its desired state now");
    assert_eq!(code("apply --detailed-exitcode good.yaml"), 0);
    std::fs::remove_file(bench.path("a")).unwrap();
    assert_eq!(code("apply --detailed-exitcode good.yaml"), 2);
    assert_eq!(code("apply good.yaml"), 0);
    assert_eq!(code("apply fails.yaml"), 1);
    assert_eq!(code("run --converged-timeout 0 fails.yaml"), 1);
    assert_eq!(code("run --converged-timeout 0 good.yaml"), 0);
    for verb in ["validate", "plan", "apply", "run"] {
        assert_eq!(code(&format!("{verb} wrong.yaml")), 65, "{verb}");
    }
    for usage in [
        "",
        "no-such-verb",
        "run",
        "plan",
        "apply",
        "run a b c",
        "run good.yaml --file good.yaml",
        "run --sema 0 good.yaml",
    ] {
        assert_eq!(code(usage), 64, "{usage}");
    }
    assert_eq!((code("--help"), code("--version"), code("run --help")), (0, 0, 0));
    assert_eq!(code("run --prefix good.yaml/x good.yaml"), 73, "a file cannot hold the state directory");
    assert_eq!(code("run --hostname _ good.yaml"), 64);
}

#[test]
fn shell_syntax_without_a_shell_is_an_error_only_for_validate() {
    let graph = "graph: g\nresources:\n  exec:\n  - {name: a, cmd: 'touch made > log', creates: made}\n";
    let bench = bench(&[("g.yaml", graph)]);
    let message = "exec[a]: cmd: `>` has no effect without a shell: add `shell: /bin/sh`";
    for (line, code, prefix) in [
        ("validate g.yaml", 65, "g.yaml:4:20: error:"),
        ("validate --no-strict g.yaml", 0, "g.yaml:4:20: warning:"),
        ("apply g.yaml", 0, "warning: g.yaml:4:20:"),
    ] {
        let ended = bench.mgmt(line.split_whitespace());
        assert_eq!(ended.code, code, "{line}: {ended:?}");
        assert!(ended.err.contains(&format!("{prefix} {message}")), "{line}: {ended:?}");
    }
    assert!(bench.path("made").exists() && bench.path(">").exists(), "the file does what it has always done");
}

#[test]
fn a_unit_and_its_alias_must_not_contradict_each_other() {
    let graph = |other: &str| {
        format!(
            "graph: g\nresources:\n  svc:\n  - {{name: ssh, state: running, session: true}}\n  \
             - {{name: sshd, session: true, {other}}}\n"
        )
    };
    let bench = bench(&[("same.yaml", &graph("state: running")), ("other.yaml", &graph("state: stopped"))]);
    let units = bench.path("config/systemd/user");
    std::fs::create_dir_all(&units).unwrap();
    std::fs::write(units.join("ssh.service"), "").unwrap();
    std::os::unix::fs::symlink("ssh.service", units.join("sshd.service")).unwrap();
    let validate = |file: &str| {
        let mut command = bench.command(["validate", file]);
        command.env("XDG_CONFIG_HOME", bench.path("config"));
        run_to_end(command)
    };
    assert_eq!(validate("same.yaml").code, 0);
    let ended = validate("other.yaml");
    assert_eq!(ended.code, 65);
    let message =
        "svc[sshd]: wants the state of the session's unit ssh.service to be 'stopped', but it is 'running' in svc[ssh]";
    assert!(ended.err.contains(message), "{ended:?}");
}

#[test]
fn a_timeout_exits_with_3_and_leaves_no_child() {
    let bench = bench(&[("g.yaml", "graph: g\nresources:\n  exec:\n  - {name: e, cmd: sleep 1234.5678}\n")]);
    for verb in ["run", "apply"] {
        assert_eq!(bench.mgmt([verb, "--max-runtime", "0.3", "g.yaml"]).code, 3, "{verb}");
    }
    assert!(!any_process_with("sleep\x001234.5678"), "a child process is left");
}

#[test]
fn unwritable_output_exits_with_74_and_a_closed_pipe_does_not() {
    let many: String = (0..3000).map(|n| format!("  - {{name: f{n}, path: none/{n}, state: exists}}\n")).collect();
    let bench = bench(&[("g.yaml", &format!("graph: g\nresources:\n  file:\n{many}"))]);
    let shell = |script: &str| run_to_end(bench.command_of(&["sh"], ["-c", script, "sh", &MGMT]));
    let full = shell("\"$1\" plan g.yaml > /dev/full");
    assert_eq!(full.code, 74, "{full:?}");
    // Messages that cannot be printed do not change the result.
    for (verb, code) in [("status", 69), ("validate none.yaml", 65), ("no-such-verb", 64)] {
        let full = shell(&format!("\"$1\" {verb} 2> /dev/full"));
        assert_eq!(full.code, code, "{verb}: {full:?}");
    }
    for verb in ["plan", "plan --json", "validate --json", "apply", "apply --json"] {
        let closed = shell(&format!("{{ \"$1\" {verb} g.yaml; echo $? > code; }} | head -1"));
        assert!(!closed.out.is_empty() && !closed.err.contains("panic"), "{verb}: {closed:?}");
        let code: i32 = bench.read("code").trim().parse().unwrap();
        assert!(code <= 1, "{verb}: {code}");
    }
}

#[test]
fn documented_spellings_of_the_original_work() {
    let bench = bench(&[("g.yaml", GOOD)]);
    let ok = |line: &str| {
        let ended = bench.mgmt(line.split_whitespace());
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
        assert_eq!(bench.read("a"), "x", "{line}");
        std::fs::remove_file(bench.path("a")).unwrap();
    };
    ok("run --file g.yaml --converged-timeout=0");
    ok("run -f g.yaml --converged-timeout=0");
    ok("run --yaml g.yaml --converged-timeout=0");
    ok("apply --file g.yaml");
    ok("run g.yaml --converged-timeout 0 --prometheus --prometheus-listen 127.0.0.1:0");
    ok("run g.yaml --converged-timeout 0 --converger-status-file status");
    let told = bench.read("status");
    assert!(told.ends_with("true\n") && told.lines().all(|line| line == "true" || line == "false"), "{told:?}");
    ok("run --file g.yaml --converged-timeout=0 --graphviz=graph.dot");
    let empty = bench.mgmt(["run", "empty", "--converged-timeout=0"]);
    assert_eq!(empty.code, 0, "{empty:?}");
}

#[test]
fn invalid_mesh_flags_are_rejected_before_any_change() {
    let bench = bench(&[("g.yaml", GOOD)]);
    for (flags, says) in [
        ("--seeds a:1", "--seeds needs a token"),
        ("--seed http://a:1", "--seeds needs a token"),
        ("--seeds a --token t", "token"),
        ("--token-file nowhere --seeds a", "cannot read nowhere"),
        ("--expect 3", "--expect needs --seeds"),
        ("--listen nowhere", "--listen needs an address"),
        ("--no-network --zone a/b", "contradict each other"),
        ("--no-network --mesh-converged", "contradict each other"),
    ] {
        let ended = bench.mgmt(["run", "g.yaml"].into_iter().chain(flags.split(' ')));
        assert!([64, 73].contains(&ended.code), "{flags}: {ended:?}");
        assert!(ended.err.contains(says), "{flags}: {}", ended.err);
        assert!(!bench.path("a").exists());
    }
}

#[test]
fn data_goes_to_stdout_and_the_log_to_stderr() {
    let bench = bench(&[("g.yaml", GOOD)]);
    let plan = bench.mgmt(["plan", "g.yaml"]);
    assert_eq!(
        (plan.err.as_str(), plan.out.lines().last()),
        ("", Some("plan: 1 would change, 0 ok; nothing was changed"))
    );
    assert!(plan.out.contains("~ file[a]: would change: missing") && plan.out.contains("+x"), "{}", plan.out);
    let apply = bench.mgmt(["apply", "g.yaml"]);
    assert!(apply.err.is_empty() && apply.out.starts_with("+ file[a]: missing: created"), "{apply:?}");
    let run = bench.mgmt(["run", "--converged-timeout=0", "g.yaml"]);
    assert!(run.out.is_empty() && run.err.contains("converged after"), "{run:?}");
    let run = bench.mgmt(["run", "--converged-timeout=0", "--log-format=json", "g.yaml"]);
    for line in run.err.lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        assert!(line["timestamp"].is_string(), "{line}");
    }
    bench.write("warns.yaml", format!("{GOOD}comments: x\n"));
    for (colour, escapes) in [("--color=auto", false), ("--color=never", false), ("--color=always", true)] {
        let run = bench.mgmt(["run", "--converged-timeout=0", colour, "warns.yaml"]);
        assert_eq!(run.err.contains('\u{1b}'), escapes, "{colour}: {}", run.err);
    }
}

#[mgmt_testkit::needs("script")]
#[test]
fn a_terminal_gets_colours_unless_no_color_is_set() {
    let bench = bench(&[("warns.yaml", &format!("{GOOD}comments: x\n"))]);
    for (no_color, escapes) in [("", true), ("1", false)] {
        let line = "\"$MGMT\" run --converged-timeout=0 warns.yaml";
        let mut command = bench.command_of(&["script"], ["-qec", line, "/dev/null"]);
        command.env("MGMT", &*MGMT).env("NO_COLOR", no_color).env("TERM", "xterm");
        let output = run_to_end(command).out;
        assert!(output.contains("unknown key"), "{output}");
        assert_eq!(output.contains("\u{1b}[33m"), escapes, "NO_COLOR='{no_color}': {output:?}");
    }
}

#[test]
fn graphs_are_imported_into_the_second_format() {
    let old = "# kept\ngraph: old\nresources:\n  file:\n  - name: a\n    path: a\n    content: x\n  - {name: b, path: b, \
               state: exists}\n";
    let bench = bench(&[("old.yaml", old), ("wrong.yaml", "graph: g\nresources:\n  file:\n  - {name: /a, foo: 1}\n")]);
    let imported = bench.mgmt(["import", "old.yaml"]);
    assert_eq!(imported.code, 0, "{imported:?}");
    assert!(imported.out.starts_with("# kept\nresources:") && imported.out.contains("create: false"), "{imported:?}");
    bench.write("new.yaml", &imported.out);
    assert_eq!(bench.mgmt(["apply", "new.yaml"]).code, 0);
    assert_eq!([bench.path("a").exists(), bench.path("b").exists()], [false, true]);
    let refused = bench.mgmt(["import", "wrong.yaml"]);
    assert_eq!((refused.code, refused.out.as_str()), (65, ""), "{refused:?}");
    assert!(refused.err.contains("unknown key 'foo'"), "{refused:?}");
}

#[test]
fn json_output_has_a_format_version() {
    let bench = bench(&[("g.yaml", GOOD), ("wrong.yaml", "graph: g\nresources:\n  file: 3\n")]);
    let plan = json(&bench.mgmt(["plan", "--json", "g.yaml"]));
    assert_eq!((&plan["counts"]["would_change"], &plan["resources"][0]["answer"]), (&1.into(), &"would change".into()));
    let valid = json(&bench.mgmt(["validate", "--json", "g.yaml", "wrong.yaml"]));
    assert_eq!((&valid["valid"], &valid["files"][0]["valid"]), (&false.into(), &true.into()));
    let apply = json(&bench.mgmt(["apply", "--json", "g.yaml"]));
    assert_eq!((&apply["converged"], &apply["events"][0]["event"]), (&true.into(), &"changed".into()));
    for verb in [["facts", "--json"].as_slice(), &["explain", "--json"], &["explain", "file", "--json"]] {
        let ended = bench.mgmt(verb);
        assert_eq!(ended.code, 0, "{verb:?}");
        json(&ended);
    }
    let agent = bench.agent(["run", "g.yaml"]);
    agent.wait_for_log("converged after", 1);
    std::fs::remove_file(bench.path("a")).unwrap();
    agent.wait_for_log("(drift", 1);
    let status = json(&bench.mgmt(["status", "--json", "--all"]));
    assert_eq!((&status["pid"], &status["changes"]), (&agent.pid().into(), &1.into()));
    let events = bench.mgmt(["events", "--json"]);
    let events: Vec<Value> = events.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(events.iter().all(|event| event["format_version"] == 1), "{events:?}");
    assert_eq!(events.last().unwrap()["cause"], "drift");
    assert_eq!(agent.stop(), 0);
}

#[test]
fn agents_are_found_and_selected_by_host_name() {
    let bench = bench(&[("still.yaml", NOOP)]);
    for verb in ["status", "events"] {
        let none = bench.mgmt([verb]);
        assert_eq!(none.code, 69, "{none:?}");
        // The rest of the message depends on whether root runs an agent on this machine.
        assert!(none.err.contains("error: no agent "), "{}", none.err);
    }
    let one = bench.agent(["run", "--hostname", "one", "still.yaml"]);
    one.wait_for_log("converged after", 1);
    assert_eq!(bench.mgmt(["status"]).code, 0);
    let again = bench.mgmt(["run", "--hostname", "one", "still.yaml"]);
    assert_eq!(again.code, 75);
    assert!(again.err.contains(&format!("process {}", one.pid())), "{}", again.err);
    let two = bench.agent(["run", "--hostname", "two", "still.yaml"]);
    two.wait_for_log("converged after", 1);
    let which = bench.mgmt(["status"]);
    assert_eq!(which.code, 64);
    assert!(which.err.contains("one, two"), "{}", which.err);
    let status = json(&bench.mgmt(["status", "--json", "--hostname", "two"]));
    assert_eq!(status["pid"], two.pid());
    assert_eq!((one.stop(), two.stop()), (0, 0));
    assert_eq!(bench.mgmt(["status", "--hostname", "two"]).code, 69);
}

#[test]
fn a_temporary_prefix_leaves_nothing_behind() {
    let bench = bench(&[("g.yaml", GOOD), ("wrong.yaml", "nothing")]);
    let left = || std::fs::read_dir(bench.path("tmp")).unwrap().map(|e| e.unwrap().file_name()).collect::<Vec<_>>();
    assert_eq!(bench.mgmt(["apply", "--tmp-prefix", "g.yaml"]).code, 0);
    assert!(left().is_empty(), "{:?}", left());
    assert_eq!(bench.mgmt(["run", "--tmp-prefix", "wrong.yaml"]).code, 65);
    assert!(left().is_empty(), "{:?}", left());
    let agent = bench.agent(["run", "--tmp-prefix", "g.yaml"]);
    agent.wait_for_log("converged after", 1);
    assert_eq!(left().len(), 1);
    assert_eq!(agent.stop(), 0);
    assert!(left().is_empty() && !bench.path("state").exists(), "{:?}", left());
}

#[test]
fn signals_stop_reload_and_cancel() {
    let bench = bench(&[
        ("fails.yaml", FAILS),
        (
            "slow.yaml",
            "graph: g\nresources:\n  exec:\n  - {name: e, cmd: 'touch started; exec sleep 600', shell: sh, cwd: .}\n",
        ),
        ("g.yaml", GOOD),
    ]);
    let failed = bench.agent(["run", "fails.yaml"]);
    failed.wait_for_log("converged after", 1);
    assert_eq!(failed.stop(), 1, "a resource is in the failed state at the end");
    let reload = bench.agent(["run", "--no-watch", "g.yaml"]);
    reload.wait_for_log("converged after", 1);
    reload.signal(Signal::HUP);
    reload.wait_for_log("HUP: reloading the graph file", 1);
    reload.wait_for_log("graph replaced: 1 kept", 1);
    assert_eq!(reload.stop(), 0);
    let mut slow = bench.agent(["run", "slow.yaml"]);
    wait_until("the command runs", || bench.path("started").exists());
    slow.signal(Signal::INT);
    slow.wait_for_log("letting running resources finish", 1);
    slow.signal(Signal::INT);
    slow.wait_for_log("cancelling running resources", 1);
    assert_eq!(slow.wait_for_exit(), 1);
}

#[test]
fn noop_checks_every_resource_and_changes_none() {
    let graph = "graph: g\nresources:\n  file:\n  - {name: d, path: d/, state: exists}\n  \
                 - {name: a, path: a, content: x, state: exists, after: ['file[d]']}\n  \
                 exec:\n  - {name: e, cmd: touch ran, cwd: ., after: ['file[a]']}\n";
    let bench = bench(&[("g.yaml", graph)]);
    let apply = bench.mgmt(["apply", "--noop", "--detailed-exitcode", "--json", "g.yaml"]);
    assert_eq!(apply.code, 2, "{apply:?}");
    assert_eq!(json(&apply)["counts"]["would_change"], 3);
    assert_eq!(bench.mgmt(["run", "--noop", "--converged-timeout=0", "g.yaml"]).code, 0);
    assert!(!bench.path("d").exists() && !bench.path("a").exists() && !bench.path("ran").exists());
}

#[test]
fn sema_1_runs_one_resource_at_a_time() {
    let exec = |n| format!("  - {{name: e{n}, cmd: 'mkdir lock && sleep 0.05 && rmdir lock', shell: sh, cwd: .}}\n");
    let bench =
        bench(&[("g.yaml", &format!("graph: g\nresources:\n  exec:\n{}", (0..8).map(exec).collect::<String>()))]);
    assert_eq!(bench.mgmt(["apply", "--sema", "1", "g.yaml"]).code, 0);
}

#[test]
fn commands_without_edges_run_at_the_same_time() {
    let exec = |n| format!("  - {{name: e{n}, cmd: sh meet {n}, cwd: .}}\n");
    let graph = format!("graph: g\nresources:\n  exec:\n{}", (0..8).map(exec).collect::<String>());
    let meet = "touch $1.begun; until set -- *.begun; [ $# = 8 ]; do sleep 0.05; done";
    bench(&[("g.yaml", &graph), ("meet", meet)]).mgmt(["apply", "--max-runtime=120", "g.yaml"]).expect_code(0);
}

#[test]
fn graphviz_output_is_written_by_run_and_apply() {
    let bench = bench(&[("g.yaml", GOOD), ("fails.yaml", FAILS)]);
    for (verb, graph) in [("apply", "g.yaml"), ("apply", "fails.yaml"), ("run", "g.yaml")] {
        let quiet = if verb == "run" { "--converged-timeout=0" } else { "--max-runtime=120" };
        bench.mgmt([verb, quiet, "--graphviz", "out.dot", graph]);
        let dot = bench.read("out.dot");
        assert!(dot.starts_with("digraph") && dot.contains("file["), "{dot}");
    }
    let graph = bench.mgmt(["graph", "g.yaml"]);
    assert!(graph.code == 0 && graph.out.starts_with("digraph"), "{graph:?}");
}

const SECRETS: &str = "graph: g
resources:
  file:
  - {name: f, path: f, content: 's3cret content', state: exists, sensitive: true, mode: '0644'}
  - {name: g, path: none/g, content: 's3cret failing', state: exists, sensitive: true}
  - {name: h, path: h, content: 's3cret by mode', state: exists, mode: '0600'}
  exec:
  - {name: e, cmd: 'echo s3cret output; echo s3cret error >&2', shell: sh, sensitive: true, env: {A: s3cret}}
  - {name: x, cmd: 'echo s3cret output; exit 3', shell: sh, sensitive: true}
  - {name: y, cmd: 'true', ifcmd: 'echo s3cret guard; exit 1', ifshell: sh, sensitive: true}
  - {name: z, cmd: s3cret-program, sensitive: true}
  msg:
  - {name: m, body: 's3cret body', sensitive: true}
";

#[test]
fn sensitive_values_are_never_printed() {
    let bench = bench(&[("g.yaml", SECRETS)]);
    let mut texts = BTreeMap::new();
    let mut hear = |line: &str| {
        let ended = bench.mgmt(line.split_whitespace());
        texts.insert(line.to_owned(), ended.out + &ended.err);
    };
    hear("validate g.yaml");
    hear("validate --json g.yaml");
    for round in ["", " --full-diff"] {
        hear(&format!("plan -vv g.yaml{round}"));
        hear(&format!("plan -vv --json g.yaml{round}"));
    }
    hear("apply -vv --noop g.yaml");
    hear("apply -vv g.yaml --graphviz one.dot");
    bench.write("f", "s3cret before");
    bench.write("h", "s3cret before");
    hear("plan g.yaml");
    hear("plan --json g.yaml --full-diff");
    hear("apply -vv --json g.yaml");
    hear("graph g.yaml");
    hear("graph --format svg g.yaml");
    let agent = bench.agent(["run", "-vv", "g.yaml", "--graphviz", "two.dot"]);
    agent.wait_for_log("converged after", 1);
    bench.write("f", "s3cret drift");
    agent.wait_for_log("(drift", 1);
    hear("events");
    hear("events --json");
    hear("status --all");
    hear("status --all --json");
    texts.insert("the agent's log".into(), agent.log());
    assert_eq!(agent.stop(), 1);
    for file in ["one.dot", "two.dot"] {
        texts.insert(file.to_owned(), bench.read(file));
    }
    for (line, text) in texts {
        assert!(!text.contains("s3cret"), "{line}:\n{text}");
        assert!(!text.is_empty(), "{line} printed nothing");
    }
}

#[test]
fn noop_keeps_leftover_temporary_files() {
    let bench = bench(&[("g.yaml", GOOD), ("a", "x"), (".mgmt~999999999-0", "left behind")]);
    assert_eq!(bench.mgmt(["apply", "--noop", "g.yaml"]).code, 0);
    assert!(bench.path(".mgmt~999999999-0").exists());
    assert_eq!(bench.mgmt(["apply", "g.yaml"]).code, 0);
    assert!(!bench.path(".mgmt~999999999-0").exists());
}

#[test]
fn a_copied_directory_skips_files_with_their_own_resource() {
    let graph = "graph: g\nresources:\n  file:\n  \
                 - {name: tree, path: to/, source: from/, recurse: true, state: exists}\n  \
                 - {name: own, path: to/own, content: ours, state: exists}\n";
    let bench = bench(&[("g.yaml", graph)]);
    std::fs::create_dir(bench.path("from")).unwrap();
    bench.write("from/own", "theirs");
    bench.write("from/other", "theirs");
    assert_eq!(bench.mgmt(["apply", "g.yaml"]).code, 0);
    assert_eq!((bench.read("to/own"), bench.read("to/other")), ("ours".into(), "theirs".into()));
    assert_eq!(bench.mgmt(["apply", "--detailed-exitcode", "g.yaml"]).code, 0, "the resources undo each other");
}

#[test]
fn a_run_with_a_poll_ends_after_a_longer_quiet_time() {
    let graph = "graph: g\nresources:\n  file:\n  - {name: a, path: a, content: x, state: exists, meta: {poll: 1}}\n";
    let bench = bench(&[("g.yaml", graph)]);
    let ended = bench.mgmt(["run", "--max-runtime=120", "--converged-timeout=1.5", "g.yaml"]);
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[test]
fn resources_that_undo_each_other_fail_and_are_named() {
    let lines = "graph: g\nresources:\n  line:\n  - {name: a, path: f, starts: 'Port ', line: Port 22, create: true}\n  \
                 - {name: b, path: f, starts: 'Port ', line: Port 2222, create: true}\n";
    let slow = "graph: g\nresources:\n  exec:\n  - {name: a, cmd: sleep 0.4; echo a > f, shell: /bin/sh, \
                ifcmd: '! grep -q a f', ifshell: /bin/sh, watchfiles: [f]}\n  \
                - {name: b, cmd: sleep 0.4; echo b > f, shell: /bin/sh, ifcmd: '! grep -q b f', ifshell: /bin/sh, \
                watchfiles: [f]}\n";
    let bench = bench(&[("lines.yaml", lines), ("slow.yaml", slow), ("f", "")]);
    for file in ["lines.yaml", "slow.yaml"] {
        let ended = bench.mgmt(["apply", "--max-runtime=120", file]);
        assert_eq!(ended.code, 1, "{file}: {ended:?}");
        let named =
            ended.out.lines().any(|line| line.contains("contradicts") && line.contains("[a]") && line.contains("[b]"));
        assert!(named, "{file}: {ended:?}");
    }
}

#[test]
fn a_refresh_that_failed_is_planned_and_done_by_every_command() {
    let graph = "graph: g\nresources:\n  file:\n  - {name: a, path: a, content: x, state: exists, notify: ['exec[reload]']}\n  \
                 exec:\n  - {name: reload, cmd: test -e ready, refreshonly: true}\n";
    let bench = bench(&[("g.yaml", graph), ("other.yaml", NOOP)]);
    assert_eq!(bench.mgmt(["apply", "g.yaml"]).code, 1);
    assert_eq!(bench.mgmt(["apply", "other.yaml"]).code, 0);
    let plan = bench.mgmt(["plan", "g.yaml"]);
    assert!(plan.out.contains("exec[reload]: would run"), "{plan:?}");
    bench.write("ready", "");
    let run = bench.mgmt(["run", "--converged-timeout=0", "g.yaml"]);
    assert!(run.code == 0 && run.err.contains("exec[reload]"), "{run:?}");
    let plan = bench.mgmt(["plan", "g.yaml"]);
    assert!(plan.out.contains("plan: 2 ok"), "{plan:?}");
}

#[test]
fn failures_have_their_priority_in_the_journal() {
    let bench = bench(&[("fails.yaml", FAILS), ("wrong.yaml", "graph: ''\n")]);
    for (command, says) in [
        ("run --converged-timeout=0 fails.yaml", "failed"),
        ("validate wrong.yaml", "wrong.yaml:1"),
        ("run wrong.yaml", "error: wrong.yaml"),
    ] {
        let script = format!("JOURNAL_STREAM=$(stat -Lc %d:%i /dev/stderr) \"$0\" {command}");
        let ended = run_to_end(bench.command_of(&["sh"], ["-c", &script, &MGMT]));
        let line = ended.err.lines().find(|line| line.contains(says));
        assert!(line.is_some_and(|line| line.starts_with("<3>")), "{command}: {ended:?}");
    }
}

#[test]
fn apply_names_the_agent_that_would_undo_it() {
    let bench = bench(&[("one.yaml", GOOD), ("two.yaml", &GOOD.replace("content: x", "content: y"))]);
    let agent = bench.agent(["run", "--no-network", "one.yaml"]);
    agent.wait_for_log("converged after", 1);
    bench.mgmt(["apply", "two.yaml"]).shows(1, &["manages file[a] differently", "one.yaml, instead"]);
    bench.write("other.yaml", "resources: {file: [{path: other, content: x}]}");
    let applied = bench.mgmt(["apply", "other.yaml"]);
    assert!(applied.out.contains("an agent (process ") && applied.out.contains("one.yaml"), "{applied:?}");
    assert_eq!(agent.stop(), 0);
}

#[test]
fn words_of_other_tools_lead_to_the_right_command() {
    let bench = bench(&[("g.yaml", GOOD), ("h.mcl", "file \"/tmp/x\" {\n\tcontent => \"x\",\n}\n")]);
    for (command, says) in [
        ("revert", "mgmt deploy rollback NUMBER"),
        ("start", "mgmt run FILE"),
        ("history", "mgmt events"),
        ("staus", "mgmt status"),
        ("apply --dry-run g.yaml", "mgmt plan"),
        ("deploy site --dry-run", "mgmt deploy DIR --plan"),
        ("apply -n g.yaml", "mgmt plan"),
        ("run lang h.mcl", "write the graph in YAML"),
        ("run h.mcl", "write the graph in YAML"),
        ("validate h.mcl", "write the graph in YAML"),
        ("graph -o a.png g.yaml", "dot -Tpng"),
    ] {
        let ended = bench.mgmt(command.split_whitespace());
        assert!(ended.code == 64 && ended.err.contains(says), "{command}: {ended:?}");
    }
    for (command, says) in [
        ("help", "Usage: mgmt"),
        ("help run", "Usage: mgmt run"),
        ("help cluster allow", "Usage: mgmt cluster allow"),
        ("help svc", "svc: "),
        ("explain service", "svc: "),
    ] {
        let ended = bench.mgmt(command.split_whitespace());
        assert!(ended.code == 0 && ended.out.contains(says), "{command}: {ended:?}");
    }
}

#[test]
fn variables_of_the_original_count() {
    let bench = bench(&[("g.yaml", NOOP)]);
    let run = |variables: &[(&str, &str)], arguments: &[&str]| {
        let mut command = bench.command(["run", "--no-network", "g.yaml"].iter().chain(arguments));
        command.envs(variables.iter().copied());
        run_to_end(command)
    };
    assert_eq!(run(&[("MGMT_CONVERGED_TIMEOUT", "0")], &[]).code, 0);
    assert_eq!(run(&[("MGMT_CONVERGER_TIMEOUT", "0")], &["--converged-exit"]).code, 0);
    assert_eq!(run(&[("MGMT_MAX_RUNTIME", "1")], &[]).code, 3);
    assert_eq!(run(&[("MGMT_MAX_RUNTIME", "soon")], &[]).code, 64);
    let prefix = bench.path("elsewhere");
    assert_eq!(run(&[("MGMT_PREFIX", prefix.to_str().unwrap())], &["--converged-timeout=0"]).code, 0);
    assert!(prefix.is_dir());
    let ignored = run(&[("MGMT_SEEDS", "http://127.0.0.1:2379")], &["--converged-timeout=0"]);
    assert!(ignored.code == 0 && ignored.err.contains("no effect here: MGMT_SEEDS"), "{ignored:?}");
}
