//! Finds the places where a secret would become readable for all users of the host.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use mgmt_base::diagnostic::GraphProblem;
use mgmt_resources::traits::Subject;

use crate::assemble::expand::output::ExpandedItem;
use crate::jinja::{Datum, Marks};

/// The parameters that are written into the file of their resource.
const CONTENT_FIELDS: [&str; 7] = ["content", "line", "block", "replace", "value", "key", "section"];

/// Whether a `mode` lets all users read; `None` if it does not say.
fn is_public(mode: &Datum) -> Option<bool> {
    let mode = mode.text()?;
    let for_others = |clause: &str| {
        let (who, rights) = clause.split_at(clause.find(['=', '+', '-'])?);
        (who.contains(['o', 'a']) && (rights.contains('r') || rights.starts_with('=')))
            .then(|| rights.contains('r') && !rights.starts_with('-'))
    };
    u32::from_str_radix(&mode, 8).ok().map(|bits| bits & 0o004 != 0).or_else(|| mode.rsplit(',').find_map(for_others))
}

/// A warning for each secret that goes into arguments, or into a file that all can read. `is_here` tells whether the
/// files of this machine are those of the host.
pub(super) fn exposed_secrets(items: &[Arc<ExpandedItem>], is_here: bool) -> Vec<GraphProblem> {
    let resources = || items.iter().filter(|item| item.is_local_resource());
    let mut modes: Option<HashMap<PathBuf, bool>> = None;
    let mut warnings = Vec::new();
    for item in resources().filter(|item| item.get("sensitive").is_some() && !item.is_kept) {
        let kind = item.section.name();
        let is_private = |key: &str| item.section.traits().private_fields.contains(&key);
        for field in item
            .fields
            .iter()
            .filter(|field| field.datum.totals().marks.has(Marks::HIDDEN) && !is_private(field.name()))
        {
            let is_content = item.section.traits().writes_contents() && CONTENT_FIELDS.contains(&field.name());
            let (place, message, hint) = match item.path().filter(|_| is_content) {
                Some(path) => {
                    let modes = modes.get_or_insert_with(|| {
                        resources().filter_map(|item| item.path().zip(is_public(item.get("mode")?))).collect()
                    });
                    let Some((message, hint)) = public_file(item, &path, modes, is_here) else { continue };
                    (item.place, message.to_owned(), hint)
                }
                None => {
                    let message = format!(
                        "{}: every user can read this secret, in the process list or in a system file",
                        field.name()
                    );
                    let hint = if item.section.is_about(Subject::Command) {
                        "pass it in `env` or `stdin`"
                    } else {
                        "put it into a `file` with a `mode`, and refer to that file here"
                    };
                    (field.datum.place, message, hint)
                }
            };
            let name = item.names().next().and_then(Datum::text).unwrap_or_default();
            let is_from_layer = field.datum.totals().marks.has(Marks::SECRET);
            let other =
                if is_from_layer { "; if the value is not confidential, list it in its layer's `public`" } else { "" };
            warnings
                .push(GraphProblem::warning(place, format!("{kind}[{name}]"), message).hint(format!("{hint}{other}")));
        }
    }
    warnings
}

/// Why all users could read the file of an item, with the remedy.
fn public_file(
    item: &ExpandedItem,
    path: &std::path::Path,
    modes: &HashMap<PathBuf, bool>,
    is_here: bool,
) -> Option<(&'static str, &'static str)> {
    let is_file = item.section.is_about(Subject::File);
    let hint =
        if is_file { "set `mode`, such as '0600'" } else { "add a `file` for this path with a `mode`, such as '0600'" };
    let present = || path.metadata().ok().filter(|_| is_here).map(|file| file.mode() & 0o004 != 0);
    match modes.get(path).copied().or_else(|| present().filter(|_| !is_file)) {
        _ if path.ancestors().any(|above| modes.get(above) == Some(&false)) => None,
        Some(is_public) => is_public.then_some(("it contains a secret, and all users may read the file", hint)),
        None => (is_file || item.has_flag("create"))
            .then_some(("it contains a secret, and all users may read a new file", hint)),
    }
}
