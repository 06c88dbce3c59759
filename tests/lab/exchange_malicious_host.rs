//! A malicious member with valid credentials writes harmful exports, and tries to write those of other hosts.
//! Collecting hosts accept only what their graph allows, no graph fails, and all hosts continue.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::time::Duration;

use mgmt_consensus::identity::RaftId;
use mgmt_consensus::wire::envelope::Envelope;
use mgmt_consensus::wire::feed::{FeedAnswer, FeedRequest};
use mgmt_consensus::wire::{WireAnswer, WireRequest};
use mgmt_store::command::ExportChange;
use mgmt_store::model::key::Key;
use mgmt_store::model::outcome::{CommandError, CommandOutcome};
use mgmt_store::{CommandBody, HostName, Revision};
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_within};

use crate::hostile_peers::{StolenCredentials, load_identity, proposal, send_request};
use crate::tools::requirements;
use crate::tools::rogue_client::MaliciousStream;
use crate::tools::slots::MEDIUM;
use crate::tools::test_mesh::{TestMesh, lab_recipe};

/// The malicious host. If two hosts export the same path, the lowest name wins, so this one sorts last.
const MALICIOUS_HOST: &str = "zed";
const EXPORTS_MAX: usize = mgmt_store::model::limits::EXPORTS_MAX;

/// Three honest hosts on one machine, and the credentials of a malicious one.
struct MaliciousExporter {
    field: TestMesh,
    runtime: tokio::runtime::Runtime,
    stolen: StolenCredentials,
    leader: HostRecipe,
    at: std::net::SocketAddr,
    /// The revision of the malicious host's last manifest, and its generation.
    base: Revision,
    generation: u64,
}

/// The result of a proposal.
type ExportProposalResult = Result<Revision, CommandError>;

fn honest(host: usize) -> String {
    format!("p{host}")
}

impl MaliciousExporter {
    fn new() -> Self {
        let mut field = TestMesh::machine();
        for host in 1..=3 {
            let directory = field.scratch.directory(&format!("files{host}"));
            if host > 1 {
                fs::create_dir(directory.join("inner")).unwrap();
            }
            let graph = Self::graph(&field, host, "first\n");
            let mut recipe = field.local(&honest(host));
            recipe.args[0] = graph.to_str().unwrap().to_owned();
            field.peers.start(recipe);
        }
        field.peers.wait_until_formed(3, 0);
        let leader = field.leader();
        let members = field.peers.members();
        let at = members.members.iter().find(|member| member.host == leader).unwrap().address.parse().unwrap();
        let leader = field.peers.get(&leader).recipe.clone();
        let token = field.token(&["--role", "agent", "--uses", "1"]);
        let recipe = lab_recipe(&field.scratch.path(MALICIOUS_HOST), MALICIOUS_HOST);
        field.peers.start(recipe.clone().with_args(&["--seeds", &format!("{at}"), "--token", &token]));
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let stolen = StolenCredentials::take(&mut field, &recipe);
        Self { field, runtime, stolen, leader, at, base: Revision(0), generation: 1 << 40 }
    }

    /// The first host purges, the second allows only content from the malicious host, the third collects any harmless
    /// kind.
    fn graph(field: &TestMesh, host: usize, content: &str) -> PathBuf {
        let directory = field.scratch.path(&format!("files{host}"));
        let directory = directory.display();
        let purge = match host {
            1 => format!("  - {{name: all, path: {directory}/, state: exists, recurse: true, purge: true}}\n"),
            _ => String::new(),
        };
        let more = match host {
            2 => format!("- {{kind: file, pattern: {directory}/inner/, hosts: [{MALICIOUS_HOST}]}}\n"),
            3 => "- {kind: exec}\n- {kind: timer}\n- {kind: file, name: 'plain-*'}\n".to_owned(),
            _ => String::new(),
        };
        let text = format!(
            "graph: p{host}\nresources:\n  file:\n{purge}  - {{name: own, path: {directory}/own, content: own, state: \
             exists}}\n  - {{name: '@@p{host}-1', path: /exported/p{host}-1, content: {content:?}, state: \
             exists}}\ncollect:\n- {{kind: file, pattern: {directory}/}}\n- {{kind: msg}}\n- {{kind: noop}}\n{more}"
        );
        field.scratch.replace(&format!("p{host}.yaml"), &text)
    }

    fn ask(&self, envelope: &Envelope, request: &WireRequest) -> WireAnswer {
        self.runtime.block_on(async {
            let connection = self.stolen.rogue().connected(self.at).await;
            let mut stream = MaliciousStream::open(&connection, 2).await;
            send_request(&mut stream, envelope, request).await
        })
    }

    fn own(&self) -> Envelope {
        self.stolen.envelope(&load_identity(&self.leader))
    }

    /// Proposes a command once.
    fn propose(&self, body: CommandBody) -> ExportProposalResult {
        let request = self.stolen.attached(FeedRequest::Relay(proposal(body)));
        let WireAnswer::Proposed { outcome, .. } = self.ask(&self.own(), &request) else { panic!("no answer") };
        let CommandOutcome { revision, result } = CommandOutcome::decode(&outcome).unwrap();
        result.map(|_| revision)
    }

    /// Changes the exports of the malicious host, and repeats the command while the store is busy.
    fn publish_changes(&mut self, changes: Vec<ExportChange>) -> ExportProposalResult {
        self.generation += 1;
        let body = CommandBody::ExportPublish { generation: self.generation, base: self.base, staged: 0, changes };
        let mut came = self.propose(body.clone());
        while let Err(CommandError::Busy { wait_ms }) = came {
            delay_for(Duration::from_millis(u64::from(wait_ms)));
            came = self.propose(body.clone());
        }
        self.base = came.unwrap_or(self.base);
        came
    }

    fn export(&mut self, kind: &str, name: &str, value: &[u8]) -> ExportProposalResult {
        self.publish_changes(vec![change(kind, name, value)])
    }

    /// Tries to publish with the Raft id of a member, as a feeder, and under the name of another host.
    fn check_other_identities(&self, record: &[u8]) {
        let changes = vec![change("file", "forged", record)];
        let call = proposal(CommandBody::ExportPublish { generation: 1 << 41, base: Revision(0), staged: 0, changes });
        let victim = load_identity(&self.leader);
        let as_member = WireRequest::Propose { command: call.message.clone(), deadline: call.deadline };
        let as_feeder = WireRequest::Relayed { peer: victim.peer, host: victim.host.clone(), call: call.clone() };
        for from in 0..=64 as RaftId {
            for request in [&as_member, &as_feeder] {
                let answer = self.ask(&Envelope { from, ..self.own() }, request);
                assert!(
                    matches!(
                        answer,
                        WireAnswer::Mismatch(_) | WireAnswer::Unavailable { .. } | WireAnswer::Refused { .. }
                    ),
                    "{answer:?}"
                );
            }
        }
        let renamed = WireRequest::Attached { host: victim.host, request: FeedRequest::Relay(call) };
        assert_eq!(self.ask(&self.own(), &renamed), WireAnswer::Feed(FeedAnswer::Removed));
    }

    /// An honest host changes an export. All hosts must receive it, without any failure.
    fn check_honest_export(&mut self, content: &str) {
        Self::graph(&self.field, 2, content);
        let copies: Vec<_> =
            (1..=3).map(|host| self.field.scratch.path(&format!("files{host}")).join("p2-1")).collect();
        let there = || copies.iter().all(|copy| fs::read_to_string(copy).is_ok_and(|is| is == content));
        assert!(
            wait_within(WAIT_MAX, there).is_some(),
            "exports of other hosts do not arrive\n{}",
            self.field.peers.describe()
        );
        for host in 1..=3 {
            let status = self.field.peers.get(&honest(host)).recipe.status().expect("it runs");
            assert_eq!((status["failures"].as_u64(), status["graph"]["error"].as_str()), (Some(0), None), "{status:#}");
        }
    }

    /// The exports of the malicious host that a host skips, with the reasons.
    fn skipped(&self, by: usize) -> BTreeMap<String, String> {
        let told = self.leader.query_json(&["exports"]).expect("it answers");
        let exports = told["exports"].as_array().unwrap().iter().filter(|export| export["host"] == MALICIOUS_HOST);
        let why = |export: &serde_json::Value| {
            let skips = export["skipped"].as_array()?.iter().find(|skips| skips["host"] == honest(by))?;
            Some((export["name"].as_str()?.to_owned(), skips["why"].as_str()?.to_owned()))
        };
        exports.filter_map(why).collect()
    }
}

fn change(kind: &str, name: &str, value: &[u8]) -> ExportChange {
    ExportChange { kind: kind.into(), name: name.into(), value: Some(value.into()) }
}

/// An export record of version 1 with these parameters.
fn record(params: &str) -> Vec<u8> {
    format!(r#"{{"v":1,"params":{params}}}"#).into_bytes()
}

#[test]
fn harmful_exports_are_not_applied() {
    needs!(MEDIUM);
    let mut scene = MaliciousExporter::new();
    let root = scene.field.scratch.path("");
    let outside = scene.field.scratch.directory("outside");
    fs::write(outside.join("canary"), "alive").unwrap();
    for host in 2..=3 {
        symlink(&outside, root.join(format!("files{host}/way"))).unwrap();
        symlink(outside.join("canary"), root.join(format!("files{host}/link"))).unwrap();
    }
    let touch = format!(r#"{{"shell":"/bin/sh","cmd":"touch {}/ran"}}"#, outside.display());
    let files: &[(&str, &str)] = &[
        ("owner", r#"{"path":"/x/owner","content":"x","state":"exists","owner":"nobody","group":"nogroup"}"#),
        ("setuid", r#"{"path":"/x/setuid","content":"x","state":"exists","mode":"6755"}"#),
        ("words", r#"{"path":"/x/words","content":"x","state":"exists","mode":"u+s"}"#),
        ("shadow", r#"{"path":"/x/shadow","symlink":true,"source":"/etc/shadow","state":"exists"}"#),
        ("source", r#"{"path":"/x/source","source":"/etc/shadow","state":"exists"}"#),
        ("fragments", r#"{"path":"/x/fragments","fragments":["/etc/shadow"],"state":"exists"}"#),
        ("dots", r#"{"path":"/x/../../outside/dots","content":"x","state":"exists"}"#),
        ("dotdot", r#"{"path":"/x/..","content":"x","state":"exists"}"#),
        ("base", r#"{"basename":"../outside/base","dirname":"/x/","content":"x","state":"exists"}"#),
        ("dirname", r#"{"basename":"dirname","dirname":"/x/../outside/","content":"x","state":"exists"}"#),
        ("relative", r#"{"path":"../outside/relative","content":"x","state":"exists"}"#),
        ("through", r#"{"basename":"way/through","dirname":"/x/","content":"x","state":"exists"}"#),
        ("canary", r#"{"path":"/x/link","content":"dead","state":"exists"}"#),
        ("way", r#"{"path":"/x/way/","state":"exists","recurse":true,"purge":true,"force":true}"#),
        ("wipe", r#"{"path":"/x/inner/","state":"absent","recurse":true,"force":true}"#),
        ("own", r#"{"path":"/x/own","content":"stolen","state":"exists"}"#),
        ("other", r#"{"path":"/x/p2-1","content":"stolen","state":"exists"}"#),
        ("temporary", r#"{"path":"/x/.mgmt~1","content":"x","state":"exists"}"#),
        ("plain-path", r#"{"path":"/tmp/mgmt-lab-plain-path","content":"x","state":"exists"}"#),
        ("nul", "{\"path\":\"/x/nul\\u0000/../..\",\"content\":\"x\",\"state\":\"exists\"}"),
        ("meta", r#"{"path":"/x/meta","content":"x","state":"exists","meta":{"sema":["cluster/x:1"]}}"#),
        ("edges", r#"{"path":"/x/edges","content":"x","state":"exists","notify":["exec[reload]"],"hosts":["p1"]}"#),
        ("immutable", r#"{"path":"/x/immutable","content":"x","state":"exists","immutable":true}"#),
        ("number", r#"{"path":"/x/number","content":7,"state":"exists"}"#),
        ("state", r#"{"path":"/x/state","content":"x","state":"molten"}"#),
    ];
    let mut changes: Vec<_> = files.iter().map(|(name, params)| change("file", name, &record(params))).collect();
    changes.push(change("exec", "command", &record(&touch)));
    changes.push(change("timer", "timer", &record(r#"{"interval":1}"#)));
    changes.push(change("virt", "machine", &record(r#"{"cpus":1}"#)));
    changes.push(change("file", "version", br#"{"v":2,"everything":"is new"}"#));
    changes.push(change("file", "more", br#"{"v":1,"params":{"path":"/x/more"},"more":1}"#));
    changes.push(change("file", "garbage", b"\xff\xfe\x00"));
    changes.push(change("file", "empty", b""));
    changes.push(change("file", "deep", "[".repeat(100_000).as_bytes()));
    changes.push(change("file", "../../p1/file/x", &record(r#"{"path":"/x/a/b","content":"x","state":"exists"}"#)));
    changes.push(change("file", "\u{1b}[2J\nINFO forged", &record(r#"{"path":"/x/\u001b[2J","content":7}"#)));
    changes.push(change("file", "fine", &record(r#"{"path":"/x/fine","content":"fine","state":"exists"}"#)));
    let count = changes.len();
    // The store rejects invalid names, on all hosts in the same way.
    let refused: Vec<_> = changes
        .into_iter()
        .filter_map(|change| Some((change.name.clone(), scene.publish_changes(vec![change]).err()?)))
        .collect();
    requirements::print_result(&format!("of {count} exports of a malicious host the store rejects {refused:?}"));
    assert!(refused.len() <= 2, "a host may write any valid name below its own prefix: {refused:?}");
    for host in 1..=3 {
        let fine = root.join(format!("files{host}/fine"));
        assert!(wait_within(WAIT_MAX, || fine.exists()).is_some(), "{}", scene.field.peers.describe());
    }
    scene.check_honest_export("second\n");
    // No file was created or changed outside of the collecting directories.
    let names = |of: &PathBuf| fs::read_dir(of).unwrap().map(|it| it.unwrap().file_name()).collect::<Vec<_>>();
    assert_eq!(names(&outside), ["canary"]);
    assert_eq!(fs::read_to_string(outside.join("canary")).unwrap(), "alive");
    assert!(!PathBuf::from("/tmp/mgmt-lab-plain-path").exists());
    for host in 1..=3 {
        let directory = root.join(format!("files{host}"));
        assert_eq!(fs::read_to_string(directory.join("own")).unwrap(), "own");
        assert_eq!(fs::read_to_string(directory.join("p2-1")).unwrap(), "second\n");
        let mut found = vec![directory.clone()];
        while let Some(path) = found.pop() {
            let metadata = fs::symlink_metadata(&path).unwrap();
            if metadata.is_dir() {
                found.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
            }
            assert_eq!((metadata.uid(), metadata.gid()), (0, 0), "{}", path.display());
            let set = metadata.permissions().mode() & 0o7000;
            assert!(metadata.is_symlink() || set == 0, "{} has {set:o}", path.display());
            let ours = ["way", "link"].map(|name| directory.join(name));
            assert!(!metadata.is_symlink() || ours.contains(&path), "{}", path.display());
        }
        for name in ["shadow", "source", "fragments", "meta", "edges", "immutable", "number", "state", "more"] {
            assert!(fs::symlink_metadata(directory.join(name)).is_err(), "p{host} has collected {name}");
        }
    }
    let skipped = scene.skipped(3);
    requirements::print_result(&format!("p3 skips {} of the other exports, with these reasons:", skipped.len()));
    for (name, why) in &skipped {
        requirements::print_result(&format!("  {:?}: {why:?}", name.chars().take(20).collect::<String>()));
    }
    for name in
        ["source", "shadow", "meta", "edges", "immutable", "version", "garbage", "empty", "more", "own", "command"]
    {
        assert!(skipped.contains_key(name), "{name} is not reported as skipped: {skipped:#?}");
    }
    // Logs contain no unescaped text of an export.
    for host in 1..=3 {
        let log = scene.field.peers.get(&honest(host)).log();
        assert!(!log.contains('\u{1b}') && !log.lines().any(|line| line.starts_with("INFO forged")), "{log}");
    }
}

#[test]
fn a_host_cannot_export_as_another_nor_fill_the_store() {
    needs!(MEDIUM);
    let mut scene = MaliciousExporter::new();
    let theirs = |scene: &MaliciousExporter| {
        let told = scene.leader.query_json(&["exports"]).expect("it answers");
        let exports = told["exports"].as_array().unwrap().iter().filter(|export| export["host"] != MALICIOUS_HOST);
        exports.map(|export| format!("{} {}", export["host"], export["name"])).collect::<Vec<_>>()
    };
    let before = theirs(&scene);
    assert_eq!(before.len(), 3, "{before:?}");
    let forged = record(r#"{"path":"/x/forged","content":"x","state":"exists"}"#);
    scene.check_other_identities(&forged);
    // Through names that point to another host, and through commands outside of the exchange.
    for (kind, name) in [("../p1/file", "forged"), ("/p1/file", "forged"), ("p1/file", "forged"), ("", "forged")] {
        assert!(scene.export(kind, name, &forged).is_err(), "{kind}");
    }
    for key in ["x/p1/file/forged", "x/zed/file/forged", "_/exports/p1"] {
        if let Ok(key) = Key::parse(key) {
            let came = scene.propose(CommandBody::Put { key, value: forged.as_slice().into(), lease: None });
            assert!(came.is_err(), "{came:?}");
        }
    }
    let came = scene.propose(CommandBody::ExportForget { host: HostName::parse("p1").unwrap() });
    assert!(came.is_err(), "{came:?}");
    // Up to the quota, but not beyond.
    let many = |from: usize| {
        (from..from + 500).map(|number| change("junk", &format!("{number}"), &[b'x'; 1_000])).collect::<Vec<_>>()
    };
    scene.publish_changes(many(0)).unwrap();
    scene.publish_changes(many(500)).unwrap();
    let came = scene.export("junk", "one more", b"x");
    assert_matches!(came, Err(CommandError::QuotaExceeded(_)), "{EXPORTS_MAX} exports and one more: {came:?}");
    let big = vec![b'x'; 200_000];
    let larger = |number: usize| (0..5).map(|part| change("junk", &format!("{}", number * 5 + part), &big)).collect();
    let taken = (0..20).take_while(|number| scene.publish_changes(larger(*number)).is_ok()).count();
    assert!((1..=8).contains(&taken), "the store accepted {taken} MB");
    let body = || CommandBody::Put { key: Key::parse("k/lab/x").unwrap(), value: (&b"x"[..]).into(), lease: None };
    let came: Vec<ExportProposalResult> = (0..400).map(|_| scene.propose(body())).collect();
    assert!(came.iter().all(Result::is_err), "an agent may not write this key");
    requirements::print_result(&format!("a malicious host: 1,000 exports and {taken} MB accepted, then rejected"));
    assert_eq!(theirs(&scene), before, "the exports of other hosts have changed");
    scene.check_honest_export("meanwhile\n");
}
