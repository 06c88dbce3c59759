//! Three hosts that only ever run from cron, with `--seeds`, `--expect` and a secret.

use std::net::UdpSocket;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::process::TestProcess;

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
        assert_eq!(bench.read(&format!("out-h{}/h{}", hosts[0], hosts[1])), content, "{ended:#?}");
    }

    std::fs::remove_file(bench.path("out-h0/h2")).unwrap();
    bench.write("out-h0/stray", "x");
    let (code, log) = round("alone", &[0]).remove(0);
    assert!(code == 69 && log.contains("No majority of the masters ran") && !log.contains("founded"), "{log}");
    assert_eq!(["h1", "h2", "stray"].map(|file| bench.read(&format!("out-h0/{file}"))), ["c", "b", "x"]);
}
