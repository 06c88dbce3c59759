//! An upgrade alone prunes nothing: what an earlier release created is only listed once it is removed from the graph.

use std::fs;

use mgmt_testkit::host_process::HostRecipe;

use super::RunningSiteMesh;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::slots::LIGHT;

/// Deploys a graph that lacks all stored resources, and checks a file that the earlier release created.
fn check_file_stays(format_version: u32, graph: &str) {
    let running = RunningSiteMesh::start_and_repair(format_version, &[]);
    let (a, b) = (&running.mesh.agents[0], &running.mesh.agents[1]);
    let [site, key] = ["smaller", "operator"].map(|name| running.mesh.root.join(name).display().to_string());
    fs::create_dir(&site).unwrap();
    fs::write(format!("{site}/graph.yaml"), graph).unwrap();
    // The stored list of keys ends after a year.
    a.run_command(["deploy", "keys", "renew", "-i", &key]).expect_code(0);
    a.run_command(["deploy", &site, "--yes", "--soak", "1s", "--first", "b", "-i", &key]).expect_code(0);

    let b = HostRecipe { launcher: running.launcher.clone(), ..b.clone() };
    b.run_command(["status", "--local"]).shows(0, &["remnant"]);
    assert_eq!(fs::read_to_string(running.file("b/gold")).unwrap(), "gold\n");
}

#[test]
fn files_of_a_release_without_a_ledger_count_as_pre_existing() {
    needs!(LIGHT, NETWORK_NEEDS);
    check_file_stays(3, "{prune: golden, resources: {noop: [{name: only}]}}");
}

#[test]
fn files_in_a_ledger_of_format_4_stay_without_the_prune_key() {
    needs!(LIGHT, NETWORK_NEEDS);
    check_file_stays(4, "resources: {noop: [{name: only}]}");
}
