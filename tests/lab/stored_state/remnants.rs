//! An upgrade prunes nothing by itself: what an earlier release created is only listed when it leaves the graph.

use std::fs;

use mgmt_testkit::host_process::HostRecipe;

use super::{FILES_SINCE_FORMAT_3, RunningSiteMesh, remove_marked_resources};
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::slots::LIGHT;

#[test]
fn files_of_a_release_without_a_ledger_count_as_pre_existing() {
    needs!(LIGHT, NETWORK_NEEDS);
    let running = RunningSiteMesh::start_and_repair(3, &[]);
    let (a, b) = (&running.mesh.agents[0], &running.mesh.agents[1]);
    let [site, key] = ["smaller", "operator"].map(|name| running.mesh.root.join(name).display().to_string());
    fs::create_dir(&site).unwrap();
    fs::write(format!("{site}/graph.yaml"), "{prune: golden, resources: {noop: [{name: only}]}}").unwrap();
    // The stored list of keys ends after a year.
    a.run_command(["deploy", "keys", "renew", "-i", &key]).expect_code(0);
    a.run_command(["deploy", &site, "--yes", "--soak", "1s", "--first", "b", "-i", &key]).expect_code(0);

    let b = HostRecipe { launcher: running.launcher.clone(), ..b.clone() };
    b.run_command(["status", "--local"]).shows(0, &["remnant"]);
    assert_eq!(fs::read_to_string(running.file("b/gold")).unwrap(), FILES_SINCE_FORMAT_3[0].1);
}

#[test]
fn a_ledger_of_format_4_prunes_only_on_request_without_the_switch() {
    needs!(LIGHT, NETWORK_NEEDS);
    let running = RunningSiteMesh::start_and_repair(4, &[]);
    let solo = running.mesh.root.join("solo");
    let graph = solo.join("site/graph.yaml");
    remove_marked_resources(&graph);
    fs::write(&graph, fs::read_to_string(&graph).unwrap().replace("prune: golden-solo\n", "")).unwrap();
    let host = HostRecipe { launcher: running.launcher.clone(), ..HostRecipe::new(&solo.join("p"), "solo") };
    let site = running.stored_path("solo/site");

    host.run_command(["apply", &site]).shows(1, &["exec[half]", "remnant"]);
    assert!(solo.join("files/made").exists());
    host.run_command(["prune", "--yes"]).expect_code(0);
    assert!(!solo.join("files/made").exists());
    assert!(solo.join("files/found").exists());
}
