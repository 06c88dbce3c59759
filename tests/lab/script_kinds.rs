//! A kind of the site under the service: planned, deployed, repaired, paused and taken back.

use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::one_host_site::{DEPLOY_NEEDS, DEPLOY_POLICY};
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

/// The name of a kind, the command that spoils it, and a part of its failure.
const BAD_KINDS: [[&str; 3]; 5] = [
    ["hangs", "sed -i '1a sleep 1000' run; echo 'timeout: {get: 1}' >>kind.yaml", "ran longer than 1 s"],
    ["floods", "sed -i '1a yes' run", "printed more than 1 MiB"],
    ["lies", "sed -i '1a echo state=absent; exit' run", "reported success, but state is absent"],
    ["plain", "chmod -x run", "chmod +x kinds/plain/run"],
    ["writes", "sed -i '1a touch /etc/slip || exit' run", "set `read_only: false`"],
];

fn check_bad_kinds(host: &SystemdHost) {
    host.write("/srv/bad/graph.yaml", "resources:\n");
    for [name, spoil, _] in BAD_KINDS.into_iter().chain([["good", "", ""]]) {
        host.sh(&format!(
            "cd /srv/bad; mgmt kind new {name}; echo '  {name}: [{{path: {name}}}]' >>graph.yaml
            cd kinds/{name}; {spoil}"
        ));
    }
    let failures = BAD_KINDS.map(|[.., failure]| failure);
    host.run_any(&["mgmt", "apply", "/srv/bad"]).shows(1, &failures).shows(1, &["1 changed", "5 failed"]);
    assert_eq!(host.read("/etc/slip"), None);
}

fn check_deploys(host: &SystemdHost) {
    host.become_site();
    // It names no path as its own, so a pause finds it by its name alone.
    host.sh("cd /srv/site; mgmt kind new banner; mgmt explain banner | grep 'one line of text'
        sed -i 's/^owns:.*/watch: {paths: [$p_path]}/' kinds/banner/kind.yaml; echo old >/etc/a; echo old >/etc/b");
    let write =
        |resources: &str| host.write("/srv/site/graph.yaml", &format!("{DEPLOY_POLICY}resources:\n{resources}"));
    write("  banner: [{path: /etc/a}]");
    host.deploy_site("--plan --guards").shows(0, &["text is old, wanted hello"]);
    assert_eq!(host.sh("cat /etc/a"), "old\n");
    host.deploy_site("").expect_code(0);
    host.sh("echo damaged >/etc/a");
    host.wait_for("cat /etc/a", "hello");

    write(
        "  banner: [{path: /etc/a, text: new}, {path: /etc/b}]\n  exec:\n  - name: operator\n    shell: /bin/sh\n    \
         cmd: mgmt pause 'banner[/etc/a]'; false\n    \
         after: ['banner[/etc/a]', 'banner[/etc/b]']",
    );
    host.deploy_site("").shows(5, &["rolled back to version 1", "banner[/etc/a] is paused"]);
    assert_eq!(host.sh("cat /etc/a /etc/b"), "new\nold\n");
    host.sh("mgmt resume --yes 'banner[/etc/a]'");
    host.wait_for("cat /etc/a", "hello");
}

#[test]
fn a_kind_of_the_site_is_deployed_and_fails_alone() {
    needs!(MEDIUM, SYSTEMD_NEEDS, DEPLOY_NEEDS);
    let host = SystemdHost::boot();
    check_bad_kinds(&host);
    check_deploys(&host);
}

#[test]
#[ignore = "long: .ci/release setups"]
fn setups_with_a_kind_of_the_site_work_on_debian_13() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let host = SystemdHost::boot_release(&["trixie", "openssh-client", "iproute2"]);
    check_bad_kinds(&host);
    check_deploys(&host);
}
