//! A fleet that grows, and the verbs that cover all of its hosts.

use std::collections::BTreeSet;
use std::fs;

use crate::fleet::costs::{FleetCosts, print_model};
use crate::fleet::hosts::{ADMINS, Fleet, full_size};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::HEAVY;
use crate::tools::test_size::short_or_full;

/// The verbs that cover all hosts, on a master and on an agent.
fn check_verbs(fleet: &Fleet) {
    for host in [1, fleet.hosts] {
        let took = fleet.wait_for_each([host], "all answer", |host| {
            fleet.count(host, ("status", "peers"), |row| row["answered"] == true) == fleet.hosts
        });
        print_result(&format!("status of {} hosts on p{host}: {took:.2?}", fleet.hosts));
        assert_eq!(
            fleet.count(host, ("members", "members"), |row| row["attached"] == true && row["role"] == "learner"),
            fleet.agents().count()
        );
        assert!(fleet.run(host, &["doctor"]).contains(&format!("all {} hosts are up", fleet.hosts)));
        let metrics = fleet.run(host, &["metrics"]);
        assert!(metrics.contains("mgmt_mesh_quorum 1"), "{metrics}");
        let learners = format!("mgmt_mesh_members{{role=\"learner\",state=\"up\"}} {}", fleet.hosts - 3);
        assert_eq!(
            (metrics.contains(&learners), metrics.contains("mgmt_mesh_members{")),
            (host == 1, host == 1),
            "{metrics}"
        );
        let backup = fleet.mesh.scratch.path(&format!("backup{host}")).display().to_string();
        fleet.run(host, &["snapshot", "save", &backup]);
        assert_eq!(fleet.host(host).recipe.run_plain_command(["snapshot", "inspect", &backup]).code, 0);
        let output = fleet.mesh.scratch.path(&format!("events{host}"));
        let hosts_in = |lines: &str| {
            let events = lines
                .lines()
                .flat_map(serde_json::from_str::<serde_json::Value>)
                .filter(|event| event["resource"].is_string());
            events.map(|event| event["host"].to_string()).collect::<BTreeSet<_>>().len()
        };
        assert_eq!(hosts_in(&fleet.run(host, &["events", "--json", "--last", "4000"])), fleet.hosts);
        let _follower = fleet.spawn(
            host,
            [&["events"], &["--json", "--follow", "--last", "1"]],
            fs::File::create(&output).unwrap(),
        );
        fleet.wait_for_each([host], "it follows", |_| output.metadata().unwrap().len() > 0);
        fleet.change_all(fleet.all(), &format!("for p{host}"));
        fleet.wait_for_each([host], "it shows new events of all", |_| {
            hosts_in(&fs::read_to_string(&output).unwrap()) == fleet.hosts
        });
    }
    let refused = fleet.host(fleet.hosts).recipe.run_command(["kv", "put", "other/key", "x"]);
    assert_eq!(refused.code, 77, "an agent must not have the rights of its feeder: {refused:?}");
}

/// A batch run with a semaphore waits for an attached host that does not answer, and then ends.
fn check_batch_run(fleet: &Fleet) {
    let recipe = fleet.new_recipe(fleet.hosts + 1).with_args(&["--mesh-converged", "--converged-timeout=1"]);
    let marker = fleet.mesh.scratch.path("ran");
    let exec = format!("{{name: one, cmd: 'touch {}', meta: {{sema: ['cluster/one:1']}}}}", marker.display());
    fs::write(&recipe.args[0], format!("resources:\n  exec:\n  - {exec}\n")).unwrap();
    fleet.host(fleet.hosts).signal(rustix::process::Signal::STOP);
    let mut batch = recipe.start();
    fleet.wait_for_each([1], "the batch run names the silent host", |_| {
        batch.log().contains(&format!("p{} does not answer", fleet.hosts))
    });
    fleet.host(fleet.hosts).signal(rustix::process::Signal::CONT);
    assert_eq!((batch.wait_for_exit(), marker.exists()), (0, true), "{}", batch.log_tail());
}

fn grow_to(fleet: &mut Fleet, agents: usize) {
    let more = agents - fleet.agents().count();
    let took = fleet.grow(more);
    print_result(&format!("{more} more agents have joined and have their files after {took:.1?}"));
    fleet.wait_until_up(3);
}

fn check_one_repair_per_export(fleet: &Fleet) {
    fleet.wait_for_each(fleet.agents(), "it has converged", |host| fleet.status(host)["converged"] == true);
    let changes = || fleet.agents().map(|host| fleet.status(host)["changes"].as_u64().unwrap()).sum::<u64>();
    let wanted = changes() + fleet.agents().count() as u64;
    fleet.change_all(fleet.all(), "edited");
    fleet.wait_for_each([1], "a change runs one resource on each host", |_| changes() == wanted);
}

#[test]
fn hosts_join_with_one_token_and_all_verbs_cover_them() {
    needs!(HEAVY.long(), NETWORK_NEEDS);
    let agents = full_size().unwrap_or(short_or_full(10, 40));
    let mut fleet = Fleet::new(agents + 1, None);
    // The verbs are checked on this agent.
    fleet.mesh.network().close_ports(ADMINS + agents);
    if full_size().is_some() {
        print_model(&[agents / 10, agents / 3, agents].map(|size| {
            grow_to(&mut fleet, size);
            FleetCosts::measure(&fleet)
        }));
    } else {
        grow_to(&mut fleet, agents);
    }
    check_one_repair_per_export(&fleet);
    check_verbs(&fleet);
    check_batch_run(&fleet);
}
