//! Writes expanded items as one plain document. References get the names that resources have in the whole graph.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use mgmt_base::diagnostic::SourceLocation;
use mgmt_engine::Id;
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::traits::Identity;

use super::output::{ExpandedItem, Expansion, ItemSection, ModuleUse};
use crate::assemble::kinds::KindTable;
use crate::assemble::model::ResourceNote;
use crate::document::{Document, DocumentWriter, YamlScalar};
use crate::jinja::{DataEntry, Datum, Marks};

/// The names and paths of all resources. They are indexed when a reference needs them.
struct ResourceIndex<'i> {
    items: &'i [Arc<ExpandedItem>],
    /// Whether each name is that of a resource for this host.
    names: OnceCell<HashMap<(&'static str, String), bool>>,
    paths: OnceCell<HashMap<(&'static str, PathBuf), String>>,
}

impl ResourceIndex<'_> {
    /// Resources for this host come last, so they win in a map.
    fn resources(&self) -> impl Iterator<Item = &Arc<ExpandedItem>> {
        [true, false]
            .into_iter()
            .flat_map(|is_elsewhere| self.items.iter().filter(move |item| item.note.is_elsewhere == is_elsewhere))
    }

    fn has_name(&self, kind: &str, name: &str) -> Option<bool> {
        let names = self.names.get_or_init(|| {
            self.resources()
                .flat_map(|item| {
                    item.names().filter_map(|name| {
                        Some(((item.section.name(), name.text()?.into_owned()), !item.note.is_elsewhere))
                    })
                })
                .collect()
        });
        names.get(&(kind, name.to_owned())).copied()
    }

    /// What a module means by a name, if that is another name: one of its own, or that of the resource with this path.
    fn resolve(&self, module: &ModuleUse, kind: &str, name: &str) -> Option<String> {
        let (kind, own) = (&*KindTable::canonical(kind), format!("{}{name}", module.prefix));
        if !module.prefix.is_empty() && self.has_name(kind, &own).is_some() {
            return Some(own);
        }
        if self.has_name(kind, name) == Some(true) {
            return None;
        }
        let paths = self.paths.get_or_init(|| {
            self.resources()
                .filter(|item| item.section.traits().identity == Identity::Path)
                .filter_map(|item| {
                    let name = item.get("name")?.text().filter(|name| !name.starts_with("@@"))?;
                    let path = item.get("path").and_then(Datum::text).unwrap_or_else(|| name.clone());
                    Some((
                        (item.section.name(), normalize_path(&item.module.directory.join(&*path))),
                        name.into_owned(),
                    ))
                })
                .collect()
        });
        paths.get(&(kind, normalize_path(&module.directory.join(name)))).cloned()
    }

    /// A field with its references resolved; `None` if it has none.
    fn resolve_field(&self, item: &ExpandedItem, field: &DataEntry) -> Option<Datum> {
        match (item.section, field.name()) {
            (ItemSection::Resources(_), "after" | "order_after" | "notify") => {
                Some(field.datum.map_items(|reference| {
                    let resolved = reference.text().and_then(|text| Id::parse(&text)).and_then(|id| {
                        Some(format!("{}[{}]", id.kind, self.resolve(&item.module, id.kind.as_str(), &id.name)?))
                    });
                    resolved.map_or_else(|| reference.clone(), |text| reference.with_text(&text))
                }))
            }
            (ItemSection::Edges, "from" | "to") => {
                let kind = ["kind", "res", "type"].iter().find_map(|key| field.datum.get(key))?.text()?;
                let mut entries = field.datum.entries()?.to_vec();
                let name = &mut entries.iter_mut().find(|entry| entry.name() == "name")?.datum;
                *name = name.with_text(&self.resolve(&item.module, &kind, &name.text()?)?);
                Some(Datum::map(entries, field.datum.place))
            }
            _ => None,
        }
    }
}

/// Writes the document, and records the notes on its resources and the positions of secrets.
pub(super) fn write_document(items: &[Arc<ExpandedItem>], expansion: &mut Expansion) -> Document {
    let index = ResourceIndex { items, names: OnceCell::new(), paths: OnceCell::new() };
    let mut kinds = Vec::new();
    for item in items {
        if let ItemSection::Resources(info) = item.section
            && !kinds.contains(&info.name)
        {
            kinds.push(info.name);
        }
    }
    let start = SourceLocation::START;
    let mut write_list = |writer: &mut DocumentWriter, key: &str, section: &str| {
        writer.scalar(key, true, start);
        writer.list(start, |writer| {
            for item in items.iter().filter(|item| item.section.name() == section) {
                let number = writer.map(item.place, |writer| {
                    for field in &item.fields {
                        for datum in [&field.key, index.resolve_field(item, field).as_ref().unwrap_or(&field.datum)] {
                            write_datum(
                                writer,
                                datum,
                                item.is_kept.then_some(item.place),
                                &mut expansion.secret_places,
                            );
                        }
                    }
                });
                if item.note != ResourceNote::default() {
                    expansion.notes.insert(number, item.note.clone());
                }
            }
        });
    };
    let mut writer = DocumentWriter::default();
    writer.map(start, |writer| {
        writer.scalar("resources", true, start);
        writer.map(start, |writer| kinds.iter().for_each(|kind| write_list(writer, kind, kind)));
        write_list(writer, "edges", ItemSection::Edges.name());
        write_list(writer, "collect", ItemSection::Collect.name());
    });
    writer.finish()
}

fn write_datum(
    writer: &mut DocumentWriter,
    datum: &Datum,
    moved_to: Option<SourceLocation>,
    secret_places: &mut HashSet<SourceLocation>,
) {
    let place = moved_to.unwrap_or(datum.place);
    if datum.totals().marks.has(Marks::HIDDEN) {
        secret_places.insert(place);
    }
    let mut write = |writer: &mut DocumentWriter, member| write_datum(writer, member, moved_to, secret_places);
    if let Some(text) = datum.text() {
        // The parameter decides whether a computed text is a number. It is never null.
        writer.scalar(&text, !datum.is_quoted && !YamlScalar { text: &text, plain: true }.is_null(), place);
    } else if let Some(items) = datum.items() {
        writer.list(place, |writer| items.iter().for_each(|item| write(writer, item)));
    } else if let Some(entries) = datum.entries() {
        writer.map(place, |writer| {
            entries.iter().flat_map(|entry| [&entry.key, &entry.datum]).for_each(|member| write(writer, member))
        });
    } else {
        writer.scalar("", true, place);
    }
}
