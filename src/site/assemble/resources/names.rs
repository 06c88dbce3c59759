//! The names of a declaration. One with several names declares a resource for each of them.

use mgmt_base::diagnostic::GraphProblem;

use crate::assemble::convert;
use crate::document::{YamlNode, YamlPair, YamlValue};

const NAME_MAX: usize = 1024;

/// The names of one declaration.
pub(super) struct ResourceNames<'d> {
    pub(super) names: Vec<&'d str>,
    /// A name for all of them together, for edges.
    pub(super) group: Option<&'d str>,
}

/// Reads `name` and `names`. Both may be a list. With `names`, `name` is that of the group.
pub(super) fn read_names(item: YamlNode<'_>) -> Result<ResourceNames<'_>, GraphProblem> {
    let YamlValue::Map(pairs) = item.value() else {
        return Ok(ResourceNames { names: vec![""], group: None });
    };
    let (mut name, mut names) = (None, None);
    for YamlPair { key, value, .. } in pairs {
        match key {
            "name" => name = Some(value),
            "names" if !value.is_null() => names = Some(value),
            _ => {}
        }
    }
    match (name, names) {
        (None, None) => Err(GraphProblem::error(item.place(), "", "the name is missing")),
        (Some(name), None) => Ok(ResourceNames { names: read_list(name)?, group: None }),
        (name, Some(names)) => Ok(ResourceNames { names: read_list(names)?, group: name.map(read_name).transpose()? }),
    }
}

/// Reads one name or a list of names.
fn read_list(value: YamlNode<'_>) -> Result<Vec<&str>, GraphProblem> {
    let YamlValue::List(items) = value.value() else { return Ok(vec![read_name(value)?]) };
    let names = items.map(read_name).collect::<Result<Vec<_>, _>>()?;
    if names.is_empty() {
        return Err(GraphProblem::error(value.place(), "", "the list of names is empty"));
    }
    Ok(names)
}

fn read_name(value: YamlNode<'_>) -> Result<&str, GraphProblem> {
    let invalid = |message: String| Err(GraphProblem::error(value.place(), "", message));
    match convert::text(value) {
        Err(error) => Err(error.into_problem("", "name")),
        Ok(_) if value.is_null() => invalid("the name is empty".to_owned()),
        Ok("" | "@@") => invalid("the name is empty".to_owned()),
        Ok(name) if name.len() > NAME_MAX => invalid(format!("the name is longer than {NAME_MAX} bytes")),
        Ok(name) if name.chars().any(char::is_control) => invalid("the name has control characters".to_owned()),
        Ok(name) => Ok(name),
    }
}
