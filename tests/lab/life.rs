//! The life of a fleet: the last release enrolls five hosts, they are upgraded, and meet events in random order.
//!
//! A client writes all the time, and the judges look at the hosts during each outage and after each event. `MGMT_SEED`
//! repeats the events, but not their timing. `MGMT_EVENTS` sets their number.

mod client;
mod events;
mod judges;
mod machines;
mod operator;
mod sabotage;
mod site;

use std::time::Instant;

use mgmt_testkit::random::{Random, first_seed};

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::{ETCDCTL_NEEDS, EXT4_NEEDS, Requirement, print_result};
use crate::tools::slots::{HEAVY, raise_priority};
use crate::tools::systemd_host::SYSTEMD_NEEDS;
use crate::tools::test_size::number_from;

use client::WritingClient;
use events::{FleetLife, LifeEvent};
use machines::FleetMachines;
use operator::FleetOperator;

#[test]
#[ignore = "long: .ci/release life"]
fn a_fleet_keeps_data_access_and_service_through_random_events() {
    let mmdebstrap = Requirement::Program("mmdebstrap", "mmdebstrap");
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, EXT4_NEEDS, ETCDCTL_NEEDS, &[mmdebstrap]);
    raise_priority();
    let (seed, began) = (first_seed(), Instant::now());
    let mut random = Random::new(seed);
    let events = LifeEvent::draw(number_from("MGMT_EVENTS").unwrap_or(100), &mut random);
    let machines = FleetMachines::boot();
    let operator = FleetOperator::found_with_last_release(&machines);
    let client = WritingClient::new(&machines);
    let mut life = FleetLife { machines: &machines, client: &client, operator, random };
    client.write_during(|| {
        life.settle_and_judge();
        life.operator.upgrade();
        life.settle_and_judge();
        life.judge_views();
        for (event, number) in events.into_iter().zip(1..) {
            print_result(&format!("seed {seed}, {} s, event {number}: {event:?}", began.elapsed().as_secs()));
            life.run(event);
            life.settle_and_judge();
            life.judge_views();
        }
    });
    print_result(&format!("seed {seed}: {}", client.acknowledged()));
    sabotage::assert_each_judge_can_fail(&life);
}
