//! The format of a case: `NAME.yaml` in this folder tests `examples/NAME`. All commands are shell lines on the host.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SetupCase {
    /// The only release on which the example works, such as `trixie`.
    pub(super) only_on: Option<String>,
    /// A script of the lab that fills a directory on this machine. The host gets a copy as `/srv/made`.
    pub(super) files_from: Option<String>,
    /// Runs first on every host. It stands in for the network, and may edit the copy of the example in `/srv/site`.
    #[serde(default)]
    pub(super) preparation: String,
    /// They hold whenever the example is applied.
    pub(super) probes: Vec<Probe>,
    pub(super) damages: Vec<Damage>,
    pub(super) by_hand: HandMadeState,
    /// They run in order on the hand-made host, which has the packages by then.
    #[serde(default)]
    pub(super) edge_cases: Vec<EdgeCase>,
    /// They run in order on a host of their own.
    #[serde(default)]
    pub(super) failed_deploys: Vec<FailedDeploy>,
}

/// Asks the managed tool, and not mgmt.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Probe {
    pub(super) run: String,
    /// The whole output with the error messages, without white space around it.
    pub(super) prints: String,
}

/// It must make a probe fail.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Damage {
    pub(super) run: String,
    #[serde(default)]
    pub(super) noticed_by: Trigger,
}

#[derive(Deserialize, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Trigger {
    #[default]
    Event,
    /// There is no event, and the test waits for the poll.
    Poll,
    /// There is no event, and `mgmt recheck` saves the wait.
    Recheck,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HandMadeState {
    /// Sets the same thing up in another spelling, with data.
    pub(super) run: String,
    /// Exactly the resources that the example then changes.
    #[serde(default)]
    pub(super) changes: Vec<String>,
    /// Commands that print the same before and after: data, lists of rules, process numbers.
    pub(super) kept: Vec<String>,
}

/// A graph of its own. Unless it fails or warns, its plan must be true, and its second run must change nothing.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EdgeCase {
    pub(super) name: String,
    #[serde(default)]
    pub(super) before: String,
    pub(super) resources: serde_yaml::Value,
    /// A part of the message with which it must fail.
    pub(super) fails: Option<String>,
    /// A part of the warning that its plan and its run must show. Both succeed.
    pub(super) warns: Option<String>,
    #[serde(default)]
    pub(super) kept: Vec<String>,
    #[serde(default)]
    pub(super) probes: Vec<Probe>,
}

/// A version that fails after these resources are applied. The version before it manages nothing.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FailedDeploy {
    pub(super) name: String,
    #[serde(default)]
    pub(super) before: String,
    /// By kind. Each needs a name.
    pub(super) resources: BTreeMap<String, Vec<serde_json::Value>>,
    /// A command whose output the version changes, and going back restores.
    pub(super) restored: String,
    /// What the deploy must name as not restored. Without it, it must name nothing.
    pub(super) not_restored: Option<String>,
}

/// The names in `MGMT_SETUPS`, if only some cases are to run.
pub(super) fn selected_names() -> Option<Vec<String>> {
    Some(std::env::var("MGMT_SETUPS").ok()?.split(',').map(str::to_owned).collect())
}

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/setups");

pub(super) fn load_case(name: &str) -> SetupCase {
    let text = fs::read_to_string(Path::new(FOLDER).join(format!("{name}.yaml"))).unwrap();
    serde_yaml::from_str(&text).unwrap_or_else(|error| panic!("{name}.yaml: {error}"))
}

/// The cases for a release with their names. They are read at run time, so that an edit needs no build.
pub(super) fn load_cases(suite: &str) -> Vec<(String, SetupCase)> {
    let mut names = selected_names().unwrap_or_else(|| {
        let files = fs::read_dir(FOLDER).unwrap().map(|entry| entry.unwrap().file_name());
        files.filter_map(|file| Some(file.to_str()?.strip_suffix(".yaml")?.to_owned())).collect()
    });
    names.sort();
    let load = |name: String| {
        let case = load_case(&name);
        case.only_on.as_deref().is_none_or(|only| only == suite).then_some((name, case))
    };
    let cases: Vec<_> = names.into_iter().filter_map(load).collect();
    assert!(!cases.is_empty(), "no case is selected for {suite}");
    cases
}
