//! Exported resources. They travel as exports of the kind `puppet`, and only Puppet code collects them.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use mgmt_resources::KindInfo;
use serde_json::{Value, json};

use super::choice::CatalogOptions;
use super::context::marked_parameters;
use super::foreign::puppet_item;
use super::format::CatalogResource;
use super::item::CatalogItem;
use crate::export_record::decode_export;
use crate::known_exports::KnownExports;
use crate::puppet::values::{any_part, from_parameters, rich_type};

/// The kind of these exports.
pub(in crate::puppet) const EXPORT_KIND: &str = "puppet";

pub(super) fn export_item(resource: &CatalogResource) -> CatalogItem {
    let mut item = puppet_item(resource, &marked_parameters(resource));
    item.set("resource", resource.reference());
    item.set("tags", resource.tags.clone());
    // Earlier releases refuse it without.
    if resource.type_name == "Resources" {
        item.set("context", "[]");
    }
    item
}

/// What the chosen hosts export, for Puppet on the host `own`. It finds its own exports itself. An export that could make
/// Puppet run code is left out.
pub fn collectable(
    known: &KnownExports,
    kinds: &[&'static KindInfo],
    options: &CatalogOptions,
    own: &str,
) -> Vec<Value> {
    let is_trusted = |host: &str| host != own && options.collects_from(host);
    let Some(info) = kinds.iter().find(|info| info.name == EXPORT_KIND) else { return Vec::new() };
    let is_code = |value: &Value| rich_type(value).is_some_and(|name| !["Sensitive", "Binary", "Hash"].contains(&name));
    let read = |host: &str, name: &str, bytes: &[u8]| -> Result<Value, String> {
        let mut params = decode_export(bytes, info)?.params;
        let reference = params.text("resource").unwrap_or_else(|| name.to_owned());
        let parts = reference.strip_suffix(']').and_then(|rest| rest.split_once('['));
        let (type_name, title) = parts.ok_or("it has no type and title")?;
        let parameters = Value::from(from_parameters(params.map("parameters")));
        if any_part(&parameters, &is_code) {
            return Err("it has a deferred value, or another value that is not plain data".to_owned());
        }
        Ok(
            json!({"host": host, "type": type_name, "title": title, "parameters": parameters, "tags": params.texts("tags")}),
        )
    };
    // Puppet refuses two exports of one resource.
    let is_gone = |host: &str| known.is_gone(host);
    let all = || known.exports().filter(|export| export.kind == EXPORT_KIND);
    let of_members = all().filter(|export| !is_gone(export.host) && (export.host == own || is_trusted(export.host)));
    let taken: BTreeSet<_> = of_members.map(|export| export.name).collect();
    let exports =
        all().filter(|export| is_trusted(export.host) && !(is_gone(export.host) && taken.contains(export.name)));
    let read = exports.map(|export| {
        read(export.host, export.name, export.value)
            .unwrap_or_else(|why| json!({"host": export.host, "type": "", "title": export.name, "skipped": why}))
    });
    read.collect()
}

/// Changes with the exports of these types, which are in lower case.
pub fn fingerprint(collectable: &[Value], types: &[String]) -> u64 {
    let mut hasher = DefaultHasher::new();
    let is_collected = |export: &&Value| types.contains(&export["type"].as_str().unwrap_or_default().to_lowercase());
    collectable.iter().filter(is_collected).for_each(|export| export.to_string().hash(&mut hasher));
    hasher.finish()
}
