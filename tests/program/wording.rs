//! What a new user reads: the help, its topics, advice, and the lines about changes.

use mgmt::cli::Exit;
use mgmt_testkit::directory::ProgramDirectory;
use serde_json::Value;

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

/// A directory with the graph of `mgmt init` in `hello`.
fn with_first_graph() -> ProgramDirectory {
    let directory = ProgramDirectory::new();
    directory.mgmt(["init", "hello"]).expect_code(0);
    directory
}

#[test]
fn the_first_screen_of_the_help_is_enough_to_start() {
    let directory = ProgramDirectory::new();
    let help = directory.mgmt(["--help"]).expect_code(0).out;
    let screen: Vec<_> = help.lines().take(24).collect();
    let steps: Vec<_> = screen.iter().filter_map(|line| line.strip_prefix("  mgmt ")?.split("  ").next()).collect();
    let (workflows, steps) = steps.split_at(3);
    assert_eq!(workflows, ["apply SITE --agent", "apply SITE --ssh LIST", "deploy SITE"], "{help}");
    assert_eq!(steps, ["demo", "init hello", "plan hello", "apply hello", "explain file"], "{help}");
    // The demo has a test of its own.
    for step in &steps[1..] {
        directory.mgmt(step.split(' ')).expect_code(0);
    }
    assert_eq!(directory.read("hello/files/f1"), "i am f1\n");
    assert!(screen.contains(&"Write a graph:"), "{help}");
}

#[test]
fn the_short_help_fits_one_screen() {
    let help = ProgramDirectory::new().mgmt(["-h"]).shows(0, &["--agent", "--ssh", "\n  status ", "mgmt --help"]).out;
    assert!(help.lines().count() <= 23 && help.lines().all(|line| line.len() <= 80), "{help}");
}

#[test]
fn the_help_and_the_manual_page_have_the_same_headings() {
    let directory = ProgramDirectory::new();
    let help = directory.mgmt(["--help"]).shows(0, &["mgmt explain exit-codes", "--verbose", "--version"]).out;
    let man = directory.mgmt(["man"]).expect_code(0).out;
    for (heading, first) in
        [("Write a graph", "init"), ("Operate this host", "status"), ("Many hosts", "enroll"), ("The mesh", "demo")]
    {
        assert!(help.contains(&format!("\n{heading}:\n  {first} ")), "{heading}:\n{help}");
        assert!(man.contains(&format!(".SH \"{heading}\"\n.TP\nmgmt\\-{first}(1)")), "{heading}:\n{man}");
    }
    directory.mgmt(["completions", "bash"]).shows(0, &[" settings exit-codes"]);
}

#[test]
fn every_exit_code_is_explained() {
    let directory = ProgramDirectory::new();
    let text = directory.mgmt(["explain", "exit-codes"]).shows(0, &["  65  invalid graph file. Fix the graph."]).out;
    let record = json(&directory.mgmt(["explain", "exit-codes", "--json"]).out);
    for (place, exit) in Exit::ALL.into_iter().enumerate() {
        assert!(text.contains(&format!("\n  {} ", exit as u8)), "{exit:?}:\n{text}");
        assert_eq!(record["exit_codes"][place]["code"], exit as u8);
    }
}

#[test]
fn the_explained_settings_are_those_of_the_agent() {
    let directory = ProgramDirectory::new();
    let settings = || {
        let text = directory.mgmt(["agent", "--config", "agent.yaml", "--print-config"]).expect_code(0).out;
        let mut lines: Vec<_> = text.lines().map(|line| line.split(" #").next().unwrap().trim().to_owned()).collect();
        // The default graph is beside the settings.
        lines
            .iter_mut()
            .for_each(|line| *line = line.replace(directory.path("graph.d").to_str().unwrap(), "/etc/mgmt/graph.d"));
        lines
    };
    let built_in = settings();
    let topic = json(&directory.mgmt(["explain", "settings", "--json"]).out)["topic"].take();
    let mut names = Vec::new();
    for key in topic["keys"].as_array().unwrap() {
        let name = key["name"].as_str().unwrap();
        names.push(name);
        let Some(default) = key["default"].as_str() else {
            assert!(["null", "[]", "{}"].iter().any(|none| built_in.contains(&format!("{name}: {none}"))), "{name}");
            continue;
        };
        let nested = name.rsplit('.').fold(default.to_owned(), |inner, key| format!("{{{key}: {inner}}}"));
        directory.write(&format!("agent.d/{name}.yaml"), nested);
    }
    assert_eq!(settings(), built_in, "an explained default is not the real one");
    let mut real: Vec<_> = built_in.iter().map(|line| line.split(':').next().unwrap()).collect();
    real.sort_unstable();
    names.sort_unstable();
    assert_eq!(names, real);
    directory.write("agent.d/z-example.yaml", topic["example"].as_str().unwrap());
    assert!(settings().contains(&"undo.days: 30".to_owned()));
}

#[test]
fn a_first_run_of_a_command_is_not_called_a_repetition() {
    let directory = with_first_graph();
    directory.mgmt(["plan", "hello"]).shows(0, &["~ exec[report]: would run because it is notified\n"]);
    directory
        .mgmt(["apply", "--noop", "hello"])
        .shows(0, &["would change: missing\n", "file[f1]: would wait for file[files]", "checked in "]);
    let ran = "exec[report]: ran because it was notified: exit 0 after ";
    directory.mgmt(["apply", "hello"]).shows(0, &[ran, "file[f1]: missing: created, 8 bytes (took "]);
    directory.mgmt(["events", "--since", "1h"]).shows(0, &[ran, "file[f1]: missing: created, 8 bytes (first check)\n"]);
    directory.mgmt(["audit", "verify"]).shows(0, &["the history is intact"]);
}

#[test]
fn json_has_the_recorded_words() {
    let record = json(&with_first_graph().mgmt(["apply", "hello", "--json"]).out);
    let event = record["events"].as_array().unwrap().iter().find(|event| event["resource"] == "exec[report]").unwrap();
    assert_eq!((&event["drift"], &event["cause"]), (&"runs again: refreshed".into(), &"first".into()));
    assert!(event["text"].as_str().unwrap().starts_with("exit 0, "), "{event}");
}

#[test]
fn the_time_to_converge_leaves_out_the_timeout() {
    let directory = with_first_graph();
    let start = std::time::Instant::now();
    let ending = "0 failures; 4 would change without noop; then idle for 1 s";
    let log = directory.mgmt(["run", "--noop", "--converged-timeout=1", "hello"]).shows(0, &[ending]).err;
    let millis: f64 = log.split("converged after ").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
    assert!(millis + 1000.0 <= start.elapsed().as_secs_f64() * 1e3, "{log}");
}

#[test]
fn a_resource_after_a_failed_one_is_blocked() {
    let directory = ProgramDirectory::new();
    directory.write("g.yaml", "resources:\n  exec: [{name: a, cmd: 'false'}]\n  noop: [{name: a, after: ['exec[a]']}]");
    directory.mgmt(["apply", "g.yaml"]).shows(1, &["1 failed, 1 blocked"]);
    let agent = directory.agent(["run", "g.yaml"]);
    agent.wait_for_log("not converged after", 1);
    directory.mgmt(["status"]).shows(0, &["1 blocked, 1 failed", "  blocked      noop[a], depends on exec[a]"]);
    assert_eq!(json(&directory.mgmt(["status", "--json"]).out)["counts"]["held back"], 1);
    directory.mgmt(["pause", "a"]).shows(1, &["did you mean 'exec[a]' or 'noop[a]'?"]);
}

#[test]
fn advice_names_the_service() {
    let directory = with_first_graph();
    directory.mgmt(["plan"]).shows(64, &["/etc/mgmt/graph.d"]);
    directory.mgmt(["start"]).shows(64, &["systemctl start mgmt"]);
    for command in ["status", "events -f"] {
        directory.mgmt(command.split(' ')).shows(69, &["systemctl start mgmt"]);
    }
    assert!(directory.mgmt(["doctor"]).out.contains("`systemctl start mgmt`"));
    directory.write("graph.d/a.yaml", "resources: {noop: [{name: a}]}");
    let service = directory.agent(["agent", "--config", "agent.yaml", "--no-network"]);
    service.wait_for_log("converged after", 1);
    directory.mgmt(["run", "hello"]).shows(75, &["the agent is already running", "/etc/mgmt/graph.d"]);
}

#[test]
fn a_mistake_is_reported_once_and_with_its_remedy() {
    let directory = ProgramDirectory::new();
    directory.write("pkg.yaml", "resources: {pkg: [{name: a, state: install}]}");
    for verb in ["validate", "plan"] {
        let errors = directory.mgmt([verb, "pkg.yaml"]).shows(65, &["write 'installed'"]).err;
        assert_eq!(errors.matches("pkg[a]: state").count(), 1, "{errors}");
    }
    directory.write("file.yaml", "resources: {file: [{path: none/a, content: x}]}");
    let remedy = "does not exist. To create that directory, declare a file";
    directory.mgmt(["plan", "file.yaml"]).shows(0, &[remedy]);
    directory.mgmt(["apply", "file.yaml"]).shows(1, &[remedy]);
}

#[test]
fn a_short_timeout_without_a_unit_is_only_a_note() {
    let directory = ProgramDirectory::new();
    directory.write("g.yaml", "resources: {noop: [{name: a, meta: {timeout: 30}}]}");
    let note = ": note: noop[a]: meta.timeout: 30 without a unit means 30 ms";
    for command in ["validate --fail-on-warnings g.yaml", "plan g.yaml"] {
        directory.mgmt(command.split(' ')).shows(0, &[note]);
    }
}
