//! Calls that no check mode can judge: the graph says when they run.

use super::{graph_of, mgmt};
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// Writes the body of each POST into a line.
const SERVER: &str = "import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open('/srv/posts', 'ab') as posts:
            posts.write(self.rfile.read(int(self.headers['Content-Length'])) + b'\\n')
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(('127.0.0.1', 8123), Handler).serve_forever()";

pub(super) fn check_triggers(host: &SystemdHost) {
    host.write("/srv/server.py", SERVER);
    host.sh(": >/srv/posts; systemd-run -q python3 /srv/server.py");
    host.wait_for("ss -ltn", ":8123");
    let post = |args: &str, trigger: &str| {
        format!("module: uri, args: {{url: 'http://127.0.0.1:8123', method: POST, use_proxy: no, {args}}}, {trigger}")
    };
    let posts = || host.sh("sort /srv/posts | xargs");
    mgmt(host, "apply", &graph_of([post("body: unchecked", "")])).shows(1, &["`refreshonly`, `creates` or `always`"]);
    mgmt(host, "validate", &graph_of([post("", "always: true, creates: /a")])).expect_text("only one of");
    let graph = graph_of([
        post("src: /srv/body", "refreshonly: true"),
        post("body: first, dest: /srv/answer", "creates: /srv/answer"),
        post("body: each", "always: true, notify: 'ansible[r3]'"),
        post("body: never", "refreshonly: true"),
    ]) + "  file: [{path: /srv/body, content: notified, notify: ['ansible[r0]', 'ansible[r2]']}]";
    mgmt(host, "plan", &graph).shows(0, &["has to run: refreshed", "/srv/answer is missing", "uri would run"]);
    assert_eq!(posts(), "\n");
    mgmt(host, "apply", &graph).shows(0, &["3 changed"]);
    assert_eq!(posts(), "each first notified\n");
    mgmt(host, "apply --detailed-exitcode", &graph).expect_code(0);
    assert_eq!(posts(), "each each first notified\n");
    mgmt(host, "apply", &graph_of([post("body: wrong, status_code: 201", "always: true")])).shows(1, &["was 200"]);
    assert_eq!(posts(), "each each first notified wrong\n");
}

#[test]
#[ignore = "long: .ci/release ansible"]
fn a_pulled_image_notifies_only_when_its_tag_has_moved() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let root = "trixie ansible docker.io docker-cli docker-registry python3-requests patch iproute2";
    let host = SystemdHost::boot_release(&Vec::from_iter(root.split(' ')));
    check_triggers(&host);

    host.sh("cd /srv; echo old >patched; echo new | diff -u patched - >change.diff || true");
    let patch = graph_of(["module: ansible.posix.patch, args: {src: /srv/change.diff, dest: /srv/patched}"]);
    mgmt(&host, "plan", &patch).shows(0, &["1 would change"]);
    mgmt(&host, "apply", &patch).shows(0, &["1 changed"]);
    assert_eq!(host.read("/srv/patched").unwrap(), "new\n");

    // The root of a test host is an overlay.
    host.write("/etc/docker/daemon.json", r#"{"storage-driver": "vfs"}"#);
    let registry = "{version: 0.1, storage: {inmemory: {}}, http: {addr: '127.0.0.1:5000'}}";
    host.write("/etc/docker/registry/config.yml", registry);
    host.sh("systemctl reset-failed; systemctl restart docker docker-registry");
    host.wait_for("ss -ltn", "127.0.0.1:5000");
    let image = "127.0.0.1:5000/app";
    let import = || host.sh(&format!("tar -C /srv -c patched | docker import - {image}"));
    let publish = || {
        let id = import();
        host.sh(&format!("docker push {image}"));
        // The host is left with another image under this tag.
        assert_ne!(import(), id);
        id
    };
    let graph = graph_of([format!(
        "module: community.docker.docker_image_pull, args: {{name: '{image}', pull: always}}, always: true, \
         watchfiles: [/srv/released], notify: 'exec[restart]'"
    )]) + "  exec: [{name: restart, cmd: 'echo restart >>/srv/restarts', shell: /bin/sh, refreshonly: true}]";
    publish();
    mgmt(&host, "apply", &graph).shows(0, &["2 changed"]);
    mgmt(&host, "apply --detailed-exitcode", &graph).expect_code(0);
    let _agent = host.agent(&graph);
    host.wait_until_right();
    let id = publish();
    host.sh("touch /srv/released");
    host.wait_for(&format!("docker images -q --no-trunc {image}:latest"), &id);
    host.wait_until_right();
    assert_eq!(host.read("/srv/restarts").unwrap(), "restart\nrestart\n");
}
