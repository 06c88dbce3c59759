//! Tables of start decisions, with the messages that people read.

use std::fmt::Write as _;

use expect_test::expect;

use mgmt_consensus::PeerId;

use super::*;
use crate::discovery::local::HostWithIdentity;
use crate::discovery::seeds::parse_seeds;
use crate::settings::{GraphMeshUse, MeshFlags};

const SECRET: &str = "0123456789abcdef0123";

fn token(cluster: u128) -> String {
    JoinToken::generate(ClusterId(cluster), [7; 32]).unwrap().to_string()
}

fn announcement(host: &str, cluster: u128) -> Announcement {
    Announcement {
        cluster: ClusterId(cluster),
        peer: PeerId(1),
        host: host.to_owned(),
        address: "127.0.0.1:4001".parse().unwrap(),
        pid: 1,
        token: Some("its token".to_owned()),
    }
}

fn stopped_host(host: &str) -> HostWithIdentity {
    HostWithIdentity { host: host.to_owned(), cluster: None }
}

/// A host named `me` without an identity, whose graph needs a mesh.
fn new_host() -> StartFacts {
    StartFacts {
        flags: MeshFlags::default(),
        graph: GraphMeshUse::UsesMesh,
        prior_identity: PriorIdentity::NoIdentity,
        lost_membership: None,
        bootstrap_vote: None,
        local_hosts: LocalHosts {
            own_name: "me".to_owned(),
            running: vec![],
            with_identity: vec![],
            new_cluster: false,
        },
        default_prefix_hosts: vec![],
    }
}

/// The same host with changed facts.
fn changed(change: impl FnOnce(&mut StartFacts)) -> StartFacts {
    let mut facts = new_host();
    change(&mut facts);
    facts
}

/// The same host with these flags.
fn with_flags(seeds: &str, token: Option<&str>, expect: Option<u16>) -> StartFacts {
    changed(|facts| {
        facts.flags.seeds = parse_seeds(&[seeds.to_owned()]).unwrap();
        facts.flags.token = token.map(|text| Ok(text.to_owned()));
        facts.flags.expect = expect;
        facts.flags.given_flag = (!seeds.is_empty() || token.is_some() || expect.is_some()).then_some("--seeds");
    })
}

fn describe(start: StartDecision) -> String {
    match start {
        StartDecision::NoMesh { why } => format!("no mesh: {why}"),
        StartDecision::Resume { .. } => "resume".to_owned(),
        StartDecision::CreateMesh => "found".to_owned(),
        StartDecision::JoinLocal(other) => format!("join {} with {}", other.host, &other.token.unwrap()[..9]),
        StartDecision::JoinSeeds { seeds, token } => format!("join cluster {} at {}", token.cluster.0, seeds[0]),
        StartDecision::Bootstrap(all) => format!("found together: {}, at {}", all.expect, all.seeds[0]),
        StartDecision::Wait { why } => format!("wait: {why}"),
        StartDecision::AwaitJoin { why } => format!("await a join: {why}"),
        StartDecision::Refuse(failure) => format!("exit {}: {failure}", failure.exit as u8),
    }
}

fn table<const N: usize>(rows: [(&str, StartFacts); N]) -> String {
    let mut output = String::new();
    for (name, facts) in rows {
        writeln!(output, "{name}: {}", describe(decide_start(&facts))).unwrap();
    }
    output
}

#[test]
fn decisions_without_seeds() {
    let flags = MeshFlags { given_flag: Some("--listen"), ..MeshFlags::default() };
    let table = table([
        ("a graph that needs it", new_host()),
        ("a graph that does not need it", changed(|f| f.graph = GraphMeshUse::NoMeshUse)),
        ("the same, with --listen", changed(|f| (f.graph, f.flags) = (GraphMeshUse::NoMeshUse, flags))),
        (
            "the same, an earlier member",
            changed(|f| (f.graph, f.prior_identity) = (GraphMeshUse::NoMeshUse, PriorIdentity::Member(ClusterId(1)))),
        ),
        ("no graph", changed(|f| f.graph = GraphMeshUse::NoGraph)),
        ("a running host", changed(|f| f.local_hosts.running = vec![announcement("a", 1)])),
        ("a stopped host", changed(|f| f.local_hosts.with_identity = vec![stopped_host("a")])),
        ("an earlier vote", changed(|f| f.bootstrap_vote = Some(("mesh/promise.json".to_owned(), "web1".to_owned())))),
        ("two clusters", changed(|f| f.local_hosts.running = vec![announcement("a", 1), announcement("b", 2)])),
    ]);
    expect![[r#"
        a graph that needs it: found
        a graph that does not need it: no mesh: the graph does not use one
        the same, with --listen: found
        the same, an earlier member: resume
        no graph: found
        a running host: join a with its token
        a stopped host: wait: waiting for a member of the mesh under this prefix (a): start `mgmt run --hostname a`, or create another mesh with --new-cluster
        an earlier vote: exit 77: this host voted for web1 to bootstrap a mesh: start this host with --seeds and --expect as before. If that mesh was never created, remove mesh/promise.json
        two clusters: exit 77: hosts of different clusters run under this prefix: a of cluster 00000000000000000000000000000001; b of cluster 00000000000000000000000000000002. Stop those of one cluster, use another --prefix, or choose a cluster with --seeds and --token
    "#]].assert_eq(&table);
}

#[test]
fn a_former_member_may_join_but_founds_nothing() {
    let lost = |facts| StartFacts { lost_membership: Some("lost".to_owned()), ..facts };
    let table = table([
        ("a graph that needs it", lost(new_host())),
        ("a graph that does not need it", lost(changed(|f| f.graph = GraphMeshUse::NoMeshUse))),
        ("new cluster", lost(changed(|f| (f.flags.new_cluster, f.local_hosts.new_cluster) = (true, true)))),
        ("a secret", lost(with_flags("a", Some(SECRET), Some(3)))),
        ("a token", lost(with_flags("a:1", Some(&token(1)), None))),
        ("no network", lost(changed(|f| f.flags.no_network = true))),
    ]);
    expect![[r#"
        a graph that needs it: await a join: lost
        a graph that does not need it: await a join: lost
        new cluster: await a join: lost
        a secret: await a join: lost
        a token: join cluster 1 at a:1
        no network: no mesh: --no-network is given
    "#]]
    .assert_eq(&table);
}

#[test]
fn decisions_with_seeds() {
    let (valid, invalid) = (token(1), token(1).replace('_', "-"));
    let use_local_seed = |f: &mut StartFacts| f.flags.seeds = parse_seeds(&["localhost:4001".to_owned()]).unwrap();
    let table = table([
        ("a token", with_flags("a", Some(&valid), None)),
        ("an invalid token", with_flags("a", Some(&invalid), None)),
        ("no token", with_flags("a", None, None)),
        (
            "no token, a port of this user",
            changed(|f| (use_local_seed(f), f.default_prefix_hosts = vec![announcement("a", 1)]).1),
        ),
        ("no token, another port", with_flags("localhost:1", None, None)),
        ("a token alone", with_flags("", Some(&valid), None)),
        (
            "a token of a running host",
            StartFacts {
                local_hosts: changed(|f| f.local_hosts.running = vec![announcement("a", 1)]).local_hosts,
                ..with_flags("", Some(&valid), None)
            },
        ),
        (
            "an earlier member",
            StartFacts { prior_identity: PriorIdentity::Member(ClusterId(1)), ..with_flags("a", Some(&valid), None) },
        ),
        (
            "an earlier member elsewhere",
            StartFacts { prior_identity: PriorIdentity::Member(ClusterId(2)), ..with_flags("a", Some(&valid), None) },
        ),
    ]);
    expect![[r#"
        a token: join cluster 1 at a:6468
        an invalid token: exit 64: not a join token: tokens begin with mgmt1_. Create one with `mgmt token create` on an admin
        no token: exit 64: --seeds needs a token: use --token or --token-file (create one with `mgmt token create` on an admin). To bootstrap a new mesh, add --expect N
        no token, a port of this user: join a with its token
        no token, another port: exit 64: --seeds needs a token, because none of this user's agents listens at that address. Agents on the same machine find each other automatically: omit --seeds and --tmp-prefix, and give each a different --hostname
        a token alone: exit 64: --token needs --seeds: the address of a member of that mesh
        a token of a running host: join a with mgmt1_aaa
        an earlier member: resume
        an earlier member elsewhere: resume
    "#]].assert_eq(&table);
}

#[test]
fn decisions_with_expect() {
    let one = token(1);
    let table = table([
        ("a secret", with_flags("a", Some(SECRET), Some(5))),
        ("no secret", with_flags("a", None, Some(5))),
        ("a short secret", with_flags("a", Some("password"), Some(5))),
        ("a token", with_flags("a", Some(&one), Some(5))),
        ("no seeds", with_flags("", Some(SECRET), Some(5))),
        ("none", with_flags("a", Some(SECRET), Some(0))),
        ("very many", with_flags("a", Some(SECRET), Some(1000))),
        (
            "an earlier member",
            StartFacts {
                prior_identity: PriorIdentity::Member(ClusterId(1)),
                ..with_flags("a", Some(SECRET), Some(5))
            },
        ),
        (
            "an unreadable secret",
            changed(|f| {
                f.flags = with_flags("a", None, Some(5)).flags;
                f.flags.token = Some(Err("cannot read secret: no such file".to_owned()));
            }),
        ),
    ]);
    expect![[r#"
        a secret: found together: 5, at a:6468
        no secret: exit 64: --expect needs --token-file: a file with a secret of at least 16 characters, the same on all hosts (create one with `openssl rand -hex 16`)
        a short secret: exit 64: the secret has 8 bytes, but needs at least 16. Create one with `openssl rand -hex 16`
        a token: exit 64: this token is for an existing mesh: remove --expect to join that mesh
        no seeds: exit 64: --expect needs --seeds: the addresses of the hosts that bootstrap the mesh
        none: exit 64: --expect needs the number of hosts that bootstrap the mesh: 1 to 64
        very many: exit 64: --expect needs the number of hosts that bootstrap the mesh: 1 to 64
        an earlier member: resume
        an unreadable secret: exit 73: cannot read secret: no such file
    "#]].assert_eq(&table);
}

#[test]
fn decisions_with_a_damaged_identity() {
    let damaged = || PriorIdentity::Damaged("its checksum is wrong".to_owned());
    let table = table([
        ("alone", StartFacts { prior_identity: damaged(), ..new_host() }),
        (
            "a graph that needs no mesh",
            StartFacts { prior_identity: damaged(), graph: GraphMeshUse::NoMeshUse, ..new_host() },
        ),
        (
            "a running host",
            StartFacts { prior_identity: damaged(), ..changed(|f| f.local_hosts.running = vec![announcement("a", 1)]) },
        ),
        (
            "a stopped host",
            StartFacts {
                prior_identity: damaged(),
                ..changed(|f| f.local_hosts.with_identity = vec![stopped_host("a"), stopped_host("me")])
            },
        ),
        ("seeds and a token", StartFacts { prior_identity: damaged(), ..with_flags("a", Some(&token(1)), None) }),
        ("seeds and a secret", StartFacts { prior_identity: damaged(), ..with_flags("a", Some(SECRET), Some(3)) }),
        ("no network", StartFacts { prior_identity: damaged(), ..changed(|f| f.flags.no_network = true) }),
    ]);
    expect![[r#"
        alone: exit 74: cannot read this host's identity in peer.toml: its checksum is wrong. If the host was in a mesh, join again with --seeds and --token; otherwise remove the file
        a graph that needs no mesh: exit 74: cannot read this host's identity in peer.toml: its checksum is wrong. If the host was in a mesh, join again with --seeds and --token; otherwise remove the file
        a running host: join a with its token
        a stopped host: exit 74: cannot read this host's identity in peer.toml: its checksum is wrong. If the host was in a mesh, join again with --seeds and --token; otherwise remove the file
        seeds and a token: join cluster 1 at a:6468
        seeds and a secret: exit 74: cannot read this host's identity in peer.toml: its checksum is wrong. If the host was in a mesh, join again with --seeds and --token; otherwise remove the file
        no network: no mesh: --no-network is given
    "#]].assert_eq(&table);
}

#[test]
fn decisions_with_an_unsupported_feature_level() {
    let old = || PriorIdentity::Outdated("the mesh uses feature level 2".to_owned());
    let table = table([
        ("no graph", StartFacts { prior_identity: old(), graph: GraphMeshUse::NoGraph, ..new_host() }),
        (
            "a graph that needs no mesh",
            StartFacts { prior_identity: old(), graph: GraphMeshUse::NoMeshUse, ..new_host() },
        ),
        ("seeds and a token", StartFacts { prior_identity: old(), ..with_flags("a", Some(&token(1)), None) }),
        ("no network", StartFacts { prior_identity: old(), ..changed(|f| f.flags.no_network = true) }),
    ]);
    expect![[r#"
        no graph: exit 76: the mesh uses feature level 2
        a graph that needs no mesh: exit 76: the mesh uses feature level 2
        seeds and a token: exit 76: the mesh uses feature level 2
        no network: no mesh: --no-network is given
    "#]]
    .assert_eq(&table);
}

#[test]
fn decisions_without_a_network() {
    let flags = |any| MeshFlags { no_network: true, given_flag: any, ..MeshFlags::default() };
    let table = table([
        ("a graph that needs it", changed(|f| f.flags = flags(None))),
        ("was a member", changed(|f| (f.flags, f.prior_identity) = (flags(None), PriorIdentity::Member(ClusterId(1))))),
        ("seeds as well", changed(|f| f.flags = flags(Some("--seeds")))),
    ]);
    expect![[r#"
        a graph that needs it: no mesh: --no-network is given
        was a member: no mesh: --no-network is given
        seeds as well: exit 64: --no-network and --seeds contradict each other: remove one of them
    "#]]
    .assert_eq(&table);
}
