//! Parses YAML into a tree of scalars, lists and maps with their positions. The only module that uses the YAML crate.
//!
//! Input of any kind is bounded ([`GRAPH_FILE_BYTES_MAX`], [`NESTING_MAX`], [`ALIAS_NODES_MAX`], [`NODES_MAX`],
//! [`SYNTAX_CHARS_MAX`]) and never causes a panic. Aliases and merge keys are resolved without copies: the tree is one
//! flat list in the order of the file, and an alias refers to an entry of it. Scalars stay text, because only the
//! reader of a value knows whether `yes` or `0644` is a text. Must not know what a graph is.

mod builder;
mod read;
mod syntax_help;
mod text;
mod write;

use std::iter::FusedIterator;
use std::sync::Arc;

pub use mgmt_base::diagnostic::SourceLocation;
pub(crate) use read::read_opened;
pub use read::{is_graph_file, read};
pub(crate) use text::parse_with_hint;
pub use text::{decode, parse, read_text};
pub(crate) use write::DocumentWriter;

/// Largest file, in bytes.
pub const GRAPH_FILE_BYTES_MAX: usize = 16 << 20;
/// Deepest nesting of lists and maps.
pub const NESTING_MAX: usize = 64;
/// Number of nodes that all aliases together may expand to. Their texts are limited to [`GRAPH_FILE_BYTES_MAX`].
pub const ALIAS_NODES_MAX: u64 = 100_000;
/// Number of nodes in a file: enough for far more than 100,000 resources, too few to fill the memory.
pub const NODES_MAX: usize = 1_000_000;

/// Number of brackets, commas, quotes and similar characters in a file. The parser buffers a list in brackets to its
/// end before it returns the first item, at about 170 bytes a token. This limit keeps it from filling the memory.
pub const SYNTAX_CHARS_MAX: usize = 2_000_000;

/// The tag that keeps `{{ }}` in a value from being an expression.
pub const TEXT_TAG: &str = "!text";

/// A parsed document. Its nodes are accessed through [`YamlNode`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Document {
    tree: Arc<FlatTree>,
    /// Replaces the number of the file in all positions of the tree.
    source: Option<u32>,
    /// Tags that have no meaning here, as written, with the positions of their values.
    unknown_tags: Vec<(SourceLocation, String)>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct FlatTree {
    /// All scalars, concatenated.
    text: String,
    entries: Vec<YamlEntry>,
}

/// A node, in the order of the file. A list or map is followed by its contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct YamlEntry {
    location: SourceLocation,
    node_kind: NodeKind,
    /// Whether it has the tag `!text`.
    is_literal: bool,
    /// Number of the entry after this one and its contents.
    end: u32,
    /// Start of the text in [`FlatTree::text`]. For an alias: the number of its target, which is never an alias.
    start: u32,
    /// Length of the text.
    length: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeKind {
    Plain,
    Quoted,
    List,
    Map,
    Alias,
    /// The key `<<`, after its pairs were added to the end of the map.
    Merged,
}

/// A node of a document.
#[derive(Debug, Clone, Copy)]
pub struct YamlNode<'d> {
    document: &'d Document,
    /// The entry's number, with aliases resolved.
    number: u32,
    location: SourceLocation,
}

/// The value of a node.
#[derive(Debug, Clone, Copy)]
pub enum YamlValue<'d> {
    /// A text, number, boolean or null.
    Scalar(YamlScalar<'d>),
    List(YamlItems<'d>),
    Map(YamlPairs<'d>),
}

/// A scalar as spelled in the file, without quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct YamlScalar<'d> {
    pub text: &'d str,
    /// Whether it was written without quotes and may be a number, a boolean or null.
    pub plain: bool,
}

/// Whether a text has only comments and empty lines.
pub fn is_blank(text: &str) -> bool {
    text.split(['\n', '\r']).map(str::trim).all(|line| matches!(line, "" | "---") || line.starts_with('#'))
}

impl Document {
    /// The top-level node.
    pub fn root(&self) -> YamlNode<'_> {
        self.node(0)
    }

    /// All scalars, keys included, with their positions.
    pub fn texts(&self) -> impl Iterator<Item = (SourceLocation, &str)> {
        let is_text = |entry: &&YamlEntry| matches!(entry.node_kind, NodeKind::Plain | NodeKind::Quoted);
        self.tree.entries.iter().filter(is_text).map(|entry| (self.location(entry), self.tree.text(entry)))
    }

    /// Tags that have no meaning here, such as `!vault`, with the positions of their values.
    pub fn unknown_tags(&self) -> &[(SourceLocation, String)] {
        &self.unknown_tags
    }

    /// A copy whose positions refer to the file with this number. It shares the tree.
    #[must_use]
    pub fn in_source(&self, source: u32) -> Self {
        let mut copy = Self { source: Some(source), ..self.clone() };
        copy.unknown_tags.iter_mut().for_each(|(location, _)| location.source = source);
        copy
    }

    /// The node with this [number](YamlNode::number).
    pub(crate) fn node(&self, number: u32) -> YamlNode<'_> {
        // An alias has the value of its target, but its own position.
        YamlNode { document: self, number: self.tree.target(number), location: self.location(self.tree.entry(number)) }
    }

    fn location(&self, entry: &YamlEntry) -> SourceLocation {
        self.source.map_or(entry.location, |source| entry.location.in_source(source))
    }
}

impl FlatTree {
    fn into_document(self, unknown_tags: Vec<(SourceLocation, String)>) -> Document {
        Document { tree: Arc::new(self), source: None, unknown_tags }
    }

    fn entry(&self, number: u32) -> &YamlEntry {
        &self.entries[number as usize]
    }

    fn target(&self, number: u32) -> u32 {
        let entry = self.entry(number);
        if entry.node_kind == NodeKind::Alias { entry.start } else { number }
    }

    fn text(&self, entry: &YamlEntry) -> &str {
        &self.text[entry.start as usize..(entry.start + entry.length) as usize]
    }
}

impl<'d> YamlNode<'d> {
    /// The position in the file.
    pub fn place(self) -> SourceLocation {
        self.location
    }

    pub fn value(self) -> YamlValue<'d> {
        let Self { document, number, .. } = self;
        let entry = document.tree.entry(number);
        // The contents of a list or map are the entries up to its end.
        match entry.node_kind {
            NodeKind::List => YamlValue::List(YamlItems { document, position: number + 1, end: entry.end }),
            NodeKind::Map => YamlValue::Map(YamlPairs { document, position: number + 1, end: entry.end }),
            kind => YamlValue::Scalar(YamlScalar { text: document.tree.text(entry), plain: kind == NodeKind::Plain }),
        }
    }

    /// Identifies the node in its document.
    pub(crate) fn number(self) -> u32 {
        self.number
    }

    /// The value of a key, if this is a map and the value is not null.
    pub fn get(self, key: &str) -> Option<Self> {
        let YamlValue::Map(mut pairs) = self.value() else { return None };
        pairs.find(|pair| pair.key == key).map(|pair| pair.value).filter(|value| !value.is_null())
    }

    /// The text, if this is a scalar.
    pub fn as_text(self) -> Option<&'d str> {
        match self.value() {
            YamlValue::Scalar(scalar) => Some(scalar.text),
            _ => None,
        }
    }

    /// Whether it has the tag [`TEXT_TAG`].
    pub fn is_literal(self) -> bool {
        self.document.tree.entry(self.number).is_literal
    }

    /// The last line that may belong to it.
    pub fn last_line(self) -> u32 {
        let next = self.document.tree.entries.get(self.document.tree.entry(self.number).end as usize);
        next.map_or(u32::MAX, |next| next.location.line.saturating_sub(1).max(self.location.line))
    }

    /// Whether an alias refers to this node or to a part of it.
    pub fn is_used_by_alias(self) -> bool {
        let contents = self.number..self.document.tree.entry(self.number).end;
        let refers_here = |entry: &YamlEntry| entry.node_kind == NodeKind::Alias && contents.contains(&entry.start);
        self.document.tree.entries.iter().any(refers_here)
    }

    /// Whether the value is null: empty, `~` or `null`.
    pub fn is_null(self) -> bool {
        matches!(self.value(), YamlValue::Scalar(scalar) if scalar.is_null())
    }

    /// The type of the value for a message, such as `a list`.
    pub fn type_name(self) -> &'static str {
        match self.value() {
            YamlValue::Scalar(scalar) if scalar.is_null() => "nothing",
            YamlValue::Scalar(scalar) if scalar.plain && scalar.text.contains(':') && !scalar.text.contains(": ") => {
                "a string (a colon needs an ordinary space after it)"
            }
            YamlValue::Scalar(_) => "a string",
            YamlValue::List(_) => "a list",
            YamlValue::Map(_) => "a map",
        }
    }
}

impl YamlScalar<'_> {
    /// Whether the value is null: empty, `~` or `null`.
    pub fn is_null(&self) -> bool {
        self.plain && matches!(self.text, "" | "~" | "null" | "Null" | "NULL")
    }
}

/// The items of a list, in order.
#[derive(Debug, Clone, Copy)]
pub struct YamlItems<'d> {
    document: &'d Document,
    position: u32,
    end: u32,
}

impl<'d> Iterator for YamlItems<'d> {
    type Item = YamlNode<'d>;

    fn next(&mut self) -> Option<YamlNode<'d>> {
        if self.position >= self.end {
            return None;
        }
        let item = self.position;
        self.position = self.document.tree.entry(item).end;
        Some(self.document.node(item))
    }
}

impl FusedIterator for YamlItems<'_> {}

/// A key with its value.
#[derive(Debug, Clone, Copy)]
pub struct YamlPair<'d> {
    pub key: &'d str,
    /// Whether the key was written without quotes.
    pub is_plain: bool,
    /// The position of the key.
    pub location: SourceLocation,
    pub value: YamlNode<'d>,
}

/// The pairs of a map, in the order of the file. Merged pairs come last.
#[derive(Debug, Clone, Copy)]
pub struct YamlPairs<'d> {
    document: &'d Document,
    position: u32,
    end: u32,
}

impl<'d> Iterator for YamlPairs<'d> {
    type Item = YamlPair<'d>;

    fn next(&mut self) -> Option<YamlPair<'d>> {
        while self.position < self.end {
            let key = self.position;
            let value = self.document.tree.entry(key).end;
            self.position = self.document.tree.entry(value).end;
            if self.document.tree.entry(key).node_kind != NodeKind::Merged {
                let entry = self.document.tree.entry(self.document.tree.target(key));
                let (text, is_plain) = (self.document.tree.text(entry), entry.node_kind == NodeKind::Plain);
                let location = self.document.location(self.document.tree.entry(key));
                return Some(YamlPair { key: text, is_plain, location, value: self.document.node(value) });
            }
        }
        None
    }
}

impl FusedIterator for YamlPairs<'_> {}

#[cfg(test)]
mod tests;
