//! The tests that a site or module keeps in `tests/*.yaml`: these values and facts give these resources.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, Severity, SourceLocation, suggest_word};
use mgmt_engine::Id;
use mgmt_resources::kind::KindInfo;
use serde_json::json;
use serde_yaml::Value;

use crate::assemble::options::{AssembleOptions, TestValues};
use crate::assemble::{AssembledGraph, canonical_kind, explain_missing_kind};
use crate::document::{self, Document, YamlNode, YamlPair, YamlValue};
use crate::facts::{FactSettings, HostFacts};
use crate::fleet::{AssumedHost, complete_facts, pairs};

pub const TEST_KEYS: [&str; 8] = ["name", "host", "facts", "values", "files", "expect", "absent", "error"];
/// The host of a test that names none.
const USUAL_HOST: &str = "host1";

/// A file with a list of tests.
pub struct TestFile {
    path: PathBuf,
    document: Arc<Document>,
}

pub struct SiteTest<'f> {
    file: &'f TestFile,
    node: YamlNode<'f>,
}

/// An expectation that is not met.
pub struct UnmetExpectation {
    /// Where it is written, and what differs.
    pub problem: GraphProblem,
    /// The expected and the found text, if they have several lines.
    pub texts: Option<(String, String)>,
}

fn mistake(place: SourceLocation, message: impl Into<String>, hint: impl Into<String>) -> GraphProblem {
    GraphProblem::error(place, "", message).hint(hint.into())
}

fn items(node: Option<YamlNode<'_>>) -> Vec<YamlNode<'_>> {
    if let Some(YamlValue::List(items)) = node.map(YamlNode::value) { items.collect() } else { Vec::from_iter(node) }
}

impl TestFile {
    /// # Errors
    /// It cannot be read, or has a test that would check nothing.
    pub fn read(path: &Path) -> Result<Self, GraphProblem> {
        let document = Arc::new(document::parse_with_hint(&document::read(path)?, "see `mgmt explain tests`")?);
        let YamlValue::List(tests) = document.root().value() else {
            return Err(mistake(document.root().place(), "expected a list of tests", "see `mgmt explain tests`"));
        };
        for test in tests {
            for pair in pairs(Some(test)) {
                let (key, is_map) = (Printable(pair.key), matches!(pair.value.value(), YamlValue::Map(_)));
                if !TEST_KEYS.contains(&pair.key) {
                    return Err(mistake(
                        pair.location,
                        format!("unknown key '{key}'"),
                        suggest_word(pair.key, TEST_KEYS),
                    ));
                } else if ["facts", "values", "files", "expect"].contains(&pair.key) != is_map && !pair.value.is_null()
                {
                    let message = format!("{key} cannot be {}", pair.value.type_name());
                    return Err(mistake(pair.location, message, "see `mgmt explain tests`"));
                }
            }
            if pairs(test.get("expect")).is_empty()
                && items(test.get("absent")).is_empty()
                && test.get("error").is_none()
            {
                return Err(mistake(
                    test.place(),
                    "this test expects nothing",
                    "give it `expect`, `absent` or `error`",
                ));
            }
        }
        Ok(Self { path: path.to_owned(), document })
    }

    pub fn tests(&self) -> Vec<SiteTest<'_>> {
        items(Some(self.document.root())).into_iter().map(|node| SiteTest { file: self, node }).collect()
    }
}

impl SiteTest<'_> {
    /// Its name, or else its line.
    pub fn name(&self) -> String {
        self.node
            .get("name")
            .and_then(YamlNode::as_text)
            .map_or_else(|| format!("line {}", self.node.place().line), str::to_owned)
    }

    /// Lets a graph be read for the host of this test. Nothing of this machine counts, so it passes everywhere alike.
    ///
    /// # Errors
    /// A fact is wrong.
    pub fn prepare(&self, options: &mut AssembleOptions) -> Result<(), GraphProblem> {
        let host = self.node.get("host").and_then(YamlNode::as_text).unwrap_or(USUAL_HOST);
        let mut usual = HostFacts::collect(&FactSettings::default()).to_json();
        usual
            .as_object_mut()
            .into_iter()
            .flatten()
            .for_each(|(_, fact)| *fact = if fact.is_object() { json!({}) } else { json!(null) });
        let os = json!({"id": "debian", "family": "Debian", "name": "Debian", "version": "13", "major": 13, "codename": "trixie"});
        (usual["os"], usual["cpus"], usual["memory"], usual["architecture"]) =
            (os, json!(2), json!(4_u64 << 30), json!("x86_64"));
        let no_facts = document::parse(b"{}")?;
        let mut facts = complete_facts(host, self.node.get("facts").unwrap_or(no_facts.root()), &usual)?;
        if facts["address"].is_null() {
            facts["address"] = json!("192.0.2.1");
        }
        let text = |pair: &YamlPair<'_>| (pair.key.into(), pair.value.as_text().unwrap_or_default().to_owned());
        let labels = pairs(self.node.get("facts").and_then(|facts| facts.get("labels")));
        options.site.facts.labels = labels.iter().map(|pair| (pair.key.to_owned(), text(pair).1)).collect();
        let files: BTreeMap<PathBuf, _> = pairs(self.node.get("files")).iter().map(text).collect();
        options.site.other_host = Some(Arc::new(AssumedHost { facts, files, mesh: Arc::default() }));
        let (file, document) = (self.file.path.clone(), Arc::clone(&self.file.document));
        options.site.test_values =
            self.node.get("values").map(|values| TestValues { file, document, node: values.number() });
        (options.hostname, options.strict, options.site.is_review) = (host.to_owned(), true, true);
        Ok(())
    }

    /// Compares the graph for its host with what it expects.
    pub fn check(&self, assembled: &AssembledGraph, kinds: &[&'static KindInfo]) -> Vec<UnmetExpectation> {
        let kinds = &[kinds, &assembled.own_kinds].concat();
        let unmet =
            |place, message: String| UnmetExpectation { problem: GraphProblem::error(place, "", message), texts: None };
        let errors = assembled.problems.iter().filter(|problem| problem.severity == Severity::Error);
        let errors: Vec<_> = errors.map(|problem| assembled.problems.headline(problem)).collect();
        match self.node.get("error") {
            Some(wanted) if errors.iter().any(|error| error.contains(wanted.as_text().unwrap_or_default())) => {
                return Vec::new();
            }
            Some(wanted) if errors.is_empty() => {
                return vec![unmet(wanted.place(), "the graph has no error".to_owned())];
            }
            _ if !errors.is_empty() => {
                return errors
                    .into_iter()
                    .map(|error| unmet(self.node.place(), format!("the graph has an error: {error}")))
                    .collect();
            }
            _ => {}
        }
        let documents = assembled.expansion.plain_documents(false);
        let mut found = Vec::new();
        for reference in items(self.node.get("absent")) {
            let text = reference.as_text().unwrap_or_default();
            match find_resource(&documents, text, kinds) {
                Err(why) => found.push(unmet(reference.place(), why)),
                Ok(None) if !assembled.exchange.waiting.keys().any(|id| id.to_string() == text) => {}
                Ok(_) => found.push(unmet(reference.place(), format!("{} is in the graph", Printable(text)))),
            }
        }
        for YamlPair { key, location, value, .. } in pairs(self.node.get("expect")) {
            let waits = assembled.exchange.waiting.iter().find(|(id, _)| id.to_string() == key);
            match (find_resource(&documents, key, kinds), waits) {
                (Err(why), _) => found.push(unmet(location, why)),
                (Ok(None), Some((_, reason))) => {
                    found.push(unmet(location, format!("{} waits for {reason}", Printable(key))))
                }
                (Ok(None), None) => found.push(unmet(location, format!("{} is not in the graph", Printable(key)))),
                _ if !value.is_null() && !matches!(value.value(), YamlValue::Map(_)) => {
                    found.push(unmet(location, "expected a map of parameters".to_owned()))
                }
                (Ok(Some(resource)), _) => {
                    found.extend(pairs(Some(value)).iter().filter_map(|pair| check_parameter(key, resource, pair)))
                }
            }
        }
        found
    }
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| serde_json::to_string(value).unwrap_or_default(), str::to_owned)
}

/// The resource with this name, among its `names`, or with this path.
fn find_resource<'d>(
    documents: &'d [Value],
    reference: &str,
    kinds: &[&'static KindInfo],
) -> Result<Option<&'d Value>, String> {
    let id = Id::parse(reference)
        .ok_or_else(|| format!("expected a resource such as svc[nginx], found '{}'", Printable(reference)))?;
    let kind = canonical_kind(id.kind.as_str());
    if !kinds.iter().any(|known| known.name == kind) {
        let (message, hint) = explain_missing_kind(&kind, kinds);
        return Err(hint.into_iter().fold(message, |message, hint| format!("{message}: {hint}")));
    }
    let is_named = |resource: &&Value| {
        let names = [&resource["name"], &resource["path"]]
            .into_iter()
            .chain(resource["names"].as_sequence().into_iter().flatten());
        names
            .map(text_of)
            .any(|name| name == *id.name || (name.contains('/') && Path::new(&name) == Path::new(&*id.name)))
    };
    Ok(documents.iter().filter_map(|document| document["resources"][&*kind].as_sequence()).flatten().find(is_named))
}

fn is_same(wanted: YamlNode<'_>, found: &Value) -> bool {
    match (wanted.value(), found) {
        _ if wanted.is_null() || found.is_null() => wanted.is_null() && found.is_null(),
        (YamlValue::Scalar(scalar), Value::Sequence(found)) => {
            matches!(&found[..], [only] if text_of(only) == scalar.text)
        }
        (YamlValue::Scalar(scalar), _) => text_of(found) == scalar.text,
        (YamlValue::List(items), _) => {
            let found = found.as_sequence().map_or(std::slice::from_ref(found), Vec::as_slice);
            items.count() == found.len() && items.zip(found).all(|(wanted, found)| is_same(wanted, found))
        }
        (YamlValue::Map(mut pairs), _) => {
            found.as_mapping().is_some_and(|map| map.len() == pairs.count())
                && pairs.all(|pair| is_same(pair.value, &found[pair.key]))
        }
    }
}

/// `contains` and `lacks` look for texts in the contents. Any other key is a parameter that must be equal.
fn check_parameter(reference: &str, resource: &Value, wanted: &YamlPair<'_>) -> Option<UnmetExpectation> {
    let problem = |place, message: String| GraphProblem::error(place, reference, message);
    if matches!(wanted.key, "contains" | "lacks") {
        let Some(content) =
            ["content", "line", "block"].iter().map(|key| &resource[key]).find(|value| !value.is_null()).map(text_of)
        else {
            return Some(UnmetExpectation {
                problem: problem(wanted.location, "it has no contents".to_owned()),
                texts: None,
            });
        };
        let is_unmet = |part: &YamlNode<'_>| {
            part.as_text().is_none_or(|text| content.contains(text) != (wanted.key == "contains"))
        };
        let part = items(Some(wanted.value)).into_iter().find(is_unmet)?;
        let verb = if wanted.key == "contains" { "lack" } else { "contain" };
        let message = format!("its contents {verb} '{}'", Printable(part.as_text().unwrap_or_default()));
        return Some(UnmetExpectation { problem: problem(part.place(), message), texts: None });
    }
    let found = &resource[wanted.key];
    if is_same(wanted.value, found) {
        return None;
    }
    let texts = wanted
        .value
        .as_text()
        .zip(found.as_str())
        .filter(|(wanted, found)| wanted.contains('\n') || found.contains('\n'));
    let message = match found {
        Value::Null => format!("it has no {}", Printable(wanted.key)),
        _ if texts.is_some() => format!("its {} differs", wanted.key),
        _ => format!("its {} is {}", wanted.key, Printable(&text_of(found))),
    };
    let texts = texts.map(|(wanted, found)| (wanted.to_owned(), found.to_owned()));
    Some(UnmetExpectation { problem: problem(wanted.location, message), texts })
}
