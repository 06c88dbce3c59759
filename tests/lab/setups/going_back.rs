//! A deploy that fails takes back the changes of the library's kinds with `undo`, also on a host that was half set up.

use serde_json::json;

use super::case::{FailedDeploy, load_cases};
use super::host::{EXAMPLE, SetupHost};
use super::{check_each_case, name_if_failing};

fn write_version(host: &SetupHost, resources: &serde_json::Value) {
    let graph = json!({"deploy": {"site": "prod", "soak": 1}, "resources": resources});
    host.system.write(&format!("{EXAMPLE}/graph.yaml"), &graph.to_string());
}

/// Makes the host a mesh of its own, with a good version that manages nothing.
fn deploy_first_version(host: &SetupHost) {
    host.system.sh("apt-get install -qq --no-install-recommends openssh-client");
    host.system.become_site();
    write_version(host, &json!({"noop": [{"name": "first"}]}));
    host.system.deploy_site("").expect_code(0);
}

fn check_failed_deploy(case: &FailedDeploy, host: &SetupHost) {
    let FailedDeploy { name, resources, .. } = case;
    let ids: Vec<_> = resources
        .iter()
        .flat_map(|(kind, list)| list.iter().map(move |it| format!("{kind}[{}]", it["name"].as_str().unwrap())))
        .collect();
    let mut resources = json!(resources);
    let failure = "sh /srv/state.sh >/srv/during 2>&1; false";
    resources["exec"] = json!([{"name": name, "cmd": failure, "shell": "/bin/sh", "after": ids}]);
    write_version(host, &resources);
    host.system.write("/srv/state.sh", &format!("export LC_ALL=C\n{}", case.restored));
    host.system.sh(&format!("rm -f /srv/during\n{}", case.before));

    let state = || host.system.shell("sh /srv/state.sh 2>&1");
    let before = state();
    let output = host.system.deploy_site("").out;
    assert!(output.contains("went back to 1"), "{name}: {output}");
    assert!(host.system.read("/srv/during").is_some_and(|during| during != before), "{name}: no change: {output}");
    assert_eq!(state(), before, "{name}: {output}");
    assert_eq!(output.contains("not restored"), case.not_restored.is_some(), "{name}: {output}");
    assert!(case.not_restored.as_ref().is_none_or(|words| output.contains(words)), "{name}: {output}");
}

fn check_going_back(suite: &str) {
    let mut cases = load_cases(suite);
    cases.retain(|(_, case)| !case.failed_deploys.is_empty());
    check_each_case(suite, cases, |_, case, host| {
        deploy_first_version(host);
        let check = |deploy: &FailedDeploy| name_if_failing(&deploy.name, || check_failed_deploy(deploy, host));
        let failed: Vec<_> = case.failed_deploys.iter().filter_map(check).collect();
        assert!(failed.is_empty(), "these deploys did not go back: {failed:?}");
    });
}

#[test]
#[ignore = "long: .ci/release setups"]
fn a_failed_deploy_restores_setups_on_debian_12() {
    check_going_back("bookworm");
}

#[test]
#[ignore = "long: .ci/release setups"]
fn a_failed_deploy_restores_setups_on_debian_13() {
    check_going_back("trixie");
}
