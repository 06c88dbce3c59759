//! Finds the secrets that all users of the host could read, because they go into the arguments of a program.

use std::sync::Arc;

use mgmt_base::diagnostic::GraphProblem;
use mgmt_resources::traits::Subject;

use crate::assemble::expand::output::ExpandedItem;
use crate::jinja::{Datum, Marks};

/// A warning for each such secret.
pub(super) fn exposed_secrets(items: &[Arc<ExpandedItem>]) -> Vec<GraphProblem> {
    let mut warnings = Vec::new();
    for item in items.iter().filter(|item| item.is_local_resource() && item.get("sensitive").is_some() && !item.is_kept)
    {
        let traits = item.section.traits();
        let is_private = |key: &str| {
            traits.private_fields.contains(&key) || (traits.writes_contents() && traits.content_fields.contains(&key))
        };
        for field in &item.fields {
            let marks = field.datum.totals().marks;
            if !marks.has(Marks::HIDDEN) || is_private(field.name()) {
                continue;
            }
            let message =
                format!("{}: every user can read this secret, in the process list or in a system file", field.name());
            let hint = if item.section.is_about(Subject::Command) {
                "pass it in `env` or `stdin`"
            } else {
                "put it into a `file`, and refer to that file here"
            };
            let is_from_layer = marks.has(Marks::SECRET);
            let other =
                if is_from_layer { "; if the value is not confidential, list it in its layer's `public`" } else { "" };
            let name = item.names().next().and_then(Datum::text).unwrap_or_default();
            let subject = format!("{}[{name}]", item.section.name());
            warnings.push(GraphProblem::warning(field.datum.place, subject, message).hint(format!("{hint}{other}")));
        }
    }
    warnings
}
