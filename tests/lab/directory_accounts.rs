//! Users and groups in a real LDAP server.

use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost};
use crate::tools::traits::Trait;

const LOCAL_TWINS: &str = "grep -hE '^(dora|staffers):' /etc/passwd /etc/group | cut -d: -f1 | xargs";

#[test]
fn an_outage_creates_no_local_account_without_confirmation() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = SystemdHost::boot_with_traits(&[Trait::Ldap], &[]);
    let accounts = "user: [{name: dora, group: staffers}], group: [{name: staffers}]";
    // Any lookup counts as having seen the account.
    host.expect_apply("file: [{path: /srv/a, content: a, owner: dora, group: staffers}]", 0, &[]);
    host.sh("systemctl stop slapd");
    host.expect_apply(
        "user: [{name: dora}]",
        1,
        &["user dora was in a directory service", "mgmt confirm 'user[dora]'"],
    );
    host.expect_apply("user: [{name: staffers}]", 1, &["group staffers was in a directory service"]);
    host.expect_apply(accounts, 1, &["group staffers was in a directory service"]);
    assert!(host.shell("mgmt resume --accept --yes").contains("nothing to confirm"));

    host.sh("install -D /srv/site/graph.yaml /etc/mgmt/graph.d/a.yaml; mgmt setup");
    assert!(host.sh("systemctl show -p After mgmt").contains("nss-user-lookup.target"));
    host.wait_for("mgmt status --local", "the directory service to return group staffers again");
    host.sh("systemctl start slapd");
    host.wait_until_right();
    assert_eq!(host.sh(LOCAL_TWINS), "\n");

    host.sh("systemctl stop slapd; systemctl restart mgmt");
    for (resource, awaited, twins) in
        [("group[staffers]", "group staffers", "staffers\n"), ("user[dora]", "user dora", "dora staffers\n")]
    {
        host.wait_for("mgmt status --local", &format!("to return {awaited} again"));
        host.sh(&format!("mgmt resume '{resource}' --accept --yes"));
        host.wait_for(LOCAL_TWINS, twins);
    }
    // The account is local from now on, so its loss is ordinary drift.
    host.wait_until_right();
    host.sh("userdel dora");
    host.wait_for(LOCAL_TWINS, "dora staffers");
}

#[test]
fn a_directory_user_joins_and_leaves_local_groups() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS);
    let host = SystemdHost::boot_with_traits(&[Trait::Ldap], &[]);
    let groups = || host.sh("grep -E '[:,]dora(,|$)' /etc/group | cut -d: -f1 | sort | xargs");
    let join = "user: [{name: dora, groups: [adm], append: true}]";
    host.expect_apply(join, 0, &["added to groups adm"]);
    host.sh("gpasswd -a dora sudo; gpasswd -d dora adm");

    for (resources, expected) in [
        (join, "adm sudo\n"),
        ("user: [{name: dora, groups: [adm, mail, staff]}]", "adm mail staff\n"),
        ("user: [{name: dora, groups: [mail, staff, staffers, '20513']}]", "mail staff\n"),
    ] {
        host.expect_apply(resources, 0, &["1 changed"]);
        host.expect_apply(resources, 0, &["1 ok"]);
        assert_eq!(groups(), expected);
    }
    host.expect_apply("user: [{name: dora, shell: /bin/sh}]", 1, &["which mgmt does not change"]);

    for listed in ["mail, staff, adm", "mail, staff"] {
        let graph = format!("{{prune: lab, resources: {{user: [{{name: dora, groups: [{listed}], append: true}}]}}}}");
        host.write("/srv/site/graph.yaml", &graph);
        host.sh("mgmt apply /srv/site");
    }
    assert_eq!(groups(), "mail staff\n");

    host.sh("systemctl stop slapd");
    host.expect_apply("user: [{name: dora, state: absent}]", 0, &["1 changed"]);
    assert_eq!([groups(), host.sh(LOCAL_TWINS)], ["\n", "\n"]);
}
