//! Commands for the mesh, tested with the real program: output, exit codes and the pipe protocol. A single host runs on
//! loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{ChildStdin, ChildStdout, Stdio};

use expect_test::{Expect, expect};
use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::{MGMT, ProgramOutput, TestProcess, run_to_end};
use mgmt_testkit::wait::wait_until;
use serde_json::Value;

use crate::cli::json;

/// The agent of a host that has founded a mesh alone.
struct FoundedMesh {
    bench: ProgramDirectory,
    agent: TestProcess,
}

impl FoundedMesh {
    fn new() -> Self {
        let bench = ProgramDirectory::new();
        let agent = bench.agent(["run", "--hostname", "a", "empty"]);
        let founder = Self { bench, agent };
        wait_until("it is a member with a quorum", || {
            let status = founder.run("status --json");
            status.code == 0 && json(&status)["mesh"]["quorum"] == true
        });
        founder
    }

    fn run(&self, line: &str) -> ProgramOutput {
        self.bench.mgmt(line.split_whitespace())
    }

    /// Runs commands and compares their output, their messages, and exit codes other than 0.
    fn expect_output(&self, lines: &[&str], expect: Expect) {
        let mut all = String::new();
        for line in lines {
            let ProgramOutput { code, out, err } = self.run(line);
            all += &format!("$ {line}\n{out}");
            if !out.is_empty() && !out.ends_with('\n') {
                all.push('\n');
            }
            all += &err;
            if code != 0 {
                all += &format!("[{code}]\n");
            }
        }
        expect.assert_eq(&all);
    }
}

/// A running `kv pipe`. Killed when dropped.
struct KvPipeProcess {
    process: TestProcess,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl KvPipeProcess {
    fn start(founder: &FoundedMesh) -> Self {
        let mut command = founder.bench.command(["kv", "pipe"]);
        let mut process = TestProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        Self { input: Some(process.take_stdin()), output: BufReader::new(process.take_stdout()), process }
    }

    fn send(&mut self, bytes: &[u8]) {
        self.input.as_mut().unwrap().write_all(bytes).unwrap();
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn request(&mut self, line: &str) -> String {
        self.send(format!("{line}\n").as_bytes());
        self.read_line()
    }
}

#[test]
fn keys_are_written_read_and_deleted() {
    let founder = FoundedMesh::new();
    founder.expect_output(
        &[
            "kv get a/b",
            "kv put a/b hello",
            "kv put a/c -- -5",
            "kv get a/b",
            "kv get --latest a/c",
            "kv list",
            "kv list --keys a/c",
            "kv delete a/x",
            "kv delete a/b",
            "kv delete --starting-with a/",
            "kv list",
            "kv put k",
            "kv get x --latest --timeout nonsense",
        ],
        expect![[r#"
            $ kv get a/b
            error: there is no key a/b
            [1]
            $ kv put a/b hello
            $ kv put a/c -- -5
            $ kv get a/b
            hello
            $ kv get --latest a/c
            -5
            $ kv list
            a/b hello
            a/c -5
            $ kv list --keys a/c
            a/c
            $ kv delete a/x
            error: there is no key a/x
            [1]
            $ kv delete a/b
            $ kv delete --starting-with a/
            1 key deleted
            $ kv list
            $ kv put k
            error: the following required arguments were not provided:
              <VALUE>

            Usage: mgmt kv put <KEY> <VALUE>

            For more information, try '--help'.
            [64]
            $ kv get x --latest --timeout nonsense
            error: invalid value 'nonsense' for '--timeout <SECONDS>': unknown unit 'nonsense': use ms, s, m, h or d

            For more information, try '--help'.
            [64]
        "#]],
    );
    let put = json(&founder.run("kv put t v --lease 60 --json"));
    assert_eq!((&put["key"], &put["ttl_s"]), (&Value::from("t"), &Value::from(60)));
    let got = json(&founder.run("kv get t --json"));
    assert_eq!((&got["value"], &got["version"], &got["lease"]), (&Value::from("v"), &Value::from(1), &put["lease"]));
    assert!(got["age_ms"].is_u64() && got["revision"].is_u64(), "{got}");
    let long = "x".repeat((3 << 19) + 1);
    founder.bench.write("long", &long);
    let mut put = founder.bench.command(["kv", "put", "long", "-"]);
    put.stdin(std::fs::File::open(founder.bench.path("long")).unwrap());
    let ended = run_to_end(put);
    assert_eq!(ended.code, 64, "{ended:?}");
    assert!(ended.err.contains("too large"), "{ended:?}");
    assert_eq!(founder.agent.stop(), 0);
}

#[test]
fn members_status_tokens_and_rules() {
    let founder = FoundedMesh::new();
    let members = json(&founder.run("members --json"));
    assert_eq!(members["leader"], "a");
    let member = &members["members"][0];
    for (name, value) in [("host", "a"), ("role", "master"), ("state", "up"), ("zone", "")] {
        assert_eq!(member[name], value, "{member}");
    }
    assert!(member["peer"].is_string() && member["address"].is_string() && member["revision"].is_u64(), "{member}");
    let mesh = &json(&founder.run("status --json"))["mesh"];
    assert_eq!((&mesh["stage"], &mesh["role"], &mesh["leads"]), (&"member".into(), &"master".into(), &true.into()));
    assert_eq!((&mesh["masters"], &mesh["ideal"]), (&serde_json::json!(["a"]), &5.into()));
    founder.expect_output(
        &[
            "cluster size",
            "cluster size 3",
            "cluster size",
            "cluster size 4",
            "cluster allow web* app/",
            "cluster allow WEB! app/",
            "cluster rules",
            "cluster disallow web* app/",
            "cluster disallow web* app/",
            "cluster rules",
            "cluster remove nobody",
            "cluster remove a",
            "token revoke nosuch",
        ],
        expect![[r#"
            $ cluster size
            5
            $ cluster size 3
            $ cluster size
            3
            $ cluster size 4
            error: invalid value '4' for '[MASTERS]'
              [possible values: 1, 3, 5, 7]

            For more information, try '--help'.
            [64]
            $ cluster allow web* app/
            $ cluster allow WEB! app/
            error: the command has invalid arguments
            [64]
            $ cluster rules
            HOSTS  KEYS
            web*   app/*
            $ cluster disallow web* app/
            $ cluster disallow web* app/
            error: no such rule
            [1]
            $ cluster rules
            There are no rules: only admins can write keys.
            $ cluster remove nobody
            error: there is no host 'nobody' in the mesh: see `mgmt members`. For a former member, use `mgmt exports --forget HOST`
            [1]
            $ cluster remove a
            error: cannot remove the local host: use `mgmt cluster leave`
            [64]
            $ token revoke nosuch
            error: no such token
            [1]
        "#]],
    );
    let token = json(&founder.run("token create --role master --uses 3 --ttl 1h --host web1 --json"));
    assert!(token["token"].as_str().unwrap().starts_with("mgmt1_"), "{token}");
    let id = token["id"].as_str().unwrap();
    let listed = json(&founder.run("token list --json"));
    let found = listed["tokens"].as_array().unwrap().iter().find(|other| other["id"] == id).unwrap();
    assert_eq!((&found["role"], &found["state"], &found["host"]), (&"master".into(), &"good".into(), &"web1".into()));
    assert!(!founder.run("token list --json").out.contains(token["token"].as_str().unwrap()), "a secret is shown");
    assert_eq!(founder.run(&format!("token revoke {}", token["token"].as_str().unwrap())).code, 0);
    assert!(!founder.run("token list").out.contains(id));
    assert_eq!(founder.agent.stop(), 0);
}

#[test]
fn a_lock_is_held_by_one_command_at_a_time() {
    let founder = FoundedMesh::new();
    let first = founder.run("lock backup -- sh -c exit");
    assert_eq!(first.code, 0, "{first:?}");
    let program = MGMT.as_str();
    let inner = format!("echo $MGMT_FENCE; {program} lock backup -- true; echo $?; exit 7");
    let held = founder.bench.mgmt(["lock", "backup", "--", "sh", "-c", &inner]);
    assert_eq!(held.code, 7, "{held:?}");
    let lines: Vec<_> = held.out.lines().collect();
    assert!(lines[0].parse::<u64>().unwrap() > 0, "{held:?}");
    assert_eq!(lines[1], "75", "{held:?}");
    assert!(held.err.contains("the lock 'backup' is in use"), "{held:?}");
    let two = format!("{program} lock --count 2 pair -- sh -c 'echo in'");
    let ended = founder.bench.mgmt(["lock", "--count", "2", "pair", "--", "sh", "-c", &two]);
    assert_eq!((ended.code, ended.out.as_str()), (0, "in\n"), "{ended:?}");
    assert_eq!(founder.bench.mgmt(["lock", "x", "--", "/no/such/program"]).code, 1);
    assert_eq!(founder.bench.mgmt(["lock", "x"]).code, 64);
    // The locks of an agent end with it, and commands that run under them are terminated.
    let mut command = founder.bench.command(["lock", "x", "--", "sh", "-c", "touch held; exec sleep 1234.5"]);
    let mut holder = TestProcess::spawn_logged(&mut command);
    wait_until("the lock is held", || founder.bench.path("held").exists());
    assert_eq!(founder.run("lock x -- true").code, 75);
    drop(founder.agent);
    assert_eq!(holder.wait_for_exit(), 75);
}

#[test]
fn the_pipe_fails_when_its_agent_dies() {
    let founder = FoundedMesh::new();
    let mut pipe = KvPipeProcess::start(&founder);
    assert!(pipe.request("1 FOLLOW a").starts_with("1 OK "));
    founder.bench.mgmt(["kv", "put", "a b", "c"]).expect_code(0);
    assert_eq!(pipe.read_line(), "1 ODD a b");
    // Its output is a file, so it copies.
    let mut command = founder.bench.command(["kv", "pipe"]);
    let mut copier = TestProcess::spawn_logged_to(command.stdin(Stdio::piped()), &founder.bench.path("answers"));
    let mut input = copier.take_stdin();
    input.write_all(b"2 LEADER\n").unwrap();
    copier.wait_for_log("2 OK", 1);
    founder.agent.kill();
    assert_eq!((pipe.process.wait_for_exit(), copier.wait_for_exit()), (69, 69));
}

#[test]
fn the_pipe_answers_every_request() {
    let founder = FoundedMesh::new();
    let mut pipe = KvPipeProcess::start(&founder);
    assert!(pipe.request("1 PUT a.k v").starts_with("1 OK "));
    assert_eq!(pipe.request("2 GET a.k"), "2 OK v");
    assert_eq!(pipe.request("3 GET none"), "3 ERR missing there is no such key");
    assert_eq!(pipe.request("4 LEADER"), "4 OK 0");
    assert!(pipe.request("5 WATCH a.").starts_with("5 OK "));
    let mut other = KvPipeProcess::start(&founder);
    for n in 0..20 {
        assert!(other.request(&format!("{n} PUT a.k {n}")).starts_with(&format!("{n} OK ")));
    }
    for n in 0..20 {
        assert_eq!(pipe.read_line(), format!("5 EV a.k {n}"));
    }
    other.send(b"\xff\xff\nx\n9 PUT a\n9 PUT a b c\n");
    for start in ["? ERR usage", "x ERR usage", "9 ERR usage", "9 ERR usage"] {
        let line = other.read_line();
        assert!(line.starts_with(start), "{line}");
    }
    // Many requests at once, then the end of input: all are answered, and the program exits.
    let many: String = (0..1000).map(|n| format!("m{n} PUT b.{n} v\n")).collect();
    let mut input = other.input.take().unwrap();
    let writer = std::thread::spawn(move || input.write_all(many.as_bytes()).unwrap());
    let answered: Vec<_> = other.output.by_ref().lines().map(Result::unwrap).collect();
    writer.join().unwrap();
    assert_eq!(answered.len(), 1000);
    assert!(answered.iter().all(|line| line.contains(" OK ")), "{answered:?}");
    assert_eq!(other.process.wait_for_exit(), 0);
    assert_eq!(founder.run("kv list --keys b.").out.lines().count(), 1000);
    assert_eq!(founder.agent.stop(), 0);
    assert_eq!(pipe.read_line(), "", "the agent has ended");
}

#[test]
fn the_pipe_also_reads_a_file() {
    let founder = FoundedMesh::new();
    std::fs::write(founder.bench.path("requests"), "1 GET none\n").unwrap();
    let input = std::fs::File::open(founder.bench.path("requests")).unwrap();
    let ended = ProgramOutput::run(founder.bench.command(["kv", "pipe"]).stdin(input)).expect_code(0);
    assert_eq!(ended.out, "1 ERR missing there is no such key\n");
}

#[test]
fn the_agent_serves_passed_pipes_until_their_process_ends() {
    let founder = FoundedMesh::new();
    let mut pipe = KvPipeProcess::start(&founder);
    assert_eq!(pipe.request("1 LEADER"), "1 OK 0");
    let process = format!("/proc/{}", pipe.process.pid());
    assert_eq!(std::fs::read_dir(format!("{process}/task")).unwrap().count(), 1, "no thread copies the input");
    for descriptor in [0, 1] {
        let info = std::fs::read_to_string(format!("{process}/fdinfo/{descriptor}")).unwrap();
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).unwrap().trim();
        let flags = rustix::fs::OFlags::from_bits_retain(u32::from_str_radix(flags, 8).unwrap());
        assert!(!flags.contains(rustix::fs::OFlags::NONBLOCK), "other users of these pipes still block");
    }
    pipe.process.signal(rustix::process::Signal::KILL);
    assert_eq!(pipe.read_line(), "", "the agent has closed the output");
}

#[test]
fn the_pipe_ends_when_its_input_or_its_output_is_closed() {
    let founder = FoundedMesh::new();
    for closes_input in [true, false] {
        let ((input, mut requests), (answers, output)) = (std::io::pipe().unwrap(), std::io::pipe().unwrap());
        requests.write_all(b"1 LEADER\n").unwrap();
        // One of the two is closed before the command starts.
        let (_requests, answers) = ((!closes_input).then_some(requests), closes_input.then_some(answers));
        let mut pipe = TestProcess::spawn(founder.bench.command(["kv", "pipe"]).stdin(input).stdout(output));
        assert_eq!(pipe.wait_for_exit(), 0);
        if let Some(answers) = answers {
            assert_eq!(std::io::read_to_string(answers).unwrap(), "1 OK 0\n");
        }
    }
}

#[test]
fn commands_report_a_missing_agent_or_mesh() {
    let bench = ProgramDirectory::new();
    for line in ["members", "kv get a", "kv put a b", "kv pipe", "token list", "cluster leave", "lock a -- true"] {
        let ended = bench.mgmt(line.split_whitespace());
        assert_eq!(ended.code, 69, "{line}: {ended:?}");
        // The rest of the message depends on whether root runs an agent on this machine.
        assert!(ended.err.contains("error: no agent "), "{line}: {ended:?}");
    }
    bench.write("g.yaml", "graph: g\nresources:\n  noop:\n  - {name: n}\n");
    let agent = bench.agent(["run", "--hostname", "a", "g.yaml"]);
    wait_until("it answers", || bench.mgmt(["status"]).code == 0);
    for line in ["members", "kv get a", "kv put a b", "kv watch", "kv list", "kv pipe", "token list", "lock a -- true"]
    {
        let ended = bench.mgmt(line.split_whitespace());
        assert_eq!(ended.code, 69, "{line}: {ended:?}");
        assert!(ended.err.contains("is not in a mesh"), "{line}: {ended:?}");
    }
    assert!(json(&bench.mgmt(["status", "--json"]))["mesh"].is_null());
    assert_eq!(agent.stop(), 0);
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_mesh_is_founded_saved_joined_and_recovered() {
    let bench = ProgramDirectory::new();
    let run = |line: &str| bench.mgmt(line.split_whitespace());
    let founded = json(&run("cluster init --listen 127.0.0.1:0 --hostname a --label role=lb --json"));
    assert_eq!(founded["host"], "a");
    assert_eq!(run("cluster init --listen 127.0.0.1:0 --hostname a").code, 73, "it is a member already");
    assert_eq!(run("doctor --hostname a").code, 1, "no agent runs");
    let agent = bench.agent(["run", "--hostname", "a", "empty"]);
    wait_until("it leads", || run("kv put --hostname a x y").code == 0);
    assert_eq!(json(&run("facts --all-hosts --hostname a --json"))["hosts"]["a"]["labels"]["role"], "lb");
    let healthy = run("doctor --hostname a");
    assert_eq!(healthy.code, 0, "{healthy:?}");
    let (seed, token) = (founded["addresses"][0].as_str().unwrap(), founded["token"].as_str().unwrap());
    let members = json(&run("members --hostname a --json"));
    let seed = members["members"][0]["address"].as_str().unwrap_or(seed).to_owned();
    let good = run(&format!("doctor --hostname b {seed} --token {token}"));
    assert_eq!(good.code, 0, "{good:?}");
    let used = json(&run("token list --hostname a --json"));
    let listed = used["tokens"].as_array().unwrap().iter().find(|other| other["id"] == founded["id"]);
    assert_eq!(listed.unwrap()["used"], 0, "a check must not count as a use");
    let joined = run(&format!("join --hostname b --seeds {seed} {token}"));
    assert_eq!(joined.code, 0, "{joined:?}");
    assert_eq!(run(&format!("join --hostname c --seeds {seed} nonsense")).code, 64);
    let short = json(&run("token create --hostname a --ttl 1 --json"));
    wait_until("it has expired", || run("token list --hostname a").out.contains("expired"));
    let ended = run(&format!("doctor --hostname b {seed} --token {}", short["token"].as_str().unwrap()));
    assert!(ended.code == 1 && ended.out.contains("has expired"), "{ended:?}");
    let file = bench.path("save");
    let save = format!("snapshot save --hostname a {}", file.display());
    assert_eq!(run(&save).code, 0);
    assert_eq!(run(&save).code, 64, "the file exists already");
    assert_eq!(json(&run(&format!("snapshot inspect --json {}", file.display())))["keys"], 1);
    assert_eq!(agent.stop(), 0);
    assert_eq!(run("cluster recover --hostname a").code, 64, "it needs --yes");
    let recovered = json(&run("cluster recover --hostname a --yes --json"));
    assert_eq!(recovered["old_cluster"], founded["cluster"]);
    assert_eq!(recovered["hosts"], serde_json::json!(["b"]));
    let restore = format!("snapshot restore --hostname d {}", file.display());
    assert_eq!(run(&restore).code, 69, "a restore needs a mesh");
    assert_eq!(run("cluster init --listen 127.0.0.1:0 --hostname d").code, 0);
    assert_eq!(run(&restore).code, 0);
    let agent = bench.agent(["run", "--hostname", "d", "empty"]);
    wait_until("the key is back", || run("kv get --hostname d x").out == "y");
    assert_eq!(agent.stop(), 0);
}

#[mgmt_testkit::needs("script")]
#[test]
fn the_member_table_drops_columns_only_on_a_narrow_terminal() {
    let mesh = FoundedMesh::new();
    mesh.run("members").shows(0, &["ADDRESS", "ZONE"]);
    let mut command = mesh.bench.command_of(&["script"], ["-qec", "stty cols 55; \"$MGMT\" members", "/dev/null"]);
    let screen = ProgramOutput::run(command.env("MGMT", &*MGMT)).shows(0, &["ADDRESS"]).out;
    let fits = screen.lines().take(2).all(|row| row.len() <= 56);
    assert!(fits && !screen.contains("ZONE"), "{screen}");
}
