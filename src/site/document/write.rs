//! Builds a document node by node, without any YAML text.

use super::{Document, FlatTree, NodeKind, SourceLocation, YamlEntry};

/// Appends nodes in the order in which a file would have them. The caller limits their number and size.
#[derive(Default)]
pub(crate) struct DocumentWriter(FlatTree);

impl DocumentWriter {
    /// Appends a scalar or a key.
    pub(crate) fn scalar(&mut self, text: &str, plain: bool, location: SourceLocation) {
        self.push(if plain { NodeKind::Plain } else { NodeKind::Quoted }, text, location);
    }

    /// Appends a list with the items that `fill` appends.
    pub(crate) fn list(&mut self, location: SourceLocation, fill: impl FnOnce(&mut Self)) {
        self.collection(NodeKind::List, location, fill);
    }

    /// Appends a map with the keys and values that `fill` appends. Returns its number.
    pub(crate) fn map(&mut self, location: SourceLocation, fill: impl FnOnce(&mut Self)) -> u32 {
        self.collection(NodeKind::Map, location, fill)
    }

    pub(crate) fn finish(self) -> Document {
        self.0.into_document(Vec::new())
    }

    fn collection(&mut self, node_kind: NodeKind, location: SourceLocation, fill: impl FnOnce(&mut Self)) -> u32 {
        let number = self.push(node_kind, "", location);
        fill(self);
        self.0.entries[number as usize].end = self.0.entries.len() as u32;
        number
    }

    fn push(&mut self, node_kind: NodeKind, text: &str, location: SourceLocation) -> u32 {
        let (number, start, length) = (self.0.entries.len() as u32, self.0.text.len() as u32, text.len() as u32);
        self.0.text.push_str(text);
        self.0.entries.push(YamlEntry { location, node_kind, is_literal: false, end: number + 1, start, length });
        number
    }
}
