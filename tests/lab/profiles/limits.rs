//! What other systems lack or do differently: mgmt either copes, or its error names the cause.

use std::fs;
use std::process::Command;

use mgmt_testkit::process::{MGMT, ProgramOutput};

use super::boot;
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::Requirement;
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};
use crate::tools::traits::Profile;

fn apply(host: &SystemdHost, resources: &str) -> ProgramOutput {
    host.write("/srv/graph.yaml", &format!("resources: {{{resources}}}"));
    host.run_any(&["bash", "-lc", "mgmt apply /srv/graph.yaml 2>&1"])
}

#[test]
fn without_openat2_each_operation_on_a_tree_names_the_kernel_version() {
    needs!(LIGHT, &[Requirement::Strace]);
    let directory = tempfile::tempdir().unwrap();
    let prepare =
        "for name in source old owned purged; do mkdir -p $name/a/b; echo >$name/a/b/f; done; tar -cf a.tar source";
    ProgramOutput::run(Command::new("sh").args(["-ec", prepare]).current_dir(&directory)).expect_code(0);
    for resource in [
        "file: [{path: HERE/copy/, source: HERE/source/, recurse: true, state: exists}]",
        "file: [{path: HERE/old/, state: absent, recurse: true, force: true}]",
        "file: [{path: HERE/owned/, owner: nobody, recurse: true}]",
        "file: [{path: HERE/purged/, state: exists, recurse: true, purge: true}]",
        "archive: [{path: HERE/unpacked, source: HERE/a.tar}]",
    ] {
        let graph = format!("resources: {{{resource}}}").replace("HERE", directory.path().to_str().unwrap());
        fs::write(directory.path().join("graph.yaml"), graph).unwrap();
        let mut strace = Command::new("strace");
        strace.args(["-fo", "/dev/null", "--trace=openat2", "--inject=openat2:error=ENOSYS", &MGMT, "apply"]);
        strace.arg("--prefix").arg(directory.path().join("state")).arg(directory.path().join("graph.yaml"));
        ProgramOutput::run(&mut strace).shows(1, &["needs Linux 5.6 or later"]);
    }
}

#[test]
fn a_strict_umask_a_container_and_fips_mode_are_handled() {
    needs!(LIGHT, SYSTEMD_NEEDS, &[Requirement::UserNamespaces, Requirement::Program("git", "git")]);
    let host = SystemdHost::boot();
    host.sh("rm -rf /var/lib/mgmt /etc/mgmt; echo 'umask 027' >/etc/profile.d/umask.sh
        git init -qb main /srv/origin; cd /srv/origin; mkdir a; echo >a/f; git add a
        git -c user.name=a -c user.email=a@b commit -qm first");
    apply(&host, "git: [{path: /srv/new/clone, url: /srv/origin}]").expect_code(0);
    assert_eq!(host.sh("cd /srv; stat -c %a new new/clone new/clone/a new/clone/a/f"), "755\n755\n755\n644\n");

    apply(&host, "pkg_source: [{name: a, url: 'ppa:anna/tools'}]").shows(65, &["/anna/tools/ubuntu"]);

    // Root of a user namespace, with the parameter of a network namespace that it does not own.
    host.write("/srv/graph.yaml", "resources: {sysctl: [{name: net.ipv4.ip_default_ttl, value: 77, persist: false}]}");
    let line =
        "setpriv --reuid 1234 --regid 1234 --clear-groups unshare -Ur mgmt apply --prefix /tmp/state /srv/graph.yaml";
    host.run_any(&["sh", "-c", line]).shows(1, &["on the container's host"]);

    host.write("/srv/site/graph.yaml", "values: {pin: }\nlayers: [{file: pin.age, as: pin}]\nresources: {file: [{path: /srv/pin, content: '{{ pin }}'}]}");
    host.sh("cd /srv/site; rm -f /etc/ssh/ssh_host_*; ssh-keygen -qt ecdsa -N '' -f /etc/ssh/ssh_host_ecdsa_key
        ssh-keygen -qt ed25519 -N '' -f /srv/operator; echo 1234 | age -R /srv/operator.pub -o pin.age");
    host.run_any(&["sh", "-c", "mgmt apply /srv/site 2>&1"]).expect_text("without an ed25519 SSH host key");
}

#[test]
#[ignore = "long: .ci/release profiles"]
fn kinds_for_debian_say_so_on_red_hat() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let host = boot(Profile::RedHat9, "");
    host.sh("rm /usr/bin/dpkg-divert; rm -r /var/lib/dpkg");
    for (resource, advice) in [
        ("locale: [{name: de_DE.UTF-8}]", "glibc-langpack"),
        ("diversion: [{path: /etc/issue}]", "needs dpkg"),
        ("alternative: [{name: pager, path: /usr/bin/more}]", "as on Debian and Ubuntu"),
        ("mariadb_database: [{name: shop}]", "MySQL is not supported"),
    ] {
        apply(&host, resource).shows(1, &[advice]);
    }
    let warning = "dnf never creates /run/reboot-required";
    apply(&host, "reboot: [{name: host}]").shows(0, &[warning]);
    assert!(!apply(&host, "reboot: [{name: host, if_exists: []}]").expect_code(0).out.contains(warning));
}

#[test]
#[ignore = "long: .ci/release profiles"]
fn library_kinds_accept_the_accounts_of_a_directory() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    let host = boot(Profile::Hardened, "python3-venv");
    let resources = "password: [{path: /srv/password, owner: dora, group: domain users}], \
        certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example], key_owner: dora, key_group: domain users}], \
        venv: [{path: /opt/tools, owner: dora}]";
    apply(&host, resources).shows(0, &["3 changed"]);
    assert_eq!(host.sh("stat -c %u:%g /srv/password /srv/a.key /opt/tools"), "20001:20513\n20001:20513\n20001:20000\n");
    apply(&host, resources).shows(0, &["3 ok"]);
}
