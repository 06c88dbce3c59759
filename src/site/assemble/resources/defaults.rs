//! Parameters that follow from others: the path of a file, and whether a missing file is created.

use std::path::Path;

use mgmt_base::diagnostic::GraphProblem;
use mgmt_resources::kind::{ParamValue, Params};
use mgmt_resources::traits::Subject;

use crate::assemble::convert;
use crate::assemble::model::{DeclaredResource, GraphFormat, ParameterOrigin};

/// Sets the parameters that the author left out. Returns a problem if they are missing or contradict each other.
pub(in crate::assemble) fn set_defaults(declared: &mut DeclaredResource<'_>) -> Option<GraphProblem> {
    if declared.info.traits.subject != Subject::File {
        return None;
    }
    set_default_path(declared);
    set_link_target(declared);
    let error = set_default_state(declared)?;
    Some(GraphProblem { location: Some(declared.location), subject: declared.id.to_string(), ..error })
}

/// Uses the name as the path of a file without a path, as the original mgmt does.
fn set_default_path(declared: &mut DeclaredResource<'_>) {
    let is_set = |field| declared.params.has(field);
    if declared.id.name.starts_with('/') && !["path", "dirname", "basename"].into_iter().any(is_set) {
        declared.params.set("path", ParamValue::Text(declared.id.name.to_string()));
    }
}

/// Takes the target of a symbolic link as written, because a relative one starts at the link and not at the graph file.
fn set_link_target(declared: &mut DeclaredResource<'_>) {
    let is_link = declared.params.iter().any(|param| param == ("symlink", &ParamValue::Bool(true)));
    if let ParameterOrigin::File(node) = &declared.origin
        && is_link
        && let Some(source) = convert::pairs(*node).find(|pair| pair.key == "source" && !pair.value.is_null())
        && let Ok(target) = convert::text(source.value)
    {
        declared.params.set("source", ParamValue::Text(target.to_owned()));
    }
}

/// A warning if a link leads to nothing, although its target is there when it is taken as relative to the graph file.
pub(in crate::assemble) fn link_target_warning(
    declared: &DeclaredResource<'_>,
    directory: &Path,
) -> Option<GraphProblem> {
    let text = |field: &str| convert::text_parameter(&declared.params, field).map(Path::new);
    if declared.info.traits.subject != Subject::File || !declared.params.has("symlink") {
        return None;
    }
    let (path, target) = (text("path")?, text("source")?);
    let (from_link, from_graph) = (path.parent()?.join(target), directory.join(target));
    if target.is_absolute() || from_link.exists() || !from_graph.exists() {
        return None;
    }
    let message = format!(
        "source: {} is relative to the link's directory, where it does not exist; to link to the file beside the \
         graph file, write {}",
        target.display(),
        from_graph.display()
    );
    Some(GraphProblem::warning(declared.location, declared.id.to_string(), message))
}

/// Decides whether a missing file is created.
fn set_default_state(declared: &mut DeclaredResource<'_>) -> Option<GraphProblem> {
    let DeclaredResource { params, format, first_dialect, .. } = declared;
    let create = params.bool("create");
    if params.has("state") {
        let contradicts = create == Some(false) && params.is("state", "exists");
        return contradicts.then(|| GraphProblem::error(None, "", "`create: false` contradicts `state: exists`"));
    }
    let has_contents = ["content", "source", "fragments"].into_iter().any(|field| params.has(field));
    let is_created = create.unwrap_or(has_contents && *format == GraphFormat::Second);
    if is_created {
        params.set("state", ParamValue::Text("exists".to_owned()));
    } else if create.is_none() && (has_contents || is_directory(params)) && !*first_dialect {
        let message = "without `state`, a missing file or directory is not created";
        let hint = "write `state: exists`, or `create: false` if this is intended";
        return Some(GraphProblem::warning(None, "", message).hint(hint.to_owned()));
    }
    None
}

fn is_directory(params: &Params) -> bool {
    ["path", "basename"]
        .into_iter()
        .filter_map(|field| convert::text_parameter(params, field))
        .any(|text| text.ends_with('/'))
}
