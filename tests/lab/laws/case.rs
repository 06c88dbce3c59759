//! Reads the files of cases. `docs/internals/conformance.md` describes their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};

use super::roots::Root;
use crate::tools::traits::Profile;

#[derive(Deserialize, Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "snake_case")]
pub(super) enum Law {
    Plan,
    Success,
    Others,
    Transitions,
    Damage,
    Absent,
    Interruption,
    GoingBack,
    Rest,
    Pruning,
    Links,
}

impl Law {
    pub(super) const ALL: [Self; 11] = {
        use Law::{Absent, Damage, GoingBack, Interruption, Links, Others, Plan, Pruning, Rest, Success, Transitions};
        [Plan, Success, Others, Transitions, Damage, Absent, Interruption, GoingBack, Rest, Pruning, Links]
    };
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
pub(super) struct CaseFile {
    /// The kind, or `examples.NAME`.
    #[serde(skip)]
    pub(super) name: String,
    pub(super) root: Root,
    pub(super) only_on: Option<String>,
    pub(super) packages: Vec<String>,
    pub(super) files_from: Option<String>,
    pub(super) prepare: String,
    pub(super) shell: String,
    pub(super) cases: Vec<Case>,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) before: String,
    pub(super) declare: Value,
    pub(super) beside: BTreeMap<String, Vec<Value>>,
    /// The folder of `examples` that stands in for `declare`.
    #[serde(skip)]
    pub(super) example: Option<String>,
    pub(super) options: String,
    pub(super) needs_mesh: bool,
    pub(super) judge: Option<String>,
    pub(super) prints: Option<String>,
    pub(super) probes: Vec<Probe>,
    pub(super) expect: Outcome,
    pub(super) changes: Option<BTreeSet<String>>,
    pub(super) plan_says: String,
    pub(super) run_says: String,
    pub(super) unknown_max: Option<usize>,
    pub(super) kept: Option<String>,
    pub(super) spellings: Vec<Value>,
    pub(super) states: Vec<OtherState>,
    pub(super) absent: Option<OtherState>,
    pub(super) pruned: Option<OtherState>,
    pub(super) revoked: Option<OtherState>,
    pub(super) revocation_refused: Option<String>,
    pub(super) damages: Vec<Damage>,
    /// A directory on the way to the declared paths. Such a case tests only the law of links.
    pub(super) link: Option<String>,
    pub(super) costs: Option<Cost>,
    pub(super) reboot: bool,
    pub(super) tools: Vec<String>,
    pub(super) obstacle: Option<String>,
    pub(super) recovery: String,
    pub(super) not_restored: Option<String>,
    pub(super) scratch: Vec<String>,
    pub(super) except: BTreeMap<Law, String>,
    /// The profiles to which the case does not apply, each with the reason.
    pub(super) not_on: BTreeMap<Profile, String>,
}

#[derive(Deserialize, Default, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    #[default]
    Change,
    Same,
    Failure,
    Warning,
}

#[derive(Deserialize, Clone)]
#[serde(deny_unknown_fields)]
pub(super) struct Probe {
    pub(super) run: String,
    pub(super) prints: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OtherState {
    declare: Option<Value>,
    judge: Option<String>,
    prints: String,
    #[serde(default)]
    plan_says: String,
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
pub(super) enum Damage {
    WithEvent(String),
    Detailed {
        run: String,
        #[serde(default)]
        noticed_by: Trigger,
        /// The resource that must warn after its repair, until that is confirmed.
        loses_data_of: Option<String>,
    },
}

#[derive(Deserialize, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Trigger {
    #[default]
    Event,
    Poll,
    Recheck,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Cost {
    /// `None` stands for an idle minute.
    pub(super) run: Option<String>,
    pub(super) processes_max: usize,
}

/// A declaration, and what the judges say once it is applied.
#[derive(Clone)]
pub(super) struct DeclaredState {
    pub(super) declare: Value,
    pub(super) probes: Vec<Probe>,
    pub(super) plan_says: String,
}

impl Case {
    pub(super) fn is_held_to(&self, law: Law) -> bool {
        let applies = match law {
            Law::Plan | Law::Interruption | Law::Pruning if self.needs_mesh => false,
            Law::Plan | Law::Success => true,
            Law::Links => self.link.is_some(),
            _ if self.link.is_some() => false,
            Law::Others => self.kept.is_some() || !self.spellings.is_empty() || self.expect == Outcome::Same,
            Law::Transitions => self.converges() && !self.states.is_empty(),
            Law::Damage => self.expect != Outcome::Failure && !self.damages.is_empty(),
            Law::Absent => self.converges() && self.absent.is_some(),
            Law::Interruption | Law::GoingBack => self.expect == Outcome::Change && self.example.is_none(),
            Law::Pruning => self.converges() && self.example.is_none() && self.lasting_count() > 0,
            Law::Rest => self.expect != Outcome::Failure,
        };
        applies && !self.except.contains_key(&law)
    }

    /// The declared resources, without those that only remove or stop something.
    pub(super) fn lasting_count(&self) -> usize {
        let ends = |it: &Value| it["action"] == "absent" || it["state"] == "absent" || it["state"] == "unmounted";
        let stops = |it: &Value| it["state"] == "stopped" && it["startup"] != "masked";
        let declared = self.declare.as_array().map_or(std::slice::from_ref(&self.declare), Vec::as_slice);
        declared.iter().filter(|it| !ends(it) && !stops(it)).count()
    }

    pub(super) fn converges(&self) -> bool {
        matches!(self.expect, Outcome::Change | Outcome::Same)
    }

    pub(super) fn first_state(&self) -> DeclaredState {
        let judge = self.judge.clone().zip(self.prints.clone()).map(|(run, prints)| Probe { run, prints });
        let probes = judge.into_iter().chain(self.probes.clone()).collect();
        DeclaredState { declare: self.declare.clone(), probes, plan_says: self.plan_says.clone() }
    }

    pub(super) fn other_state(&self, other: &OtherState) -> DeclaredState {
        let run = other.judge.as_ref().or(self.judge.as_ref()).expect("a state needs a judge").clone();
        DeclaredState {
            declare: merged(&self.declare, other.declare.as_ref().unwrap_or(&json!({"state": "absent"}))),
            probes: vec![Probe { run, prints: other.prints.clone() }],
            plan_says: other.plan_says.clone(),
        }
    }

    /// Why the case would prove less than it seems to.
    pub(super) fn defect(&self) -> Option<&'static str> {
        let cannot_fail = self.tools.is_empty() && self.obstacle.is_none();
        let mut reasons = self.except.values().chain(self.not_on.values());
        let defects = [
            (self.name.is_empty(), "it has no name"),
            (self.prints.is_some() && self.judge.is_none(), "`prints` needs a `judge`"),
            (self.converges() && self.first_state().probes.is_empty(), "it needs `judge` and `prints`"),
            (!self.converges() && self.run_says.is_empty(), "a failure or warning needs `run_says`"),
            (self.is_held_to(Law::Interruption) && cannot_fail, "it needs `tools`, an `obstacle` or an exception"),
            (reasons.any(|reason| reason.split(' ').count() < 3), "an exception needs its reason"),
        ];
        defects.into_iter().find_map(|(is_there, defect)| is_there.then_some(defect))
    }
}

/// The keys of `over` replace those of `base`, or those of each of its resources. `null` removes a key.
pub(super) fn merged(base: &Value, over: &Value) -> Value {
    match (base, over) {
        (Value::Array(resources), Value::Object(_)) => resources.iter().map(|it| merged(it, over)).collect(),
        (_, Value::Object(over)) => {
            let mut keys = base.as_object().cloned().unwrap_or_else(serde_json::Map::new);
            keys.extend(over.clone());
            keys.into_iter().filter(|(_, value)| !value.is_null()).collect()
        }
        _ => over.clone(),
    }
}

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/laws");

pub(super) fn parse(text: &str) -> Result<CaseFile, serde_yaml::Error> {
    let mut yaml: serde_yaml::Value = serde_yaml::from_str(text)?;
    yaml.apply_merge()?;
    let mut file: Value = serde_yaml::from_value(yaml)?;
    let defaults = file.as_object_mut().unwrap().remove("defaults").unwrap_or(Value::Null);
    for case in file["cases"].as_array_mut().unwrap() {
        for key in ["declare", "except", "not_on"] {
            if case[key].is_object() && defaults[key].is_object() {
                case[key] = merged(&defaults[key], &case[key]);
            }
        }
        *case = merged(&defaults, case);
    }
    // Read from text, a number counts as a text, and an error has its path.
    serde_yaml::from_str(&serde_yaml::to_string(&file)?)
}

pub(super) fn load_file(name: &str) -> CaseFile {
    let (folder, stem) = name.split_once('.').unwrap_or(("kinds", name));
    let path = format!("{FOLDER}/{folder}/{stem}.yaml");
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let mut file = parse(&text).unwrap_or_else(|error| panic!("{path}: {error}"));
    for case in &mut file.cases {
        case.example = (folder == "examples").then(|| stem.to_owned());
    }
    CaseFile { name: name.into(), ..file }
}

fn stems_in(folder: &str) -> impl Iterator<Item = String> {
    let paths = fs::read_dir(Path::new(FOLDER).join(folder)).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned())
}

pub(super) fn kind_files() -> BTreeSet<String> {
    stems_in("kinds").collect()
}

pub(super) fn all_files() -> BTreeSet<String> {
    stems_in("kinds").chain(stems_in("examples").map(|stem| format!("examples.{stem}"))).collect()
}
