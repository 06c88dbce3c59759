//! The key `deploy` of a graph file: how the versions of its site are tried.

use std::io;
use std::path::Path;
use std::time::Duration;

use mgmt_base::diagnostic::{GraphProblem, Severity, suggest_word};
use mgmt_base::time::parse_seconds;

use crate::document::{self, YamlNode, YamlValue};
use crate::host_choice::difference_from_list;
use crate::host_choice::review::{KnownHosts, UnmatchedPattern};
use crate::site_files::{is_graph_member, list_directory};

/// The keys below `deploy`.
pub const DEPLOY_KEYS: [&str; 10] =
    ["site", "first", "stop_after", "soak", "limit", "failures", "reach", "checks", "undo", "agent"];

/// What an author has set. `mgmt explain deploy` describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeploySettings {
    pub site: Option<String>,
    pub first: Option<String>,
    pub stop_after: Option<String>,
    pub soak: Option<Duration>,
    pub limit: Option<Duration>,
    pub failures: Option<usize>,
    pub reach: Option<Vec<u16>>,
    pub checks: Option<Vec<SiteCheck>>,
    pub undo: Option<Vec<String>>,
    pub agent: Option<String>,
}

/// An item of `checks`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteCheck {
    /// The shell command.
    pub cmd: String,
    /// The hosts that run it, if not all.
    pub hosts: Option<String>,
    /// Whether it must pass before the change too.
    pub before: bool,
}

impl SiteCheck {
    fn read(node: YamlNode<'_>) -> Result<Self, String> {
        let YamlValue::Map(pairs) = node.value() else {
            return Ok(Self { cmd: text(node)?, hosts: None, before: true });
        };
        let (mut cmd, mut hosts, mut before) = (None, None, true);
        for pair in pairs {
            match pair.key {
                "cmd" => cmd = Some(text(pair.value)?),
                "hosts" => hosts = Some(each(pair.value, text)?.join(",")),
                "before" => {
                    before = match &*text(pair.value)?.to_ascii_lowercase() {
                        "true" | "yes" => true,
                        "false" | "no" => false,
                        _ => return Err("before: expected true or false".to_owned()),
                    }
                }
                key => {
                    let remedy = "a check has the keys cmd, hosts and before. Quote a command that contains a colon";
                    return Err(format!("unknown key '{key}': {remedy}"));
                }
            }
        }
        Ok(Self { cmd: cmd.ok_or("the key 'cmd' is missing")?, hosts, before })
    }
}

impl DeploySettings {
    /// Reviews the `hosts` of all health checks.
    pub fn review_health_checks(&self, known: &KnownHosts) -> Vec<UnmatchedPattern> {
        let review = |SiteCheck { cmd, hosts, .. }: &SiteCheck| match hosts.as_deref().unwrap_or("*").parse() {
            Ok(selector) => known.review_health_check(cmd, &selector),
            Err(why) => {
                vec![UnmatchedPattern { severity: Severity::Error, message: format!("deploy: checks: hosts: {why}") }]
            }
        };
        self.checks.iter().flatten().flat_map(review).collect()
    }

    /// Reads the key from a graph file, or from each file of a drop-in directory that has it. Loading the graph reports
    /// what is wrong with those files.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn of_graph(graph: &Path) -> io::Result<Vec<Self>> {
        if !graph.is_dir() {
            return Ok(Vec::from_iter(Self::of_file(graph)));
        }
        let files = list_directory(graph)?;
        Ok(files.iter().filter(|file| is_graph_member(file)).filter_map(|file| Self::of_file(file)).collect())
    }

    fn of_file(file: &Path) -> Option<Self> {
        let bytes = document::read(file).ok()?;
        // Parsing a large graph once more would slow down every apply.
        if !document::decode(&bytes).ok()?.contains("deploy") {
            return None;
        }
        let document = document::parse(&bytes).ok()?;
        Some(Self::read(document.root().get("deploy")?).0)
    }

    /// Reads the value of the key, and returns its problems too.
    pub fn read(node: YamlNode<'_>) -> (Self, Vec<GraphProblem>) {
        let (mut settings, mut problems) = (Self::default(), Vec::new());
        let YamlValue::Map(pairs) = node.value() else {
            let message = format!("must be a map such as {{soak: 2m}}, but this is {}", node.type_name());
            return (
                settings,
                Vec::from_iter((!node.is_null()).then(|| GraphProblem::error(node.place(), "deploy", message))),
            );
        };
        for pair in pairs.filter(|pair| !pair.value.is_null()) {
            if !DEPLOY_KEYS.contains(&pair.key) {
                problems.push(
                    GraphProblem::error(pair.location, "deploy", format!("unknown key '{}'", pair.key))
                        .hint(suggest_word(pair.key, DEPLOY_KEYS)),
                );
            } else if let Err(why) = settings.set(pair.key, pair.value) {
                problems.push(GraphProblem::error(pair.value.place(), "deploy", format!("{}: {why}", pair.key)));
            }
        }
        problems.extend(ambiguous_lists(node));
        (settings, problems)
    }

    fn set(&mut self, key: &str, node: YamlNode<'_>) -> Result<(), String> {
        let texts = || each(node, text);
        let port = |port: String| port.parse().ok().filter(|port| *port > 0).ok_or("expected ports from 1 to 65535");
        match key {
            "site" => self.site = Some(text(node)?),
            "first" => self.first = Some(texts()?.join(",")),
            "stop_after" => self.stop_after = Some(texts()?.join(",")),
            "soak" => self.soak = Some(parse_seconds(&text(node)?)?),
            "limit" => self.limit = Some(parse_seconds(&text(node)?)?),
            "failures" => self.failures = Some(text(node)?.parse().map_err(|_| "expected a number of hosts")?),
            "reach" => self.reach = Some(texts()?.into_iter().map(port).collect::<Result<_, _>>()?),
            "checks" => self.checks = Some(each(node, SiteCheck::read)?),
            "undo" => self.undo = Some(texts()?),
            _ => self.agent = Some(text(node)?),
        }
        Ok(())
    }
}

/// Warns of each choice of hosts that would mean something else on a resource.
fn ambiguous_lists(deploy: YamlNode<'_>) -> impl Iterator<Item = GraphProblem> {
    let checks = deploy.get("checks").into_iter().flat_map(|checks| each(checks, Ok)).flatten();
    let lists = checks
        .map(|check| ("checks: hosts", check.get("hosts")))
        .chain(["first", "stop_after"].map(|key| (key, deploy.get(key))));
    lists.filter_map(|(key, list)| {
        let (difference, remedy) = difference_from_list(&each(list?, text).ok()?)?;
        Some(GraphProblem::warning(list?.place(), "deploy", format!("{key}: {difference}")).hint(remedy))
    })
}

/// Reads a list, or one item alone.
fn each<'d, T>(node: YamlNode<'d>, read: fn(YamlNode<'d>) -> Result<T, String>) -> Result<Vec<T>, String> {
    match node.value() {
        YamlValue::List(items) => items.map(read).collect(),
        _ => read(node).map(|one| vec![one]),
    }
}

fn text(node: YamlNode<'_>) -> Result<String, String> {
    match node.value() {
        YamlValue::Scalar(scalar) if scalar.text.contains("{{") => {
            Err("this setting is the same for all hosts, so it cannot contain an {{ expression }}".to_owned())
        }
        YamlValue::Scalar(scalar) if !scalar.is_null() => Ok(scalar.text.to_owned()),
        _ => Err(format!("expected a string or a number, but this is {}", node.type_name())),
    }
}
