//! `examples/patroni` on three hosts with Debian's Patroni and PostgreSQL, and no etcd. The judge is what the databases
//! acknowledge to clients on their own hosts, which no partition keeps away.

mod hosts;
mod writes;

use std::time::{Duration, Instant};

use hosts::{ALL, DatabaseHosts, PATRONICTL, PSQL, wait_slowly};
use mgmt_testkit::wait::delay_for;
use writes::{LOCAL, SYNCHRONOUS, of_a_second_primary};

use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

/// Arguments of `make-root`.
const WITH_PACKAGES: &[&str] = &["trixie", "openssh-client", "patroni", "python3-etcd", "postgresql-17"];
const WITHOUT_PACKAGES: &[&str] = &["trixie", "openssh-client", "--offer", "patroni", "python3-etcd", "postgresql-17"];

/// A killed host keeps the PID file, and the lab does not start this cluster at boot. PIDs repeat in each boot, and
/// `pg_ctlcluster` takes any `postgres` with that PID for the running cluster, also a process of Patroni's.
const START_DEBIANS_CLUSTER: &str = "unit=postgresql@17-main
    systemctl -q is-active $unit || rm -f /var/lib/postgresql/17/main/postmaster.pid
    systemctl start $unit || { journalctl -qu $unit -n 40; tail -n 40 /var/log/postgresql/postgresql-17-main.log; exit 1; } >&2";

/// Patroni's `ttl` and `loop_wait`. A lock that is no longer renewed has another owner after this time.
const LOCK_TIME: Duration = Duration::from_secs(35);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Killed,
    CutOff,
    Frozen,
    ShutDown,
}

fn lead_mesh(hosts: &DatabaseHosts, number: usize) {
    let line = format!("mgmt cluster transfer db{number} >/dev/null 2>&1; mgmt members | grep '^db{number} '");
    hosts.host(number).wait_for(&line, "leads");
}

/// Lets the host of the primary fail until another has taken over, and brings it back as a standby.
fn fail_over(hosts: &DatabaseHosts, fault: Fault, leads_mesh: bool) {
    hosts.wait_for_mesh();
    let old = hosts.wait_for_standbys();
    let (host, others) = (hosts.host(old), hosts.network.others(&[old]));
    lead_mesh(hosts, if leads_mesh { old } else { others[0] });
    hosts.wait_for_write();
    let (earlier, start) = (hosts.writes(LOCAL).len(), Instant::now());
    match fault {
        Fault::Killed => host.control("stop", &["--kill"]),
        Fault::CutOff => hosts.network.partition(&[&[old], &others]),
        Fault::Frozen => host.control("freeze", &[]),
        Fault::ShutDown => host.control("stop", &[]),
    }
    wait_slowly("another host takes over", || hosts.writes(SYNCHRONOUS).pop().unwrap().host != format!("db{old}"));
    let took = start.elapsed();
    hosts.wait_for_write();
    match fault {
        Fault::Killed | Fault::ShutDown => host.control("start", &[]),
        Fault::CutOff => hosts.network.heal(),
        Fault::Frozen => host.control("thaw", &[]),
    }
    assert_ne!(hosts.wait_for_standbys(), old);
    hosts.assert_nothing_is_lost();

    let local = hosts.writes(LOCAL).split_off(earlier - 1);
    let late = of_a_second_primary(&local);
    // A thawed PostgreSQL runs before its Patroni can stop it. No store can prevent that.
    assert!(late.is_empty() || fault == Fault::Frozen, "two primaries: {late:?}");
    let pause = local.windows(2).map(|pair| pair[1].answered.saturating_sub(pair[0].answered)).max().unwrap();
    print_result(&format!(
        "patroni: {fault:?}, leads the mesh: {leads_mesh}: commits after {took:.1?}, no primary for {pause:.1?}, {} late local writes",
        late.len()
    ));
}

/// Checks that the primary is neither replaced nor restarted, which a demotion would do.
fn assert_no_failover(hosts: &DatabaseHosts, action: impl FnOnce(usize)) {
    hosts.wait_for_mesh();
    let primary = hosts.wait_for_standbys();
    let query = "SELECT pg_postmaster_start_time(), left(pg_walfile_name(pg_current_wal_lsn()), 8)";
    let (before, earlier) = (hosts.sql(primary, query), hosts.writes(LOCAL).len());
    action(primary);
    delay_for(LOCK_TIME);
    hosts.wait_for_write();
    assert_eq!(hosts.sql(primary, query), before);
    assert_eq!(hosts.host(primary).sh("mgmt kv get /service/shop/leader").trim(), format!("db{primary}"));
    assert!(hosts.writes(LOCAL)[earlier..].iter().all(|write| write.host == format!("db{primary}")));
}

/// Reloads and upgrades each agent, moves the leader, and takes the vote from the primary's host and gives it back.
fn maintain_mesh(hosts: &DatabaseHosts, primary: usize) {
    let others = hosts.network.others(&[primary]);
    lead_mesh(hosts, primary);
    for number in [others[0], others[1], primary] {
        let host = hosts.host(number);
        let reload = hosts.api_gap(number, || drop(host.sh("systemctl reload mgmt")));
        hosts.wait_for_mesh();
        let pid = host.sh("cd /usr/local/bin; cp mgmt new; echo >>new; systemctl show mgmt -P MainPID");
        let is_new = format!("test /proc/{}/exe -ef /usr/local/bin/mgmt && echo upgraded", pid.trim());
        let upgrade = hosts.api_gap(number, || {
            host.sh("cd /usr/local/bin; mv new mgmt; systemctl reload mgmt");
            host.wait_for(&is_new, "upgraded");
        });
        hosts.wait_for_mesh();
        let role = if number == primary { "leader" } else { "follower" };
        print_result(&format!("patroni: gap of the API at a {role}: reload {reload:.0?}, upgrade {upgrade:.1?}"));
    }
    lead_mesh(hosts, primary);
    let leader = hosts.api_gap(primary, || lead_mesh(hosts, others[0]));
    let masters = hosts.api_gap(primary, || {
        let host = hosts.host(primary);
        host.sh("mgmt cluster size 1");
        wait_slowly("one master is left", || host.shell("mgmt members | grep -c '^db. *master'") == "1\n");
        host.sh("mgmt cluster size 3");
        hosts.wait_for_mesh();
    });
    print_result(&format!("patroni: gap of the API: new leader {leader:.0?}, other masters {masters:.0?}"));
}

#[test]
fn the_primary_moves_when_its_host_fails_and_stays_when_the_mesh_changes() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, RELEASE_NEEDS);
    let hosts = DatabaseHosts::boot(WITH_PACKAGES, "admin");
    let on_debians_clusters =
        |query: &str| ALL.map(|number| hosts.host(number).sh(&format!("{START_DEBIANS_CLUSTER}; {PSQL} -c '{query}'")));
    on_debians_clusters("CREATE TABLE kept AS SELECT pg_postmaster_start_time() AS started");
    hosts.deploy();
    assert_eq!(on_debians_clusters("SELECT started = pg_postmaster_start_time() FROM kept"), ["t\n"; 3]);

    assert_no_failover(&hosts, |primary| maintain_mesh(&hosts, primary));
    for fault in [Fault::Killed, Fault::CutOff, Fault::Frozen] {
        fail_over(&hosts, fault, fault == Fault::CutOff);
    }
    assert_eq!(on_debians_clusters("SELECT count(*) FROM kept"), ["1\n"; 3]);
}

#[test]
#[ignore = "long: .ci/release etcd"]
fn new_hosts_get_the_packages_and_fail_over_in_the_other_roles() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, RELEASE_NEEDS);
    let hosts = DatabaseHosts::boot(WITHOUT_PACKAGES, "admin");
    hosts.deploy();
    for fault in [Fault::ShutDown, Fault::Killed, Fault::CutOff, Fault::Frozen] {
        fail_over(&hosts, fault, fault != Fault::CutOff);
    }
}

#[test]
#[ignore = "long: .ci/release etcd"]
fn only_stopped_agents_need_the_failsafe_mode() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, RELEASE_NEEDS);
    let hosts = DatabaseHosts::boot(WITH_PACKAGES, "admin");
    hosts.deploy();
    let stop_agents = |numbers: &[usize]| {
        for number in numbers {
            hosts.host(*number).sh("systemctl stop mgmt");
        }
        delay_for(2 * LOCK_TIME);
        hosts.wait_for_write();
        for number in numbers {
            hosts.host(*number).sh("systemctl start --no-block mgmt");
        }
        hosts.wait_for_mesh();
    };
    assert_no_failover(&hosts, |primary| stop_agents(&[primary]));
    assert_no_failover(&hosts, |primary| stop_agents(&hosts.network.others(&[primary])));

    hosts.host(1).sh(&format!("{PATRONICTL} edit-config --force --quiet --set failsafe_mode=false"));
    assert_no_failover(&hosts, |primary| maintain_mesh(&hosts, primary));
    let primary = hosts.wait_for_standbys();
    stop_agents(&[primary]);
    assert_ne!(hosts.wait_for_standbys(), primary);
    hosts.assert_nothing_is_lost();
    assert!(of_a_second_primary(&hosts.writes(LOCAL)).is_empty());
}

#[test]
#[ignore = "long: .ci/release etcd"]
fn a_host_that_is_no_admin_becomes_the_primary() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, RELEASE_NEEDS);
    let hosts = DatabaseHosts::boot(WITH_PACKAGES, "agent");
    hosts.host(1).sh("mgmt cluster allow 'db*' /service/shop/");
    hosts.deploy();
    if hosts.wait_for_standbys() == 1 {
        hosts.host(1).sh("mgmt pause; systemctl stop patroni@mgmt-shop");
        wait_slowly("another host takes over", || hosts.writes(SYNCHRONOUS).pop().unwrap().host != "db1");
        hosts.host(1).sh("systemctl start patroni@mgmt-shop");
    }
    let primary = hosts.wait_for_standbys();
    delay_for(LOCK_TIME);
    assert_eq!(hosts.host(1).sh("mgmt kv get /service/shop/leader").trim(), format!("db{primary}"));
    hosts.assert_nothing_is_lost();
}
