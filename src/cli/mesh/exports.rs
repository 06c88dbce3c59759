//! `mgmt exports`: lists exported resources, which hosts collect them, and why others are skipped.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Write;

use mgmt_base::control::connect_to_agent;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use serde_json::Value;

use crate::cli::args::mesh;
use crate::cli::print;

/// Runs `mgmt exports`.
///
/// # Errors
/// There is no agent or mesh, the request was refused, or output cannot be written.
pub fn run(args: &mesh::ExportsArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let agent = connect_to_agent(&args.host_dir)?;
    let forgotten_host = args.forget.as_deref();
    let answer = match forgotten_host {
        Some(host) => agent.request_mesh::<serde_json::Value>(MeshControlRequest::Forget { host: host.to_owned() })?,
        None if args.none => agent.request_mesh::<serde_json::Value>(MeshControlRequest::NoOtherExports)?,
        None => agent.request_mesh::<serde_json::Value>(MeshControlRequest::Exports)?,
    };
    if args.output.is_data() {
        args.output.print(&print::versioned(answer), out)?;
    } else if args.none {
        print::text("purges in this mesh no longer wait for exports of other hosts\n", out)?;
    } else if let Some(host) = forgotten_host {
        let exports = counted(answer["forgotten"].as_u64().unwrap_or_default(), "export");
        print::text(&format!("{exports} of {} withdrawn\n", Escaped(host)), out)?;
    } else {
        print::text(&text(&answer), out)?;
    }
    Ok(Exit::Done)
}

fn text(answer: &Value) -> String {
    let escaped = |value: &Value| Escaped(value.as_str().unwrap_or("-")).to_string();
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let hosts = |collectors: &Value| {
        let hosts: BTreeSet<_> = list(collectors).iter().map(|collector| escaped(&collector["host"])).collect();
        if hosts.is_empty() { "-".to_owned() } else { hosts.into_iter().collect::<Vec<_>>().join(" ") }
    };
    let exporter = |export: &Value| escaped(&export["host"]) + if export["gone"] == true { " (gone)" } else { "" };
    let mut rows = vec![["host", "resource", "bytes", "revision", "collected by"].map(str::to_owned).to_vec()];
    let mut notes = String::new();
    // Writing to a string does not fail.
    let mut note = |text: std::fmt::Arguments<'_>| _ = notes.write_fmt(text);
    for export in list(&answer["exports"]) {
        let resource = format!("{}[{}]", escaped(&export["kind"]), escaped(&export["name"]));
        let host = escaped(&export["host"]);
        for collector in list(&export["skipped"]) {
            note(format_args!(
                "{} skips {resource} of {host}: {}\n",
                escaped(&collector["host"]),
                escaped(&collector["why"])
            ));
        }
        for collector in list(&export["collected"]).iter().filter(|collector| collector["why"].is_string()) {
            note(format_args!(
                "{} collects {resource} of {host} only in part: {}\n",
                escaped(&collector["host"]),
                escaped(&collector["why"])
            ));
        }
        let (bytes, revision) = (export["bytes"].to_string(), export["revision"].to_string());
        rows.push(vec![exporter(&export), resource, bytes, revision, hosts(&export["collected"])]);
    }
    for export in list(&answer["not_in_the_store"]) {
        let resource = format!("{}[{}]", escaped(&export["kind"]), escaped(&export["name"]));
        rows.push(vec![exporter(&export), resource, "-".into(), "-".into(), hosts(&export["collected"])]);
    }
    for silent in list(&answer["silent"]) {
        note(format_args!(
            "{} did not report what it collects: {}\n",
            escaped(&silent["host"]),
            escaped(&silent["why"])
        ));
    }
    if answer["more"].as_u64().is_some_and(|more| more > 0) {
        note(format_args!("and {} more that are collected or skipped\n", answer["more"]));
    }
    if rows.len() == 1 { format!("No resources are exported.\n{notes}") } else { print::table(&rows) + &notes }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    #[test]
    fn exports_are_a_table_with_notes() {
        let answer = json!({
            "exports": [
                {"host": "a", "kind": "file", "name": "motd", "bytes": 70, "revision": 9,
                    "collected": [{"host": "b", "why": null}, {"host": "a", "why": "owner is not allowed"}], "skipped": []},
                {"host": "b", "kind": "exec", "name": "x", "bytes": 30, "revision": 12, "collected": [],
                    "skipped": [{"host": "a", "why": "no"}]},
            ],
            "not_in_the_store": [{"host": "lost", "kind": "file", "name": "old", "collected": [{"host": "a", "why": null}]}],
            "silent": [{"host": "c", "why": "gone"}],
            "more": 3,
        });
        expect![[r#"
            HOST  RESOURCE    BYTES  REVISION  COLLECTED BY
            a     file[motd]  70     9         a b
            b     exec[x]     30     12        -
            lost  file[old]   -      -         a
            a collects file[motd] of a only in part: owner is not allowed
            a skips exec[x] of b: no
            c did not report what it collects: gone
            and 3 more that are collected or skipped
        "#]]
        .assert_eq(&text(&answer));
        assert_eq!(text(&json!({"exports": []})), "No resources are exported.\n");
    }
}
