//! Reads the top-level keys of a graph file, and tells its two formats apart.

mod tags;

use std::path::Path;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, closest_word};

use super::unknown_keys::DELETE_GRAPH_LINE;
use crate::assemble::kinds::KindTable;
use crate::assemble::model::GraphFormat;
use crate::assemble::options::AssembleOptions;
use crate::assemble::unknown_keys::KeyOwner;
use crate::assemble::{convert, foreign_words};
use crate::deploy_settings::DeploySettings;
use crate::document::{Document, YamlNode, YamlPair, YamlValue};

/// The keys of the first format.
pub const TOP_KEYS: [&str; 9] =
    ["graph", "comment", "types", "resources", "collect", "edges", "hosts", "remote", "hostname"];

/// The keys of the second format, and the one that marks the first.
pub(super) const SECOND_FORMAT_KEYS: [&str; 15] = [
    "graph",
    "comment",
    "resources",
    "sections",
    "collect",
    "edges",
    "hosts",
    "values",
    "entries",
    "layers",
    "use",
    "ordered",
    "meta",
    "deploy",
    "prune",
];

/// The usual name of a graph file. Its directory says more about the graph.
const USUAL_FILE_STEM: &str = "graph";

pub(super) struct TopLevelKeys<'d> {
    pub(super) name: String,
    pub(super) format: GraphFormat,
    /// Whether the file is for this host.
    pub(super) applies_here: bool,
    pub(super) types: Option<YamlNode<'d>>,
    pub(super) resources: Option<YamlNode<'d>>,
    pub(super) collect: Option<YamlNode<'d>>,
    pub(super) edges: Option<YamlNode<'d>>,
}

impl<'d> TopLevelKeys<'d> {
    pub(super) fn read(
        document: &'d Document,
        kinds: KindTable<'_>,
        options: &AssembleOptions,
        problems: &mut GraphProblems,
    ) -> Self {
        let root = document.root();
        let mut top = Self {
            name: String::new(),
            format: GraphFormat::First,
            applies_here: true,
            types: None,
            resources: None,
            collect: None,
            edges: None,
        };
        let YamlValue::Map(pairs) = root.value() else {
            let message = format!("a graph file must be a map, but this is {}", root.type_name());
            let mut hint = "write the resources under `resources`, by kind".to_owned();
            if matches!(root.value(), YamlValue::List(_)) {
                hint += "; mgmt cannot run Ansible playbooks: to convert one, see reference/ansible.md in the manual";
            }
            problems.push(GraphProblem::error(root.place(), "", message).hint(hint));
            return top;
        };
        if !declares_name(document) {
            top.format = GraphFormat::Second;
            top.name = default_name(options);
        }
        tags::report_tags(document, top.format, options.strict, problems);
        let errors_before = problems.errors();
        pairs.for_each(|pair| top.read_key(pair, kinds, options, problems));
        let has_graph = pairs.clone().any(|pair| {
            matches!(pair.key, "graph" | "resources" | "sections" | "collect" | "use" | "values" | "edges" | "prune")
        });
        if !has_graph && problems.errors() == errors_before {
            problems.push(GraphProblem::error(root.place(), "", "the key 'resources' is missing"));
        }
        top
    }

    fn read_key(
        &mut self,
        pair: YamlPair<'d>,
        kinds: KindTable<'_>,
        options: &AssembleOptions,
        problems: &mut GraphProblems,
    ) {
        // Empty values count as missing, except for the name.
        let value = Some(pair.value).filter(|value| !value.is_null());
        match pair.key {
            "graph" => read_graph_name(pair.value, problems).clone_into(&mut self.name),
            "resources" => self.resources = value,
            "collect" => self.collect = value,
            "edges" => self.edges = value,
            "deploy" if self.format == GraphFormat::Second => problems.extend(DeploySettings::read(pair.value).1),
            // The expansion reads them.
            "hosts" | "values" | "entries" | "layers" | "use" | "ordered" | "meta" | "sections" | "prune"
                if self.format == GraphFormat::Second => {}
            "values" | "entries" | "layers" | "use" | "meta"
                if value.is_some_and(|value| value.as_text().is_none() && !value.is_used_by_alias()) =>
            {
                problems.push(
                    GraphProblem::error(pair.location, "", format!("unknown key '{}'", pair.key))
                        .hint(DELETE_GRAPH_LINE.to_owned()),
                );
            }
            "vars" | "variables" | "defaults" | "params" if self.format == GraphFormat::Second => {
                problems.push(
                    GraphProblem::error(pair.location, "", format!("unknown key '{}'", pair.key))
                        .hint("write 'values'".to_owned()),
                );
            }
            "hosts" => {
                if let Some(error) = value.and_then(|hosts| convert::misleading_host(hosts, &options.hostname)) {
                    problems.push(error.into_problem("", "hosts"));
                }
                self.applies_here =
                    value.is_none_or(|hosts| convert::matches_host(hosts, &options.hostname, "", problems));
                if !self.applies_here && !options.strict {
                    let message = format!("nothing is applied: this file is not for this host, {}", options.hostname);
                    problems.push(GraphProblem::warning(pair.location, "", message));
                }
            }
            "prune" => {
                let warning = GraphProblem::warning(
                    pair.location,
                    "",
                    "nothing is pruned: a file with `graph:` has no key 'prune'",
                );
                problems.push(warning.hint(DELETE_GRAPH_LINE.to_owned()));
            }
            "comment" => {}
            "types" if self.format == GraphFormat::First => self.types = value,
            "remote" | "hostname" if self.format == GraphFormat::First => {
                let message = format!("the legacy key '{}' has no effect", pair.key);
                problems.push(GraphProblem::warning(pair.location, "", message));
            }
            _ => self.report_unknown_key(pair, kinds, options, problems),
        }
    }

    /// Reports an unknown key. It is an error if a part of the graph would be missing without it.
    fn report_unknown_key(
        &self,
        pair: YamlPair<'_>,
        kinds: KindTable<'_>,
        options: &AssembleOptions,
        problems: &mut GraphProblems,
    ) {
        let known: &[&str] = if self.format == GraphFormat::First { &TOP_KEYS } else { &SECOND_FORMAT_KEYS };
        let has_contents = match pair.value.value() {
            YamlValue::Scalar(_) => false,
            YamlValue::List(mut items) => items.next().is_some(),
            YamlValue::Map(mut pairs) => pairs.next().is_some(),
        };
        let kind = KindTable::canonical(pair.key);
        let is_kind = kinds.get(&kind).is_some() || foreign_words::kind_remedy(&kind).is_some();
        let error = |message: String, hint: &str| {
            GraphProblem::error(pair.location, "", message).hint(Some(hint.to_owned()).filter(|hint| !hint.is_empty()))
        };
        // Parts that aliases use elsewhere in the file are not lost.
        let is_lost = has_contents && !pair.value.is_used_by_alias();
        if is_lost && is_kind {
            let hint = "indent it by two spaces more than `resources`";
            return problems.push(error(format!("'{}' must be nested under `resources`", pair.key), hint));
        }
        if let Some(remedy) = foreign_words::top_level_remedy(pair.key) {
            return problems.push(error(format!("unknown key '{}'", pair.key), remedy));
        }
        let owner = KeyOwner {
            subject: "",
            known,
            notes: &["graph", "comment", "remote", "hostname"],
            place: "",
            consequence: "",
            strict: options.strict || self.format == GraphFormat::Second,
        };
        let restricts_hosts = || owner.judge(pair.key).0 && closest_word(pair.key, ["hosts"]).is_some();
        let strict = owner.strict || (is_lost && owner.judge(pair.key).0) || restricts_hosts();
        KeyOwner { strict, ..owner }.report(pair.key, pair.location, problems);
    }
}

/// Whether a file has the key `graph`, which marks the first format.
pub fn declares_name(document: &Document) -> bool {
    convert::pairs(document.root()).any(|pair| pair.key == "graph")
}

fn read_graph_name<'d>(value: YamlNode<'d>, problems: &mut GraphProblems) -> &'d str {
    match value.value() {
        YamlValue::Scalar(scalar) if !scalar.is_null() && !scalar.text.trim().is_empty() => return scalar.text,
        YamlValue::Scalar(_) => problems.push(GraphProblem::error(value.place(), "", "the graph's name is empty")),
        _ => {
            let message = format!("the graph's name must be a string, but this is {}", value.type_name());
            problems.push(GraphProblem::error(value.place(), "", message));
        }
    }
    ""
}

/// The name of a graph in the second format: that of its file, or of the directory of a `graph.yaml`.
fn default_name(options: &AssembleOptions) -> String {
    let text = |name: Option<&std::ffi::OsStr>| name.map(|name| name.to_string_lossy().into_owned());
    match text(Path::new(&options.file).file_stem()) {
        Some(stem) if stem != USUAL_FILE_STEM => stem.trim_matches(['<', '>']).to_owned(),
        _ => text(options.directory.file_name()).unwrap_or_else(|| USUAL_FILE_STEM.to_owned()),
    }
}

/// Reports the unknown tags of a value file.
pub(super) fn check_tags(document: &Document, problems: &mut GraphProblems) {
    tags::report_tags(document, GraphFormat::Second, true, problems);
}
