//! The real `etcdctl`, on a mesh of two hosts.

use std::fs::File;
use std::process::Command;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::host_process::{HostProcesses, HostRecipe};
use mgmt_testkit::needs;
use mgmt_testkit::process::{ProgramOutput, TestProcess, clean_command, run_to_end};
use mgmt_testkit::wait::wait_until;
use serde_json::Value;

use super::api_address;

/// The admin, and a host that may write below `/app/`.
const A: usize = 0;
const B: usize = 1;

struct Mesh {
    hosts: HostProcesses,
    addresses: [String; 2],
    directory: ProgramDirectory,
}

impl Mesh {
    /// The admin keeps the value of `/app/colour` in the file `colour`.
    fn start() -> Self {
        let (directory, mut hosts) = (ProgramDirectory::new(), HostProcesses::default());
        let file = format!("{{path: {}, content: 'is {{{{ colour }}}}'}}", directory.path("colour").display());
        let graph =
            format!("collect:\n- {{key: /app/colour, as: colour, default: grey}}\nresources:\n  file:\n  - {file}\n");
        let graph = directory.replace("graph.yaml", graph);
        let addresses = [("a", graph.to_str().unwrap()), ("b", "empty")].map(|(name, graph)| {
            let recipe = HostRecipe { args: Vec::new(), ..HostRecipe::new(&directory.path("state"), name) };
            let host = hosts.start(recipe.with_args(&[graph, "--etcd-listen", "127.0.0.1:0"]));
            host.process().wait_until("it is a member", || host.recipe.members().is_some_and(|list| list.is_healthy()));
            api_address(host.process())
        });
        let mesh = Self { hosts, addresses, directory };
        mesh.mgmt("cluster allow b /app/");
        wait_until("b answers", || mesh.run(B, "endpoint health").code == 0);
        mesh
    }

    #[track_caller]
    fn mgmt(&self, words: &str) -> String {
        self.hosts.0["a"].recipe.run_command(words.split(' ')).expect_code(0).out
    }

    fn command(&self, host: usize, words: &str) -> Command {
        let mut command = clean_command(["etcdctl", "--dial-timeout=60s", "--command-timeout=60s", "--endpoints"]);
        command.arg(&self.addresses[host]).args(words.split(' ')).current_dir(self.directory.path(""));
        command
    }

    fn run(&self, host: usize, words: &str) -> ProgramOutput {
        run_to_end(self.command(host, words))
    }

    /// The output of a successful command, in one line.
    #[track_caller]
    fn output(&self, host: usize, words: &str) -> String {
        one_line(&self.run(host, words).expect_code(0).out)
    }

    #[track_caller]
    fn json(&self, host: usize, words: &str) -> Value {
        serde_json::from_str(&self.output(host, &format!("{words} -w json"))).unwrap()
    }

    fn spawn(&self, host: usize, words: &str, log: &str) -> TestProcess {
        TestProcess::spawn_logged_to(&mut self.command(host, words), &self.directory.path(log))
    }

    fn grant(&self, host: usize, seconds: u32) -> String {
        format!("{:016x}", self.json(host, &format!("lease grant {seconds}"))["ID"].as_u64().unwrap())
    }

    fn wait_for_count(&self, prefix: &str, count: u64) {
        let found = || self.json(A, &format!("get --prefix {prefix}"))["count"].as_u64().unwrap_or(0);
        wait_until(&format!("{prefix} has {count} keys"), || found() == count);
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[needs("etcdctl")]
#[test]
fn keys_are_written_read_and_watched_across_hosts() {
    let mesh = Mesh::start();
    let first = mesh.json(B, "put /app/b 1")["header"]["revision"].take();
    let watch = mesh.spawn(A, &format!("watch --prefix /app/ --prev-kv --rev {first}"), "watch");
    watch.wait_for_log("PUT", 1);
    for (host, words, output) in [
        (A, "put /app/c 2", "OK"),
        (B, "put /app/a 3", "OK"),
        (B, "put /app/b 4 --prev-kv", "OK /app/b 1"),
        (B, "get /app/b --consistency s", "/app/b 4"),
        (A, "put other 5", "OK"),
        (B, "get other --print-value-only", "5"),
        (B, "get app/a", ""),
        (A, &format!("get --prefix /app/ --rev {first}"), "/app/b 1"),
        (A, "get /app/a /app/c", "/app/a 3 /app/b 4"),
        (B, "get --from-key /app/c", "/app/c 2 other 5"),
        (B, "get --keys-only --prefix ", "/app/a /app/b /app/c other"),
        (A, "get --prefix /app/ --order DESCEND --limit 2", "/app/c 2 /app/b 4"),
        (A, "get --prefix /app/ --sort-by CREATE --keys-only", "/app/b /app/c /app/a"),
        (A, "get --prefix /app/ --sort-by MODIFY --keys-only", "/app/c /app/a /app/b"),
        (B, "del /app/none", "0"),
        (B, "del /app/b /app/d --prev-kv", "2 /app/b 4 /app/c 2"),
        (A, &format!("compaction {first}"), &format!("compacted revision {first}")),
    ] {
        assert_eq!(mesh.output(host, words), output, "{words}");
    }
    let txn = mesh.directory.replace("txn", "value(\"/app/a\") = \"3\"\n\nput /app/a 6\nget /app/a\n\ndel /app/a\n\n");
    for output in ["SUCCESS OK /app/a 6", "FAILURE 1"] {
        let ended = ProgramOutput::run(mesh.command(B, "txn").stdin(File::open(&txn).unwrap()));
        assert_eq!(one_line(&ended.expect_code(0).out), output);
    }
    assert_eq!(mesh.mgmt("kv get other").trim(), "5");
    mesh.mgmt("kv put /app/z last");
    watch.wait_for_log("last", 1);
    let events = "PUT /app/b 1 PUT /app/c 2 PUT /app/a 3 PUT /app/b 1 /app/b 4 DELETE /app/b 4 /app/b \
                  DELETE /app/c 2 /app/c PUT /app/a 3 /app/a 6 DELETE /app/a 6 /app/a PUT /app/z last";
    assert_eq!(one_line(&watch.log()), events);
}

#[needs("etcdctl")]
#[test]
fn a_template_follows_a_put_on_another_host() {
    let mesh = Mesh::start();
    let wait_for = |text| mesh.hosts.0["a"].process().wait_until(text, || mesh.directory.read("colour") == text);
    wait_for("is grey");
    for (words, text) in
        [("put /app/colour red", "is red"), ("put /app/colour blue", "is blue"), ("del /app/colour", "is grey")]
    {
        mesh.output(B, words);
        wait_for(text);
    }
}

#[needs("etcdctl")]
#[test]
fn leases_are_renewed_and_revoked_by_another_host_or_expire() {
    let mesh = Mesh::start();
    let lease = mesh.grant(A, 900);
    mesh.output(B, &format!("put /app/a 1 --lease {lease}"));
    mesh.output(B, "put /app/a 2 --ignore-lease");
    mesh.output(A, "put /app/b 3");
    mesh.output(A, &format!("put /app/b --ignore-value --lease {lease}"));
    assert_eq!(mesh.output(B, "get --prefix /app/"), "/app/a 2 /app/b 3");
    assert_eq!(mesh.output(B, "lease list"), format!("found 1 leases {lease}"));
    mesh.run(B, &format!("lease timetolive {lease} --keys")).shows(0, &["TTL(900s)", "keys([/app/a /app/b])"]);
    mesh.run(B, &format!("lease keep-alive --once {lease}")).shows(0, &["TTL(900)"]);
    mesh.run(B, &format!("lease revoke {lease}")).shows(0, &["revoked"]);
    assert_eq!(mesh.output(A, "get --prefix /app/"), "");
    mesh.run(A, &format!("lease timetolive {lease}")).shows(0, &["already expired"]);
    mesh.run(A, &format!("lease revoke {lease}")).shows(1, &["requested lease not found"]);

    // The renewed lease outlasts a younger one, and ends when its client does.
    let renewed = mesh.grant(A, 10);
    let keeper = mesh.spawn(B, &format!("lease keep-alive {renewed}"), "keeper");
    mesh.output(A, &format!("put /app/renewed 1 --lease {renewed}"));
    mesh.output(A, &format!("put /app/left 1 --lease {}", mesh.grant(A, 10)));
    mesh.wait_for_count("/app/left", 0);
    assert_eq!(mesh.output(A, "get /app/renewed"), "/app/renewed 1", "{}", keeper.log());
    keeper.kill();
    mesh.wait_for_count("/app/", 0);
}

#[needs("etcdctl")]
#[test]
fn locks_and_elections_have_one_holder_at_a_time() {
    let mesh = Mesh::start();
    let holder = mesh.spawn(A, "lock --ttl 600 /app/lock", "holder");
    holder.wait_for_log("/app/lock/", 1);
    let mut waiter = mesh.spawn(B, "lock --ttl 600 /app/lock echo mine", "waiter");
    mesh.wait_for_count("/app/lock/", 2);

    let first = mesh.spawn(B, "elect /app/leader first", "first");
    first.wait_for_log("first", 1);
    let second = mesh.spawn(A, "elect /app/leader second", "second");
    mesh.wait_for_count("/app/leader/", 2);
    let observer = mesh.spawn(B, "elect --listen /app/leader", "observer");
    observer.wait_for_log("first", 1);
    assert_eq!([waiter.log(), second.log()], ["", ""]);

    assert_eq!([holder.stop(), first.stop()], [0, 0]);
    assert_eq!((waiter.wait_for_exit(), waiter.log().trim()), (0, "mine"));
    assert_eq!(mesh.output(A, "get --prefix /app/lock/"), "");
    second.wait_for_log("second", 1);
    observer.wait_for_log("second", 1);
}

#[needs("etcdctl")]
#[test]
fn each_host_lists_itself_and_reports_the_same_leader() {
    let mesh = Mesh::start();
    for (host, name) in [(A, "a"), (B, "b")] {
        let (members, url) = (mesh.output(host, "member list"), format!("http://{}", mesh.addresses[host]));
        assert_eq!(members.split_once(", ").unwrap().1, format!("started, {name}, , {url}, false"));
        mesh.run(host, "endpoint health --cluster").shows(0, &[&format!("{url} is healthy")]);
        mesh.run(host, "endpoint status").shows(0, &["3.5.13"]);
        assert_eq!([mesh.output(host, "alarm list"), mesh.output(host, "alarm disarm")], ["", ""]);
        mesh.run(host, "defrag").shows(0, &["Finished defragmenting"]);
    }
    let hashes = || [A, B].map(|host| mesh.json(host, "endpoint hashkv")[0]["HashKV"]["hash"].take());
    let before = hashes();
    mesh.output(A, "put other 1");
    let after = hashes();
    assert!(before[A] == before[B] && after[A] == after[B] && before != after, "{before:?}, {after:?}");
    wait_until("exactly one host is the leader of both", || {
        let [a, b] = [A, B].map(|host| mesh.json(host, "endpoint status")[0]["Status"].take());
        assert_eq!(a["header"]["cluster_id"], b["header"]["cluster_id"]);
        a["leader"] == b["leader"]
            && (a["leader"] == a["header"]["member_id"]) != (b["leader"] == b["header"]["member_id"])
    });
}

#[needs("etcdctl")]
#[test]
fn refusals_name_commands_that_exist() {
    let mesh = Mesh::start();
    let peer = format!("--peer-urls http://{}", mesh.addresses[B]);
    for (words, method, remedy) in [
        ("auth enable", "AuthEnable", "cluster allow"),
        ("user list", "UserList", "cluster allow"),
        ("role add reader", "RoleAdd", "cluster allow"),
        (&format!("member add c {peer}"), "MemberAdd", "token create"),
        (&format!("member update 1 {peer}"), "MemberUpdate", "members"),
        ("member remove 1", "MemberRemove", "cluster remove"),
        ("member promote 1", "MemberPromote", "cluster size"),
        (&format!("move-leader 1 --endpoints {}", mesh.addresses[B]), "MoveLeader", "cluster transfer"),
        ("snapshot save backup", "Snapshot", "snapshot save"),
    ] {
        let ProgramOutput { code, err, .. } = mesh.run(A, words);
        let is_named = err.contains(&format!("{method} is not supported")) && err.contains(&format!("`mgmt {remedy}"));
        assert!(code != 0 && is_named, "{words}: {code}: {err}");
        for command in err.split('`').filter_map(|quoted| quoted.strip_prefix("mgmt ")) {
            mesh.directory
                .mgmt(command.split(' ').chain(["--help"]))
                .shows(0, &[&format!("Usage: mgmt {}", command.trim_end_matches(" HOST"))]);
        }
    }
    // A client with a password continues without it.
    assert_eq!(mesh.output(A, "put other 1 --user name:password"), "OK");

    mesh.run(B, "put other 2").shows(1, &["etcdserver: permission denied"]);
    mesh.hosts.0["b"].process().wait_for_log("mgmt cluster allow b 'other'", 1);
    mesh.mgmt("cluster allow b other");
    assert_eq!(mesh.output(B, "put other 2 --prev-kv"), "OK other 1");
}
