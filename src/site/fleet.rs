//! A fleet: the hosts of a mesh with their facts, from `fleet.yaml` or from the hosts themselves. With it, a graph can
//! be expanded for a host without being on it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation, suggest_word};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::document::{self, YamlNode, YamlValue};
use crate::facts::{FactSettings, HostFacts, major_version, os_family};
use crate::host_choice::review::KnownHosts;
use crate::mesh_values::{MeshHostValues, MeshValues};

/// The assumed facts, files and mesh values of another host.
#[derive(Debug)]
pub struct AssumedHost {
    pub facts: Json,
    /// The results of `file(PATH)`.
    pub files: BTreeMap<PathBuf, String>,
    /// The hosts and keys of its mesh.
    pub mesh: Arc<MeshValues>,
}

/// The hosts of a mesh.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fleet {
    /// The facts of each host.
    pub hosts: BTreeMap<String, Json>,
    /// Files that every host has. `HOST` in a text stands for the name of the host.
    #[serde(default)]
    files: BTreeMap<PathBuf, String>,
    /// Keys of the mesh.
    #[serde(default)]
    keys: BTreeMap<String, String>,
    /// Members that did not report their facts, each with the reason.
    #[serde(default)]
    pub silent: BTreeMap<String, String>,
    /// The hosts in the order of the file, each with its key `ssh`.
    #[serde(skip)]
    pub logins: Vec<(String, Option<String>)>,
    #[serde(default, rename = "format_version")]
    _format_version: u32,
}

impl Fleet {
    /// Parses `fleet.yaml`. Facts that it leaves out are those of this machine, except for names, addresses and keys.
    ///
    /// # Errors
    /// The first problem.
    pub fn parse(bytes: &[u8]) -> Result<Self, GraphProblem> {
        // This parser has the limits of graph files, and knows the positions.
        let document = document::parse(bytes).map_err(|problem| match problem.location {
            Some(_) => problem,
            None => problem.hint("`mgmt facts --all-hosts` writes such a file".to_owned()),
        })?;
        let mut fleet: Self = serde_yaml::from_str(&document::decode(bytes)?).map_err(|error| {
            let location = error.location().map(|at| SourceLocation::new(at.line() as u32, at.column() as u32));
            let message = error.to_string();
            GraphProblem::error(location, "", message.split(" at line ").next().unwrap_or_default())
                .hint("write hosts: {NAME: {address: …}}".to_owned())
        })?;
        let local = HostFacts::collect(&FactSettings::default()).to_json();
        // That library knows no `<<`, so the facts are taken from the document.
        fleet.hosts.clear();
        for host in pairs(document.root().get("hosts")) {
            let problem =
                |message: String| GraphProblem::error(host.location, Printable(host.key).to_string(), message);
            let name = mgmt_store::HostName::parse(host.key).map_err(|error| problem(error.to_string()))?;
            let facts = complete_facts(name.as_str(), host.value, &local)?;
            let login = host.value.get("ssh").map(|login| {
                login
                    .as_text()
                    .map(str::to_owned)
                    .ok_or_else(|| problem("`ssh` must be a string: [USER@]TARGET[:PORT]".to_owned()))
            });
            fleet.logins.push((name.to_string(), login.transpose()?));
            if fleet.hosts.insert(name.to_string(), facts).is_some() {
                return Err(problem("this host is listed twice".to_owned()));
            }
        }
        if fleet.hosts.is_empty() {
            return Err(GraphProblem::error(None, "", "has no hosts")
                .hint("`mgmt facts --all-hosts` writes such a file".to_owned()));
        }
        Ok(fleet)
    }

    /// The mesh before any host has announced something.
    pub fn mesh(&self) -> MeshValues {
        let mut mesh = MeshValues::default();
        for (host, facts) in &self.hosts {
            let address = facts["address"].as_str().unwrap_or("127.0.0.1").to_owned();
            mesh.hosts.insert(host.clone(), MeshHostValues { address, maps: BTreeMap::new() });
        }
        mesh.keys.extend(self.keys.iter().map(|(key, value)| (key.clone(), value.as_bytes().into())));
        mesh
    }

    /// The names and labels of the hosts that have reported their facts.
    pub fn known_hosts(&self) -> KnownHosts {
        let host = |(name, facts): (&String, &Json)| {
            let labels = facts["labels"].as_object().into_iter().flatten();
            (name.clone(), labels.filter_map(|(label, value)| Some((label.clone(), value.as_str()?.into()))).collect())
        };
        KnownHosts { hosts: self.hosts.iter().map(host).collect(), ..KnownHosts::default() }
    }

    /// One of its hosts in this mesh.
    pub fn assume(&self, host: &str, mesh: &Arc<MeshValues>) -> AssumedHost {
        let files = self.files.iter().map(|(path, text)| (path.clone(), text.replace("HOST", host))).collect();
        AssumedHost { facts: self.hosts.get(host).cloned().unwrap_or_default(), files, mesh: Arc::clone(mesh) }
    }
}

/// The pairs of a map. Any other value has none.
pub(crate) fn pairs(map: Option<YamlNode<'_>>) -> Vec<document::YamlPair<'_>> {
    if let Some(YamlValue::Map(pairs)) = map.map(YamlNode::value) { pairs.collect() } else { Vec::new() }
}

fn json_of(node: YamlNode<'_>) -> Json {
    match node.value() {
        YamlValue::Scalar(scalar) if scalar.is_null() => Json::Null,
        YamlValue::Scalar(scalar) => match (scalar.text.parse::<u64>(), scalar.text.parse::<bool>()) {
            (Ok(number), _) if scalar.plain => number.into(),
            (_, Ok(flag)) if scalar.plain => flag.into(),
            _ => scalar.text.into(),
        },
        YamlValue::List(items) => items.map(json_of).collect(),
        YamlValue::Map(pairs) => pairs.map(|pair| (pair.key, json_of(pair.value))).collect(),
    }
}

/// The facts in a node, with those of `local` for all that it leaves out.
pub(crate) fn complete_facts(host: &str, node: YamlNode<'_>, local: &Json) -> Result<Json, GraphProblem> {
    let given = &json_of(node);
    let problem = |place, message: String, hint: String| GraphProblem::error(place, host, message).hint(hint);
    if !given.is_object() && !given.is_null() {
        return Err(problem(
            node.place(),
            format!("expected a map of facts, found {}", node.type_name()),
            "write {address: …}".to_owned(),
        ));
    }
    let mut facts = local.clone();
    let own =
        json!({"hostname": host, "fqdn": host, "address": null, "addresses": {}, "ssh_host_keys": {}, "labels": {}});
    own.as_object().into_iter().flatten().for_each(|(name, value)| facts[name] = value.clone());
    for fact in pairs(Some(node)) {
        // Texts keep their spelling: the version 22.10 is not 22.1.
        let texts = || {
            pairs(Some(fact.value))
                .into_iter()
                .filter(|pair| !pair.value.is_null())
                .filter_map(|pair| Some((pair.key, pair.value.as_text()?)))
        };
        match (fact.key, &given[fact.key]) {
            ("ssh", _) => {}
            (name, _) if local.get(name).is_none() => {
                let known = local.as_object().into_iter().flat_map(|facts| facts.keys().map(String::as_str));
                return Err(problem(
                    fact.location,
                    format!("unknown fact '{}'", Printable(name)),
                    suggest_word(name, known),
                ));
            }
            ("os", Json::Object(os)) => {
                texts().for_each(|(key, text)| facts["os"][key] = text.into());
                let text = |key: &str| facts["os"][key].as_str();
                let major =
                    json!(text(if os.contains_key("major") { "major" } else { "version" }).and_then(major_version));
                let family = text("id").filter(|_| os.contains_key("id") && !os.contains_key("family"));
                facts["os"]["family"] =
                    family.map_or_else(|| facts["os"]["family"].clone(), |id| os_family(id, "").into());
                facts["os"]["major"] = major;
            }
            (name, Json::String(_) | Json::Bool(_)) if local[name].is_number() => {
                let hint = "write a whole number without quotes; memory is in bytes";
                return Err(problem(fact.value.place(), format!("'{name}' must be a number"), hint.to_owned()));
            }
            ("labels", Json::Object(_)) => facts["labels"] = texts().collect(),
            ("ssh_host_keys", Json::Array(keys)) => {
                facts["ssh_host_keys"] = keys
                    .iter()
                    .filter_map(|key| Some((key.as_str()?.split(' ').next()?.trim_start_matches("ssh-"), key.clone())))
                    .collect()
            }
            (name, value) if local[name].is_object() && !value.is_object() => {
                return Err(problem(
                    fact.value.place(),
                    format!("'{name}' must be a map"),
                    "see `mgmt facts --format yaml`".to_owned(),
                ));
            }
            (name, value) => facts[name] = value.clone(),
        }
    }
    Ok(facts)
}
