//! A command that destroys something shows it first, and asks on a terminal. `script` provides the terminal.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::process::{ProgramOutput, TestProcess, clean_command};
use mgmt_testkit::site_operator::SiteOperator;
use mgmt_testkit::wait::wait_until;
use serde_json::{Value, json};

use crate::deploys::local_fleet::LocalFleet;

const PROMPT: &str = "[y/N] ";

fn on_terminal(command: &Command) -> TestProcess {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let line: String = words.map(|word| format!(" '{}'", word.display())).collect();
    let mut script = clean_command(["script", "-qec", &format!("exec{line}"), "/dev/null"]);
    script.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    TestProcess::spawn_logged_to(script.stdin(Stdio::piped()), tempfile::NamedTempFile::new().unwrap().path())
}

/// Calls `reply` when the question is there. Returns the screen before the answer as `out`, and the rest as `err`.
#[track_caller]
fn answer(command: &Command, reply: impl FnOnce() -> &'static str) -> ProgramOutput {
    let mut terminal = on_terminal(command);
    let mut keyboard = terminal.take_stdin();
    wait_until("a question or the end", || terminal.log().contains(PROMPT) || !terminal.is_running());
    let out = terminal.log();
    assert!(out.contains(PROMPT), "{command:?} has not asked: {out}");
    writeln!(keyboard, "{}", reply()).unwrap();
    ProgramOutput { code: terminal.wait_for_exit(), err: terminal.log().split_off(out.len()), out }
}

/// Three masters, with a key, an export, and a version that only `web1` can take.
fn fleet_with_something_to_lose() -> LocalFleet {
    let mut fleet = LocalFleet::start(&[("web1", "--role master"), ("web2", "--role master")]);
    fleet.hosts.wait_until_settled(3, 0);
    let first = "  file:\n  - {name: '@@key', path: /x/key, content: k, hosts: [web1]}\n";
    fleet.write_site(first);
    fleet.anna.run("deploy site").shows(0, &["Deploy complete"]);
    fleet.write_site(&format!("{first}  exec:\n  - {{name: new, cmd: 'test {{{{ host }}}} = web1'}}\n"));
    fleet.anna.run("deploy site --first web1").expect_text("Deploy stopped");
    fleet.anna.run("kv put app/version 7").expect_code(0);
    fleet
}

/// A mesh of one host, whose purge waits for exports.
fn start_lone_host(scratch: &std::path::Path) -> HostProcesses {
    let (graph, keys) = (scratch.join("lone.yaml"), scratch.join("keys/"));
    let purge = json!({"name": "keys", "path": keys, "state": "exists", "recurse": true, "purge": true});
    let text = json!({"resources": {"file": [purge]}, "collect": [{"kind": "file", "pattern": keys}]});
    fs::write(&graph, text.to_string()).unwrap();
    let mut hosts = HostProcesses::default();
    hosts.start(HostRecipe {
        args: vec![graph.display().to_string()],
        ..HostRecipe::new(&scratch.join("state"), "lone")
    });
    hosts.wait_until_formed(1, 0);
    hosts
}

/// A part of the answer to a command with `--json`.
fn probe(operator: &SiteOperator, line: &str, pointer: &str) -> Value {
    let mut found = None;
    wait_until(line, || {
        found = serde_json::from_str::<Value>(&operator.run(&format!("{line} --json")).out).ok();
        found.is_some()
    });
    found.unwrap().pointer(pointer).cloned().unwrap_or_default()
}

#[mgmt_testkit::needs("ssh-keygen", "script")]
#[test]
#[ignore = "slow: .ci/run"]
fn each_shows_its_loss_stops_at_no_and_does_not_ask_a_script() {
    let fleet = fleet_with_something_to_lose();
    let lone = start_lone_host(fleet.scratch.path());
    let at = |via: &HostRecipe| SiteOperator { via: via.clone(), ..fleet.anna.clone() };
    let (lb1, web1, lone) = (&fleet.anna, &at(fleet.recipe("web1")), &at(&lone.0["lone"].recipe));
    let _holder = TestProcess::spawn_logged(&mut web1.command("lock backup --ttl 600 -- sleep 600"));
    wait_until("the lock is held", || lb1.run("locks").out.contains("holds"));
    lone.run("kv put only/here 1").expect_code(0);
    let [join, replace] = ["--role master", "--role master --replace lone"].map(|it| lb1.join_line(it).join(" "));
    // Who runs what, a text that it must show, and the state that it changes.
    let rows: [(_, &str, _, &dyn Fn() -> Value); _] = [
        (lb1, "kv delete --starting-with app/", "app/version", &|| probe(lb1, "kv list --latest", "/keys")),
        (lb1, "exports --forget web1", "file[key]", &|| probe(lb1, "exports", "/exports/0/revision")),
        (lone, "exports --none", "file[keys]", &|| probe(lone, "status", "/exchange/purges_waiting")),
        (lb1, "locks --break backup --force", "web1", &|| probe(lb1, "locks", "/locks")),
        (lb1, "deploy abort", "web1", &|| probe(lb1, "deploy status", "/hosts/web1/runs")),
        (lb1, "deploy keys remove spare", "SHA256:", &|| probe(lb1, "deploy keys", "/list")),
        (web1, "obey --none", "version 1 of prod", &|| web1.run("obey").out.into()),
        (lb1, "cluster size 1", "3 masters", &|| lb1.via.members().unwrap().masters().len().into()),
        (lone, "cluster rotate-ca", "certificate", &|| {
            fs::read(lone.via.state_dir().join("mesh/authorities.pem")).unwrap().into()
        }),
        (lone, &join, "1 key", &|| probe(lone, "status --local", "/mesh/cluster")),
        (lone, &replace, "its key", &|| probe(lone, "status --local", "/mesh/peer")),
        (lb1, "cluster remove web2", "web2", &|| lb1.run("members").out.contains("web2").into()),
        (web1, "cluster leave", "web1", &|| lb1.run("members").out.contains("web1").into()),
    ];
    for (operator, line, shown, state) in rows {
        let before = state();
        let declined = answer(&operator.command(line), || "n").shows(1, &["declined"]);
        let (above_question, _) = declined.out.rsplit_once('\n').unwrap_or_default();
        assert!(above_question.contains(shown), "{line}: {}", declined.out);
        assert_eq!(state(), before, "{line}");
        let script = operator.run(line).expect_code(0);
        assert!(!script.err.contains(PROMPT), "{line}");
        wait_until(&format!("`{line}` has its effect"), || state() != before);
    }
}

#[mgmt_testkit::needs("script")]
#[test]
fn deleted_keys_come_back_from_a_backup_and_other_writers_lose_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let hosts = start_lone_host(scratch.path());
    let anna = SiteOperator { home: scratch.path().to_owned(), via: hosts.0["lone"].recipe.clone() };
    let feed = |line: &str, input: &[u8]| {
        anna.write("input", input);
        ProgramOutput::run(anna.command(line).stdin(fs::File::open(anna.home.join("input")).unwrap())).expect_code(0);
    };
    // More keys and more bytes than one request takes.
    feed("kv pipe", (0..600).map(|number| format!("{number} PUT app/{number} old\n")).collect::<String>().as_bytes());
    [0_u8, 1, 255].into_iter().for_each(|byte| feed(&format!("kv put large/{byte} -"), &vec![byte; 256 << 10]));
    let values = |line: &str| -> Vec<_> {
        let list = anna.json(line);
        list["keys"].as_array().unwrap().iter().map(|it| json!([it["key"], it["value"], it["value_hex"]])).collect()
    };
    let (saved, file) = (values("kv list --latest"), format!("{}/backup", anna.home.display()));
    anna.run(&format!("snapshot save {file}")).shows(0, &["keys: 603"]);
    let listed = anna.via.run_plain_command(["snapshot", "inspect", &file, "--starting-with", "large/"]);
    assert_eq!(listed.out, "large/0\nlarge/1\nlarge/255\n");

    let yes_after_put = |key: &str| {
        anna.run(&format!("kv put {key} new")).expect_code(0);
        "y"
    };
    let delete = anna.command("kv delete --starting-with app/");
    anna.run("kv delete --starting-with=").shows(64, &["variable unset", "--yes"]);
    answer(&delete, || yes_after_put("app/unseen")).shows(75, &["and 580 more", "Delete 600 keys?", "out of date"]);
    answer(&delete, || "y").shows(0, &["601 keys deleted"]);
    let all = anna.run("kv delete --starting-with= --yes");
    assert_eq!((all.code, &*all.out, &*all.err), (0, "", "3 keys deleted\n"));

    let restore = |rest: &str| format!("kv restore {file} --starting-with={rest}");
    anna.run(&restore("")).shows(64, &["--yes"]);
    anna.run(&restore("typo")).shows(1, &["no key in the backup"]);
    answer(&anna.command(&restore("app/")), || "n").shows(1, &["+ app/0", "declined"]);
    answer(&anna.command(&restore("app/")), || yes_after_put("app/99")).shows(75, &["after 512 of 600 keys"]);
    anna.run(&restore("app/")).shows(0, &["87 keys restored, 512 unchanged, 1 kept"]);
    assert_eq!(anna.run("kv get --latest app/99").out, "new");
    let mut unasked = on_terminal(&anna.command(&restore(" --overwrite --yes")));
    assert_eq!(unasked.wait_for_exit(), 0, "{}", unasked.log());
    assert!(values("kv list --latest") == saved, "{}", unasked.log());
}
