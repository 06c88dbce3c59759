//! Builds the flat tree from the nodes that a parser finds, and enforces the limits on nodes, nesting and aliases.

use std::collections::{HashMap, HashSet};

use mgmt_base::diagnostic::{GraphProblem, SourceLocation};
use saphyr_parser::{Event, ScalarStyle, Tag};

use crate::document::{
    ALIAS_NODES_MAX, FlatTree, GRAPH_FILE_BYTES_MAX, NESTING_MAX, NODES_MAX, NodeKind, YamlEntry, syntax_help,
};

pub(super) fn too_deep(location: SourceLocation) -> GraphProblem {
    GraphProblem::error(location, "", format!("nested deeper than {NESTING_MAX}"))
}

/// The size of a part of the tree, with aliases expanded.
#[derive(Debug, Clone, Copy, Default)]
struct TreeSize {
    nodes: u64,
    bytes: u64,
}

impl TreeSize {
    fn add(&mut self, other: Self) {
        self.nodes = self.nodes.saturating_add(other.nodes);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    fn since(self, before: Self) -> Self {
        Self { nodes: self.nodes - before.nodes, bytes: self.bytes - before.bytes }
    }
}

/// A list or map that has not ended yet.
struct OpenNode {
    number: u32,
    is_map: bool,
    /// Number of entries so far. In a map, keys have even indexes.
    children: u32,
    anchor: usize,
    /// Size of the tree before this node.
    before: TreeSize,
    /// Number of the key `<<`, if the map has one.
    merge: Option<u32>,
}

#[derive(Default)]
pub(super) struct DocumentBuilder {
    pub(super) tree: FlatTree,
    pub(super) unknown_tags: Vec<(SourceLocation, String)>,
    open: Vec<OpenNode>,
    /// Finished nodes with an anchor: number and size.
    anchors: HashMap<usize, (u32, TreeSize)>,
    /// Size of the whole tree so far.
    size: TreeSize,
    /// Size of everything that aliases expand to so far.
    expanded: TreeSize,
    documents: usize,
}

impl DocumentBuilder {
    pub(super) fn for_text(text: &str) -> Self {
        let mut builder = Self::default();
        // Most scalars are about as long in the file as in the tree, and a node takes about sixteen bytes of the file.
        builder.tree.text.reserve(text.len());
        builder.tree.entries.reserve(text.len() / 16);
        builder
    }

    pub(super) fn handle_event(&mut self, event: Event<'_>, location: SourceLocation) -> Result<(), GraphProblem> {
        match event {
            Event::Scalar(text, style, anchor, tag) => self.scalar(&text, style, anchor, tag.as_deref(), location),
            Event::SequenceStart(anchor, tag) => {
                self.start_collection(NodeKind::List, anchor, tag.as_deref(), location)
            }
            Event::MappingStart(anchor, tag) => self.start_collection(NodeKind::Map, anchor, tag.as_deref(), location),
            Event::SequenceEnd | Event::MappingEnd => self.end_collection(),
            Event::Alias(anchor) => self.alias(anchor, location),
            Event::DocumentStart(_) => {
                self.documents += 1;
                if self.documents > 1 {
                    return Err(GraphProblem::error(location, "", "a graph file must be a single YAML document"));
                }
                Ok(())
            }
            Event::DocumentEnd | Event::StreamStart | Event::StreamEnd | Event::Nothing => Ok(()),
        }
    }

    fn scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Tag>,
        location: SourceLocation,
    ) -> Result<(), GraphProblem> {
        self.check_tag(tag, location)?;
        // `!!str 5` and `! 5` are texts, like values in quotes.
        let is_quoted = style != ScalarStyle::Plain || tag.is_some_and(is_text);
        let node_kind = if is_quoted { NodeKind::Quoted } else { NodeKind::Plain };
        let before = self.size;
        let start = self.tree.text.len() as u32;
        self.tree.text.push_str(text);
        let number = self.push(YamlEntry {
            location,
            node_kind,
            is_literal: is_text_tag(tag),
            end: 0,
            start,
            length: text.len() as u32,
        })?;
        self.size.add(TreeSize { nodes: 0, bytes: text.len() as u64 });
        if anchor != 0 {
            self.anchors.insert(anchor, (number, self.size.since(before)));
        }
        if node_kind == NodeKind::Plain
            && text == "<<"
            && let Some(open) = self.open.last_mut()
            && open.is_map
            && open.children % 2 == 1
        {
            open.merge = Some(number);
        }
        Ok(())
    }

    fn start_collection(
        &mut self,
        node_kind: NodeKind,
        anchor: usize,
        tag: Option<&Tag>,
        location: SourceLocation,
    ) -> Result<(), GraphProblem> {
        self.check_tag(tag, location)?;
        if self.open.len() == NESTING_MAX {
            return Err(too_deep(location));
        }
        if let Some(open) = self.open.last().filter(|open| open.is_map && open.children % 2 == 0) {
            let before = self.tree.entry(open.number).location;
            let is_expression = before.line == location.line && before.column + 1 == location.column;
            return Err(if is_expression { syntax_help::unquoted_expression(before) } else { not_a_key(location) });
        }
        let before = self.size;
        let number =
            self.push(YamlEntry { location, node_kind, is_literal: is_text_tag(tag), end: 0, start: 0, length: 0 })?;
        self.open.push(OpenNode {
            number,
            is_map: node_kind == NodeKind::Map,
            children: 0,
            anchor,
            before,
            merge: None,
        });
        Ok(())
    }

    pub(super) fn end_collection(&mut self) -> Result<(), GraphProblem> {
        let open = self.open.pop().expect("the parser only ends what it has started");
        if open.is_map {
            self.check_keys(&open)?;
            if let Some(key) = open.merge {
                self.merge(&open, key)?;
            }
        }
        self.tree.entries[open.number as usize].end = self.tree.entries.len() as u32;
        if open.anchor != 0 {
            self.anchors.insert(open.anchor, (open.number, self.size.since(open.before)));
        }
        Ok(())
    }

    fn alias(&mut self, anchor: usize, location: SourceLocation) -> Result<(), GraphProblem> {
        let Some(&(target, size)) = self.anchors.get(&anchor) else {
            return Err(GraphProblem::error(location, "", "an alias refers to a node that contains it"));
        };
        let is_key = self.open.last().is_some_and(|open| open.is_map && open.children % 2 == 0);
        if is_key && matches!(self.tree.entry(target).node_kind, NodeKind::List | NodeKind::Map) {
            return Err(not_a_key(location));
        }
        self.size.add(size);
        self.add_expansion(size, location)?;
        self.push_alias(target, location)
    }

    fn push_alias(&mut self, start: u32, location: SourceLocation) -> Result<(), GraphProblem> {
        let entry = YamlEntry { location, node_kind: NodeKind::Alias, is_literal: false, end: 0, start, length: 0 };
        self.push(entry).map(drop)
    }

    fn add_expansion(&mut self, size: TreeSize, location: SourceLocation) -> Result<(), GraphProblem> {
        self.expanded.add(size);
        if self.expanded.nodes > ALIAS_NODES_MAX {
            return Err(GraphProblem::error(
                location,
                "",
                format!("aliases expand to more than {ALIAS_NODES_MAX} nodes"),
            ));
        }
        if self.expanded.bytes > GRAPH_FILE_BYTES_MAX as u64 {
            let message = format!("aliases expand to more than {} MiB of text", GRAPH_FILE_BYTES_MAX >> 20);
            return Err(GraphProblem::error(location, "", message));
        }
        Ok(())
    }

    /// Rejects `!!binary`, and records unknown tags. Tags for types are ignored, because the key of a value already
    /// determines its type.
    fn check_tag(&mut self, tag: Option<&Tag>, location: SourceLocation) -> Result<(), GraphProblem> {
        let Some(tag) = tag else { return Ok(()) };
        let written = match (tag.is_yaml_core_schema(), tag.suffix.as_str()) {
            (true, "binary") => {
                let hint = "refer to a file with `source`".to_owned();
                return Err(GraphProblem::error(location, "", "`!!binary` is not supported").hint(hint));
            }
            (true, "str" | "int" | "float" | "bool" | "null" | "timestamp" | "map" | "seq" | "merge") => return Ok(()),
            (true, name) => format!("!!{name}"),
            (false, "!") => "!".to_owned(),
            (false, name) => format!("!{name}"),
        };
        self.unknown_tags.push((location, written));
        Ok(())
    }

    /// Adds an entry without contents.
    fn push(&mut self, mut entry: YamlEntry) -> Result<u32, GraphProblem> {
        let number = self.tree.entries.len();
        if number >= NODES_MAX {
            return Err(GraphProblem::error(entry.location, "", format!("more than {NODES_MAX} nodes")));
        }
        entry.end = number as u32 + 1;
        self.tree.entries.push(entry);
        self.size.nodes = self.size.nodes.saturating_add(1);
        if let Some(open) = self.open.last_mut() {
            open.children += 1;
        }
        Ok(number as u32)
    }

    /// The entry numbers of a map's keys, in order.
    fn keys(&self, map: u32, end: u32) -> impl Iterator<Item = u32> + '_ {
        let mut next_key = map + 1;
        std::iter::from_fn(move || {
            let key = next_key;
            (key < end).then(|| {
                next_key = self.tree.entry(self.tree.entry(key).end).end;
                key
            })
        })
    }

    fn key(&self, number: u32) -> &str {
        self.tree.text(self.tree.entry(self.tree.target(number)))
    }

    /// Rejects duplicate keys.
    fn check_keys(&self, open: &OpenNode) -> Result<(), GraphProblem> {
        let end = self.tree.entries.len() as u32;
        // Most maps have few keys, and comparing those is cheaper than a set.
        let repeated = if open.children <= 32 {
            self.keys(open.number, end).find_map(|key| {
                let text = self.key(key);
                let first = self.keys(open.number, key).find(|earlier| self.key(*earlier) == text);
                first.map(|first| (first, key))
            })
        } else {
            let mut seen = HashMap::new();
            self.keys(open.number, end).find_map(|key| seen.insert(self.key(key), key).map(|first| (first, key)))
        };
        match repeated {
            None => Ok(()),
            Some((first, key)) => {
                let message = format!("duplicate key '{}'", mgmt_base::diagnostic::Printable(self.key(key)));
                let remedy = match self.tree.entry(self.tree.entry(key).end).node_kind {
                    NodeKind::List | NodeKind::Map => "write the key once, with all its items below it",
                    _ if self.open.last().is_some_and(|outer| !outer.is_map) => {
                        "if a new item begins here, put a dash before it"
                    }
                    _ => "remove one of them",
                };
                let first = self.tree.entry(first).location;
                Err(GraphProblem::error(self.tree.entry(key).location, "", message)
                    .hint(format!("also at {first}; {remedy}")))
            }
        }
    }

    /// Adds the pairs of the merge key `<<` to the end of a map, except for keys that it has. Earlier sources win.
    fn merge(&mut self, open: &OpenNode, key: u32) -> Result<(), GraphProblem> {
        let value = self.tree.entry(key).end;
        let location = self.tree.entry(value).location;
        let mut sources = Vec::new();
        let target = self.tree.target(value);
        match self.tree.entry(target).node_kind {
            NodeKind::Map => sources.push(target),
            NodeKind::List => {
                let (mut item, end) = (target + 1, self.tree.entry(target).end);
                while item < end {
                    sources.push(self.tree.target(item));
                    item = self.tree.entry(item).end;
                }
            }
            _ => {}
        }
        if sources.is_empty() || sources.iter().any(|source| self.tree.entry(*source).node_kind != NodeKind::Map) {
            return Err(GraphProblem::error(location, "", "`<<` needs a map or a list of maps"));
        }
        self.tree.entries[key as usize].node_kind = NodeKind::Merged;
        let end = self.tree.entries.len() as u32;
        let mut seen: HashSet<String> = self.keys(open.number, end).map(|key| self.key(key).to_owned()).collect();
        for source in sources {
            let pairs: Vec<u32> = self.keys(source, self.tree.entry(source).end).collect();
            for key in pairs {
                if self.tree.entry(key).node_kind == NodeKind::Merged || !seen.insert(self.key(key).to_owned()) {
                    continue;
                }
                for number in [key, self.tree.entry(key).end] {
                    self.push_alias(self.tree.target(number), self.tree.entry(number).location)?;
                }
                self.add_expansion(TreeSize { nodes: 2, bytes: 0 }, location)?;
            }
        }
        Ok(())
    }
}

fn not_a_key(location: SourceLocation) -> GraphProblem {
    GraphProblem::error(location, "", "a key must be a string, not a list or a map")
}

fn is_text(tag: &Tag) -> bool {
    (tag.is_yaml_core_schema() && tag.suffix == "str") || (tag.handle.is_empty() && tag.suffix == "!")
}

fn is_text_tag(tag: Option<&Tag>) -> bool {
    tag.is_some_and(|tag| !tag.is_yaml_core_schema() && tag.suffix == super::TEXT_TAG[1..])
}
