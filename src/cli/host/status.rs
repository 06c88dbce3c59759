//! `mgmt status`: shows the state of a running agent and its mesh.

use std::io::Write;

use mgmt_base::control::{ControlRequest, connect_to_agent};
use mgmt_base::diagnostic::{Escaped, Printable};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_base::wording::{describe_drift, describe_fault, state_label};
use serde_json::Value;

use crate::cli::args;
use crate::cli::print::{Colour, ResultStyle};

/// Runs `mgmt status`.
///
/// # Errors
/// There is no agent, or output cannot be written.
pub fn run(args: &args::StatusArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let mut status = Value::Null;
    connect_to_agent(&args.host_dir)?.request(
        &ControlRequest::Status { all: args.all, local: args.local },
        |answer: Value| {
            status = answer;
            Ok(false)
        },
    )?;
    let mut out = std::io::stdout().lock();
    let result = if args.output.is_data() {
        args.output.write(&status, &mut out)
    } else {
        write!(out, "{}", text(&status, style))
    };
    result.map_err(|e| Failure::output(&e))?;
    Ok(Exit::Done)
}

fn printable(value: &Value) -> String {
    Printable(value.as_str().unwrap_or("-")).to_string()
}

/// The status as text.
fn text(status: &Value, style: ResultStyle) -> String {
    let graph = &status["graph"];
    let count = |value: &Value, noun: &str| counted(value.as_u64().unwrap_or_default(), noun);
    let state_count = |state: &str| status["counts"][state].as_u64().unwrap_or_default();
    let unsettled: u64 = ["failed", "held", "held back", "contested"].map(state_count).iter().sum();
    let unsettled = unsettled
        + u64::from(status["checks_only"].is_string())
        + status["waiting_for_values"].as_u64().unwrap_or_default();
    let activity = match status["quiet_since"].as_str() {
        Some(since) if unsettled > 0 => format!("not converged, idle since {since}"),
        Some(since) => format!("converged, idle since {since}"),
        None => "working".to_owned(),
    };
    let colour = if unsettled > 0 { Colour::Red } else { Colour::Green };
    let (version, pid) = (printable(&status["version"]), &status["pid"]);
    let mut lines = vec![
        style.line(colour, &printable(&status["hostname"]), &format!(" (mgmt {version}, process {pid}): {activity}")),
        style.fold(&format!(
            "graph {} from {}: {}, {}",
            printable(&graph["name"]),
            printable(&graph["file"]),
            count(&graph["vertices"], "resource"),
            count(&graph["edges"], "edge")
        )),
    ];
    if let Some(error) = graph["error"].as_str() {
        let error = Escaped(error).to_string();
        lines.push(style.line(Colour::Red, "the graph file cannot be loaded any more: ", &error));
    }
    lines.extend(
        crate::cli::deploy::obey::status_lines(&status["deploy"])
            .iter()
            .map(|line| style.fold(&Escaped(line).to_string())),
    );
    lines.extend(pause_lines(status, style));
    let states = status["counts"].as_object().into_iter().flatten();
    let mut counts: Vec<_> = states.map(|(state, count)| format!("{count} {}", state_label(state))).collect();
    let (changes, failures) = (count(&status["changes"], "change"), count(&status["failures"], "failure"));
    let total = format!("{changes} and {failures} since {}", printable(&status["started"]));
    counts = if counts.is_empty() { vec![total] } else { vec![counts.join(", "), total] };
    lines.push(style.fold(&counts.join("; ")));
    let details = [
        mesh_line(&status["mesh"]),
        usage_line(&status["mesh"]["usage"]),
        exchange_line(&status["exchange"]),
        watches_line(&status["watches"]),
    ];
    lines.extend(details.into_iter().flatten().map(|line| style.fold(&line)));
    lines.extend(status["resources"].as_array().into_iter().flatten().map(|resource| resource_line(resource, style)));
    lines.concat() + &members_table(&status["peers"], style)
}

/// Why nothing is changed, the warnings of the agent, and the pauses.
fn pause_lines(status: &Value, style: ResultStyle) -> Vec<String> {
    let line = |colour, mark: &str, text: &Value| Some(style.line(colour, mark, &Escaped(text.as_str()?).to_string()));
    let list = |key: &str| status[key].as_array().into_iter().flatten();
    let warnings = list("warnings").map(|warning| line(Colour::Yellow, "warning: ", warning));
    let pauses =
        list("pauses").map(|pause| line(Colour::Yellow, &format!("{}: ", printable(&pause["target"])), &pause["text"]));
    [line(Colour::Red, "checking only, changing nothing: ", &status["checks_only"])]
        .into_iter()
        .chain(warnings)
        .chain(pauses)
        .flatten()
        .collect()
}

fn resource_line(resource: &Value, style: ResultStyle) -> String {
    let state = printable(&resource["standing"]);
    let mut text = format!(" {}", printable(&resource["resource"]));
    if let Some(ms) = resource["running_ms"].as_u64() {
        text += &format!(" for {:.1} s", std::time::Duration::from_millis(ms).as_secs_f64());
    }
    let waits: Vec<_> = resource["waits_for"].as_array().into_iter().flatten().map(printable).collect();
    if !waits.is_empty() {
        text += &format!(", after {}", waits.join(", "));
    }
    if let Some(condition) = resource["awaits"].as_str().filter(|_| state == "waiting") {
        text += &format!(", waits for {}", Escaped(condition));
    }
    if let Some(fault) = resource["fault"].as_str() {
        text += &format!(": {}", Escaped(&describe_fault(fault)));
    } else if let Some(drift) = resource["drift"].as_str() {
        text += &format!(": {}", Escaped(&describe_drift(drift)));
    }
    let colour = match state.as_str() {
        "failed" | "held" | "held back" | "contested" => Colour::Red,
        "clean" | "changed" => Colour::Green,
        _ => Colour::Yellow,
    };
    style.line(colour, &format!("  {:<12}", state_label(&state)), &text)
}

/// Columns of the members that are left out first if the terminal is too narrow.
const LEAST_IMPORTANT_COLUMNS: [&str; 4] = ["revision", "resources", "changes", "graph"];

/// A table of all members, followed by their problems. Empty without a mesh.
fn members_table(peers: &Value, style: ResultStyle) -> String {
    let peers = peers.as_array().map(Vec::as_slice).unwrap_or_default();
    if peers.is_empty() {
        return String::new();
    }
    let cell = |value: &Value| match value {
        Value::String(text) if !text.is_empty() => text.clone(),
        Value::Number(number) => number.to_string(),
        _ => "-".to_owned(),
    };
    let header = ["host", "role", "state", "revision", "graph", "resources", "idle since", "changes", "failures"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    let mut problems = String::new();
    for peer in peers {
        let has_answered = peer["answered"] == true;
        let host = cell(&peer["host"]);
        let since =
            if has_answered && peer["converged"] != true { "working".into() } else { cell(&peer["converged_since"]) };
        rows.push(vec![
            host.clone(),
            if peer["leads"] == true { "master, leads".to_owned() } else { cell(&peer["role"]) },
            if has_answered || peer["state"] == "down" { cell(&peer["state"]) } else { "no answer".to_owned() },
            cell(&peer["revision"]),
            cell(&peer["graph"]["name"]),
            cell(&peer["graph"]["vertices"]),
            since,
            cell(&peer["changes"]),
            cell(&peer["failures"]),
        ]);
        let host = Printable(&host);
        if let Some(why) = peer["why"].as_str() {
            problems += &format!("  {host}: {}\n", Escaped(why));
        }
        if let Some(error) = peer["graph"]["error"].as_str() {
            problems += &format!("  {host}: the graph file cannot be loaded any more: {}\n", Escaped(error));
        }
        for resource in peer["resources"].as_array().into_iter().flatten() {
            let (standing, name) = (cell(&resource["standing"]), cell(&resource["resource"]));
            let fault = resource["fault"].as_str().map(|fault| format!(": {}", Escaped(fault))).unwrap_or_default();
            problems += &format!("  {host}: {} {}{fault}\n", Printable(state_label(&standing)), Printable(&name));
        }
        if let Some(more @ 1..) = peer["more_resources"].as_u64() {
            problems += &format!("  {host}: and {more} more\n");
        }
    }
    let problems: String = problems.lines().map(|line| style.fold(line)).collect();
    format!("\n{}{problems}", style.table(rows, &LEAST_IMPORTANT_COLUMNS))
}

/// The state of the exchange in one line; `None` if the graph neither exports nor collects.
fn exchange_line(exchange: &Value) -> Option<String> {
    let count = |key: &str| exchange[key].as_u64().unwrap_or_default();
    let mut parts = Vec::new();
    let why = exchange["why"].as_str().map(|why| format!(" ({})", Escaped(why))).unwrap_or_default();
    let exports = counted(count("exports"), "export");
    match exchange["publishing"].as_str()? {
        "nothing" => {}
        "published" => parts.push(format!("{exports} published")),
        "refused" => parts.push(format!("{exports} REFUSED{why}")),
        _ => parts.push(format!("{exports} being published{why}")),
    }
    let (collected, skipped) = (count("collected"), count("skipped"));
    if collected + skipped > 0 {
        let hosts = counted(exchange["hosts"].as_object().map_or(0, serde_json::Map::len) as u64, "host");
        let collected = counted(collected, "resource");
        let source = if exchange["live"] == true { "" } else { ", from the cache" };
        parts.push(format!("{collected} collected from {hosts}, {skipped} skipped{source}"));
    }
    let waiting: Vec<_> =
        exchange["purges_waiting"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if !waiting.is_empty() {
        let waiting = waiting.join(", ");
        parts.push(format!("purge waits until other hosts' exports are known: {}", Printable(&waiting)));
    }
    let is_empty = parts.iter().all(|part| part.starts_with("0 exports published"));
    (!is_empty).then(|| format!("exchange: {}", parts.join("; ")))
}

/// The size of the store, and the hosts that use most of it; `None` if no host uses its share.
fn usage_line(usage: &Value) -> Option<String> {
    const HOSTS_SHOWN_MAX: usize = 5;
    let number = |value: &Value| value.as_u64().unwrap_or_default();
    let bytes = |host: &Value| number(&host["bytes"]) + number(&host["export_bytes"]);
    let mut hosts: Vec<_> =
        usage["hosts"].as_array()?.iter().filter(|host| bytes(host) + number(&host["waiters"]) > 0).collect();
    hosts.sort_by_key(|host| std::cmp::Reverse(bytes(host)));
    let describe = |host: &&Value| {
        let size = format!("{} {} KiB", printable(&host["host"]), bytes(host).div_ceil(1024));
        match number(&host["waiters"]) {
            0 => size,
            waiters => format!("{size} and {}", counted(waiters, "waiter")),
        }
    };
    let shown: Vec<_> = hosts.iter().take(HOSTS_SHOWN_MAX).map(describe).collect();
    let (used_kib, max_mib) = (number(&usage["bytes"]).div_ceil(1024), number(&usage["bytes_max"]) >> 20);
    (!shown.is_empty()).then(|| format!("store: {used_kib} KiB of {max_mib} MiB; {}", shown.join(", ")))
}

/// How many paths are checked at intervals, if the kernel cannot watch all of them.
fn watches_line(watches: &Value) -> Option<String> {
    let shortage = watches["shortage"].as_str()?;
    let (polled, all) = (&watches["polled"], &watches["subscriptions"]);
    Some(format!("files: {polled} of {all} watches are checked at intervals: {}", Printable(shortage)))
}

/// The state of the mesh in one line; `None` without a mesh.
fn mesh_line(mesh: &Value) -> Option<String> {
    let text = |value: &Value| Printable(value.as_str().unwrap_or("-")).to_string();
    let why = mesh["why"].as_str().map(|why| format!(": {}", Escaped(why))).unwrap_or_default();
    match mesh["stage"].as_str()? {
        "coming" => return Some(format!("mesh: joining{why}")),
        "left" => return Some("mesh: this host has left it".to_owned()),
        "stopped" | "outdated" => return Some(format!("mesh: this host is not a member{why}")),
        _ if mesh["removed"] == true => return Some(format!("mesh: this host is not a member{why}")),
        _ => {}
    }
    let masters: Vec<_> = mesh["masters"].as_array().into_iter().flatten().map(text).collect();
    let leader = match mesh["leader"].as_str() {
        Some(_) if mesh["leads"] == true => "leads".to_owned(),
        Some(leader) => format!("follows {}", Printable(leader)),
        None => "knows no leader".to_owned(),
    };
    let feeder =
        mesh["feed"]["from"].as_str().filter(|feeder| mesh["leader"].as_str().is_some_and(|leader| leader != *feeder));
    let leader = feeder.map_or(leader.clone(), |feeder| format!("{leader} through {}", Printable(feeder)));
    let quorum = match (mesh["quorum"].as_bool(), mesh["age_ms"].as_u64()) {
        (Some(true), _) => "quorum".to_owned(),
        (_, Some(age)) => {
            format!("NO QUORUM for {:.1} s, writes wait", std::time::Duration::from_millis(age).as_secs_f64())
        }
        (_, None) => "NO QUORUM yet, writes wait".to_owned(),
    };
    Some(format!(
        "mesh: {}, {leader}, {quorum}; revision {}; masters: {} (target: {}); learners: {}{why}",
        text(&mesh["role"]),
        mesh["revision"],
        masters.join(", "),
        mesh["ideal"],
        mesh["learners"]
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_mesh_is_a_line() {
        let mut status = json!({"stage": "member", "why": null, "role": "master", "leader": "b", "leads": false,
            "quorum": true, "age_ms": 20, "revision": 9, "ideal": 5, "masters": ["a", "b", "c"], "learners": 1});
        let line = mesh_line(&status).unwrap();
        assert_eq!(line, "mesh: master, follows b, quorum; revision 9; masters: a, b, c (target: 5); learners: 1");
        status["quorum"] = false.into();
        status["age_ms"] = 61_000.into();
        status["leader"] = Value::Null;
        let line = mesh_line(&status).unwrap();
        assert!(line.starts_with("mesh: master, knows no leader, NO QUORUM for 61.0 s, writes wait"), "{line}");
        assert_eq!(mesh_line(&json!({"stage": "coming", "why": "waits"})).unwrap(), "mesh: joining: waits");
        assert_eq!(mesh_line(&json!({"stage": "left", "why": null})).unwrap(), "mesh: this host has left it");
        assert_eq!(mesh_line(&Value::Null), None);
    }

    #[test]
    fn the_exchange_is_a_line() {
        let mut status = json!({"exports": 2, "publishing": "published", "why": null, "published": 5, "collected": 6,
            "hosts": {"a": 2, "b": 4}, "skipped": 1, "live": true, "purges_waiting": []});
        let mut line = |changes: Value| {
            status.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            exchange_line(&status).unwrap_or_default()
        };
        let lines = [
            line(json!({})),
            line(json!({"publishing": "pending", "why": "no leader", "live": false})),
            line(json!({"publishing": "refused", "collected": 0, "skipped": 0, "purges_waiting": ["file[d]"]})),
            line(json!({"publishing": "nothing", "purges_waiting": []})),
            line(json!({"publishing": "published", "exports": 0})),
        ];
        expect_test::expect![[r#"
            exchange: 2 exports published; 6 resources collected from 2 hosts, 1 skipped
            exchange: 2 exports being published (no leader); 6 resources collected from 2 hosts, 1 skipped, from the cache
            exchange: 2 exports REFUSED (no leader); purge waits until other hosts' exports are known: file[d]

        "#]]
        .assert_eq(&(lines.join("\n")));
        assert_eq!(exchange_line(&Value::Null), None);
    }

    #[test]
    fn peers_are_a_table() {
        let silent = json!({"host": "b", "role": "learner", "state": "suspect", "leads": false, "answered": false,
            "why": "b cannot be reached", "revision": null, "graph": null, "resources": []});
        let mut down = silent.clone();
        (down["host"], down["state"], down["revision"]) = ("c".into(), "down".into(), 7.into());
        let up = json!({"host": "a", "role": "master", "state": "up", "leads": true, "answered": true, "why": null,
            "revision": 9, "graph": {"name": "site", "vertices": 12, "error": null}, "converged": true,
            "converged_since": "2026-07-24T12:00:00.123Z", "changes": 4, "failures": 1, "more_resources": 2,
            "resources": [{"resource": "file[x\u{1b}[2J]", "standing": "failed", "fault": "no such user\nx"}]});
        let table = members_table(&json!([up, silent, down]), ResultStyle::default());
        expect_test::expect![[r#"

            HOST  ROLE           STATE      REVISION  GRAPH  RESOURCES  IDLE SINCE                CHANGES  FAILURES
            a     master, leads  up         9         site   12         2026-07-24T12:00:00.123Z  4        1
            b     learner        no answer  -         -      -          -                         -        -
            c     learner        down       7         -      -          -                         -        -
              a: failed file[x\u{1b}[2J]: no such user\nx
              a: and 2 more
              b: b cannot be reached
              c: b cannot be reached
        "#]]
        .assert_eq(&table);
        assert_eq!(members_table(&json!([]), ResultStyle::default()), "");
        assert_eq!(
            members_table(&Value::Null, ResultStyle::default()),
            "",
            "an agent of an older version does not report members"
        );
    }
}
