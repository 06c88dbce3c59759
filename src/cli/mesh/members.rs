//! `mgmt members`: lists the members of the mesh and their state.

use std::io::Write;

use mgmt_base::control::connect_to_agent;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::failure::{Exit, Failure};
use serde_json::Value;

use crate::cli::args::mesh;
use crate::cli::print;

/// Runs `mgmt members`.
///
/// # Errors
/// There is no agent or mesh, or output cannot be written.
pub fn run(args: &mesh::AgentQueryArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let members = connect_to_agent(&args.host_dir)?.request_mesh(MeshControlRequest::Members)?;
    if args.output.is_data() {
        args.output.print(&print::versioned(members), out)?;
    } else {
        print::text(&text(&members), out)?;
    }
    Ok(Exit::Done)
}

fn text(members: &Value) -> String {
    let cell = |value: &Value| match value {
        Value::String(text) if !text.is_empty() => text.clone(),
        Value::Number(number) => number.to_string(),
        Value::Bool(true) => "admin".to_owned(),
        _ => "-".to_owned(),
    };
    let columns = ["host", "role", "state", "address", "zone", "revision", "peer", "admin", "last_seen"];
    let mut rows = vec![columns.map(|column| column.replace('_', " ")).to_vec()];
    for member in members["members"].as_array().into_iter().flatten() {
        let mut row: Vec<_> = columns.iter().map(|column| cell(&member[*column])).collect();
        if member["host"] == members["leader"] && members["leader"].is_string() {
            row[1] = "master, leads".to_owned();
        }
        if member["away"] == true {
            row[2] += ", away";
        }
        if member["state"] == "up" {
            row[columns.len() - 1] = "now".to_owned();
        }
        rows.push(row);
    }
    let mut text = print::table(&rows);
    if members["leader"].is_null() {
        text += "No leader is known: the hosts that are up have answered this one.\n";
    } else if let Some(count) = members["may_fail"].as_u64() {
        text += &format!("{} may fail before writes stop.\n", mgmt_base::plural::counted(count, "master"));
    }
    let admins = members["members"].as_array().into_iter().flatten().filter(|member| member["admin"] == true);
    if admins.count() == 1 && rows.len() > 2 {
        text += "There is only one admin: see `mgmt doctor`.\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    #[test]
    fn members_are_a_table() {
        let members = json!({"leader": "a", "may_fail": 0, "members": [
            {"admin": true, "host": "a", "peer": "0f", "role": "master", "state": "up", "address": "10.0.0.1:6468", "zone": "eu/1", "revision": 7},
            {"host": "b", "peer": "1e", "role": "learner", "state": "down", "address": null, "zone": "", "revision": null, "away": true},
        ]});
        expect![[r#"
            HOST  ROLE           STATE       ADDRESS        ZONE  REVISION  PEER  ADMIN  LAST SEEN
            a     master, leads  up          10.0.0.1:6468  eu/1  7         0f    admin  now
            b     learner        down, away  -              -     -         1e    -      -
            0 masters may fail before writes stop.
            There is only one admin: see `mgmt doctor`.
        "#]]
        .assert_eq(&text(&members));
        let alone = text(&json!({"leader": null, "members": []}));
        assert!(alone.contains("No leader is known"), "{alone}");
    }
}
