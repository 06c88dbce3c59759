//! Converts and checks the value of each setting.

use std::path::Path;

use mgmt_base::host_name;
use mgmt_etcd::access::{self, Rights};
use mgmt_mesh::discovery::seeds::{parse_listen_address, parse_seeds};
use mgmt_resources::vocabulary::TimeUnit;
use mgmt_site::assemble::convert::{self, ValueError};
use mgmt_site::document::{YamlNode, YamlValue};
use serde_json::{Value, json};

use crate::obeyed_site::ObeyedSite;
use crate::service::metrics::parse_metrics_address;

/// Relative paths start at `directory`.
pub(super) fn convert_setting(key: &str, node: YamlNode<'_>, directory: &Path) -> Result<Value, ValueError> {
    let invalid = |message: String| ValueError::new(node.place(), message);
    let text = || convert::text(node);
    let texts = || convert::texts(node).map(|texts| texts.into_iter().map(|(text, _)| text).collect::<Vec<_>>());
    Ok(match key {
        "graph" | "mesh.token_file" if text()?.is_empty() => return Err(invalid("the path is empty".to_owned())),
        "graph" | "mesh.token_file" => json!(convert::absolute(text()?, node.place(), directory)?),
        "hostname" => json!(host_name::resolve(Some(text()?), None).map_err(|failure| invalid(failure.to_string()))?),
        "noop"
        | "etcd.single_host"
        | "mesh.new_cluster"
        | "mesh.leave_on_exit"
        | "mesh.mesh_converged"
        | "mesh.no_network" => {
            json!(convert::boolean(node)?)
        }
        "address" => json!(
            text()?
                .parse::<std::net::IpAddr>()
                .map_err(|_| invalid("expected an IP address, without a port".to_owned()))?
        ),
        "obey" => json!(text()?.parse::<ObeyedSite>().map_err(invalid)?),
        "origins" => match &*text()?.to_ascii_lowercase() {
            word @ ("tell" | "record" | "off") => json!(word),
            // A YAML 1.1 tool, such as Ansible, turns `off` into `false`.
            "false" | "no" => json!("off"),
            _ => return Err(invalid("expected tell, record or off".to_owned())),
        },
        "removals" => json!(convert::removal_limit(node)?),
        "undo.versions" | "undo.files" => json!(convert::count(node)?),
        "undo.days" | "history.days" => json!(convert::whole_time(node, TimeUnit::Days)?),
        "undo.file_size" | "undo.size" | "history.size" => json!(
            parse_size(text()?).ok_or_else(|| invalid("expected a size with its unit, such as 64MiB".to_owned()))?
        ),
        "metrics.listen" => json!(parse_metrics_address(text()?).map_err(invalid)?),
        "etcd.listen" => json!(access::parse_listen_address(text()?).map_err(invalid)?),
        "mesh.expect" => {
            json!(u16::try_from(convert::count(node)?).map_err(|_| invalid("the number is too large".to_owned()))?)
        }
        "mesh.admit_for" => json!(convert::whole_time(node, TimeUnit::Seconds)?),
        "mesh.listen" => json!(parse_listen_address(text()?).map_err(|failure| invalid(failure.to_string()))?),
        "mesh.seeds" => {
            let seeds: Vec<_> =
                texts()?.iter().flat_map(|text| text.split(',')).map(|seed| seed.trim().to_owned()).collect();
            if parse_seeds(&seeds).map_err(|error| invalid(error.to_string()))?.is_empty() && !seeds.is_empty() {
                return Err(invalid("the address is empty".to_owned()));
            }
            json!(seeds)
        }
        "puppet.only" | "puppet.except" | "puppet.collect_from" => {
            json!(texts()?.iter().flat_map(|text| text.split(',')).map(str::trim).collect::<Vec<_>>())
        }
        "puppet.modulepath" => {
            let paths = texts()?.into_iter().flat_map(|text| text.split(':')).filter(|path| !path.is_empty());
            json!(paths.map(|path| convert::absolute(path, node.place(), directory)).collect::<Result<Vec<_>, _>>()?)
        }
        "on_failure.command" | "on_drift.command" if node.as_text().is_some_and(|line| line.contains(' ')) => {
            return Err(invalid(
                "the command is not run by a shell: write a list, such as [/usr/local/bin/tell, ops]".to_owned(),
            ));
        }
        "on_failure.command" | "on_drift.command" => json!(texts()?),
        _ => json!(text()?),
    })
}

/// The prefixes of one user of the etcd API.
pub(super) fn etcd_rights(node: YamlNode<'_>) -> Result<Rights, ValueError> {
    let expected = |place| ValueError::new(place, "expected read or write with prefixes, such as {write: [/service/]}");
    let YamlValue::Map(pairs) = node.value() else { return Err(expected(node.place())) };
    let mut rights = Rights::default();
    for pair in pairs {
        let prefixes = match pair.key {
            "read" => &mut rights.read,
            "write" => &mut rights.write,
            _ => return Err(expected(pair.location)),
        };
        for (prefix, place) in convert::texts(pair.value)? {
            if prefix.ends_with('*') {
                return Err(ValueError::new(
                    place,
                    "a prefix cannot contain wildcards: remove the *, or write '' for all keys",
                ));
            }
            if prefix.contains(", ") && pair.value.as_text().is_some() {
                return Err(ValueError::new(place, "several prefixes need a list, such as [/a/, /b/]"));
            }
            prefixes.push(prefix.to_owned());
        }
    }
    Ok(rights)
}

/// All units are powers of 1024. A bare number is refused, because it could mean bytes or MiB.
fn parse_size(text: &str) -> Option<u64> {
    let has_unit = text.trim_end().ends_with(char::is_alphabetic);
    parse_size::Config::new().with_binary().parse_size(text).ok().filter(|bytes| has_unit || *bytes == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_its_unit() {
        for (text, bytes) in [("0", 0), ("7b", 7), ("2k", 2 << 10), ("64 MB", 64 << 20), ("1.5GiB", 3 << 29)] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "64", "64 ", "1e3", "MiB", "-1M", "1,5G", "64 apples", "99999999999G"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
