//! `mgmt exports`: lists exported resources, which hosts collect them, and why others are skipped.

use std::collections::BTreeSet;
use std::io::Write;

use mgmt_base::control::admin::StoreChanged;
use mgmt_base::control::exports::{ExportList, ExportsForgotten, HostRemark, ListedExport, StoredExport};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::Verbatim;
use mgmt_base::plural::{counted, some_of};

use crate::cli::args::mesh;
use crate::cli::logging::ColorMode;
use crate::cli::operate::dialog::Loss;
use crate::cli::print::{self, ResultStyle};

/// Runs `mgmt exports`.
///
/// # Errors
/// There is no agent or mesh, the request was refused, or output cannot be written.
pub fn run(args: &mesh::ExportsArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let agent = args.agent.reach()?;
    if let Some(host) = &args.forget {
        forgetting(&agent.connect()?.request_mesh(MeshControlRequest::Exports)?, host).confirm(args.yes)?;
        let answer: Verbatim<ExportsForgotten> =
            agent.connect()?.request_mesh(MeshControlRequest::Forget { host: host.clone() })?;
        let message = format!("withdrew {} from {}\n", counted(answer.forgotten, "export"), Escaped(host));
        args.output.show(&answer, &message, out)
    } else if args.none {
        let status = agent.connect()?.local_status()?;
        let waiting = status
            .exchange
            .purges_waiting
            .iter()
            .map(|purge| format!("{purge} is waiting on host {}", status.hostname));
        let headline =
            "Purges on all hosts will stop waiting for exports, and delete the files that no host in this mesh exports"
                .to_owned();
        Loss { headline, items: waiting.collect(), question: "Allow the purges?".to_owned() }.confirm(args.yes)?;
        let answer: Verbatim<StoreChanged> = agent.connect()?.request_mesh(MeshControlRequest::NoOtherExports)?;
        args.output.show(&answer, "purges in this mesh no longer wait for exports of other hosts\n", out)
    } else {
        let answer: Verbatim<ExportList> = agent.connect()?.request_mesh(MeshControlRequest::Exports)?;
        args.output.show(&answer, &text(&answer, ResultStyle::for_stdout(ColorMode::Never)), out)
    }
}

fn forgetting(list: &ExportList, host: &str) -> Loss {
    let all = list.exports.iter().map(|stored| &stored.export).chain(&list.not_in_the_store);
    let exports: Vec<_> = all.filter(|export| export.host.eq_ignore_ascii_case(host)).collect();
    let item = |ListedExport { kind, name, collected, .. }: &ListedExport| match &collected[..] {
        [] => format!("{kind}[{name}]"),
        hosts => {
            format!("{kind}[{name}], collected by {}", some_of(BTreeSet::from_iter(hosts.iter().map(|it| &it.host))))
        }
    };
    let maps = list.announcements.get(&host.to_ascii_lowercase()).into_iter().flatten();
    let items: Vec<_> =
        exports.iter().copied().map(item).chain(maps.map(|map| format!("its value in the map {map}"))).collect();
    let member = if exports.iter().any(|export| !export.gone) { ", which is still a member," } else { "" };
    let headline = match items.is_empty() {
        true => format!("No exports from {host} were found"),
        false => format!(
            "Everything that {host}{member} shares will be withdrawn, and purges will delete the collected copies"
        ),
    };
    Loss { headline, items, question: format!("Withdraw everything that {host} shares?") }
}

fn text(list: &ExportList, style: ResultStyle) -> String {
    let resource = |export: &ListedExport| format!("{}[{}]", Escaped(&export.kind), Escaped(&export.name));
    let row = |export: &ListedExport, bytes: String, revision: String| {
        let exporter = format!("{}{}", Escaped(&export.host), if export.gone { " (gone)" } else { "" });
        let hosts: BTreeSet<_> =
            export.collected.iter().map(|collector| Escaped(&collector.host).to_string()).collect();
        vec![exporter, resource(export), bytes, revision, print::cell(Some(Vec::from_iter(hosts).join(" ")))]
    };
    let note = |remark: &HostRemark, what: &str| {
        format!("{} {what}: {}\n", Escaped(&remark.host), Escaped(remark.why.as_deref().unwrap_or("-")))
    };
    let mut rows = vec![["host", "resource", "bytes", "revision", "collected by"].map(str::to_owned).to_vec()];
    let mut notes = String::new();
    for StoredExport { export, bytes, revision, skipped } in &list.exports {
        let name = format!("{} of {}", resource(export), Escaped(&export.host));
        notes.extend(skipped.iter().map(|collector| note(collector, &format!("skips {name}"))));
        let partial = export.collected.iter().filter(|collector| collector.why.is_some());
        notes.extend(partial.map(|collector| note(collector, &format!("collects {name} only in part"))));
        rows.push(row(export, bytes.to_string(), revision.to_string()));
    }
    rows.extend(list.not_in_the_store.iter().map(|export| row(export, "-".into(), "-".into())));
    notes.extend(list.silent.iter().map(|host| note(host, "did not report what it collects")));
    if list.more > 0 {
        notes += &format!("and {} more exports that are collected or skipped\n", list.more);
    }
    if rows.len() == 1 {
        return format!("No resources are exported.\n{notes}");
    }
    // The list of collectors grows with the mesh, so it is wrapped.
    (style.table(rows, &["revision", "bytes"]) + &notes).lines().map(|line| style.fold(line)).collect()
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
            and 3 more exports that are collected or skipped
        "#]]
        .assert_eq(&text(&serde_json::from_value(answer).unwrap(), ResultStyle::default()));
        assert_eq!(text(&ExportList::default(), ResultStyle::default()), "No resources are exported.\n");
    }
}
