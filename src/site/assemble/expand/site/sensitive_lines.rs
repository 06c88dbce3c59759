//! The lines of a site's files that a diff must not show, whatever the host. Nothing is evaluated, so a value that an
//! expression brings from a plain-text file is not found.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mgmt_base::diagnostic::GraphProblems;
use mgmt_host::system::paths::{glob, normalize_path};
use mgmt_resources::kinds::script::manifest::ValueType;

use super::named_files::{items, pattern_of};
use crate::assemble::expand::output::children;
use crate::assemble::expand::plain_yaml::{PASSWORD_KEY, is_shown_key};
use crate::assemble::{convert, read_manifest};
use crate::document::{self, Document, YamlNode, YamlValue};
use crate::site_files::KIND_MANIFEST;

/// The sensitive parts of one version of a site.
#[derive(Debug, Default)]
pub struct SensitiveLines {
    /// By file, counted from 1.
    lines: BTreeMap<String, BTreeSet<u32>>,
    /// Patterns for the files and directories that are sensitive as a whole, starting with `/`.
    files: BTreeSet<String>,
}

impl SensitiveLines {
    /// Searches YAML files, given by their paths in the site.
    pub fn find<'f>(files: impl IntoIterator<Item = (&'f str, &'f [u8])>) -> Self {
        let (mut found, mut documents) = (Self::default(), Vec::new());
        for (path, bytes) in files {
            let text = String::from_utf8_lossy(bytes);
            match document::parse(bytes) {
                Ok(document) => documents.push((path, document, text)),
                Err(_) if text.contains("sensitive:") || text.contains("password:") => {
                    found.files.insert(format!("/{path}"));
                }
                Err(_) => {}
            }
        }
        let of_kinds = documents.iter().flat_map(|(path, document, _)| secret_parameters(path, document));
        let secret_keys = of_kinds.chain([PASSWORD_KEY.to_owned()]).collect();
        for (path, document, text) in documents.iter().filter(|(path, ..)| !is_manifest(path)) {
            let text = text.replace("\r\n", "\n");
            let text = text.split(['\n', '\r']).collect();
            let mut search = FileSearch {
                path,
                document,
                text,
                secret_keys: &secret_keys,
                lines: BTreeSet::new(),
                found: &mut found,
            };
            search.visit(document.root());
            let lines = search.lines;
            found.lines.insert((*path).to_owned(), lines);
        }
        found
    }

    /// Whether a sensitive resource takes its contents from this file.
    pub fn has_file(&self, path: &str) -> bool {
        let path = Path::new("/").join(path);
        path.ancestors().any(|path| self.files.iter().any(|pattern| glob::matches(pattern, &path.to_string_lossy())))
    }

    /// Whether this line of a file, counted from 1, is sensitive.
    pub fn has_line(&self, path: &str, line: u32) -> bool {
        self.lines.get(path).is_some_and(|lines| lines.contains(&line))
    }
}

fn is_manifest(path: &str) -> bool {
    Path::new(path).ends_with(KIND_MANIFEST)
}

fn secret_parameters(path: &str, document: &Document) -> Vec<String> {
    let manifest = is_manifest(path).then(|| read_manifest("kind", document, &mut GraphProblems::default())).flatten();
    let parameters = manifest.iter().flat_map(|manifest| &manifest.parameters);
    parameters.filter(|it| matches!(it.value_type, ValueType::Secret)).map(|it| it.name.clone()).collect()
}

struct FileSearch<'s> {
    path: &'s str,
    document: &'s Document,
    text: Vec<&'s str>,
    /// The keys whose values are hidden in any resource.
    secret_keys: &'s BTreeSet<String>,
    lines: BTreeSet<u32>,
    found: &'s mut SensitiveLines,
}

impl FileSearch<'_> {
    fn visit(&mut self, node: YamlNode<'_>) {
        let YamlValue::Map(pairs) = node.value() else { return items(Some(node)).for_each(|item| self.visit(item)) };
        // An expression may be true on some host.
        let is_sensitive = node.get("sensitive").is_some_and(|flag| !matches!(convert::boolean(flag), Ok(false)));
        for pair in pairs {
            if self.secret_keys.contains(pair.key) || (is_sensitive && !is_shown_key(pair.key)) {
                self.lines.insert(pair.location.line);
                self.hide(pair.value);
            } else {
                self.visit(pair.value);
            }
        }
        if is_sensitive {
            let names = items(node.get("fragments")).chain(node.get("source")).chain(node.get("template"));
            let graph = Path::new("/").join(self.path);
            // A name that begins with an expression may be anywhere.
            let resolved = |name: String| match name.starts_with('*') {
                true => name,
                false => normalize_path(&graph.with_file_name("").join(name)).display().to_string(),
            };
            self.found.files.extend(names.filter_map(pattern_of).map(resolved));
        }
    }

    /// Hides a value where it is written, which for an alias is at its anchor.
    fn hide(&mut self, value: YamlNode<'_>) {
        let written = self.document.node(value.number());
        let last = written.last_line().min(u32::try_from(self.text.len()).unwrap_or(u32::MAX));
        self.lines.extend(written.place().line..=last);
        // In flow style, a quoted string may end in the line in which the next node begins.
        let has_open_quote = |quote: char| {
            let lines = self.text.iter().take(last as usize).skip(written.place().line.saturating_sub(1) as usize);
            lines.map(|line| line.matches(quote).count()).sum::<usize>() % 2 == 1
        };
        if has_open_quote('"') || has_open_quote('\'') {
            self.lines.insert(last + 1);
        }
        children(value).into_iter().for_each(|child| self.hide(child));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = "protocol: 1\nsummary: s\nparameters:\n  name: {type: text, key: true, required: true, doc: d}\n  pin: {type: secret, doc: d}\n";

    #[test]
    fn exactly_the_lines_with_secrets_are_hidden() {
        for graph in [
            "- name: a\n  content: |\n    SECRET\n    name: SECRET\n  sensitive: true\n- name: b\n  content: x",
            "- sensitive: '{{ on }}'\r\n  name: a\r\n  env:\r\n  - SECRET\r\n  - SECRET",
            "- {name: a, content: SECRET, sensitive: true}\n- {name: b, content: x, sensitive: false}",
            "- {sensitive: true, content: 'SECRET\n   SECRET', name: a}\n- {name: b}",
            "- content: &key SECRET\n  name: a\n- name: b\n  sensitive: true\n  content: *key # SECRET",
            "- &base\n  content: SECRET\n  name: a\n- <<: *base\n  sensitive: true",
            "- name: a\n  password: SECRET\n  pin: SECRET\n  shell: sh",
        ] {
            let files = [("graph.yaml", graph.as_bytes()), ("kinds/a/kind.yaml", MANIFEST.as_bytes())];
            let found = SensitiveLines::find(files);
            for (line, number) in graph.lines().zip(1..) {
                let is_secret = line.contains("SECRET") || line.ends_with(['|', ':']);
                assert_eq!(found.has_line("graph.yaml", number), is_secret, "line {number} of\n{graph}");
            }
        }
    }

    #[test]
    fn the_files_of_sensitive_resources_are_hidden() {
        let module = "- {sensitive: true, source: '../keys/{{ host }}.pem'}\n- {sensitive: true, source: tree/}\n\
                      - {sensitive: true, template: a.j2}\n- {sensitive: true, fragments: [b]}\n- {source: c}";
        let found = SensitiveLines::find([("m/a.yaml", module.as_bytes()), ("broken.yaml", b"[sensitive: true")]);
        for path in ["keys/web1.pem", "m/tree/x/y", "m/a.j2", "m/b", "broken.yaml"] {
            assert!(found.has_file(path), "{path}");
        }
        for path in ["keys/README", "m/c", "m/a.yaml", "a.j2"] {
            assert!(!found.has_file(path), "{path}");
        }
    }
}
