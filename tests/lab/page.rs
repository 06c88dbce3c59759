//! `mgmt page` in a real browser. `MGMT_SCREENSHOTS=DIRECTORY` saves pictures; `page.png` is that of the manual.
//! `MGMT_HOSTS=300` measures with this many real agents.

mod browser;
mod fleet;

use serde_json::json;

use self::browser::{ESCAPE, LabBrowser, TAB};
use self::fleet::PageFleet;
use crate::tools::releases::last_release;
use crate::tools::requirements::{Requirement, print_result};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};
use crate::tools::test_size::number_from;

const PAGE_NEEDS: &[Requirement] = &[
    Requirement::Program("chromedriver", "chromium chromium-driver"),
    Requirement::Program("curl", "curl"),
    Requirement::Program("ssh-keygen", "openssh-client"),
];
const ROWS: &str = "#hosts tbody tr";
const NAMES: &str = "#hosts tbody th";

#[test]
fn the_page_shows_what_is_wrong_in_a_fleet_and_leads_into_its_hosts() {
    needs!(HEAVY, SYSTEMD_NEEDS, PAGE_NEEDS);
    let fleet = PageFleet::start();
    let (browser, url) = (LabBrowser::start(&fleet.host), fleet.page("lb1"));
    browser.resize(1160, 860);
    browser.open(&url);
    browser.wait_for("#problems", &["All hosts below answered"]);
    problems_and_waves_are_live(&fleet, &browser);
    rows_are_sorted_and_filtered_by_keyboard(&browser);
    a_host_shows_its_failures_and_its_graph(&browser);
    a_host_shows_differences_but_no_secrets(&fleet, &browser, &url);
    texts_of_hosts_stay_texts_and_fit_a_telephone(&fleet, &browser);
    a_graph_too_large_for_one_answer_shows_its_worst(&fleet, &browser);
    // A request to another address would break the content policy, which the browser logs, as it does script errors.
    assert_eq!(browser.post("/se/log", &json!({"type": "browser"})), json!([]));
    add_agents(&fleet, &browser);
    a_refresh_of_300_hosts_touches_only_what_has_changed(&browser);

    browser.open(&format!("{}#host=web2", fleet.page("db1")));
    browser.wait_for("#view", &["a host without the admin role", "file[/srv/backup/job.conf]"]);
    fleet.sh("systemctl stop web2");
    browser.wait_for("#view", &["Cannot load the details of web2"]);
    browser.wait_for("#summary", &["no answer"]);
    fleet.sh("systemctl stop db1");
    browser.wait_for("#offline:not([hidden])", &["Not live since"]);
}

/// The hosts `lb1` and `new1` run this program, and `old1` runs the last release. A command fails on the last two.
fn mixed_fleet() -> PageFleet {
    let host = SystemdHost::boot();
    std::fs::copy(last_release(), host.path("/opt/old")).unwrap();
    host.run(&["ln", "-s", "old", "/opt/admin"]);
    let fleet = PageFleet::found_by(host, "/opt/admin");
    fleet.host.write("/anna/own.yaml", "resources: {exec: [{name: sync, cmd: 'false'}]}");
    fleet.join("mgmt", "", ["new1".to_owned()], "/anna/own.yaml");
    fleet.join("/opt/old", "", ["old1".to_owned()], "/anna/own.yaml");
    fleet.sh("ln -sf $(command -v mgmt) /opt/admin; systemctl restart lb1");
    fleet.host.wait_for("mgmt members --prefix /state/lb1", "old1");
    fleet
}

#[test]
fn a_host_of_the_last_release_shows_its_failures_and_its_graph() {
    needs!(HEAVY, SYSTEMD_NEEDS, PAGE_NEEDS);
    let fleet = mixed_fleet();
    let browser = LabBrowser::start(&fleet.host);
    for agent in ["lb1", "old1"] {
        browser.open(&fleet.page(agent));
        browser.wait_for("#problems li", &["exec[sync]", "2 hosts: new1 old1"]);
        browser.follow("#hosts a", "old1");
        browser.wait_for("#wrong li", &["exec[sync]", "since 20", "own.yaml:1"]);
        browser.wait_for("#drawing .resource", &["exec[sync]"]);
    }
}

fn problems_and_waves_are_live(fleet: &PageFleet, browser: &LabBrowser<'_>) {
    fleet.mgmt("web4", "pause /srv/nginx/tls.conf -m 'TLS test'");
    fleet.sh("echo 'ssl_protocols TLSv1.2;' >/hosts/web4/nginx/tls.conf; for host in web2 web3 db1; do mv /hosts/$host/backup /hosts/$host/gone; done");
    let failure = ["file[/srv/backup/job.conf]", "3 hosts: db1 web2 web3", "since 20", "modules/backup/graph.yaml:3"];
    browser.wait_for("#problems li", &failure);
    browser.wait_for("#problems li", &["paused", "tls.conf by anna", "web4", "until 20"]);
    fleet.begin_deploy();
    browser.wait_for("#deploy-0", &["Version 2 of prod is in progress", "Migrate the shop"]);
    browser.wait_for(".waves > li", &["Canary", "1 of 1 passed", "web1"]);
    browser.wait_for(".waves > li[aria-current]", &["applying"]);
    fleet.sh("systemctl kill -s STOP web6");
    browser.wait_for(ROWS, &["web6", "no answer", "role=web"]);
    browser.wait_for(ROWS, &["lb1", "leader, admin"]);
    // The pause keeps web4 from applying the version, which is a warning.
    browser.wait_for("#totals", &["1 no answer", "3 failed", "1 warning"]);
    browser.wait_for(".waves", &["no answer web6"]);
    browser.save_picture("page");
    let header_lines = "new Set([...document.querySelectorAll('thead th')].map(cell => cell.offsetTop)).size";
    assert_eq!(browser.evaluate(header_lines), 1, "the grid has a column for each cell");
    browser.set_dark(true);
    assert_eq!(browser.evaluate("getComputedStyle(document.body).backgroundColor"), "rgb(18, 22, 29)");
    browser.resize(360, 740);
    browser.save_picture("fleet-telephone");
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth"), 360);
    browser.resize(1160, 860);
    browser.set_dark(false);
    fleet.sh("systemctl kill -s CONT web6; for host in /hosts/*; do touch $host/go; done");
    browser.wait_for("#deploy-0", &["Version 2 of prod is deployed"]);
    browser.wait_for(ROWS, &["web6", "ok"]);
    let forms = "[...new Set([...document.querySelectorAll('time')].map(time => time.textContent.replace(/\\d/g, 0)))]";
    assert_eq!(browser.evaluate(forms), json!(["0000-00-00 00:00:00 UTC"]));
}

fn rows_are_sorted_and_filtered_by_keyboard(browser: &LabBrowser<'_>) {
    // On a busy machine, a host may miss one answer.
    let begin_with = |names: &str| browser.wait_until(names, || browser.texts(NAMES).join(" ").starts_with(names));
    begin_with("db1 web2 web3 web4");
    browser.follow("thead a", "Paused");
    begin_with("web4 db1");
    browser.follow("thead a", "Host");
    begin_with("db1 lb1 web1");
    browser.follow("thead a", "Host");
    assert_eq!(browser.texts(NAMES).last().unwrap(), "db1");
    browser.press(TAB);
    assert_eq!(browser.texts(":focus"), ["State"]);
    browser.follow("#totals a", "failed");
    browser.wait_until("the failed hosts", || browser.texts(NAMES) == ["web3", "web2", "db1"]);
    "/role=DB".chars().for_each(|key| browser.press(key));
    browser.wait_until("the host that matches", || browser.texts(NAMES) == ["db1"]);
    browser.wait_for("#problems li", &["1 host: db1"]);
    browser.press(ESCAPE);
}

fn a_host_shows_its_failures_and_its_graph(browser: &LabBrowser<'_>) {
    browser.follow("#problems a", "web2");
    browser.wait_for("#wrong li", &["file[/srv/backup/job.conf]", "does not exist", "since 20", "graph.yaml:3"]);
    let labels = || browser.texts("#drawing text:first-of-type");
    assert_eq!(labels(), ["file[/srv/backup/job.conf]", "noop[module base]"], "the failure and its neighbour");
    browser.follow("#graph a", "Show the whole graph");
    browser.wait_for("#drawing .module.bad", &["backup", "1 of 1 failed"]);
    assert_eq!(browser.texts("#drawing .resource"), [""; 0]);
    browser.wait_for("#history", &["file[/srv/shop.conf]: ", "version 2"]);
    browser.save_picture("host");
    browser.follow("#drawing a", "▸ nginx");
    for site in ["shop", "blog", "wiki", "mail", "status"] {
        let is_of_site = |label: &&String| label.contains('…') && label.contains(site) && label.chars().count() <= 34;
        assert_eq!(labels().iter().filter(is_of_site).count(), 1, "{site}: {:?}", labels());
    }
    browser.set_dark(true);
    browser.save_picture("host-open-dark");
    browser.set_dark(false);
    browser.follow("#graph a", "Fold nginx");
    assert_eq!(browser.texts("#drawing .resource"), [""; 0]);
}

fn a_host_shows_differences_but_no_secrets(fleet: &PageFleet, browser: &LabBrowser<'_>, url: &str) {
    fleet.mgmt("web4", "pause /srv/etc/token /srv/etc/password");
    fleet.sh("cd /hosts/web4/etc; echo private-wrong >token; echo private-wrong >password");
    browser.follow("h1 a", "prod");
    browser.follow("#hosts a", "web4");
    browser.wait_for(
        "#differences",
        &["-ssl_protocols TLSv1.2;", "+ssl_protocols TLSv1.3;", "contents hidden", "password"],
    );
    browser.wait_for("#view", &["is paused by anna", "TLS test"]);
    browser.save_picture("differences");
    let details = |url: &str| fleet.host.run(&["curl", "-sf", "--noproxy", "*", &format!("{url}hosts/web4")]);
    let (of_admin, of_member) = (details(url), details(&fleet.page("web1")));
    assert!(!of_admin.contains("private-") && of_member.contains("tls.conf"), "{of_admin}\n{of_member}");
    for text in ["TLSv1", "TLS test", "noop[module base]"] {
        assert!(of_admin.contains(text) && !of_member.contains(text), "{text}: {of_member}");
    }
}

fn texts_of_hosts_stay_texts_and_fit_a_telephone(fleet: &PageFleet, browser: &LabBrowser<'_>) {
    let markup = format!("</script><img src=x onerror=alert(1)>{}", "w".repeat(60));
    fleet.host.write("/anna/own.yaml", &format!("resources: {{exec: [{{name: '{markup}', cmd: 'false'}}]}}"));
    fleet.join("mgmt", "", ["own1".to_owned()], "/anna/own.yaml --label rack=r7");

    browser.resize(360, 740);
    browser.follow("h1 a", "prod");
    let images_and_width = "[document.images.length, document.documentElement.scrollWidth]";
    browser.wait_for("#problems", &[&markup]);
    assert_eq!(browser.evaluate(images_and_width), json!([0, 360]));
    browser.follow("#problems a", "own1");
    browser.wait_for("#summary", &["rack=r7"]);
    ["#wrong", "#drawing", "#history"].iter().for_each(|part| browser.wait_for(part, &[&markup]));
    fleet.host.write("/anna/own.yaml", "resources: [");
    browser.wait_for("#reported", &["refused", "own.yaml"]);
    browser.save_picture("host-telephone");
    assert_eq!(browser.evaluate(images_and_width), json!([0, 360]));
    browser.resize(1160, 860);
}

fn a_graph_too_large_for_one_answer_shows_its_worst(fleet: &PageFleet, browser: &LabBrowser<'_>) {
    // Quotes grow most on their way through the mesh.
    let noops: Vec<_> = (0..2500).map(|number| json!({"name": format!("{number}{}", "\"".repeat(200))})).collect();
    let graph = json!({"resources": {"noop": noops, "exec": [{"name": "last", "cmd": "false"}]}});
    fleet.host.write("/anna/own.yaml", &graph.to_string());
    browser.press(ESCAPE);
    browser.wait_for("#view", &["2501 resources", "exec[last]", "resources not shown"]);
    assert_eq!(browser.texts("#drawing a").len(), 120);
    browser.follow("h1 a", "prod");
}

/// Each further agent has 50 resources, of which one fails.
fn add_agents(fleet: &PageFleet, browser: &LabBrowser<'_>) {
    let Some(count) = number_from::<usize>("MGMT_HOSTS") else { return };
    let noops: Vec<_> = (1..50).map(|number| json!({"name": format!("step {number}")})).collect();
    let graph = json!({"resources": {"noop": noops, "exec": [{"name": "sync", "cmd": "false"}]}});
    fleet.host.write("/anna/many.yaml", &graph.to_string());
    let names = (browser.texts(ROWS).len()..count).map(|number| format!("app{number}"));
    // An open page would slow down the joins.
    let url = browser.evaluate("location.href");
    browser.open("about:blank");
    fleet.join("mgmt", &format!("--uses {count}"), names.clone(), "/anna/many.yaml --no-watch");
    browser.open(url.as_str().unwrap());
    browser.wait_for("#problems li", &["exec[sync]", &format!("{} hosts", names.len())]);
    browser.save_picture("many-hosts");
}

/// The rows of the real hosts are repeated. The times include the layout, and are printed, not asserted.
fn a_refresh_of_300_hosts_touches_only_what_has_changed(browser: &LabBrowser<'_>) {
    let script = "const done = arguments[0], median = times => times.sort((a, b) => a - b)[times.length >> 1];
        const timed = work => { const start = performance.now(); work(); document.body.offsetHeight; return performance.now() - start; };
        (async () => {
          const asked = [];
          for (let round = 0; round < 5; round++) { const start = performance.now(); await ask('state'); asked.push(performance.now() - start); }
          const real = fleet.hosts.length, silent = fleet.hosts.filter(row => row.state === 'no answer').length;
          for (let n = real; n < 300; n++) {
            const model = fleet.hosts[n % real].host, host = `copy${n}`;
            fleet.hosts.push({ ...fleet.hosts[n % real], host });
            for (const { hosts } of fleet.problems) hosts.push(...hosts.filter(([name]) => name === model).map(([, subject]) => [host, subject]));
            for (const { hosts } of fleet.deploys) hosts.push(...hosts.filter(one => one.host === model).map(one => ({ ...one, host })));
          }
          const first = timed(render), link = document.querySelector('tbody tr:last-child a');
          const changes = new MutationObserver(() => {});
          link.focus();
          changes.observe(document.body, { subtree: true, childList: true, attributes: true, characterData: true });
          const refresh = median([1, 2, 3, 4, 5].map(() => timed(render)));
          fleet.hosts.find(row => row.last_change).last_change = '2000-01-01T00:00:00Z';
          render();
          const touched = changes.takeRecords().length;
          const sort = median(['-host', 'host', 'change', '-host', 'state'].map(sort => timed(() => { history.replaceState(null, '', linkTo({ sort })); render(); })));
          const rows = document.querySelectorAll('tbody tr').length;
          done({ checks: [rows >= 300, touched, link === document.activeElement], real, silent, state: median(asked), first, refresh, sort });
        })();";
    let result = browser.post("/execute/async", &json!({"script": script, "args": []}));
    let [state, first, refresh, sort] = ["state", "first", "refresh", "sort"].map(|key| result[key].as_f64().unwrap());
    print_result(&format!(
        "page: the state of {} agents ({} silent) in {state:.0} ms; 300 rows drawn in {first:.0} ms, refreshed in {refresh:.0} ms, sorted in {sort:.0} ms",
        result["real"], result["silent"]
    ));
    assert_eq!(result["checks"], json!([true, 1, true]), "all rows, one changed text, and the focus stays");
}
