//! Turns a graph file of the first format into one of the second, which describes the same graph.
//!
//! Only text is inserted and removed, so that comments and layout stay. The caller compares the two graphs.

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, SourceText};

use crate::document::{Document, YamlNode, YamlPair, YamlPairs, YamlValue};

/// Replaces the bytes from `start` to `end` by `text`.
struct TextEdit {
    start: usize,
    end: usize,
    text: String,
}

/// The text of the file in the second format.
///
/// # Errors
/// Parts that have to be changed by hand, all of them.
pub fn convert(text: &str, document: &Document, file: &str) -> Result<String, GraphProblems> {
    if !crate::assemble::declares_name(document) {
        return Ok(text.to_owned());
    }
    let source = SourceText::new(text.to_owned());
    let mut importer = Importer { text, source: &source, edits: Vec::new(), problems: GraphProblems::for_file(file) };
    if let YamlValue::Map(pairs) = document.root().value() {
        importer.read_top_level(pairs);
    }
    importer.keep_braces(document);
    let Importer { mut edits, problems, .. } = importer;
    if problems.errors() > 0 {
        return Err(problems);
    }
    edits.sort_by_key(|edit| edit.start);
    let (mut result, mut copied) = (String::with_capacity(text.len()), 0);
    for edit in edits {
        result.push_str(&text[copied..edit.start]);
        result.push_str(&edit.text);
        copied = edit.end;
    }
    result.push_str(&text[copied..]);
    Ok(result)
}

struct Importer<'t> {
    text: &'t str,
    source: &'t SourceText,
    edits: Vec<TextEdit>,
    problems: GraphProblems,
}

impl Importer<'_> {
    fn read_top_level(&mut self, pairs: YamlPairs<'_>) {
        let has_resources = pairs.clone().any(|pair| pair.key == "resources");
        for pair in pairs {
            match pair.key {
                "graph" | "remote" | "hostname" => self.remove_line(pair),
                "types" if has_resources => {
                    let message = "move these resources under `resources` first: the current format has no `types`";
                    self.problems.push(GraphProblem::error(pair.location, "", message));
                }
                "types" => {
                    let start = self.source.offset(pair.location);
                    self.edits.push(TextEdit { start, end: start + "types".len(), text: "resources".to_owned() });
                    self.read_kinds(pair.value, true);
                }
                "resources" => self.read_kinds(pair.value, false),
                _ => {}
            }
        }
    }

    /// Tags each text with `{{`, which would otherwise become an expression.
    fn keep_braces(&mut self, document: &Document) {
        for (location, _) in document.texts().filter(|(_, text)| text.contains("{{")) {
            let mut start = self.source.offset(location);
            // The position of a block is that of its first line. Its tag belongs before the `|` or `>`.
            let before = self.text[..start].trim_end();
            let line = before.rfind('\n').map_or(0, |newline| newline + 1);
            let header = before[line..]
                .split(" #")
                .next()
                .unwrap_or_default()
                .trim_end()
                .trim_end_matches(|c: char| c.is_ascii_digit() || "+-".contains(c));
            if header.ends_with(['|', '>']) {
                start = line + header.len() - 1;
            }
            if !self.edits.iter().any(|edit| (edit.start..edit.end).contains(&start)) {
                self.edits.push(TextEdit { start, end: start, text: format!("{} ", crate::document::TEXT_TAG) });
            }
        }
    }

    /// Removes a top-level key with a value in the same line.
    fn remove_line(&mut self, pair: YamlPair<'_>) {
        let start = self.source.offset(pair.location);
        let length = self.text[start..].find('\n').map_or(self.text.len() - start, |length| length + 1);
        let is_in_one_line = pair.location.column == 1
            && matches!(pair.value.value(), YamlValue::Scalar(_))
            && pair.value.place().line == pair.location.line
            && !self.text[start..start + length].trim_end().ends_with(['|', '>']);
        if is_in_one_line {
            self.edits.push(TextEdit { start, end: start + length, text: String::new() });
        } else {
            let message = format!("remove the key '{}' by hand: it is not on a line of its own", pair.key);
            self.problems.push(GraphProblem::error(pair.location, "", message));
        }
    }

    fn read_kinds(&mut self, kinds: YamlNode<'_>, is_first_dialect: bool) {
        let YamlValue::Map(kinds) = kinds.value() else { return };
        for kind in kinds.filter(|pair| pair.key.eq_ignore_ascii_case("file")) {
            let YamlValue::List(items) = kind.value.value() else { continue };
            items.for_each(|item| self.read_file_resource(item, is_first_dialect));
        }
    }

    /// Keeps a file without `state` as it is: corrected if it exists or, in the first dialect, created.
    fn read_file_resource(&mut self, item: YamlNode<'_>, is_first_dialect: bool) {
        let YamlValue::Map(mut pairs) = item.value() else { return };
        let has = |keys: &[&str]| pairs.clone().any(|pair| keys.contains(&pair.key) && !pair.value.is_null());
        if has(&["state", "create"]) || !(is_first_dialect || has(&["content", "source", "fragments"])) {
            return;
        }
        let addition = if is_first_dialect { "state: exists" } else { "create: false" };
        let start = self.source.offset(item.place());
        let (start, text) = match self.text[start..].chars().next() {
            Some('{') => (start + 1, format!("{addition}, ")),
            _ if pairs.next().is_some_and(|pair| pair.location == item.place()) => {
                (start, format!("{addition}\n{}", " ".repeat(item.place().column as usize - 1)))
            }
            _ => {
                let message = format!("write `{addition}` on the resource that this alias refers to");
                return self.problems.push(GraphProblem::error(item.place(), "file", message));
            }
        };
        self.edits.push(TextEdit { start, end: start, text });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document;

    fn import(text: &str) -> String {
        let document = document::parse(text.as_bytes()).expect("the test is YAML");
        convert(text, &document, "g").unwrap_or_else(|problems| problems.to_string())
    }

    #[test]
    fn only_what_means_something_else_is_changed() {
        let old = "---\n# first\ngraph: web   # a name\nresources:\n  file:\n  - name: a\n    content: x\n  - {name: b, source: \
                   y}\n  - {name: c, content: ä, state: exists}\n  - name: d\n";
        let new = "---\n# first\nresources:\n  file:\n  - create: false\n    name: a\n    content: x\n  - {create: false, name: b, \
                   source: y}\n  - {name: c, content: ä, state: exists}\n  - name: d\n";
        assert_eq!(import(old), new);
    }

    #[test]
    fn the_first_dialect_creates_files() {
        assert_eq!(
            import("graph: g\ntypes:\n  file: [{name: /a}]\n"),
            "resources:\n  file: [{state: exists, name: /a}]\n"
        );
    }

    #[test]
    fn parts_for_the_author_are_listed() {
        assert!(import("{graph: g, resources: {}}").contains("by hand"));
        assert!(import("graph: g\ntypes: {}\nresources: {}").contains("move these resources"));
        let alias = "graph: g\ncomment: &a {name: /a, content: x}\nresources: {file: [*a]}";
        assert!(import(alias).contains("this alias"), "{}", import(alias));
    }
}
