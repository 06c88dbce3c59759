//! The kind `wait`: in single runs, as a health check, and during a deploy.

use crate::tools::one_host_site::{DEPLOY_NEEDS, deploy, deploying_host};
use crate::tools::requirements::Requirement;
use crate::tools::slots::LIGHT;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const SERVER_NEEDS: &[Requirement] =
    &[Requirement::Program("python3", "python3"), Requirement::Program("openssl", "openssl")];
const CONDITIONS: &str = "resources:
  wait:
  - {name: port, port: 8000, timeout: TIME, interval: 0.5}
  - {name: url, url: 'http://anna:open%2Fsesame@localhost:8000/private', timeout: TIME, interval: 0.5}
  - {name: tls, url: 'https://localhost:8443/none', verify: false, status: 404, timeout: TIME, interval: 0.5}
  - {name: path, path: /srv/private, timeout: TIME, interval: 3600}
  - {name: command, command: 'test -O /srv/private', user: daemon, timeout: TIME, interval: 0.5}
  file:
  - {path: /srv/after, content: x, after: ['wait[port]', 'wait[url]', 'wait[tls]', 'wait[path]', 'wait[command]']}
";
const START: &str = "systemd-run -u plain python3 /srv/web-server 8000 /srv
    systemd-run -u tls python3 /srv/web-server 8443 /srv /srv/pem";
const MAKE_READY: &str = "install -o daemon /dev/null /srv/private";

#[test]
fn later_resources_wait_and_an_agent_keeps_testing() {
    needs!(LIGHT, SYSTEMD_NEEDS, SERVER_NEEDS);
    let host = SystemdHost::boot();
    host.write("/srv/web-server", include_str!("scripts/web-server"));
    host.sh("rm -rf /var/lib/mgmt; openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -keyout - >/srv/pem");
    let mgmt = |words: &[&str], graph: &str| {
        host.write("/srv/graph.yaml", graph);
        host.run_any(&[&["mgmt"], words, &["/srv/graph.yaml"]].concat())
    };
    let (brief, patient) = (CONDITIONS.replace("TIME", "0.2"), CONDITIONS.replace("TIME", "3600"));
    mgmt(&["plan"], &patient).expect_text("5 unknown").expect_text("1 would change");
    mgmt(&["apply", "--noop"], &patient).expect_text("would wait for port 8000");
    let failed = mgmt(&["apply"], &brief).expect_text("5 failed");
    assert!(!failed.expect_text("not ready after 0.2 s: port 8000: connection refused").out.contains("sesame"));

    let agent = host.agent(&patient);
    host.sh(START);
    host.wait_for("mgmt status", "http://localhost:8000/private: the server answered 404");
    assert!(!host.path("/srv/after").exists());
    host.sh(MAKE_READY);
    host.wait_until_right();
    agent.stop();
    mgmt(&["apply", "--detailed-exitcode"], &patient).expect_code(0);
    mgmt(&["apply"], &brief.replace("verify: false", "verify: true"))
        .expect_text("1 failed")
        .expect_text("certificate");

    let _agent = host.agent(&brief);
    host.wait_until_right();
    host.sh("systemctl stop plain tls; rm /srv/private");
    host.wait_for("mgmt status", "5 failed");
    host.sh(&format!("{START}; {MAKE_READY}"));
    host.wait_until_right();
}

#[test]
fn a_change_before_it_repeats_the_test() {
    needs!(LIGHT, SYSTEMD_NEEDS);
    let host = SystemdHost::boot();
    let _agent = host.agent(
        "resources:
  file: [{path: /srv/conf, content: x}]
  wait: [{name: it, command: 'test ! -e /srv/down', interval: 0, timeout: 0, after: 'file[/srv/conf]'}]\n",
    );
    host.wait_for("cat /var/log/mgmt.log", "converged");
    host.sh("touch /srv/down; rm /srv/conf");
    host.wait_for("mgmt status", "1 failed");
}

#[test]
fn a_deploy_goes_back_if_it_breaks_an_unchanged_wait() {
    needs!(LIGHT, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = deploying_host();
    let good = "  file: [{path: /srv/conf, content: good}]
  wait: [{name: it, command: '! grep -s bad /srv/conf', interval: 3600, timeout: 1}]\n";
    deploy(&host, good).expect_code(0);
    deploy(&host, &good.replace("good", "bad")).expect_code(5).expect_text("wait[it]: not ready after 1 s");
    host.wait_until_right();
    assert_eq!(host.read("/srv/conf").unwrap(), "good");
}
