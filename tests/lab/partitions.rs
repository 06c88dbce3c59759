//! Hosts on networks that fail. The majority continues, the minority reports that it cannot write, and all recover.

use std::time::Duration;

use mgmt_testkit::clients::{self, ClientLoad};
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::wait::{WAIT_MAX, delay_for, wait_until, wait_within};
use rustix::process::Signal;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::packet_delay::{DELAY_NEEDS, PacketDelay};
use crate::tools::requirements;
use crate::tools::slots::{IDLE, LIGHT, MEDIUM};
use crate::tools::test_mesh::{TestMesh, check_outcome, expect_success};
use crate::tools::test_size::{background_load, short_or_full};

/// The time for which a partition must accept no writes.
const PARTITION_TIME: Duration = Duration::from_secs(5);
/// The shortest delay of a packet.
const PACKET_DELAY_MIN: Duration = Duration::from_millis(20);
/// How long a process is suspended, and how long with `MGMT_SLOW=1`.
const SUSPENDED_TIME: Duration = Duration::from_secs(20);
const SUSPENDED_TIME_SLOW: Duration = Duration::from_secs(60);

fn number(host: &str) -> usize {
    host[1..].parse().unwrap()
}

/// Waits until a write on this host succeeds, and returns the time.
#[track_caller]
fn wait_for_write(recipe: &HostRecipe, most: Duration) -> Duration {
    let mut last = None;
    let put = ["kv", "put", "lab/written", "x"];
    let took = wait_within(most, || {
        let ended = recipe.run_command(put);
        let done = ended.code == 0;
        last = Some(ended);
        done
    });
    took.unwrap_or_else(|| panic!("{} cannot write: {last:?}", recipe.host))
}

/// Checks that this host cannot write, with the exit code for "try again".
#[track_caller]
fn expect_no_quorum(recipe: &HostRecipe) {
    let ended = recipe.run_command(["kv", "put", "--timeout", "2", "lab/refused", "x"]);
    assert_eq!(ended.code, 75, "{}: {ended:?}", recipe.host);
}

/// Whether this host reports a quorum.
fn quorum(recipe: &HostRecipe) -> Option<bool> {
    recipe.status()?["mesh"]["quorum"].as_bool()
}

#[test]
fn the_majority_continues_in_a_partition() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(5, 5);
    let leader = number(&field.leader());
    let others = field.network().others(&[leader]);
    let (lone, rest) = (field.remote(leader), others.iter().map(|host| field.remote(*host)).collect::<Vec<_>>());
    // The leader is isolated.
    field.network().partition(&[&[leader], &others]);
    let took = wait_for_write(&rest[0], WAIT_MAX);
    requirements::print_result(&format!("leader cut off: the others write after {:.2} s", took.as_secs_f64()));
    let noticed = wait_within(WAIT_MAX, || quorum(&lone) == Some(false)).expect("it reports the lost quorum");
    requirements::print_result(&format!("and it reports the lost quorum {:.2} s later", noticed.as_secs_f64()));
    expect_no_quorum(&lone);
    // Its status still works, but linearizable reads do not.
    expect_success(&lone.run_command(["status"]));
    assert_eq!(lone.run_command(["kv", "get", "--latest", "--timeout", "2", "lab/written"]).code, 75);
    field.network().heal();
    field.peers.wait_until_formed(5, 0);
    let read = lone.run_command(["kv", "get", "--latest", "lab/written"]);
    assert_eq!((read.code, read.out.trim_end()), (0, "x"));
    // A partition into two and three hosts: the three continue.
    let leader = number(&field.leader());
    let others = field.network().others(&[leader]);
    field.network().partition(&[&[leader, others[0]], &others[1..]]);
    let took = wait_for_write(&field.remote(others[1]), WAIT_MAX);
    requirements::print_result(&format!(
        "two, with the leader, and three: the three write after {:.2} s",
        took.as_secs_f64()
    ));
    let minority = field.remote(others[0]);
    assert!(wait_within(WAIT_MAX, || quorum(&minority) == Some(false)).is_some());
    expect_no_quorum(&minority);
    field.network().heal();
    field.peers.wait_until_formed(5, 0);
}

#[test]
fn writes_continue_with_one_way_cuts_and_a_bridge() {
    needs!(MEDIUM.long(), NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(5, 5);
    let outcome = clients::run(&field.recipes(), background_load(4), |progress| {
        let mut gaps = Vec::new();
        for shape in ["deaf", "mute", "bridge", "one broken link"] {
            let leader = number(&field.leader());
            let others = field.network().others(&[leader]);
            match shape {
                "deaf" => field.network().cut(&others, &[leader]),
                "mute" => field.network().cut(&[leader], &others),
                // Two groups of two hosts, and one host that reaches both.
                "bridge" => field.network().partition(&[&[leader, others[0]], &others[1..3]]),
                _ => field.network().partition(&[&[leader], &others[..1]]),
            }
            let took = progress.wait_for_change(WAIT_MAX);
            let took = took.unwrap_or_else(|| panic!("{shape}: no change\n{}", field.peers.describe()));
            delay_for(PARTITION_TIME);
            assert!(progress.wait_for_change(WAIT_MAX).is_some(), "{shape}: no changes any more");
            field.network().heal();
            gaps.push(format!("{shape} {:.2} s", took.as_secs_f64()));
            field.peers.wait_until_formed(5, 0);
        }
        requirements::print_result(&format!("the leader's network, to the next change: {}", gaps.join(", ")));
        progress.stop();
    });
    check_outcome("one-way cuts and a bridge", &outcome);
}

#[test]
fn five_percent_packet_loss_keeps_the_mesh_linearizable() {
    needs!(MEDIUM, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(3, 3);
    field.network().drop_permille(50);
    let load = ClientLoad { clients: 16, operations: short_or_full(600, 3_000), per_key: 300, pause: Duration::ZERO };
    let outcome = clients::run(&field.recipes(), load, |_| {});
    check_outcome("5 % loss", &outcome);
    field.network().heal();
    field.peers.wait_until_formed(3, 0);
}

#[test]
fn delayed_packets_keep_the_mesh_linearizable() {
    needs!(MEDIUM, NETWORK_NEEDS, DELAY_NEEDS);
    let mut field = TestMesh::formed_on_network(3, 3);
    let network = field.network();
    let late: Vec<_> =
        (1..=3).map(|host| PacketDelay::new(network, host, PACKET_DELAY_MIN, 2 * PACKET_DELAY_MIN)).collect();
    let load = ClientLoad { clients: 16, operations: short_or_full(400, 2_000), per_key: 300, pause: Duration::ZERO };
    let outcome = clients::run(&field.recipes(), load, |_| {});
    check_outcome("packets that are 20 to 40 ms late and overtake each other", &outcome);
    drop(late);
    field.peers.wait_until_formed(3, 0);
}

#[test]
fn distant_masters_work_and_doctor_reports_excessive_latency() {
    needs!(MEDIUM, NETWORK_NEEDS, DELAY_NEEDS);
    let mut field = TestMesh::formed_on_network(3, 3);
    let down = field.remote(3).host;
    field.peers.get(&down).kill();
    let hosts = [field.remote(1), field.remote(2)];
    let with_round_trip = |ms: u64| {
        let one_way = Duration::from_millis(ms / 2);
        [1, 2].map(|host| PacketDelay::new(field.network(), host, one_way, one_way + Duration::from_millis(1)))
    };
    let supported = with_round_trip(200);
    for host in &hosts {
        wait_for_write(host, WAIT_MAX);
        expect_success(&host.run_command(["kv", "put", "lab/far", &host.host]));
        host.run_command(["kv", "get", "--latest", "lab/far"]).shows(0, &[&host.host]);
    }
    drop(supported);
    let _excessive = with_round_trip(600);
    wait_until("doctor reports the latency", || hosts[0].run_command(["doctor"]).out.contains("is too far away"));
}

#[test]
fn a_host_behind_a_slow_link_is_shown_as_catching_up_until_it_has_the_store() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::hosts(2);
    let first = field.remote(1).with_args(&["--listen", &field.listen(1)]);
    field.peers.start(first.clone());
    field.peers.wait_until_formed(1, 0);
    for key in 0..16 {
        expect_success(&first.run_command(["kv", "put", &format!("lab/{key}"), &"x".repeat(60_000)]));
    }
    let token = field.token(&[]);
    field.network().limit_rate(1, "384kbit");
    let slow = field.remote(2).with_args(&["--seeds", &field.listen(1), "--token", &token]);
    field.peers.start(slow.clone());
    wait_until("the host reports its progress", || slow.run_command(["status"]).out.contains("catching up"));
    wait_until("the leader shows it", || first.run_command(["members"]).out.contains("catching up"));
    wait_until("the host has the store", || slow.run_command(["kv", "get", "lab/15"]).code == 0);
    wait_until("the host is up", || !first.run_command(["members"]).out.contains("catching up"));
}

#[test]
fn a_suspended_leader_serves_no_stale_reads() {
    needs!(IDLE, NETWORK_NEEDS);
    let mut field = TestMesh::formed_on_network(3, 3);
    let leader = field.leader();
    let sleeper = field.remote(number(&leader));
    expect_success(&sleeper.run_command(["kv", "put", "lab/sleep", "old"]));
    field.peers.get(&leader).signal(Signal::STOP);
    let other = field.recipes().into_iter().find(|recipe| recipe.host != leader).expect("there are three");
    let took = wait_for_write(&other, WAIT_MAX);
    requirements::print_result(&format!("leader stopped: the others write after {:.2} s", took.as_secs_f64()));
    expect_success(&other.run_command(["kv", "put", "lab/sleep", "new"]));
    delay_for(short_or_full(SUSPENDED_TIME, SUSPENDED_TIME_SLOW));
    field.peers.get(&leader).signal(Signal::CONT);
    let read = sleeper.run_command(["kv", "get", "--latest", "lab/sleep"]);
    assert!(read.code == 75 || read.out.trim_end() == "new", "{read:?}");
    let took = field.peers.wait_until_formed(3, 0);
    requirements::print_result(&format!("continued: all are up after {:.2} s", took.as_secs_f64()));
}

#[test]
fn addresses_may_change_during_a_run() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::hosts(3);
    let first = field.remote(1).with_args(&["--listen", "0.0.0.0:6468"]);
    field.peers.start(first);
    field.peers.wait_until_formed(1, 0);
    let token = field.token(&["--role", "master", "--uses", "2"]);
    for host in [2, 3] {
        let recipe = field.remote(host).with_args(&["--seeds", &field.listen(1), "--token", &token]);
        field.peers.start(recipe);
    }
    field.peers.wait_until_formed(3, 0);
    // The address of a follower changes, then that of the leader.
    let leader = number(&field.leader());
    let follower = field.network().others(&[leader])[0];
    for host in [follower, leader] {
        let new = field.network().change_address(host).to_string();
        let shown = format!("p{host}");
        let took = field.peers.wait_for_members(WAIT_MAX, "the new address is known and all are up", |members| {
            let member = members.members.iter().find(|member| member.host == shown);
            members.is_healthy() && member.is_some_and(|member| member.address.contains(&new))
        });
        requirements::print_result(&format!(
            "address of {shown} changed: known and up after {:.2} s",
            took.as_secs_f64()
        ));
    }
}

#[test]
fn the_doctor_names_what_keeps_a_host_out() {
    needs!(LIGHT, NETWORK_NEEDS);
    let mut field = TestMesh::hosts(2);
    let first = field.remote(1).with_args(&["--listen", &field.listen(1)]);
    field.peers.start(first);
    field.peers.wait_until_formed(1, 0);
    let token = field.token(&["--role", "master"]);
    let outside = field.remote(2);
    let asked = |word: &str| {
        let start = std::time::Instant::now();
        let ended = outside.run_command(["doctor", &field.listen(1)]);
        requirements::print_result(&format!("the doctor names {word} after {:.1?}", start.elapsed()));
        let output = format!("{}{}", ended.out, ended.err);
        assert!(ended.code == 1 && output.to_lowercase().contains(word), "{word} is not in {ended:?}");
    };
    // The partition comes last, because it drops ARP requests too. For three seconds, the kernel would then discard
    // the doctor's small packets while it waits for the unanswered requests.
    for host in [1, 2] {
        field.network().limit_frames(host, 1_000);
    }
    asked("mtu");
    field.network().heal();
    field.network().partition(&[&[1], &[2]]);
    asked("udp");
    field.network().heal();
    let recipe = field.remote(2).with_args(&["--seeds", &field.listen(1), "--token", &token]);
    field.peers.start(recipe);
    field.peers.wait_until_formed(1, 1);
}
