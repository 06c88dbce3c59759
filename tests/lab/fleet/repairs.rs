//! Attached hosts when an operator copies, moves, restores or loses machines.

use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::fleet::hosts::{ADMINS, Fleet};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::slots::HEAVY;

const AGENT: usize = ADMINS + 1;

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

fn a_copy_is_refused(fleet: &Fleet) {
    let mut recipe = fleet.host(AGENT).recipe.clone();
    let original = std::mem::replace(&mut recipe.prefix, fleet.mesh.scratch.path("copy"));
    fleet.host(AGENT).signal(Signal::STOP);
    copy(&original, &recipe.prefix);
    fleet.host(AGENT).signal(Signal::CONT);
    recipe.launcher = fleet.mesh.network().launcher(fleet.hosts + 1);
    recipe.args[0] = "empty".to_owned();
    let mut copy = recipe.start();
    fleet.wait_for_each([AGENT], "its copy is refused", |_| copy.log().contains("this machine is a clone"));
    fleet.change_all(fleet.all(), "beside the copy");
    assert!(copy.is_running() && fleet.status(AGENT)["mesh"]["why"].is_null());
}

fn all_masters_go_back(fleet: &mut Fleet) {
    let with_masters_stopped = |fleet: &mut Fleet, work: fn(&Path, &Path)| {
        (1..=ADMINS).for_each(|host| fleet.host_mut(host).kill());
        for host in 1..=ADMINS {
            work(&fleet.host(host).recipe.prefix, &fleet.mesh.scratch.path(&format!("image{host}")));
        }
        (1..=ADMINS).for_each(|host| fleet.host_mut(host).restart());
    };
    with_masters_stopped(fleet, copy);
    fleet.change_all(fleet.all(), "after the images");
    (0..30).for_each(|_| drop(fleet.run(AGENT, &["kv", "put", "lab/lost", "x"])));
    with_masters_stopped(fleet, |state, image| {
        std::fs::remove_dir_all(state).and_then(|()| std::fs::rename(image, state)).unwrap()
    });
    fleet.change_all(fleet.all(), "after the restore");
    assert!(fleet.run(AGENT, &["events"]).contains("reverted to an earlier state"), "{}", fleet.host(AGENT).log_tail());
    assert!(!fleet.run(AGENT, &["kv", "list", "lab/"]).contains("lost"));
}

/// The survivor has a new address, which no agent can find by itself.
fn one_master_survives(fleet: &mut Fleet) {
    (1..=ADMINS).for_each(|host| fleet.host_mut(host).kill());
    let report = fleet.run(1, &["cluster", "recover", "--yes", "--keep-hosts"]);
    assert!(report.contains("with a new token: p2, p3, p4, p5\n"), "{report}");
    fleet.mesh.network().change_address(1);
    fleet.host_mut(1).restart();
    fleet.change_all(fleet.agents(), "after the recovery");
    fleet.run(1, &["cluster", "rotate-ca"]);
    fleet.wait_for_each([1], "the old CA is dropped", |host| fleet.host(host).log().contains("dropped the old CA"));
}

fn only_an_agent_survives(fleet: &mut Fleet) {
    fleet.run(AGENT, &["kv", "put", "lab/kept", "yes"]);
    fleet.run(AGENT, &["kv", "get", "--latest", "lab/kept"]);
    fleet.host_mut(1).kill();
    assert_eq!(fleet.host_mut(AGENT).stop_with(Signal::TERM), 0);
    let refused = fleet.host(AGENT).recipe.run_command(["cluster", "recover", "--yes", "--keep-hosts"]);
    assert!(refused.code == 69 && refused.err.contains("run the command on a master"), "{refused:?}");
    fleet.run(AGENT, &["cluster", "recover", "--yes"]);
    fleet.host_mut(AGENT).restart();
    fleet.wait_for_each([AGENT], "it leads", |host| fleet.status(host)["mesh"]["leads"] == true);
    assert_eq!(fleet.run(AGENT, &["kv", "get", "--latest", "lab/kept"]).trim(), "yes");
}

#[test]
fn copies_old_images_and_lost_masters() {
    needs!(HEAVY.long(), NETWORK_NEEDS);
    let mut fleet = Fleet::new(4, None);
    fleet.grow(3);
    fleet.wait_until_up(3);
    a_copy_is_refused(&fleet);
    all_masters_go_back(&mut fleet);
    one_master_survives(&mut fleet);
    only_an_agent_survives(&mut fleet);
}
