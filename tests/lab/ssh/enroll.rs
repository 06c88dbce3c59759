//! `mgmt enroll`, and the commands of an operator afterwards.

use std::time::Duration;

use mgmt_base::control::members::{MemberList, MemberRole, MemberState};
use mgmt_testkit::wait::wait_within;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

use super::{PASSWORD, SSH_NEEDS, SshHosts};

const SITE: &str = "resources:
  file:
  - {path: /etc/who, content: '{{ host }} {{ facts.address }}'}
  - {path: /etc/role, content: web, hosts: [role=web]}
  - {path: /etc/role, content: db, hosts: ['db*']}
";
const FLEET: &str = "hosts:
  web1: {labels: {role: web}}
  web2: {ssh: ops@web2, labels: {role: web}}
  db1: {ssh: ops@db1}
  db2: {ssh: 10.77.0.4}
";
const SHARING_SITE: &str = "resources:
  file:
  - {path: /etc/role, content: web, hosts: [role=web]}
  - {path: /srv/shared/, state: exists, recurse: true, purge: true}
  - {name: '@@of-{{ host }}', path: '/srv/shared/{{ host }}', content: here, state: exists}
collect: [{kind: file, pattern: /srv/shared/}]
";
/// Succeeds on a host without a service, a membership and a site.
const UNMANAGED: &str = "! systemctl -q is-active mgmt && ! systemctl -q is-enabled mgmt && test -z \"$(find /etc/mgmt \
    /var/lib/mgmt -name 'membership*' -o -name '*.pem' -o -name obey -o -name site)\"";
/// The files whose change would mean that a host was touched, and the start of its agent.
const TOUCHED: &str = "stat -c '%n %i %z' /usr/local/bin/mgmt /etc/systemd/system/mgmt.service /var/lib/mgmt/.name \
    /var/lib/mgmt/*/peer.toml /var/lib/mgmt/*/deploy/obey; mgmt status --local --json | grep -m 1 started";

/// Exactly these members are up, and three of them are admins and masters.
#[track_caller]
fn assert_members(hosts: &SshHosts, names: &[&str]) {
    let mut output = String::new();
    let is_reached = wait_within(Duration::from_secs(120), || {
        output = hosts.run("mgmt -q members --json").out;
        let Ok(MemberList { mut members, .. }) = serde_json::from_str(&output) else { return false };
        members.sort_by_key(|member| member.host.clone());
        members.iter().map(|member| &member.host).eq(names)
            && members.iter().all(|member| member.state == MemberState::Up)
            && members.iter().filter(|member| member.admin && member.role == MemberRole::Master).count() == 3
            && members.iter().filter(|member| member.admin || member.role == MemberRole::Master).count() == 3
    });
    assert!(is_reached.is_some(), "{output}");
}

/// Four hosts that differ in all that a login can meet. All have the same address on their default route.
fn unlike_hosts() -> SshHosts {
    let hosts = SshHosts::boot(&["web1", "web2", "db1", "db2"], &["sudo", "tcsh", "fish"]);
    hosts.add_user("web2", "tcsh", "ALL");
    hosts["web2"].sh(r"echo 'echo Welcome; echo -n half a line' >~ops/.cshrc");
    hosts.add_user("db1", "fish", "NOPASSWD: ALL");
    hosts["db1"]
        .sh("for d in /tmp /home; do mount --bind $d $d; mount -o remount,bind,noexec $d; done; hostname debian");
    hosts["db2"].sh("hostname debian; mount --bind /var/lib /var/lib; mount -o remount,bind,noexec /var/lib");
    for (_, host) in &hosts.hosts {
        host.sh("ip link add nat type veth peer name outside; ip link set outside up; ip link set nat up
            ip address add 10.0.2.15/24 dev nat; ip route replace default dev nat");
    }
    hosts.laptop.write("/srv/fleet.yaml", FLEET);
    hosts.laptop.write("/srv/password", &format!("{PASSWORD}\r\n"));
    hosts.write_site(SITE);
    hosts
}

#[test]
fn unlike_bare_hosts_run_a_site_after_two_commands_and_are_operated_from_the_laptop() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let (hosts, enroll) = (unlike_hosts(), "mgmt enroll /srv/fleet.yaml --sudo-password-file /srv/password");
    hosts.expect("mgmt enroll /srv/fleet.yaml", 69, &["web2: sudo needs a password", "nothing was changed"]);
    hosts.expect(
        "echo wrong >wrong; mgmt enroll /srv/fleet.yaml --sudo-password-file wrong",
        69,
        &["sudo rejected the password"],
    );
    hosts.expect("mgmt enroll 10.77.0.3,10.77.0.4", 64, &["are both called debian"]);
    let plan = ["install, create mesh", "\ndb1: keeps its system hostname, 'debian'\n"];
    hosts.expect(&format!("{enroll} --plan; ls .config"), 2, &plan);
    let watch = "while :; do cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' ' >>/run/seen; sleep 0.1; done";
    hosts["web2"].write("/run/watch", watch);
    hosts["web2"].sh("systemd-run -u watch sh /run/watch");
    let output = hosts.expect(
        enroll,
        0,
        &["4 of 4 hosts enrolled in prod.", "Site ID: prod:SHA256:", "Failure tolerance: 1 master"],
    );
    print_result(&output);
    let seen = hosts["web2"].sh("systemctl stop watch; cat /run/seen; journalctl");
    assert!(
        seen.contains("ssh-worker")
            && [PASSWORD, "mgmt1_"].iter().all(|secret| !(seen.clone() + &output).contains(secret))
    );
    assert_members(&hosts, &["db1", "db2", "web1", "web2"]);
    hosts.expect("mgmt deploy /srv/site --soak 1s", 0, &["Deploy complete: 4 updated. All hosts run version 1."]);
    for ((name, host), number) in hosts.hosts.iter().zip(1..) {
        assert_eq!(
            host.sh("cat /etc/who /etc/role"),
            format!("{name} 10.77.0.{number}{}", name.trim_end_matches(['1', '2']))
        );
    }
    hosts.write_site(&format!("{SITE}  - {{path: /etc/sudoers.d/ops, content: '', hosts: [db1]}}\n"));
    hosts.expect("mgmt deploy /srv/site --soak 0.1s", 5, &["db1   rolled back to version 1", "--accept-lockout"]);
    hosts.write_site(SITE);
    let touched = || Vec::from_iter(hosts.hosts.iter().map(|(_, host)| host.sh(TOUCHED)));
    let before = touched();
    assert_eq!(hosts.expect(enroll, 0, &["4 of 4 hosts"]).matches("nothing").count(), 4);
    assert_eq!(touched(), before);
    operate(&hosts);

    hosts.laptop.write("/srv/fleet.yaml", &FLEET.replace("web1: {labels: {role: web", "web1: {labels: {role: lb"));
    hosts.expect(enroll, 69, &["refused: web1: the current labels (role=web) differ from the host list"]);
    hosts.expect(&format!("{enroll} --relabel && mgmt label web1"), 0, &["role=web -> role=lb", "web1: role=lb"]);

    let site = output.split_whitespace().find(|word| word.starts_with("prod:")).unwrap();
    let bob = "export HOME=/srv/bob; mkdir -p $HOME/.ssh; test -e $HOME/.ssh/id_ed25519 || ssh-keygen -qt ed25519 -N '' -f $HOME/.ssh/id_ed25519";
    hosts.expect(&format!("{bob}; mgmt enroll web1"), 69, &["web1 is enrolled in a different site", site]);
    hosts.expect(
        &format!("{bob}; mgmt enroll web1 --site {site} && mgmt deploy status"),
        0,
        &["deploy keys add", "through web1"],
    );
}

/// Every command about the fleet works without a variable, and none about this host reaches another one.
fn operate(hosts: &SshHosts) {
    for (line, text) in [
        ("mgmt status", "prod: connected through "),
        ("mgmt doctor", "ok "),
        ("mgmt doctor db1", "answered in"),
        ("mgmt facts --all-hosts", "10.77.0.4"),
        ("mgmt token create && mgmt token list", "--obey prod:"),
        ("mgmt cluster allow 'db*' app/ && mgmt cluster rules", "app/*"),
        ("mgmt kv put app/a one && mgmt kv list app/", "app/a"),
        ("echo '1 GET app/a' | mgmt kv pipe", "one"),
        ("mgmt snapshot save backup && mgmt snapshot inspect backup", "intact: revision"),
        ("mgmt on '*' -- status", "db2"),
        ("mgmt on db2 -- recheck", "db2: "),
        ("mgmt events --since 1h", "db2: 20"),
        ("mgmt events --since 1h --local --via ops@db1", "db1: 20"),
        ("mgmt who /etc/role", "db2:\n  file["),
        ("mgmt members --via ops@web2 --sudo-password-file /srv/password", "db2"),
        ("mgmt members --via ops@db1", "db2"),
    ] {
        hosts.expect(line, 0, &[text]);
    }
    hosts.expect("mgmt snapshot save backup", 64, &["already exists"]);
    for line in ["mgmt cluster leave --yes", "mgmt status --local", "mgmt recheck"] {
        hosts.expect(line, 69, &["no agent is running"]);
    }
    hosts.expect("mgmt recheck", 69, &["`mgmt on HOSTS -- recheck`"]);
    hosts.expect("mgmt resume --accept", 1, &["`mgmt on HOSTS -- confirm`"]);
    hosts.laptop.write("/srv/secret/graph.yaml", "values: {a: }\nlayers: [{file: s.yaml.age}]\nresources: {}\n");
    let encrypt =
        "cd /srv/secret; cp ~/.ssh/id_ed25519.pub operators.pub; echo 'a: b' >s.yaml; mgmt secret encrypt s.yaml";
    hosts.expect(encrypt, 0, &["encrypted for db1, db2, web1, web2, 1 operator"]);
    hosts.start("events", "mgmt events --follow");
    hosts.start("page", "mgmt page");
    hosts.wait_for("ssh db2 rm /etc/role; grep db2 events.log | grep -c role | grep -x '[2-9]' && echo seen", "seen");
    hosts.wait_for("curl -s $(grep http page.log)state", "db2");
    hosts.expect("kill $(cat events.pid page.pid)", 0, &[]);
    hosts["web1"].wait_for("pgrep -cf '^mgmt deploy relay' | sed s/^/relays:/", "relays:0");
}

#[test]
fn enroll_resumes_after_a_kill_and_the_mesh_outlives_its_founder() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let (hosts, all) = (SshHosts::boot(&["a", "b", "c", "d", "e"], &[]), ["a", "b", "c", "d"]);
    hosts["e"].sh("nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule inet t c meta l4proto udp drop'");
    for step in ["STEPS", "created the mesh", "b is enrolled", "c is enrolled"] {
        hosts.start("killed", "mgmt enroll a,b,c,d");
        hosts.expect(&format!("until grep -qs -e '{step}' -e 'ended with' killed.log; do sleep 0.01; done; kill -9 $(cat killed.pid); :"), 0, &[]);
        hosts.wait_for("cat killed.log", "ended with");
    }
    ["one", "two"].into_iter().for_each(|name| hosts.start(name, "mgmt enroll d,c,b,a"));
    hosts.wait_for("cat one.log two.log | grep -c 'ended with'", "2");
    let codes = hosts.expect(
        "grep -h 'ended with' one.log two.log | sort; cat one.log two.log",
        0,
        &["4 of 4 hosts enrolled in"],
    );
    assert!(
        ["0\nended with 0\n", "0\nended with 75\n"].iter().any(|end| codes.starts_with(&format!("ended with {end}"))),
        "{codes}"
    );
    hosts.expect(
        "mgmt enroll a,b,c,d,e",
        69,
        &["refused: e: no answer from", "UDP is blocked", "4 of 5 hosts enrolled in"],
    );
    hosts["e"].sh("! test -e /etc/mgmt");
    assert_members(&hosts, &all);

    // The first admin has a full disk, then is off, and then is back in a mesh of its own.
    let a_first = "f=.config/mgmt/meshes/prod; python3 -c 'import json, sys; m = json.load(sys.stdin); m[\"value\"][\"admins\"].sort(key=str); \
        print(json.dumps(m))' <$f >sorted; mv sorted $f";
    let through_another = |line: &str, text| {
        let output = hosts.expect(&format!("{a_first}; {line}"), 0, &["prod: connected through ", text]);
        assert!(!output.contains("through a"), "{output}");
    };
    hosts.write_site("resources: {file: [{path: /etc/one, content: one}]}");
    hosts["a"].sh("! cat /dev/zero >/var/lib/filler");
    hosts.wait_for("mgmt members", "disk full");
    hosts.expect("mgmt deploy /srv/site --plan --via a", 74, &["a: cannot use the files of the version: No space"]);
    through_another("mgmt deploy /srv/site --plan", "file[/etc/one]: would change");
    hosts["a"].sh("rm /var/lib/filler; systemctl stop ssh mgmt");
    hosts.wait_for("mgmt members", "down");
    through_another("mgmt deploy /srv/site --soak 1s", "Deploy complete: 3 updated");
    hosts["a"].sh("rm -r /var/lib/mgmt; mgmt cluster init; systemctl start mgmt ssh");
    through_another("mgmt deploy status", "version 1 is deployed");
    hosts.expect("mgmt enroll a,b,c,d", 69, &["refused: a: the host is a member of another mesh"]);
    hosts["a"].sh("systemctl stop mgmt; rm -r /var/lib/mgmt; systemctl start mgmt");
    hosts.expect("mgmt enroll a,b,c,d", 0, &["replace member", "~ file[/etc/one]: would change: missing", "4 of 4"]);
    hosts["a"].wait_for("cat /etc/one", "one");
    assert_members(&hosts, &all);
    upgrade(&hosts);

    hosts.expect("./new enroll --remove d", 0, &["1 of 1 host no longer managed"]);
    hosts["d"].sh(&format!("{UNMANAGED} && echo mine >/etc/one"));
    hosts.expect("./new enroll d --plan", 0, &["~ file[/etc/one]: would change: content differs"]);
}

#[test]
#[ignore = "long: .ci/release ssh"]
fn hosts_come_with_a_plan_and_go_with_their_service_and_exports() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b", "c", "d"], &[]);
    hosts.write_site(SHARING_SITE);
    hosts.expect(
        "rm .ssh/id_ed25519.pub; mgmt enroll a,b,c && mgmt deploy /srv/site --soak 1s",
        0,
        &["All hosts run version 1."],
    );

    hosts["d"].sh("echo mine >/etc/role");
    hosts.laptop.write("/srv/fleet.yaml", "hosts: {late: {ssh: d, labels: {role: web}}}");
    let plan = ["role=web", "~ file[/etc/role]: would change: content differs", "~ file[of-a"];
    hosts.expect("mgmt enroll /srv/fleet.yaml --plan", 0, &plan);
    hosts["d"].sh("grep mine /etc/role && ! test -e /srv/shared");
    hosts.expect("mgmt enroll /srv/fleet.yaml", 0, &plan);
    hosts["c"].wait_for("ls /srv/shared", "late");

    hosts.expect("mgmt enroll --remove a,b,c", 69, &["late would be left without an admin"]);
    hosts.expect("mgmt enroll --remove late --plan", 0, &["stop collecting these exports from late: file[of-late]"]);
    hosts["d"].sh("systemctl stop ssh");
    hosts.expect("mgmt enroll --remove late", 69, &["not reached"]);
    assert_members(&hosts, &["a", "b", "c", "late"]);
    // A successor plans with the labels that it would inherit.
    hosts["d"].sh("systemctl stop mgmt; systemctl start ssh; mv /var/lib/mgmt /var/lib/away; rm /etc/role");
    hosts.expect("mgmt enroll late=d --plan", 0, &["role=web", "~ file[/etc/role]"]);
    hosts["d"].sh("rm -rf /var/lib/mgmt; cp -a /var/lib/away /var/lib/mgmt");
    hosts["d"].sh(r#"echo '{"format_version": 99}' >/var/lib/mgmt/late/pauses"#);
    hosts.expect("mgmt enroll --remove late", 69, &["newer"]);
    hosts["d"].sh("test -e /var/lib/mgmt/late/peer.toml");
    hosts["d"].sh("systemctl stop ssh; rm -rf /var/lib/mgmt; mv /var/lib/away /var/lib/mgmt");
    hosts.wait_for("mgmt members", "down");
    hosts.expect("mgmt enroll --remove late", 69, &["so agent kept", "late left the mesh"]);
    hosts["d"].sh("systemctl start ssh mgmt");
    hosts.expect("mgmt enroll --remove late=d", 0, &["1 of 1 host no longer managed"]);
    hosts["d"].sh(UNMANAGED);

    // Two of three masters, of which one is the way in, and one has the files of a package.
    hosts["b"].sh("cp /usr/local/bin/mgmt /usr/bin; systemctl disable mgmt; u=systemd/system/mgmt.service
        sed '1d; s,/local,,' /etc/$u >/lib/$u; rm /etc/$u; systemctl enable mgmt");
    hosts.expect("mgmt enroll --remove a,b", 0, &["will lose 2 of 3 masters", "keep package", "2 of 2 hosts no"]);
    hosts.expect("mgmt kv put still works", 0, &[]);
    hosts["c"].wait_for("echo only $(ls /srv/shared).", "only c.");
    hosts["a"].sh(&format!("{UNMANAGED} && ! test -e /usr/local/bin/mgmt"));
    hosts["b"].sh(&format!("{UNMANAGED} && test -e /usr/bin/mgmt"));
    assert_eq!(hosts.expect("mgmt enroll --remove a,b", 0, &[]).matches("nothing").count(), 2);
    hosts.expect("mgmt enroll a,b", 0, &["2 of 2 hosts enrolled in"]);
    assert_members(&hosts, &["a", "b", "c"]);
    hosts["c"].wait_for("echo $(ls /srv/shared)", "a b c");

    hosts.expect("mgmt enroll --remove a,b,c", 64, &["The mesh and all its data will be deleted", "add --yes"]);
    hosts["a"].sh("mount --bind -o ro /usr/local/bin /usr/local/bin");
    hosts.expect("mgmt enroll --remove a,b,c --yes", 1, &["failed: a: ", "run `mgmt enroll --remove` for a."]);
    hosts["a"].sh("umount /usr/local/bin");
    hosts.expect("mgmt enroll c", 69, &["run `mgmt enroll --remove` for a."]);
    hosts.expect("mgmt enroll --remove a,b,c --yes", 0, &["1 of 1 host no longer managed; the mesh was deleted"]);
    hosts.expect("mgmt enroll --remove a,b,c", 0, &["c is not enrolled"]);
    assert_eq!(hosts["c"].sh(&format!("{UNMANAGED} && ls /srv/shared")), "a\nb\nc\n");

    let in_agent = "ssh-add -q; mv .ssh/id_ed25519 away; mgmt enroll c,a && mgmt deploy /srv/site --soak 1s";
    let texts = ["create mesh", "Deploy complete: 2 updated. All hosts run version 1.", "version 1 by anna"];
    hosts.expect(&format!("ssh-agent sh -c '{in_agent} && mgmt deploy show 1'"), 0, &texts);
}

fn upgrade(hosts: &SshHosts) {
    let hashes =
        || hosts.hosts[..4].iter().map(|(_, host)| host.sh("sha256sum </proc/$(systemctl show -P MainPID mgmt)/exe"));
    let old = hosts.laptop.sh("sha256sum </usr/local/bin/mgmt");
    let new =
        hosts.expect("cp /usr/local/bin/mgmt new; echo >>new; head -c 100000 new >broken; sha256sum <new", 0, &[]);
    hosts.expect("mgmt enroll d --upgrade --program broken", 69, &["refused: d: the mgmt binary does not run"]);
    hosts.expect("./new enroll a,b,c,d", 0, &["runs a different mgmt binary: see --upgrade"]);
    hosts["d"].sh("mount --bind -o ro /usr/local/bin /usr/local/bin");
    hosts.expect("./new enroll a,b,c,d --upgrade", 1, &["failed: d: ", "Read-only", "stopped after failing on d"]);
    assert!(hashes().all(|hash| hash == old));
    hosts["d"].sh("umount /usr/local/bin");
    hosts.expect("./new enroll a,b,c,d --upgrade", 0, &["4 of 4"]);
    assert!(hashes().all(|hash| hash == new));
    assert_eq!(hosts["d"].sh("ls /var/lib/mgmt/.programs | wc -l"), "2\n");
}

#[test]
#[ignore = "long: .ci/release ssh"]
fn a_host_whose_firewall_keeps_it_from_being_an_admin_gets_the_reason() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = SshHosts::boot(&["a", "b"], &[]);
    hosts["b"].sh("nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }'
        nft add rule inet t c udp dport 6468 drop");
    hosts.expect("mgmt enroll a,b --plan", 0, &["b: joins as an agent, not as an admin: ", "Allow UDP port 6468"]);
}
