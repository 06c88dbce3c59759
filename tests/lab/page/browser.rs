//! Drives Chromium on a lab host.

use base64::Engine;
use mgmt_testkit::wait::{WAIT_MAX, wait_until, wait_within};
use serde_json::{Value, json};

use crate::tools::systemd_host::SystemdHost;

const ENTER: char = '\u{e007}';
pub(super) const TAB: char = '\u{e004}';
pub(super) const ESCAPE: char = '\u{e00c}';
const BROWSER_OPTIONS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
    --disable-component-update --disable-sync --user-data-dir=/tmp/profile";

/// A WebDriver session on a host without a way to other machines.
pub(super) struct LabBrowser<'h> {
    host: &'h SystemdHost,
    url: String,
}

impl<'h> LabBrowser<'h> {
    pub(super) fn start(host: &'h SystemdHost) -> Self {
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

    pub(super) fn post(&self, path: &str, body: &Value) -> Value {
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

    pub(super) fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    pub(super) fn resize(&self, width: u32, height: u32) {
        self.devtools(
            "Emulation.setDeviceMetricsOverride",
            &json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500}),
        );
    }

    pub(super) fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    pub(super) fn open(&self, url: &str) {
        self.post("/url", &json!({"url": url}));
    }

    /// The text of each element that a selector finds.
    pub(super) fn texts(&self, selector: &str) -> Vec<String> {
        let texts = format!("[...document.querySelectorAll({})].map(node => node.textContent.trim())", json!(selector));
        serde_json::from_value(self.evaluate(&texts)).unwrap()
    }

    /// Waits until one element has all of these texts.
    #[track_caller]
    pub(super) fn wait_for(&self, selector: &str, parts: &[&str]) {
        let is_shown = || self.texts(selector).iter().any(|text| parts.iter().all(|part| text.contains(part)));
        self.wait_until(&format!("{parts:?} in {selector}"), is_shown);
    }

    #[track_caller]
    pub(super) fn wait_until(&self, what: &str, is_shown: impl FnMut() -> bool) {
        let page = || self.evaluate("document.body.innerText").as_str().unwrap().to_owned();
        assert!(wait_within(WAIT_MAX, is_shown).is_some(), "the page does not show {what}:\n{}", page());
    }

    /// Presses a key, by its character or its code in WebDriver.
    pub(super) fn press(&self, key: char) {
        let strokes = ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        self.post("/actions", &json!({"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]}));
    }

    /// Follows the first link with this text by the Enter key, and waits until the page has reacted.
    #[track_caller]
    pub(super) fn follow(&self, selector: &str, text: &str) {
        self.wait_for(selector, &[text]);
        let (links, text) = (format!("[...document.querySelectorAll({})]", json!(selector)), json!(text));
        self.evaluate(&format!("{links}.find(link => link.textContent.includes({text})).focus()"));
        self.evaluate("(window.moved = false, addEventListener('hashchange', () => window.moved = true))");
        self.press(ENTER);
        wait_until("the link is followed", || self.evaluate("window.moved") == true);
    }

    pub(super) fn set_dark(&self, is_dark: bool) {
        let scheme = json!({"name": "prefers-color-scheme", "value": if is_dark { "dark" } else { "light" }});
        self.devtools("Emulation.setEmulatedMedia", &json!({"features": [scheme]}));
    }

    /// Saves the whole page in the directory `MGMT_SCREENSHOTS`, if that is set.
    pub(super) fn save_picture(&self, name: &str) {
        let Some(directory) = std::env::var_os("MGMT_SCREENSHOTS") else { return };
        let clip = self.evaluate(
            "({x: 0, y: 0, width: innerWidth, height: Math.min(document.body.scrollHeight, 2400), scale: 1})",
        );
        let picture = self.devtools("Page.captureScreenshot", &json!({"clip": clip, "captureBeyondViewport": true}));
        let bytes = base64::engine::general_purpose::STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
        std::fs::write(std::path::Path::new(&directory).join(format!("{name}.png")), bytes).unwrap();
    }
}
