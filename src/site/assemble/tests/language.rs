//! Expressions, templates and expansions, with their cases in `testdata`.

use std::fmt::Write as _;

use expect_test::expect_file;
use mgmt_resources::KINDS;
use serde::Deserialize;

use super::fake::host;
use crate::assemble::{AssembleOptions, AssembledGraph, GraphSite, KnownExports, assemble};

/// Assembles a site for the host `web1`. Its graph is `graph.yaml`.
fn assemble_files<'f>(files: impl IntoIterator<Item = (&'f str, &'f str)>) -> AssembledGraph {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, text) in files {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent"))
            .and_then(|()| std::fs::write(path, text))
            .expect("a file");
    }
    let path = directory.path().join("graph.yaml");
    let mut options = AssembleOptions::for_file(&path).expect("options");
    (options.file, options.hostname) = ("graph.yaml".to_owned(), "web1".to_owned());
    options.site.facts.labels =
        [("role", "web"), ("canary", "no")].map(|(name, value)| (name.into(), value.into())).into();
    let mut site = GraphSite::open(&path);
    assemble(&mut site, &options, &KnownExports::default(), KINDS, &host())
}

fn messages(assembled: &AssembledGraph) -> String {
    assembled.problems.iter().map(|problem| assembled.problems.lines(problem)[0].clone() + "\n").collect()
}

/// The result of a template with this `values:`, and its problems.
fn render(values: &str, template: &str) -> (Option<String>, String) {
    let graph = format!("{values}resources: {{file: [{{path: /out, template: t}}]}}");
    let assembled = assemble_files([("graph.yaml", &*graph), ("t", template)]);
    let documents = assembled.expansion.plain_documents(false);
    let content = documents.first().and_then(|document| document["resources"]["file"][0]["content"].as_str());
    (content.filter(|_| assembled.graph.is_some()).map(Into::into), messages(&assembled))
}

fn check_templates(file: &str) {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Case {
        template: String,
        result: Option<String>,
        warning: Option<String>,
        error: Option<String>,
    }
    // The values keep their spelling only as text.
    let (values, cases) = file.split_once("cases:\n").expect("cases");
    let mut failures = String::new();
    for Case { template, result, warning, error } in serde_yaml::from_str::<Vec<Case>>(cases).expect("cases") {
        let (found, messages) = render(values, &template);
        if found != result || !warning.or(error).map_or(messages.is_empty(), |part| messages.contains(&part)) {
            writeln!(failures, "{template:?}\n  gives {found:?}\n   not {result:?}\n{messages}").expect("a text");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn templates_give_what_ansible_gives() {
    check_templates(include_str!("../../testdata/ansible.yaml"));
}

#[test]
fn templates_follow_our_own_rules_and_limits() {
    check_templates(include_str!("../../testdata/templates.yaml"));
}

#[test]
fn the_longest_chains_fit_the_stack_and_longer_ones_are_refused() {
    let chain =
        |length| format!("{{% if false %}}{}{{% else %}}last{{% endif %}}", "{% elif host == 'a' %}".repeat(length));
    assert_eq!(render("", &chain(8000)).0.as_deref(), Some("last"));
    assert!(render("", &chain(8001)).1.contains("more than 8000 `elif`"));
    let alternatives = format!("{{{{ {}'last' }}}}", "'' or ".repeat(290));
    assert_eq!(render("", &alternatives).0.as_deref(), Some("last"));
}

/// Each site starts with `#### TITLE` and its graph file. A line `== NAME` starts another file.
#[test]
fn sites_expand_as_recorded() {
    let mut record = String::new();
    for case in include_str!("../../testdata/sites.txt").split("#### ").skip(1) {
        let (title, files) = case.split_once('\n').expect("a title");
        let files = format!("graph.yaml\n{files}").replace("\n== ", "\n\n== ");
        let assembled = assemble_files(files.split("\n== ").filter_map(|file| file.split_once('\n')));
        record += &format!("#### {title}\n{}", messages(&assembled));
        let Some(graph) = &assembled.graph else { continue };
        let documents = assembled.expansion.plain_documents(false);
        for (kind, resources) in documents[0]["resources"].as_mapping().into_iter().flatten() {
            for resource in resources.as_sequence().into_iter().flatten() {
                record +=
                    &format!("{} {}\n", kind.as_str().expect("a kind"), serde_json::to_string(resource).expect("JSON"));
            }
        }
        for edge in graph.edges() {
            let [from, to] = [edge.from, edge.to].map(|number| &graph.vertices()[number].id);
            record += &format!("{from} {} {to}\n", if edge.notify { "~>" } else { "->" });
        }
        for edge in graph.late_notifications() {
            let [from, to] = [edge.from, edge.to].map(|number| &graph.vertices()[number].id);
            record += &format!("{from} ~> {to}, late\n");
        }
    }
    expect_file!["../../testdata/sites-expanded.txt"].assert_eq(&record);
}
