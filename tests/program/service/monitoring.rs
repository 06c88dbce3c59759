//! Metrics, the check for monitoring systems, and the server of the page.

use super::helpers::{NOTIFYING, http, metrics_address};
use crate::site::{assert_has, site};

#[test]
fn the_series_count_what_happened() {
    let host = site(&format!(
        "{NOTIFYING}\n  - {{name: broken, cmd: 'false', meta: {{retry: 2}}}}\n  - {{name: idle, cmd: 'true', meta: {{noop: true}}}}"
    ));
    assert_has(&host.ends(3, "status --check").out, &["MGMT UNKNOWN"]);
    let agent = host.start("graph.yaml --prometheus --prometheus-listen 127.0.0.1:0");
    let address = &metrics_address(&agent);
    host.replace("a", "wrong");
    agent.wait_for_log("exec[count]: ran because", 2);
    let _idle_clients: Vec<_> = (0..100).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
    assert_has(
        &http(address, "GET /metrics", "any"),
        &[
            "version=0.0.4",
            "mgmt_resources{kind=\"exec\"} 3\n",
            "mgmt_checkapply_total{apply=\"true\",errorful=\"false\",eventful=\"true\",kind=\"file\"} 2\n",
            "mgmt_checkapply_total{apply=\"true\",errorful=\"true\",eventful=\"true\",kind=\"exec\"} 3\n",
            "mgmt_checkapply_total{apply=\"false\",errorful=\"false\",eventful=\"true\",kind=\"exec\"} 1\n",
            "mgmt_failures{failure=\"hard\",kind=\"exec\"} 1\n",
            "mgmt_failures{failure=\"soft\",kind=\"exec\"} 0\n",
            "mgmt_failures_total{failure=\"soft\",kind=\"exec\"} 2\n",
            "mgmt_failures_total{failure=\"hard\",kind=\"exec\"} 1\n",
            "mgmt_repairs_total{cause=\"drift\",kind=\"file\"} 1\n",
            "mgmt_converged 0\n",
        ],
    );
    assert_has(&http(address, "GET http://any/healthz", "other"), &["200 OK"]);
    let head = http(address, "HEAD /healthz", "any");
    assert!(head.starts_with("HTTP/1.1 200 OK") && head.ends_with("\r\n\r\n"), "{head}");
    assert_has(&host.ends(2, "status --check").out, &["MGMT CRITICAL: 1 failed: exec[broken]", "| resources=4"]);
    let start = || {
        host.ok("metrics")
            .lines()
            .find_map(|line| line.strip_prefix("mgmt_graph_start_time_seconds "))
            .unwrap()
            .parse::<f64>()
            .unwrap()
    };
    let first_start = start();
    host.edit("graph.yaml", "'false'", "'true'");
    host.wait_for_output("metrics", "mgmt_converged 1");
    assert!(start() > first_start);
    host.edit("graph.yaml", "resources", "[");
    host.wait_for_output("metrics", "\nmgmt_graph_last_reload_successful 0");
}

#[test]
fn alerts_dashboard_and_manual_use_only_series_that_exist() {
    let host = site(&format!(
        "{NOTIFYING}\n== agent.yaml\nmetrics: {{listen: 0}}\nmesh: {{new-cluster: true, listen: '127.0.0.1:0'}}"
    ));
    let agent = host.service();
    host.wait_for_output("metrics", "\nmgmt_mesh_quorum 1");
    let scrape = http(&metrics_address(&agent), "GET /metrics", "");
    assert_has(&scrape, &["mgmt_mesh_members{role=\"master\",state=\"up\"} 1", "mgmt_mesh_masters_may_fail 0"]);
    let manual = include_str!("../../../docs/reference/monitoring.md");
    for text in [
        include_str!("../../../examples/monitoring/alerts.yml"),
        include_str!("../../../examples/monitoring/dashboard.json"),
        manual,
    ] {
        let text = text.replace('\\', "");
        let words: Vec<_> = text
            .split(|c: char| !c.is_alphanumeric() && !"_=\"".contains(c))
            .map(|word| word.trim_start_matches('"'))
            .collect();
        let names: Vec<_> = words
            .iter()
            .filter(|word| word.starts_with("mgmt_") || (word.starts_with("process_") && **word != "process_"))
            .collect();
        assert!(names.len() > 8);
        for name in names {
            assert!(scrape.split([' ', '{', '\n']).any(|word| word == *name), "{name}");
        }
        words
            .iter()
            .filter(|word| word.contains("=\"") && !word.starts_with("job"))
            .for_each(|label| assert_has(&scrape, &[label]));
    }
    scrape
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE mgmt_")?.split(' ').next())
        .for_each(|name| assert_has(manual, &[name]));
}

#[test]
fn the_page_answers_only_its_own_address() {
    let host = site(NOTIFYING);
    host.ends(69, "page --port 0");
    let _agent = host.service();
    let (page, address, path) = host.page();
    let answer = http(&address, &format!("GET {path}"), &address);
    assert_has(
        &answer,
        &["200 OK", "default-src 'none'", "script-src 'sha256-", "no-referrer", "frame-ancestors 'none'"],
    );
    assert!(answer.len() < 60_000 && !answer.contains("Access-Control"));
    for (request, name, code) in [
        ("GET /".to_owned(), &*address, 404),
        ("GET //state".to_owned(), &address, 404),
        (format!("POST {path}"), &address, 405),
        (format!("GET {path}"), "localhost", 403),
        (format!("GET {path}state"), &address.replace(':', ".example.com:"), 403),
        (format!("GET {path}"), &"x".repeat(20_000), 431),
    ] {
        assert_has(&http(&address, &request, name), &[&format!("HTTP/1.1 {code}")]);
    }
    assert_eq!(page.stop(), 0);
}

#[test]
fn the_page_of_a_host_without_a_mesh_has_its_problems_differences_and_earlier_runs() {
    let host = site(
        &format!("{NOTIFYING}\n  - {{name: broken, cmd: 'false'}}\n== b\nby hand")
            .replace("  exec:", "  - {name: b, path: b, content: wanted, mode: '0644', meta: {noop: true}}\n  exec:"),
    );
    let agent = host.service();
    let (_page, address, path) = host.page();
    let get = |name: &str| -> serde_json::Value {
        let answer = http(&address, &format!("GET {path}{name}"), &address);
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap_or_else(|_| panic!("{answer}"))
    };
    let state = get("state");
    let (row, problem) = (&state["hosts"][0], &state["problems"][0]);
    assert!(row["state"] == "failed" && row["failed"] == 1, "{state}");
    assert!(problem["subject"] == "exec[broken]" && problem["since"].is_string(), "{state}");
    assert_has(problem["at"].as_str().unwrap(), &["graph.yaml:7"]);
    assert_has(&get("hosts/h")["resources"][1].to_string(), &["would change", "-by hand", "+wanted"]);
    assert_has(
        &http(&address, &format!("GET {path}hosts/other"), &address),
        &["503", "Cannot load the details of other"],
    );

    assert_eq!(agent.stop(), 0);
    host.replace("graph.yaml", "resources: {noop: [{name: n}]}");
    let _agent = host.service();
    let later = get("state");
    assert!(row["last_change"].is_string() && later["hosts"][0]["last_change"] == row["last_change"], "{later}");
    assert_eq!(later["hosts"][0]["state"], "ok");
    assert_has(&get("hosts/h")["history"].to_string(), &["exec[broken]: failed"]);
}
