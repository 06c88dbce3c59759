//! The program reads every YAML example of the manual without an error or a warning. Nothing is applied.
//!
//! The examples of a page share a directory, so a graph can use a module, a kind or a template that the page has shown
//! before. Such a block starts with its path in a comment. Templates and secrets that a page does not show get
//! stand-ins. A block for another tool starts with a comment that names it, as in `# Ansible`, and only has to parse.
//! A graph that is wrong on purpose has a comment `# error: TEXT`, and must be refused with that text. With
//! `# note: TEXT`, it must get that note.

use std::path::Path;

use serde_yaml::Value;

use super::pages;
use crate::site::{SiteDirectory, site};

const OTHER_TOOLS: [&str; 7] = ["Ansible", "Hiera", "Prometheus", "Patroni", "GitHub", "GitLab", "Lab"];
/// A map with one of these keys is a graph, or a part of one.
const GRAPH_KEYS: [&str; 8] = ["resources", "types", "sections", "use", "values", "layers", "collect", "deploy"];
/// Graphs are validated for one host of each role: `web1` has the label `role=web`.
const ROLES: [&str; 4] = ["web", "db", "lb", "app"];
const FOR_FLEET: &str = "--mesh fleet.yaml -i operators";

/// A fenced block of a page.
struct CodeBlock<'p> {
    line: usize,
    language: &'p str,
    text: String,
}

impl CodeBlock<'_> {
    /// The first word of a comment in the first line: a path, or the name of another tool.
    fn label(&self) -> &str {
        self.text.strip_prefix("# ").and_then(|rest| rest.split([' ', ':', '\n']).next()).unwrap_or_default()
    }

    /// The directory of the path in the label, without its parents.
    fn folder(&self) -> &str {
        self.label().rsplit('/').nth(1).unwrap_or_default()
    }

    /// Compares the result of a validation with the error that the block announces, if any.
    fn compare(&self, result: Result<(), String>) -> Result<(), String> {
        let announced = |mark| Some((mark, self.text.lines().find_map(|line| line.split_once(mark))?.1));
        let Some((mark, expected)) = announced("# error: ").or_else(|| announced("# note: ")) else { return result };
        let errors = result.err().unwrap_or_default();
        // Errors quote the line with the comment.
        let is_refused = errors.lines().any(|line| line.contains(expected) && !line.contains(mark));
        if is_refused { Ok(()) } else { Err(format!("expected the error: {expected}\n{errors}")) }
    }

    /// The first word after each `KEY:`.
    fn values_of(&self, key: &str) -> impl Iterator<Item = &str> {
        let rests = self.text.lines().filter_map(move |line| line.trim_start_matches([' ', '-']).strip_prefix(key));
        rests.filter_map(|rest| rest.strip_prefix(": ")?.split_whitespace().next())
    }
}

fn code_blocks(page: &str) -> Vec<CodeBlock<'_>> {
    let (mut blocks, mut lines) = (Vec::new(), page.lines().zip(1..));
    while let Some((start, line)) = lines.next() {
        let Some((indent, language)) = start.split_once("```").filter(|(indent, _)| indent.trim().is_empty()) else {
            continue;
        };
        let inside = lines.by_ref().map(|(text, _)| text).take_while(|text| text.trim() != "```");
        let text = inside.flat_map(|text| [text.strip_prefix(indent).unwrap_or(text), "\n"]).collect();
        blocks.push(CodeBlock { line, language: language.split([' ', ',']).next().unwrap(), text });
    }
    blocks
}

/// The directory in which the examples of one page are read.
struct ExampleSite<'p> {
    site: SiteDirectory,
    blocks: &'p [CodeBlock<'p>],
}

impl<'p> ExampleSite<'p> {
    fn new(blocks: &'p [CodeBlock<'p>]) -> Self {
        let site = site("resources: {}\n== empty.yaml\nresources: {}");
        site.generate_key("operators");
        site.generate_key("host");
        let keys = format!("ssh_host_keys: {{ed25519: {}}}", site.read("host.pub").trim());
        let mut fleet = "files: {/srv/sites.txt: shop blog}\nhosts:\n".to_owned();
        for (role, number) in ROLES.iter().zip(1..) {
            let labels = format!("labels: {{role: {role}, env: prod, stage: production}}");
            fleet += &format!("  {role}1: {{address: 192.0.2.{number}, {labels}, {keys}}}\n");
        }
        site.write("fleet.yaml", fleet);
        Self { site, blocks }
    }

    fn run(&self, line: &str) -> Result<(), String> {
        let ended = self.site.mgmt(line.split(' '));
        // The modules of earlier examples stay in the directory.
        let is_quiet = ended.err.lines().all(|line| line.contains("nothing reads"));
        if ended.code == 0 && is_quiet { Ok(()) } else { Err(format!("mgmt {line}\n{}", ended.err)) }
    }

    fn check(&self, block: &CodeBlock<'_>) -> Result<(), String> {
        let yaml = serde_yaml::from_str::<Value>(&block.text);
        let is_graph = yaml.as_ref().is_ok_and(|yaml| GRAPH_KEYS.iter().any(|key| yaml.get(key).is_some()));
        if !matches!(block.language, "yaml" | "yml") {
            return if is_graph { Err("this is a graph: mark the block as `yaml`".to_owned()) } else { Ok(()) };
        }
        let (yaml, folder) = (yaml.map_err(|error| error.to_string())?, block.folder());
        let later = self.blocks.iter().filter(|other| other.line > block.line);
        if OTHER_TOOLS.contains(&block.label()) {
            Ok(())
        } else if later.flat_map(|other| other.values_of("module")).any(|module| module == folder) {
            // A module may require values, so it is validated as a part of the example that uses it.
            self.write_graph(&format!("modules/{folder}"), block, &yaml);
            Ok(())
        } else if is_graph {
            self.write_graph(".", block, &yaml);
            for secret in block.values_of("file").filter_map(|file| file.strip_suffix(".age")) {
                self.site.write(secret, "password: Tr0ub4dor\n");
                // If this fails, the validation names the cause.
                self.site.mgmt(format!("secret encrypt {secret} --force {FOR_FLEET}").split(' '));
            }
            block.compare(self.run(&format!("validate graph.yaml --all-hosts {FOR_FLEET}")))
        } else if yaml.get("protocol").is_some() {
            let kind = if folder.is_empty() { "example" } else { folder };
            self.site.write(&format!("kinds/{kind}/kind.yaml"), &block.text);
            self.site.write_script(&format!("kinds/{kind}/run"), "#!/bin/sh\n");
            self.run(&format!("explain {kind}"))
        } else if yaml["hosts"].is_mapping() {
            self.site.write("shown-fleet.yaml", &block.text);
            self.run("validate empty.yaml --all-hosts --mesh shown-fleet.yaml")
        } else {
            // Settings refuse unknown keys, so a block that is nothing of all these fails here.
            self.site.write("agent.yaml", &block.text);
            self.run("agent --config agent.yaml --print-config")
        }
    }

    /// Writes a graph file with its templates and sources. A part of a graph gets an empty list of resources.
    fn write_graph(&self, directory: &str, block: &CodeBlock<'_>, yaml: &Value) {
        for source in block.values_of("source").filter(|source| !source.starts_with('/')) {
            if source.ends_with('/') {
                self.site.directory(&format!("{directory}/{source}"));
            } else if let Some(shown) = self.shown_file(source) {
                self.site.write(&format!("{directory}/{source}"), shown);
            }
        }
        let is_complete = ["resources", "types", "sections"].iter().any(|key| yaml.get(key).is_some());
        let rest = if is_complete { "" } else { "resources: {}\n" };
        self.site.write(&format!("{directory}/graph.yaml"), format!("{}{rest}", block.text));
        for template in block.values_of("template") {
            self.site.write(&format!("{directory}/{template}"), self.shown_file(template).unwrap_or("a stand-in\n"));
        }
    }

    /// The text of the block whose label ends with this path.
    fn shown_file(&self, path: &str) -> Option<&str> {
        self.blocks.iter().find(|block| Path::new(block.label()).ends_with(path)).map(|block| &*block.text)
    }
}

/// The wrong examples of a page, each as `LINE: PROBLEM`.
fn problems(page: &str) -> Vec<String> {
    let blocks = code_blocks(page);
    let site = ExampleSite::new(&blocks);
    blocks.iter().filter_map(|block| Some(format!("{}: {}", block.line, site.check(block).err()?))).collect()
}

#[test]
#[ignore = "slow: .ci/run"]
fn every_yaml_example_is_valid() {
    let (mut wrong, mut count) = (Vec::new(), 0);
    for (path, page) in pages() {
        count += code_blocks(&page).iter().filter(|block| block.language == "yaml").count();
        wrong.extend(problems(&page).iter().map(|problem| format!("{path}:{problem}")));
    }
    assert!(count > 40, "only {count} examples were found");
    assert!(wrong.is_empty(), "wrong examples ({} says how they are read):\n\n{}", file!(), wrong.join("\n"));
}

#[test]
fn wrong_examples_are_found() {
    for (block, message) in [
        ("yaml\nresources: {pkg: [{name: a, state: removed}]}", "uninstalled"),
        ("yaml\nresources: {file: [{path: /a, hosts: [db*], content: '{{ typo }}'}]}", "typo"),
        ("yaml\ndeploy: {typo: 1}", "typo"),
        ("yaml\nmetrics: {typo: 1}", "typo"),
        ("yaml\nprotocol: 1\ntypo: 1", "typo"),
        ("yaml\nhosts: {web1: {}}\ntypo: 1", "typo"),
        ("yaml\n# m/graph.yaml\nresources: {typo: [{name: a}]}\n```\n```yaml\nuse:\n- module: m", "typo"),
        ("yaml\n- name: a task of an unnamed tool", "agent.yaml:1"),
        ("yaml\n# Ansible\n- [", "line"),
        ("\nresources: {}", "mark the block"),
        ("yaml\nresources: {} # error: none", "expected the error"),
        ("yaml\nresources: 1 # error: another one", "expected the error"),
    ] {
        let found = problems(&format!("```{block}\n```\n")).concat();
        assert!(found.contains(message), "{block}\n{found}");
    }
    assert!(problems("```yaml\n# Ansible\n- name: a task\n```\n").is_empty());
}
