//! `mgmt page` in a real browser. `MGMT_SCREENSHOT=docs/reference/page.png` saves the picture of the manual.

use base64::Engine;
use mgmt_testkit::wait::wait_until;
use serde_json::{Value, json};

use crate::tools::requirements::Requirement;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const GRAPH: &str = "
resources:
  user: [{name: shop}]
  file:
  - {path: /srv/shop/, state: exists, owner: shop}
  - {path: /srv/shop/app.conf, content: 'port 8080', notify: ['exec[warm cache]']}
  - {path: /srv/shop/tls.conf, content: 'tls on', notify: ['exec[warm cache]']}
  - {path: /etc/motd, content: hello}
  exec:
  - {name: warm cache, cmd: 'true', refreshonly: true}
  - {name: backup, cmd: 'ls /mnt/backup', after: ['user[shop]']}";
const BROWSER_OPTIONS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
    --disable-component-update --disable-sync --user-data-dir=/tmp/profile";

/// A WebDriver session on a host without a way to other machines.
struct LabBrowser<'h> {
    host: &'h SystemdHost,
    url: String,
}

impl<'h> LabBrowser<'h> {
    fn start(host: &'h SystemdHost) -> Self {
        host.sh("systemd-run chromedriver --port=9515");
        host.wait_for("curl -s localhost:9515/status", "\"ready\":true");
        // Chromium does not start as root with its sandbox.
        let options: Vec<_> =
            BROWSER_OPTIONS.split(' ').chain(rustix::process::geteuid().is_root().then_some("--no-sandbox")).collect();
        let driver = Self { host, url: "localhost:9515/session".to_owned() };
        let session =
            driver.post("", &json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": options}}}}));
        Self { host, url: format!("{}/{}", driver.url, session["sessionId"].as_str().unwrap()) }
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let answer = self.host.run(&[
            "curl",
            "-s",
            "--noproxy",
            "*",
            "--fail-with-body",
            "--json",
            &body.to_string(),
            &format!("{}{path}", self.url),
        ]);
        serde_json::from_str::<Value>(&answer).unwrap()["value"].take()
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    fn resize(&self, width: u32) {
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            &json!({"width": width, "height": 860, "deviceScaleFactor": 1, "mobile": width < 500}),
        );
    }

    fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    fn wait_for(&self, id: &str, text: &str) {
        wait_until(&format!("#{id} shows {text}"), || {
            self.evaluate(&format!("document.getElementById('{id}').textContent")).as_str().unwrap().contains(text)
        });
    }
}

#[test]
fn the_page_is_live_searchable_fits_a_telephone_and_shows_names_as_text() {
    needs!(
        HEAVY,
        SYSTEMD_NEEDS,
        &[Requirement::Program("chromedriver", "chromium chromium-driver"), Requirement::Program("curl", "curl")]
    );
    let host = SystemdHost::with_service(
        "hostname web1; mkdir /etc/mgmt; echo 'mesh: {new_cluster: true}' >/etc/mgmt/agent.yaml",
        GRAPH,
    );
    host.wait_for("mgmt status", "6 changed");
    host.sh("systemd-run -p StandardError=journal -p StandardOutput=file:/tmp/url mgmt page --hostname web1; for h in web2 db1; do systemd-run mgmt run empty --hostname $h; done");
    host.wait_for("cat /tmp/url", "localhost:9234");
    let browser = LabBrowser::start(&host);
    browser.resize(1160);
    browser.post("/url", &json!({"url": host.read("/tmp/url").unwrap().trim()}));
    host.sh("SUDO_USER=anna mgmt pause /srv/shop/tls.conf -m 'TLS test'; echo off >/srv/shop/tls.conf; rm /etc/motd");
    for (id, text) in [
        ("mesh", "master, leads"),
        ("mesh", "upweb2"),
        ("mesh", "updb1"),
        ("graph", "paused"),
        ("notices", "by anna"),
        ("events", "after the event"),
    ] {
        browser.wait_for(id, text);
    }
    if let Some(path) = std::env::var_os("MGMT_SCREENSHOT") {
        let picture = browser.devtools("Page.captureScreenshot", &json!({}));
        std::fs::write(
            path,
            base64::engine::general_purpose::STANDARD.decode(picture["data"].as_str().unwrap()).unwrap(),
        )
        .unwrap();
    }
    let markup = format!("</script><img src=x onerror=alert(1)>{}", "w".repeat(60));
    host.write("/etc/mgmt/graph.d/b.yaml", &format!("resources: {{exec: [{{name: '{markup}', cmd: 'false'}}]}}"));
    ["graph", "resources", "mesh", "events"].iter().for_each(|id| browser.wait_for(id, &markup));
    browser.resize(360);
    assert_eq!(browser.evaluate("[document.images.length, document.documentElement.scrollWidth]"), json!([0, 360]));
    browser.evaluate("document.getElementById('search').focus()");
    browser.devtools("Input.insertText", &json!({"text": "MOTD"}));
    browser.wait_for("legend", "1 of 8 resources");
    // A request to another address would break the content policy, which the browser logs.
    assert_eq!(browser.post("/se/log", &json!({"type": "browser"})), json!([]));
    host.sh("systemctl stop mgmt");
    browser.wait_for("offline", "Not live");
}
