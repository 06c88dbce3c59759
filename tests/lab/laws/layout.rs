//! Writes the graph of a case, either flat or as the middle of three ordered modules. The result has to be the same.

use std::collections::BTreeMap;

use mgmt_testkit::random::{first_seed, scramble};
use serde_json::{Value, json};

use super::case::{Case, CaseFile};

/// The prefix of the names in the middle module.
const MODULE_PREFIX: &str = "tested/";
/// It is installed on every host. A package in a later module must not end the wait for other packages.
const LATER_PACKAGE: &str = "base-files";
/// A case with one of these texts runs mgmt itself, expects a marker with a resource's name, or has literal braces.
const NEEDS_FLAT_GRAPH: [&str; 3] = ["mgmt ", "apply ", "{{"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    Flat,
    /// The witness is in the first one, so that each notification goes back to an earlier module.
    Modules,
}

impl Layout {
    /// The seed chooses modules for half of the cases. `MGMT_LAYOUT` overrides the choice.
    pub(super) fn choose(file: &CaseFile, case: &Case) -> Self {
        let is_chosen = match std::env::var("MGMT_LAYOUT").ok().as_deref() {
            Some("flat") => false,
            Some("modules") => true,
            Some(other) => panic!("MGMT_LAYOUT is `flat` or `modules`, not `{other}`"),
            None => case.name.bytes().fold(first_seed(), |sum, byte| scramble(sum ^ u64::from(byte))).is_multiple_of(2),
        };
        let text = format!("{} {} {:?} {}", file.shell, case.before, case.judge, case.declare);
        let needs_flat_graph = case.example.is_some()
            || case.declare.is_string()
            || case.needs_mesh
            || case.costs.is_some()
            || NEEDS_FLAT_GRAPH.iter().any(|part| text.contains(part));
        match is_chosen && !needs_flat_graph {
            true => Self::Modules,
            false => Self::Flat,
        }
    }

    /// The resource that the harness adds to the graph, and that each declared one notifies.
    pub(super) fn witness(self) -> String {
        match self {
            Self::Flat => "exec[laws-witness]".to_owned(),
            Self::Modules => "exec[first/laws-witness]".to_owned(),
        }
    }

    pub(super) fn is_from_harness(self, id: &str) -> bool {
        let is_in_other_module =
            id == format!("pkg[{LATER_PACKAGE}]") || id == "noop[first/start]" || id.starts_with("noop[module ");
        id == self.witness() || (self != Self::Flat && is_in_other_module)
    }

    /// The text with the names that the resources have in a flat graph.
    pub(super) fn flattened(self, text: &str) -> String {
        if self == Self::Flat { text.to_owned() } else { text.replace(MODULE_PREFIX, "") }
    }

    /// The files of the site, by name.
    pub(super) fn files(self, mut resources: BTreeMap<String, Vec<Value>>, witness: Value) -> Vec<(String, Value)> {
        if self == Self::Flat {
            resources.entry("exec".into()).or_default().push(witness);
            return vec![("graph.yaml".into(), json!({"resources": resources}))];
        }
        let modules = json!({
            "first": {"noop": [{"name": "start"}], "exec": [witness]},
            "tested": resources,
            "last": {"pkg": [{"name": LATER_PACKAGE}]},
        });
        let uses = json!([
            {"module": "first.yaml", "name": "first"},
            {"module": "tested.yaml", "name": "tested", "after": ["first"]},
            {"module": "last.yaml", "name": "last", "after": ["first", "tested"]},
        ]);
        let file = |name: &str| (format!("{name}.yaml"), json!({"resources": modules[name]}));
        vec![file("first"), file("tested"), file("last"), ("graph.yaml".into(), json!({"use": uses}))]
    }
}
