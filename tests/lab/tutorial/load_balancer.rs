//! The how-to about a load-balanced application, under a steady client. haproxy neither retries nor checks its backends,
//! so only mgmt keeps requests away from a backend that is down.

use super::reader::PageReader;
use super::{READER_NEEDS, allow_login, how_to};
use crate::ssh::SSH_NEEDS;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

const HOSTS: [&str; 6] = ["lb1", "stage1", "web1", "web2", "web3", "laptop"];
const BACKENDS: [&str; 3] = ["web1", "web2", "web3"];
/// Writes one line for each request.
const CLIENT: &str = r#"
import time, urllib.request
with open("/tmp/requests", "w", buffering=1) as log:
    while True:
        try:
            print(urllib.request.urlopen("http://lb1/", timeout=20).read().decode().strip(), file=log)
        except Exception as error:
            print("FAILED", time.strftime("%X"), error, file=log)
        time.sleep(0.05)
"#;

fn boot() -> PageReader {
    let mut reader = PageReader::boot(&HOSTS, &["openssh-server", "haproxy"]);
    reader.prepare("laptop", "strip /usr/local/bin/mgmt");
    reader.prepare("laptop", "ssh-keygen -q -t ed25519 -N '' -C anna -f ~/.ssh/id_ed25519 && : >.ssh/known_hosts");
    for (host, number) in HOSTS[..5].iter().zip(1..) {
        reader.prepare("laptop", &format!("echo 192.0.2.{number} {host} >>/etc/hosts"));
        reader.prepare(host, "rm /usr/local/bin/mgmt");
        allow_login(&mut reader, host);
    }
    reader
}

fn start_client(reader: &mut PageReader) {
    reader.machine("lb1").wait_for("grep -c '^ *server' /etc/haproxy/haproxy.cfg", "3");
    reader.machine("laptop").write("/tmp/client.py", CLIENT);
    reader.prepare("laptop", "systemd-run python3 /tmp/client.py");
}

/// Fails if a request has failed since the last call, or if there were too few to tell.
#[track_caller]
fn assert_no_failed_request(reader: &PageReader, seen: &mut usize, during: &str) {
    let log = reader.machine("laptop").sh("cat /tmp/requests");
    let requests = Vec::from_iter(log.lines().skip(*seen));
    *seen += requests.len();
    let failed = Vec::from_iter(requests.iter().filter(|line| !line.starts_with("release ")));
    print_result(&format!("{during}: {} of {} requests failed", failed.len(), requests.len()));
    assert!(failed.is_empty() && requests.len() > 30, "{during}: {failed:#?}");
}

fn process_ids(reader: &PageReader) -> [String; 3] {
    BACKENDS.map(|host| reader.machine(host).sh("systemctl show shop -p MainPID"))
}

#[test]
#[ignore = "long: .ci/release manual"]
fn no_request_fails_during_releases_and_restarts() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS, SSH_NEEDS);
    let mut reader = boot();
    let page = how_to("deploy-behind-a-load-balancer").replace("  mode http\n", "  mode http\n  retries 0\n");
    assert!(page.contains("retries 0"));
    let (release, restart) = page.split_once("## Restart without a change").unwrap();
    let mut seen = 0;
    reader.follow_with_event(release, "Release to staging, and then to production", start_client);
    assert_no_failed_request(&reader, &mut seen, "a good release");

    let before = process_ids(&reader);
    reader.follow(restart);
    assert!(before.iter().zip(process_ids(&reader)).all(|(old, new)| *old != new));
    assert_no_failed_request(&reader, &mut seen, "a rolling restart");

    // The host stays broken through restarts. Requests fail until mgmt has noticed that.
    reader.machine("web3").sh("mkdir -p /run/systemd/system/shop.service.d; cd /run/systemd/system/shop.service.d
        printf '[Service]\\nExecStart=\\nExecStart=/bin/sleep infinity\\n' >broken.conf
        systemctl daemon-reload; systemctl restart shop");
    reader.machine("lb1").wait_for("grep -c '^ *server' /etc/haproxy/haproxy.cfg", "2");
    reader.machine("web3").wait_for("mgmt status --check", "CRITICAL");
    seen = reader.machine("laptop").sh("cat /tmp/requests").lines().count();
    reader.prepare("laptop", "sed -i 's/send_response(200)/send_response(500)/' site/shop.py");
    let output = reader.prepare("laptop", "mgmt deploy site --no-stop; test $? = 5");
    assert!(output.contains("(canary: web3)") && output.contains("rolled back"), "{output}");
    reader.machine("lb1").wait_for("grep -c '^ *server' /etc/haproxy/haproxy.cfg", "2");
    assert_no_failed_request(&reader, &mut seen, "a failing release, with one backend down");
}
