//! `mgmt schema`: a JSON Schema (draft 7) of graph files, made from the tables of kinds and keys.
//!
//! It accepts every file that loads. Files with `graph:` may have unknown keys, so only their outline is checked.

use std::io::Write;

use mgmt_base::failure::{Exit, Failure};
use mgmt_resources::KindInfo;
use mgmt_resources::kind::ParamType;
use mgmt_resources::traits::Subject;
use mgmt_resources::vocabulary::{COMMON_STATES, own_word};
use serde_json::{Map, Value, json};

use super::explain::topics::{KeyDoc, META_KEY_DOCS};
use super::explain::{authoring, collect, format};
use crate::cli::args::{OutputArgs, SchemaArgs};

/// Runs `mgmt schema`.
///
/// # Errors
/// Output cannot be written.
pub fn run(args: &SchemaArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let output = if args.output.is_data() { args.output } else { OutputArgs::JSON };
    output.print(&schema(&args.site.kinds(None)?), out).map(|()| Exit::Done)
}

pub fn schema(kinds: &[&KindInfo]) -> Value {
    let mut kinds: Map<_, _> =
        kinds.iter().map(|info| (info.name.to_owned(), described(list_of(resource(info)), info.summary))).collect();
    kinds.insert("service".to_owned(), json!({"$ref": "#/definitions/resources/properties/svc"}));
    let top = format::TOP_KEY_DOCS.iter().filter(|key| !["graph", "types", "remote", "hostname"].contains(&key.name));
    let outline = json!({"type": ["object", "null"], "additionalProperties": list_of(json!({"type": "object"}))});
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "mgmt graph file",
        "type": "object",
        "if": {"required": ["graph"]},
        "then": {"properties": {"resources": outline, "types": outline}},
        "else": object(top.chain(&authoring::TOP_KEY_DOCS)),
        "definitions": {
            "resources": {"type": ["object", "null"], "properties": kinds, "additionalProperties": false},
            "meta": or_expression(object(&META_KEY_DOCS)),
            "computed": {"type": ["string", "null"], "pattern": r"\{\{"},
        },
    })
}

fn resource(info: &KindInfo) -> Value {
    let further = authoring::RESOURCE_KEY_DOCS
        .iter()
        .filter(|key| key.name != "template" || info.traits.template_field.is_some());
    let mut schema = object(format::RESOURCE_KEY_DOCS.iter().chain(further));
    for field in info.fields.iter().filter(|field| !matches!(field.name, "after" | "name")) {
        let shape = if (info.traits.subject, field.name) == (Subject::MeshKey, "value") {
            json!({})
        } else {
            parameter(field.param_type)
        };
        schema["properties"][field.name] = described(shape, field.doc);
    }
    schema
}

/// A map with these keys and no others.
fn object<'k>(keys: impl IntoIterator<Item = &'k KeyDoc>) -> Value {
    let properties: Map<_, _> =
        keys.into_iter().map(|key| (key.name.to_owned(), described(key_schema(key.name), key.doc))).collect();
    json!({"type": "object", "properties": properties, "additionalProperties": false})
}

fn key_schema(key: &str) -> Value {
    match key {
        "resources" | "meta" => json!({"allOf": [{"$ref": format!("#/definitions/{key}")}]}),
        "values" | "entries" => json!({"type": ["object", "null"]}),
        "with" => or_expression(json!({"type": ["object", "null"]})),
        "sections" => {
            let properties = json!({"name": key_schema("comment"), "resources": key_schema("resources")});
            list_of(json!({"type": "object", "properties": properties, "additionalProperties": false}))
        }
        "layers" => list_of(object(authoring::LAYERS.keys)),
        "deploy" => object(authoring::DEPLOY.keys),
        "first" | "stop_after" | "undo" => parameter(ParamType::Texts),
        "checks" | "reach" | "soak" | "limit" | "failures" => json!({}),
        "use" => list_of(object(authoring::MODULES.keys)),
        "edges" => list_of(object(format::EDGE_KEY_DOCS.iter().chain(authoring::LOOPS.keys))),
        "collect" => {
            let when = authoring::LOOPS.keys.iter().filter(|key| key.name == "when");
            list_of(object(collect::ITEM_KEY_DOCS.iter().chain(authoring::COLLECT.keys).chain(when)))
        }
        "name" | "names" | "hosts" | "after" | "order_after" | "notify" | "for" | "when" | "allow" | "sema"
        | "window" | "pass" | "public" => parameter(ParamType::Texts),
        "sensitive" | "optional" | "noop" | "autoedge" | "autogroup" | "hidden" | "pass_refresh" => {
            parameter(ParamType::Bool)
        }
        "min" => parameter(ParamType::Count),
        "from" | "to" => parameter(ParamType::TextMap),
        "default" | "comment" => json!({}),
        _ => parameter(ParamType::Text),
    }
}

fn parameter(param_type: ParamType) -> Value {
    let scalar = json!({"type": ["string", "number", "boolean", "null"]});
    match param_type {
        ParamType::Text | ParamType::Path => scalar,
        // Editors read YAML 1.2, in which yes and 1_000 are texts.
        ParamType::Bool => or_expression(
            json!({"type": ["boolean", "string"], "pattern": "^([yYnN]|[yY]es|YES|[nN]o|NO|[oO]n|ON|[oO]ff|OFF)$"}),
        ),
        ParamType::Count => {
            or_expression(json!({"type": ["integer", "string"], "minimum": 0, "pattern": "^[0-9]+(_[0-9]+)+$"}))
        }
        ParamType::Seconds | ParamType::WholeTime(_) => {
            or_expression(json!({"type": ["number", "string"], "minimum": 0, "pattern": "^[0-9.][0-9._a-z ]*$"}))
        }
        ParamType::Choice(words) => {
            let common = COMMON_STATES.iter().filter(|word| own_word(word, words).is_some_and(|own| own != **word));
            or_expression(json!({"enum": words.iter().chain(common).collect::<Vec<_>>()}))
        }
        ParamType::Texts | ParamType::Paths => json!({"anyOf": [list_of(scalar.clone()), scalar]}),
        ParamType::TextMap => or_expression(json!({"type": "object", "additionalProperties": scalar})),
        ParamType::Nested => or_expression(json!({"type": ["object", "null"]})),
        ParamType::Ignored => json!({}),
    }
}

fn list_of(item: Value) -> Value {
    json!({"type": ["array", "null"], "items": item})
}

fn or_expression(schema: Value) -> Value {
    json!({"anyOf": [schema, {"$ref": "#/definitions/computed"}]})
}

fn described(mut schema: Value, description: &str) -> Value {
    schema["description"] = description.into();
    schema
}
