//! The settings of the service: built-in values, then `agent.yaml`, then `agent.d/*.yaml`, then options.

mod values;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use mgmt_resources::safety::removals::DEFAULT_REMOVALS_MAX;
use mgmt_resources::safety::undo::UndoLimits;
use mgmt_resources::system::files::{if_present, paths_in};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::common::diagnostic::{GraphProblem, Printable, suggest_word};
use crate::graph::document::{self, YamlNode, YamlValue};
use crate::graph::site_files::is_graph_member;

use super::history::files::HistoryLimits;
use super::hooks::HookCommand;
use super::trust::untrusted_file;

/// The settings file of the service.
pub const SETTINGS_FILE: &str = "/etc/mgmt/agent.yaml";
const SETTINGS_PROBLEMS_MAX: usize = 20;

/// All settings. `docs/service.md` describes them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct AgentSettings {
    pub(crate) graph: PathBuf,
    pub(crate) hostname: Option<String>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) noop: bool,
    pub(crate) mesh: MeshKeys,
    pub(crate) removals: u32,
    #[serde(with = "super::limits::UndoKeys")]
    pub(crate) undo: UndoLimits,
    pub(crate) history: HistoryLimits,
    pub(crate) metrics: MetricsKeys,
    pub(crate) on_failure: HookCommand,
    pub(crate) on_drift: HookCommand,
}

/// The mesh options of `run`, by their names.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct MeshKeys {
    pub(crate) seeds: Vec<String>,
    pub(crate) listen: Option<String>,
    pub(crate) token: Option<String>,
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) expect: Option<u16>,
    pub(crate) zone: Option<String>,
    pub(crate) new_cluster: bool,
    pub(crate) leave_on_exit: bool,
    pub(crate) mesh_converged: bool,
    pub(crate) no_network: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct MetricsKeys {
    pub(crate) listen: Option<SocketAddr>,
}

impl AgentSettings {
    /// Whether they differ in something that an agent reads only at its start.
    pub(crate) fn need_restart_for(&self, new: &Self) -> bool {
        (&self.graph, &self.hostname, &self.labels, self.noop, &self.mesh)
            != (&new.graph, &new.hostname, &new.labels, new.noop, &new.mesh)
    }
}

/// Where settings come from.
#[derive(Debug, Clone)]
pub(crate) struct SettingsSource {
    /// Absolute, and valid UTF-8.
    pub(crate) file: PathBuf,
    /// The options of the command line, by keys such as `mesh.seeds`.
    pub(crate) options: Vec<(String, Value)>,
}

/// The settings that could be read.
#[derive(Debug, Clone)]
pub(crate) struct LoadedSettings {
    values: Value,
    places: BTreeMap<String, String>,
    /// Each with its place. While there is one, the agent changes nothing.
    pub(crate) problems: Vec<String>,
}

impl SettingsSource {
    pub(crate) fn drop_in_directory(&self) -> PathBuf {
        self.file.with_file_name("agent.d")
    }

    pub(crate) fn load(&self) -> LoadedSettings {
        let defaults = AgentSettings {
            graph: self.file.with_file_name("graph.d"),
            removals: DEFAULT_REMOVALS_MAX,
            ..AgentSettings::default()
        };
        let mut loaded = LoadedSettings { values: json!(defaults), places: BTreeMap::new(), problems: Vec::new() };
        let (directory, mut files) =
            (self.drop_in_directory(), vec![self.file.clone(), self.file.with_extension("yml")]);
        files.dedup();
        files.retain(|file| !matches!(if_present(file.symlink_metadata()), Ok(None)));
        match paths_in(&directory) {
            Ok(paths) => files.extend(paths),
            Err(error) => loaded.problems.push(format!("cannot read {}: {error}", directory.display())),
        }
        loaded.problems.extend(untrusted_file([&directory]));
        for file in files {
            let is_yaml = file
                .extension()
                .is_some_and(|ending| ["yml", "yaml"].iter().any(|yaml| ending.eq_ignore_ascii_case(yaml)));
            if file == self.file || is_graph_member(&file) {
                loaded.read_file(&file).unwrap_or_else(|problem| loaded.report(&file, &problem));
            } else if is_yaml && is_graph_member(&file.with_extension("yaml")) {
                // It may say `noop`, so ignoring it could do harm.
                loaded.report(&file, &GraphProblem::error(None, "", "is not read: its name has to end in .yaml"));
            }
        }
        self.options.iter().for_each(|(key, value)| loaded.set(key, value.clone(), "command line".to_owned()));
        loaded
    }
}

impl LoadedSettings {
    pub(crate) fn settings(&self) -> AgentSettings {
        AgentSettings::deserialize(&self.values).expect("each value was converted to the type of its key")
    }

    /// Each key with its value and place. Tokens and commands are hidden.
    pub(crate) fn shown(&self) -> Vec<(String, Value, &str)> {
        let mut rows = Vec::new();
        for (key, value) in self.values.as_object().into_iter().flatten() {
            match value.as_object().filter(|members| !members.is_empty()) {
                Some(members) => rows.extend(members.iter().map(|(name, value)| (format!("{key}.{name}"), value))),
                None => rows.push((key.clone(), value)),
            }
        }
        let show = |(key, value): (String, &Value)| {
            let place = self.places.get(&key);
            let value = match &*key {
                "mesh.token" | "on_failure.command" | "on_drift.command" if place.is_some() => json!("(hidden)"),
                "removals" if *value == u32::MAX => json!(".inf"),
                _ => value.clone(),
            };
            (key, value, place.map_or("built-in", String::as_str))
        };
        rows.into_iter().map(show).collect()
    }

    fn set(&mut self, key: &str, value: Value, place: String) {
        // Both name the token, so the later one counts.
        if let Some(other) =
            [("mesh.token", "token_file"), ("mesh.token_file", "token")].iter().find(|pair| pair.0 == key)
        {
            self.values["mesh"][other.1] = Value::Null;
            self.places.remove(&format!("mesh.{}", other.1));
        }
        *key.splitn(2, '.').fold(&mut self.values, |map, name| &mut map[name]) = value;
        self.places.insert(key.to_owned(), place);
    }

    fn report(&mut self, file: &Path, problem: &GraphProblem) {
        if self.problems.len() < SETTINGS_PROBLEMS_MAX {
            self.problems.push(problem.line(&file.to_string_lossy()).to_string());
        }
    }

    fn read_file(&mut self, file: &Path) -> Result<(), GraphProblem> {
        if let Some(why) = untrusted_file([file]) {
            return Err(GraphProblem::error(None, "", why));
        }
        let bytes = document::read(file)?;
        if document::is_blank(&document::decode(&bytes)?) {
            return Ok(());
        }
        let document = document::parse(&bytes)?;
        if let Some((location, _)) = document.unknown_tags().first() {
            return Err(GraphProblem::error(*location, "", "settings have no tags: quote a text that begins with !"));
        }
        self.read_map(file, "", document.root());
        Ok(())
    }

    /// Reads the top level of a file if `section` is empty, and otherwise the map below that key.
    fn read_map(&mut self, file: &Path, section: &str, node: YamlNode<'_>) {
        let YamlValue::Map(pairs) = node.value() else {
            return self.report(
                file,
                &GraphProblem::error(
                    node.place(),
                    section,
                    format!("expected a map of keys and values, found {}", node.type_name()),
                ),
            );
        };
        for pair in pairs {
            let name = if section == "labels" { pair.key.to_owned() } else { pair.key.replace('-', "_") };
            let (key, known) = if section.is_empty() {
                (name.clone(), &self.values)
            } else {
                (format!("{section}.{name}"), &self.values[section])
            };
            match known.get(&name) {
                None if section != "labels" => {
                    let hint = suggest_word(
                        &name,
                        known.as_object().into_iter().flat_map(|map| map.keys()).map(String::as_str),
                    );
                    self.report(
                        file,
                        &GraphProblem::error(pair.location, section, format!("unknown key '{}'", Printable(pair.key)))
                            .hint(hint),
                    );
                }
                _ if pair.value.is_null() => {}
                Some(Value::Object(_)) => self.read_map(file, &key, pair.value),
                _ => match values::convert_setting(&key, pair.value, file.parent().unwrap_or(file)) {
                    Ok(value) => self.set(&key, value, format!("{}:{}", file.display(), pair.location.line)),
                    Err(error) => self.report(file, &error.into_problem("", Printable(&key))),
                },
            }
        }
        if section.starts_with("on_") && self.values[section]["command"] == json!([]) && node.get("command").is_none() {
            self.report(file, &GraphProblem::error(node.place(), section, "the key 'command' is missing"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_at_any_key_is_a_setting_or_a_problem_with_its_place() {
        let source = SettingsSource { file: "/nonexistent/agent.yaml".into(), options: Vec::new() };
        let defaults = source.load();
        let keys =
            defaults.shown().into_iter().map(|row| row.0).chain(["labels.a.b", "mesh", "undo.size.x"].map(Into::into));
        for key in keys {
            for value in
                "'' 0 -1 1.5 .inf .nan 99999999999999999999 99999999999G yes ~ ü : [] [''] [[1]] {} {a} ',' \"\\0\""
                    .split(' ')
            {
                let text = key
                    .split_once('.')
                    .map_or(format!("{key}: {value}"), |(section, name)| format!("{section}: {{{name}: {value}}}"));
                let (Ok(document), mut loaded) = (document::parse(text.as_bytes()), defaults.clone()) else { continue };
                loaded.read_map(&source.file, "", document.root());
                assert_eq!(json!(loaded.settings()), loaded.values, "{text}");
                assert!(loaded.problems.iter().all(|problem| problem.contains("agent.yaml:1:")), "{text}");
            }
        }
    }
}
