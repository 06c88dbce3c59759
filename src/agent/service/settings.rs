//! The settings of the service: built-in values, then `agent.yaml`, then `agent.d/*.yaml`, then options.

pub mod enrolled_name;
mod values;
pub mod yield_to;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use mgmt_base::diagnostic::{GraphProblem, Printable, suggest_word};
use mgmt_etcd::access::EtcdSettings;
use mgmt_host::safety::removals::DEFAULT_REMOVALS_MAX;
use mgmt_host::safety::undo::UndoLimits;
use mgmt_host::system::files::writers::writers_at_start;
use mgmt_host::system::files::{if_present, paths_in};
use mgmt_site::assemble::convert;
use mgmt_site::document::{self, YamlNode, YamlValue};
use mgmt_site::front_end::FrontEndOptions;
use mgmt_site::site_files::{is_graph_member, is_misnamed_member};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::obeyed_site::ObeyedSite;

use super::history::files::HistoryLimits;
use super::hooks::HookCommand;
use super::trust::untrusted_file;

/// The settings file of the service.
pub const SETTINGS_FILE: &str = "/etc/mgmt/agent.yaml";
const ETCD_USERS: &str = "etcd.users";
const YIELD_TO: &str = "yield_to";
const SETTINGS_PROBLEMS_MAX: usize = 20;

/// All settings. `docs/reference/settings.md` describes them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AgentSettings {
    /// The graph file, or a directory of them.
    pub graph: PathBuf,
    /// This host's name, in place of the machine's.
    pub hostname: Option<String>,
    /// `facts.address`, in place of the address of the default route.
    #[serde(default)]
    pub address: Option<IpAddr>,
    /// Labels that sites and deploys select hosts by.
    pub labels: BTreeMap<String, String>,
    /// The site whose versions this host takes, as for `mgmt obey`.
    pub obey: Option<ObeyedSite>,
    /// Check only, and repair nothing.
    pub noop: bool,
    pub mesh: MeshKeys,
    /// How Puppet code is read.
    #[serde(default)]
    pub puppet: FrontEndOptions,
    /// The most files that one repair may remove without `mgmt accept`.
    pub removals: u32,
    /// The programs that repairs wait for.
    #[serde(default)]
    pub yield_to: yield_to::YieldSettings,
    /// Whether the agent records who causes drift, and tells them.
    #[serde(default)]
    pub origins: OriginsMode,
    /// How many earlier versions of files are kept.
    #[serde(with = "super::limits::UndoKeys")]
    pub undo: UndoLimits,
    /// How much history is kept.
    pub history: HistoryLimits,
    pub metrics: MetricsKeys,
    /// The keys below `etcd`.
    #[serde(default)]
    pub etcd: EtcdSettings,
    /// Runs when a resource fails.
    pub on_failure: HookCommand,
    /// Runs when a departure is repaired.
    pub on_drift: HookCommand,
}

/// The values of the setting `origins`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OriginsMode {
    /// Record who causes drift, and write a notice to their terminal.
    #[default]
    Tell,
    Record,
    Off,
}

/// The mesh options of `run`, by their names.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MeshKeys {
    /// As `--seeds`.
    pub seeds: Vec<String>,
    /// As `--listen`.
    pub listen: Option<String>,
    /// As `--token`.
    pub token: Option<String>,
    /// As `--token-file`.
    pub token_file: Option<PathBuf>,
    /// As `--expect`.
    pub expect: Option<u16>,
    /// As `--admit-for`, in seconds.
    pub admit_for: Option<u64>,
    /// As `--zone`.
    pub zone: Option<String>,
    /// As `--new-cluster`.
    pub new_cluster: bool,
    /// As `--leave-on-exit`.
    pub leave_on_exit: bool,
    /// As `--mesh-converged`.
    pub mesh_converged: bool,
    /// As `--no-network`.
    pub no_network: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricsKeys {
    /// Where they are served by HTTP. Without it, no port is opened.
    pub listen: Option<SocketAddr>,
}

impl AgentSettings {
    /// Whether they differ in something that an agent reads only at its start.
    pub fn need_restart_for(&self, new: &Self) -> bool {
        (&self.graph, &self.hostname, self.address, &self.labels, &self.obey, self.noop, &self.mesh, &self.puppet)
            != (&new.graph, &new.hostname, new.address, &new.labels, &new.obey, new.noop, &new.mesh, &new.puppet)
    }
}

/// Where settings come from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsSource {
    /// Absolute, and valid UTF-8.
    pub file: PathBuf,
    /// The options of the command line, by keys such as `mesh.seeds`.
    pub options: Vec<(String, Value)>,
}

/// The settings that could be read.
#[derive(Debug, Clone, PartialEq)]
pub struct LoadedSettings {
    values: Value,
    places: BTreeMap<String, String>,
    /// The files that were read.
    pub files: BTreeSet<PathBuf>,
    /// Each with its place. While there is one, the agent changes nothing.
    pub problems: Vec<String>,
}

impl SettingsSource {
    /// The directory whose files override the main one.
    pub fn drop_in_directory(&self) -> PathBuf {
        self.file.with_file_name("agent.d")
    }

    /// Like [`SettingsSource::load`], for a start. A file that is being written is a problem: it may lack its `noop`.
    pub fn load_whole(&self) -> LoadedSettings {
        let mut loaded = self.load();
        let problem = writers_at_start(&loaded.files).first().map(ToString::to_string);
        let problem = problem.or_else(|| (loaded != self.load()).then(|| "the settings are being changed".to_owned()));
        loaded.problems.extend(problem);
        loaded
    }

    /// The graph if no setting names one.
    pub fn default_graph(&self) -> PathBuf {
        self.file.with_file_name("graph.d")
    }

    /// Where `mgmt apply --agent` puts its copy of a site.
    pub fn site_directory(&self) -> PathBuf {
        self.file.with_file_name("site")
    }

    /// Reads all layers, and collects their problems instead of stopping at the first.
    pub fn load(&self) -> LoadedSettings {
        let defaults =
            AgentSettings { graph: self.default_graph(), removals: DEFAULT_REMOVALS_MAX, ..AgentSettings::default() };
        let mut loaded = LoadedSettings {
            values: json!(defaults),
            places: BTreeMap::new(),
            files: BTreeSet::new(),
            problems: Vec::new(),
        };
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
            if file == self.file || is_graph_member(&file) {
                loaded.read_file(&file).unwrap_or_else(|problem| loaded.report(&file, &problem));
                loaded.files.insert(file);
            } else if is_misnamed_member(&file) {
                // It may say `noop`, so ignoring it could do harm.
                loaded.report(&file, &GraphProblem::error(None, "", "is not read: its name has to end in .yaml"));
            }
        }
        self.options.iter().for_each(|(key, value)| loaded.set(key, value.clone(), "command line".to_owned()));
        loaded
    }
}

impl LoadedSettings {
    /// The result of all layers.
    pub fn settings(&self) -> AgentSettings {
        AgentSettings::deserialize(&self.values).expect("each value was converted to the type of its key")
    }

    /// Where a key is set: `FILE:LINE` or `command line`. `None` if it has its default.
    pub fn place_of(&self, key: &str) -> Option<&str> {
        self.places.get(key).map(String::as_str)
    }

    /// Each key with its value and place. Tokens and commands are hidden.
    pub fn shown(&self) -> Vec<(String, Value, &str)> {
        let mut rows = Vec::new();
        for (key, value) in self.values.as_object().into_iter().flatten() {
            match value.as_object().filter(|members| !members.is_empty()) {
                Some(programs) if key == YIELD_TO => {
                    for (name, keys) in programs {
                        rows.extend(keys.is_null().then(|| (format!("{key}.{name}"), &Value::Bool(false))));
                        let keys = keys.as_object().into_iter().flatten();
                        rows.extend(keys.map(|(part, value)| (format!("{key}.{name}.{part}"), value)));
                    }
                }
                Some(members) => rows.extend(members.iter().map(|(name, value)| (format!("{key}.{name}"), value))),
                None => rows.push((key.clone(), value)),
            }
        }
        if let Some(at) = rows.iter().position(|(key, users)| key == ETCD_USERS && **users != json!({})) {
            let users = rows[at].1.as_object().into_iter().flatten();
            rows.splice(at..=at, users.map(|(name, rights)| (format!("{ETCD_USERS}.{name}"), rights)));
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
            return Err(GraphProblem::error(
                *location,
                "",
                "YAML tags are not supported in settings: quote a string that begins with !",
            ));
        }
        self.read_map(file, "", document.root());
        Ok(())
    }

    /// Each user is a setting of its own, so that each application can have its file.
    fn read_etcd_users(&mut self, file: &Path, node: YamlNode<'_>) {
        let YamlValue::Map(users) = node.value() else {
            let expected = "expected a map of users, such as {postgres: {write: [/service/]}}";
            return self.report(file, &GraphProblem::error(node.place(), ETCD_USERS, expected));
        };
        for user in users {
            let key = format!("{ETCD_USERS}.{}", user.key);
            match values::etcd_rights(user.value) {
                Ok(rights) => {
                    self.values["etcd"]["users"][user.key] = json!(rights);
                    self.places.insert(key, format!("{}:{}", file.display(), user.location.line));
                }
                Err(error) => self.report(file, &error.into_problem("", Printable(&key))),
            }
        }
    }

    fn read_programs(&mut self, file: &Path, node: YamlNode<'_>) {
        let YamlValue::Map(entries) = node.value() else {
            let expected = "expected a map of programs, such as {certbot: false, logrotate: {limit: 1h}}";
            return self.report(file, &GraphProblem::error(node.place(), YIELD_TO, expected));
        };
        let mut programs = self.settings().yield_to;
        for entry in entries.into_iter().filter(|entry| !entry.value.is_null()) {
            let (key, place) = (format!("{YIELD_TO}.{}", entry.key), |line| format!("{}:{line}", file.display()));
            if let Err(error) = programs.read_entry(entry.key, entry.value) {
                self.report(file, &error.into_problem("", Printable(&key)));
            } else if let YamlValue::Map(pairs) = entry.value.value() {
                let given = pairs.into_iter().filter(|pair| !pair.value.is_null());
                self.places.extend(given.map(|pair| (format!("{key}.{}", pair.key), place(pair.location.line))));
            } else if matches!(convert::boolean(entry.value), Ok(false)) {
                self.places.retain(|other, _| other.rsplit_once('.').is_none_or(|(program, _)| program != key));
                self.places.insert(key, place(entry.location.line));
            }
        }
        self.values[YIELD_TO] = json!(programs);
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
                _ if key == ETCD_USERS => self.read_etcd_users(file, pair.value),
                _ if key == YIELD_TO => self.read_programs(file, pair.value),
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
        let keys = defaults
            .shown()
            .into_iter()
            .map(|row| row.0)
            .chain(["labels.a.b", "mesh", "undo.size.x", "yield_to.certbot"].map(Into::into));
        for key in keys {
            for value in
                "'' 0 -1 1.5 .inf .nan 99999999999999999999 99999999999G yes ~ ü : [] [''] [[1]] {} {a} ',' \"\\0\""
                    .split(' ')
            {
                let text = key.splitn(if key.starts_with(YIELD_TO) { 3 } else { 2 }, '.').collect::<Vec<_>>();
                let text = text.iter().rfold(value.to_owned(), |inner, name| format!("{{{name}: {inner}}}"));
                let (Ok(document), mut loaded) = (document::parse(text.as_bytes()), defaults.clone()) else { continue };
                loaded.read_map(&source.file, "", document.root());
                assert_eq!(json!(loaded.settings()), loaded.values, "{text}");
                assert!(loaded.problems.iter().all(|problem| problem.contains("agent.yaml:1:")), "{text}");
            }
        }
    }
}
