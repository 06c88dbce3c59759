//! Hosts that only ever run from cron: with `--expect` and a secret, or with a token for a permanent mesh.

use std::net::UdpSocket;

use mgmt_consensus::pki::token::JoinToken;
use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::TestProcess;
use mgmt_testkit::wait::wait_until;

use crate::site::{SiteDirectory, assert_has, site};

#[test]
#[ignore = "slow: .ci/run"]
fn every_round_works_also_without_any_one_host() {
    let bench = ProgramDirectory::new();
    let addresses =
        [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap()).map(|it| it.local_addr().unwrap().to_string());
    bench.write("secret", "0123456789abcdef0123456789");
    let seeds = addresses.join(",");
    let round = |content: &str, hosts: &[usize]| {
        bench.write(
            "g.yaml",
            format!(
                "collect: [{{kind: file, pattern: 'OUT'}}]\nresources:\n  file:\n  \
                 - {{path: 'OUT', state: exists, recurse: true, purge: true}}\n  \
                 - {{name: '@@key', path: '/keys/{{{{ host }}}}', content: {content}}}\n"
            )
            .replace("OUT", &format!("{}-{{{{ host }}}}/", bench.path("out").display())),
        );
        let start = |host: &usize| {
            let place = format!("--prefix state{host} --hostname h{host} --listen {}", addresses[*host]);
            let line =
                format!("run {place} --seeds {seeds} --expect 3 --token-file secret --converged-timeout 7 g.yaml");
            TestProcess::spawn_logged(&mut bench.command(line.split(' ')))
        };
        let runs: Vec<_> = hosts.iter().map(start).collect();
        Vec::from_iter(runs.into_iter().map(|mut run| (run.wait_for_exit(), run.log())))
    };
    for (content, hosts) in [("first", &[0, 1, 2][..]), ("a", &[1, 2]), ("b", &[0, 2]), ("c", &[0, 1])] {
        let ended = round(content, hosts);
        assert!(ended.iter().all(|(code, _)| *code == 0), "{content}: {ended:#?}");
        assert!(ended.iter().all(|(_, log)| !log.contains("rejected a pre-auth")), "{content}: {ended:#?}");
        assert_eq!(bench.read(&format!("out-h{}/h{}", hosts[0], hosts[1])), content, "{ended:#?}");
    }

    std::fs::remove_file(bench.path("out-h0/h2")).unwrap();
    bench.write("out-h0/stray", "x");
    let (code, log) = round("alone", &[0]).remove(0);
    assert!(code == 69 && log.contains("The mesh had no quorum") && !log.contains("created cluster"), "{log}");
    assert_eq!(["h1", "h2", "stray"].map(|file| bench.read(&format!("out-h0/{file}"))), ["c", "b", "x"]);
}

/// The permanent member `lb`, and the host `web`, which runs from cron.
struct CronMesh {
    _agent: TestProcess,
    lb: SiteDirectory,
    web: SiteDirectory,
    seed: &'static str,
}

impl CronMesh {
    fn start(seed: &'static str) -> Self {
        let (lb, web) = (site(""), site("resources: {kv: [{name: backends, value: up, mapped: true}]}"));
        let agent = lb.start(&format!("empty --hostname lb --listen {seed}"));
        lb.wait_for_output("status", "quorum ok");
        Self { _agent: agent, lb, web, seed }
    }

    fn token(&self, options: &str) -> String {
        self.lb.ok(&format!("token create {options}")).trim().to_owned()
    }

    fn revoke(&self, token: &str) {
        self.lb.ok(&format!("token revoke {}", token.parse::<JoinToken>().unwrap().id));
    }

    /// Returns what cron would mail.
    #[track_caller]
    fn run(&self, code: i32, options: &str) -> String {
        let line = format!("run -q --hostname web --listen 127.0.0.1:0 --seeds {} --token-file token", self.seed);
        let ended = self.web.ends(code, &format!("{line} --converged-timeout 1 {options} graph.yaml"));
        ended.out + &ended.err
    }

    fn has_member(&self) -> bool {
        self.lb.ok("members").contains("web")
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_run_that_uses_up_its_token_stays_a_quiet_member_without_a_vote() {
    let mesh = CronMesh::start("127.0.24.1:23800");
    let token = mesh.token("--role admin");
    mesh.web.write("token", &token);
    assert_eq!([mesh.run(0, ""), mesh.run(0, "")], ["", ""]);
    mesh.revoke(&token);
    assert_eq!(mesh.run(0, ""), "");
    std::fs::remove_file(mesh.web.path("token")).unwrap();
    assert_eq!(mesh.run(0, ""), "");
    assert!(mesh.has_member());
    mesh.lb.ok("kv put quorum kept");
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_run_with_a_reusable_token_leaves_and_warns_until_the_last_use() {
    let mesh = CronMesh::start("127.0.24.2:23800");
    mesh.web.write("token", mesh.token("--uses 3"));
    assert_has(&mesh.run(0, ""), &["withdrew", "backends", "`mgmt join"]);
    mesh.web.write("graph.yaml", "resources: {noop: [{name: '@@stays'}]}");
    assert_eq!(mesh.run(0, ""), "", "exports outlast the membership");
    wait_until("web has left", || !mesh.has_member());
    assert_eq!([mesh.run(0, ""), mesh.run(0, "")], ["", ""]);
    assert!(mesh.has_member());
}

#[test]
#[ignore = "slow: .ci/run"]
fn a_run_that_keeps_no_membership_leaves_with_any_token() {
    let mesh = CronMesh::start("127.0.24.3:23800");
    for option in ["--tmp-prefix", "--leave-on-exit"] {
        mesh.web.write("token", mesh.token(""));
        mesh.run(0, option);
        wait_until("web has left", || !mesh.has_member());
    }
}

#[test]
#[ignore = "slow: .ci/run"]
fn the_advice_for_an_invalid_token_repairs_the_unchanged_cron_line() {
    let mesh = CronMesh::start("127.0.24.4:23800");
    let token = mesh.token("--uses 9");
    mesh.web.write("token", &token);
    mesh.web.write("graph.yaml", "collect: [{kind: noop}]");
    mesh.revoke(&token);
    assert_has(&mesh.run(69, ""), &["between runs", "`mgmt join"]);
    mesh.web.ok(&format!("join --hostname web --listen 127.0.0.1:0 --seeds {} {}", mesh.seed, mesh.token("")));
    assert_eq!(mesh.run(0, ""), "");
}
