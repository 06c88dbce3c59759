//! A benchmark: builds a server with six services on a bare Debian 13 host, with mgmt and with apt alone.

use std::time::Instant;

use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::ALONE;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// The package and the unit of each module.
const MODULES: [(&str, &str); 6] = [
    ("nginx", "nginx"),
    ("haproxy", "haproxy"),
    ("redis-server", "redis-server"),
    ("memcached", "memcached"),
    ("cron", "cron"),
    ("openssh-server", "ssh"),
];
const ROUNDS: usize = 3;

fn packages() -> String {
    MODULES.map(|(package, _)| package).join(" ")
}

/// The seconds that a command takes on a fresh host, after a preparation that is not timed.
fn build_seconds(preparation: &str, command: &str) -> f64 {
    let options = ["trixie", "iproute2", "--index", "--offer", "--install-recommends"];
    let root = [&options[..], &MODULES.map(|(package, _)| package)].concat();
    let host = SystemdHost::boot_release(&root);
    host.write("/srv/prepare.sh", include_str!("server_build/prepare.sh"));
    let modules = MODULES.map(|(package, unit)| format!("{package}:{unit}")).join(" ");
    host.sh(&format!("bash -e /srv/prepare.sh {modules} && {preparation}"));
    let began = Instant::now();
    host.sh(&format!("export DEBIAN_FRONTEND=noninteractive; {command}"));
    let seconds = began.elapsed().as_secs_f64();
    for (_, unit) in MODULES {
        host.run(&["systemctl", "is-active", unit]);
    }
    seconds
}

/// The median seconds of each command. The commands take turns.
fn medians<const N: usize>(preparation: &str, commands: [&str; N]) -> [f64; N] {
    let mut times = [(); N].map(|()| Vec::new());
    for _ in 0..ROUNDS {
        for (command, times) in commands.iter().zip(&mut times) {
            times.push(build_seconds(preparation, command));
        }
    }
    times.map(|mut times| {
        times.sort_by(f64::total_cmp);
        times[ROUNDS / 2]
    })
}

#[test]
#[ignore = "long: .ci/release benches"]
fn six_services_are_installed_beside_apt_alone() {
    needs!(ALONE, SYSTEMD_NEEDS, RELEASE_NEEDS);
    let at_once = format!("apt-get install -qqy {}", packages());
    let in_a_loop = format!("for package in {}; do apt-get install -qqy $package || exit; done", packages());
    let ordered = "mgmt apply /srv/site/ordered.yaml";
    let commands = [&*at_once, &in_a_loop, "mgmt apply /srv/site/independent.yaml", ordered];
    let [baseline, loop_seconds, independent_seconds, ordered_seconds] =
        medians(&format!("{at_once} --download-only"), commands);
    for (name, seconds) in [
        ("one apt-get", baseline),
        ("a loop of apt-get", loop_seconds),
        ("independent modules", independent_seconds),
        ("ordered modules", ordered_seconds),
    ] {
        print_result(&format!("downloaded already, {name}: {seconds:.1} s, {:.2} ×", seconds / baseline));
    }

    // At this rate, the loop downloads for as long as it installs.
    let rate = format!("$(($(cat /srv/offered/*.deb | wc -c) * 8000 / {:.0}))bit", loop_seconds * 1e3);
    let slow_mirror = format!("ip link set lo mtu 1500 && tc qdisc add dev lo root tbf rate {rate} burst 32k limit 8m");
    let [loop_seconds, ordered_seconds] = medians(&slow_mirror, [&in_a_loop, ordered]);
    print_result(&format!("slow mirror, a loop of apt-get: {loop_seconds:.1} s"));
    print_result(&format!(
        "slow mirror, ordered modules: {ordered_seconds:.1} s, {:.2} ×",
        ordered_seconds / loop_seconds
    ));
}
