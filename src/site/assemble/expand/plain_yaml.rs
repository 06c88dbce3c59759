//! The expanded graph as data, for `mgmt expand`. The parameters of sensitive resources are hidden.

use std::collections::{HashMap, HashSet};

use mgmt_resources::kind::ParamType;
use serde_yaml::value::{Tag, TaggedValue};
use serde_yaml::{Mapping, Value};

use super::fields::SHOWN_KEYS;
use super::output::{Expansion, HIDDEN_TEXT};
use crate::assemble::convert::{self, nested};
use crate::assemble::kinds::KindTable;
use crate::assemble::top_level::declares_name;
use crate::document::{TEXT_TAG, YamlNode, YamlValue};

/// Further keys that are shown for a sensitive resource, unless they are made from a secret.
const HARMLESS_KEYS: [&str; 8] = ["sensitive", "state", "mode", "owner", "group", "user", "mapped", "refreshonly"];
/// Its value is hidden in any resource.
pub(super) const PASSWORD_KEY: &str = "password";

/// Whether the value of a key is shown for a sensitive resource.
pub(super) fn is_shown_key(key: &str) -> bool {
    SHOWN_KEYS.contains(&key) || HARMLESS_KEYS.contains(&key)
}

struct PlainConverter<'e> {
    /// `None` for a file with `graph:`.
    expansion: Option<&'e Expansion>,
    flags: &'e HashMap<String, Vec<&'static str>>,
    with_tags: bool,
    /// Whether nested parameters have to mean the same when the result is read again.
    keeps_types: bool,
    /// The resources that are left out, as `kind[name]`. Edges to them are left out too.
    left_out: HashSet<String>,
}

/// Where in a document a node is.
#[derive(Clone, Copy, Default)]
struct Position<'d> {
    depth: usize,
    /// The key below `resources`.
    kind: &'d str,
    /// The key of the resource or edge.
    field: &'d str,
    /// Whether it is in a parameter in which quotes decide about types.
    is_nested: bool,
}

impl<'d> Position<'d> {
    /// The items of a list have an empty key.
    fn below(self, key: &'d str) -> Self {
        let is_nested_field = || {
            let mut fields = mgmt_resources::KINDS.iter().filter(|it| it.name == self.kind).flat_map(|it| it.fields);
            fields.any(|field| field.name == key && field.param_type == ParamType::Nested)
        };
        let kind = if self.depth == 1 { key } else { self.kind };
        let field = if self.depth <= 3 { key } else { self.field };
        Self { depth: self.depth + 1, kind, field, is_nested: self.is_nested || is_nested_field() }
    }
}

fn tagged(text: &str) -> Value {
    Value::Tagged(Box::new(TaggedValue { tag: Tag::new(TEXT_TAG), value: text.into() }))
}

/// A scalar of a nested parameter, if the printer would change its type by adding or dropping quotes.
fn with_kept_type(node: YamlNode<'_>, text: &str) -> Option<Value> {
    let is_text = |json: &str| json.starts_with('"');
    match nested::as_json(node).ok()? {
        json if !is_text(&json) => serde_json::from_str(&json).ok(),
        _ if nested::plain_as_json(text).is_some_and(|json| is_text(&json)) => None,
        _ => Some(tagged(text)),
    }
}

impl Expansion {
    pub(super) fn note_flags(&mut self, kinds: KindTable<'_>) {
        for map in self.documents.iter().filter_map(|document| document.root().get("resources")) {
            for list in convert::pairs(map) {
                let fields = kinds.get(&KindTable::canonical(list.key)).into_iter().flat_map(|info| info.fields);
                let flags = fields.filter(|field| field.param_type == ParamType::Bool).map(|field| field.name);
                self.flags.insert(list.key.to_owned(), flags.collect());
            }
        }
    }

    /// The plain documents. `with_tags` marks texts with `{{`, so that the result means the same as a graph file.
    pub fn plain_documents(&self, with_tags: bool) -> Vec<Value> {
        self.documents
            .iter()
            .map(|document| {
                let expansion = (!declares_name(document)).then_some(self);
                let mut converter = PlainConverter {
                    expansion,
                    flags: &self.flags,
                    with_tags: with_tags && expansion.is_some(),
                    keeps_types: with_tags,
                    left_out: HashSet::new(),
                };
                converter.left_out = &converter.names(document.root(), false) - &converter.names(document.root(), true);
                converter.convert(document.root(), Position::default())
            })
            .collect()
    }
}

impl PlainConverter<'_> {
    fn convert<'d>(&self, node: YamlNode<'d>, position: Position<'d>) -> Value {
        let depth = position.depth;
        match node.value() {
            YamlValue::Scalar(scalar) if scalar.is_null() => Value::Null,
            YamlValue::Scalar(scalar) if self.with_tags && scalar.text.contains("{{") => tagged(scalar.text),
            YamlValue::Scalar(scalar)
                if self.keeps_types
                    && position.is_nested
                    && let Some(value) = with_kept_type(node, scalar.text) =>
            {
                value
            }
            // The printer would put `TRUE` into quotes, which makes it a text.
            YamlValue::Scalar(scalar)
                if scalar.plain
                    && self.takes_flag(position)
                    && let Ok(flag) = scalar.text.to_lowercase().parse() =>
            {
                Value::Bool(flag)
            }
            YamlValue::Scalar(scalar) => match (scalar.text.parse::<serde_yaml::Number>(), scalar.text.parse::<bool>())
            {
                (Ok(number), _) if scalar.plain && number.to_string() == scalar.text => Value::Number(number),
                (_, Ok(flag)) if scalar.plain => Value::Bool(flag),
                _ => scalar.text.into(),
            },
            YamlValue::List(items) => {
                items.filter(|item| self.is_shown(*item)).map(|item| self.convert(item, position.below(""))).collect()
            }
            YamlValue::Map(pairs) => {
                let is_sensitive = node.get("sensitive").is_some_and(|flag| matches!(convert::boolean(flag), Ok(true)));
                let fields = pairs.map(|pair| {
                    let is_secret = pair.key == PASSWORD_KEY
                        || (depth > 1
                            && self.expansion.is_some_and(|all| all.secret_places.contains(&pair.value.place())));
                    let is_hidden = is_secret || (is_sensitive && !is_shown_key(pair.key));
                    (
                        pair.key.into(),
                        if is_hidden { HIDDEN_TEXT.into() } else { self.convert(pair.value, position.below(pair.key)) },
                    )
                });
                Value::Mapping(
                    fields
                        .filter(|(_, value): &(Value, Value)| {
                            depth > 1 || !value.as_sequence().is_some_and(Vec::is_empty)
                        })
                        .collect::<Mapping>(),
                )
            }
        }
    }

    fn takes_flag(&self, Position { kind, field, .. }: Position<'_>) -> bool {
        matches!(field, "meta" | "sensitive" | "notify")
            || self.flags.get(kind).is_some_and(|flags| flags.contains(&field))
    }

    /// Resources for other hosts are left out. So are waiting ones: with some of their parameters they would do harm.
    fn is_shown(&self, item: YamlNode<'_>) -> bool {
        let note = self.expansion.and_then(|expansion| expansion.notes.get(&item.number()));
        let is_left_out = |reference: &str| {
            let is_unused = |name: &str| {
                self.expansion.is_some_and(|all| all.gaps.unused_modules.iter().any(|prefix| name.starts_with(prefix)))
            };
            self.left_out.contains(reference) || reference.split_once('[').is_some_and(|(_, name)| is_unused(name))
        };
        note.is_none_or(|note| !note.is_elsewhere && !note.is_incomplete) && !item.as_text().is_some_and(is_left_out)
    }

    /// The resources that are shown, or those that are not.
    fn names(&self, root: YamlNode<'_>, are_shown: bool) -> HashSet<String> {
        let mut names = HashSet::new();
        for kind in root.get("resources").into_iter().flat_map(convert::pairs) {
            let YamlValue::List(items) = kind.value.value() else { continue };
            let named = items
                .filter(|item| self.is_shown(*item) == are_shown)
                .flat_map(|item| [item.get("name"), item.get("names")])
                .flatten();
            names.extend(named.flat_map(convert::texts).flatten().map(|(name, _)| format!("{}[{name}]", kind.key)));
        }
        names
    }
}
