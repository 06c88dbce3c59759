//! The fields of `--json` and the metrics that the last release printed are still printed, with the same types.

use std::collections::BTreeSet;

use mgmt_testkit::directory::ProgramDirectory;
use mgmt_testkit::host_process::HostRecipe;
use mgmt_testkit::wait::{WAIT_MAX, wait_within};
use serde_json::{Value, json};

/// What 0.4.0 printed on its stored mesh: lines of `COMMAND: PATH TYPE` and `metric: NAME TYPE`.
const PRINTED: &str = include_str!("../../golden/output-v6.txt");

/// Queries `host`, except for the fields of `prune`, which need a host with remnants.
#[track_caller]
pub(super) fn check_fields(host: &HostRecipe, with_remnants: &HostRecipe) {
    let mut missing: BTreeSet<&str> = PRINTED.lines().collect();
    assert_eq!(missing.len(), 298, "the list of a release never changes");
    // The stored tokens expire, and an empty list has no fields.
    host.run_command(["token", "create"]).expect_code(0);
    // Some fields appear only when all hosts have converged and answered.
    wait_within(WAIT_MAX, || {
        let sources: BTreeSet<&str> = missing.iter().map(|line| line.split_once(": ").unwrap().0).collect();
        for source in sources {
            let host = if source == "prune" { with_remnants } else { host };
            for field in printed_by(host, source) {
                missing.remove(format!("{source}: {field}").as_str());
            }
        }
        missing.is_empty()
    });
    assert!(missing.is_empty(), "the program does not print: {missing:#?}");
}

fn printed_by(host: &HostRecipe, source: &str) -> Vec<String> {
    let output = match source {
        "metric" => {
            let metrics = host.run_command(["metrics"]).out;
            return metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(str::to_owned).collect();
        }
        "plan" | "apply" => {
            let directory = ProgramDirectory::new();
            let graph = json!({"resources": {"file": [{"path": directory.path("new"), "content": "x"}]}});
            directory.write("graph.yaml", graph.to_string());
            directory.mgmt([source, "graph.yaml", "--json"])
        }
        _ => host.run_command(source.split(' ').chain(["--json"])),
    };
    typed_fields(&serde_json::from_str(&output.out).unwrap_or_default(), &[])
}

/// `PATH TYPE` for each string, number and boolean in a value.
fn typed_fields(value: &Value, path: &[&str]) -> Vec<String> {
    let below = |name: &str, inner| typed_fields(inner, &[path, &[name]].concat());
    let field = |type_name| vec![format!("{} {type_name}", path.join("."))];
    match value {
        Value::Null => Vec::new(),
        Value::Bool(_) => field("boolean"),
        Value::Number(_) => field("number"),
        Value::String(_) => field("string"),
        Value::Array(items) => items.iter().flat_map(|item| below("[]", item)).collect(),
        Value::Object(fields) => fields.iter().flat_map(|(name, inner)| below(name, inner)).collect(),
    }
}
