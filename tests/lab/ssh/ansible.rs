//! Beside Ansible: its inventory, a jump host, and the time of the same work.

use std::time::Instant;

use crate::tools::comparison::compare_with_last_release;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::{ALONE, MEDIUM};
use crate::tools::systemd_host::SYSTEMD_NEEDS;

use super::{SSH_NEEDS, SshHosts};

const INVENTORY: &str = "[web]
web[1:2]
[db]
hidden ansible_host=10.77.0.3 ansible_port=1 ansible_ssh_port=2222 ntp=pool
[db:vars]
ansible_ssh_common_args=-J bastion -o HostKeyAlias=db
[spare]
[prod:children]
web
";

/// Only `ansible.cfg` has the right user and the key.
const LOGINS: &str = r"mv .ssh/id_ed25519 cloud.pem; mv .ssh/id_ed25519.pub cloud.pem.pub; cp cloud.pem jump
printf '[defaults]\nremote_user=root\nprivate_key_file=cloud.pem\nhost_key_checking=no\n' >ansible.cfg
printf 'Host bastion\nHostName web1\nUser root\nIdentityFile ~/jump\nHost *\nUser nobody\nLogLevel QUIET\n' >.ssh/config";

/// A person who needs a moment for each passphrase.
const ASKPASS: &str = "#!/bin/sh\nprintf '(' >>/srv/asked; sleep 0.3; printf ')' >>/srv/asked; echo phrase\n";

fn hosts_of_inventory() -> SshHosts {
    let hosts = SshHosts::boot(&["web1", "web2", "db"], &["ansible-core"]);
    hosts.laptop.write("/srv/inventory", INVENTORY);
    hosts.write_site("resources: {file: [{path: /etc/who, content: '{{ host }} {{ facts.labels | join(\"+\") }}'}]}");
    hosts.expect("mgmt plan /srv/site --ssh /srv/inventory", 64, &["ansible-inventory cannot read it"]);
    hosts.laptop.sh("apt-get install -qy --no-install-recommends ansible-core");
    hosts["db"].sh("echo Port 2222 >/etc/ssh/sshd_config.d/port.conf; systemctl restart ssh");
    hosts.network.cut(&[4], &[3]);
    hosts.expect(LOGINS, 0, &[]);
    hosts
}

#[test]
fn an_inventory_of_ansible_names_hosts_also_behind_a_jump_host() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = hosts_of_inventory();
    let ignored = ["are ignored: ntp", "are ignored: host_key_checking.", "3 changed"];
    hosts.expect("LANG=C.UTF-8 mgmt apply /srv/site --ssh /srv/inventory", 0, &ignored);
    assert_eq!(["web2", "db"].map(|name| hosts[name].read("/etc/who").unwrap()), ["web2 prod+web", "hidden db"]);
    hosts.expect("LANG=C.UTF-8 mgmt plan /srv/site --ssh /srv/inventory --on db=true", 0, &["hidden: no changes"]);
    hosts.laptop.write("/srv/with-bom", &format!("\u{feff}{INVENTORY}"));
    hosts.expect("LANG=C.UTF-8 mgmt plan /srv/site --ssh /srv/with-bom --on web2", 0, &["web2: no changes"]);
    hosts.expect("echo '[web' >bad; LANG=C.UTF-8 mgmt plan /srv/site --ssh bad", 64, &["cannot read it"]);

    hosts
        .write_site("resources: {file: [{path: /etc/who, state: absent, hosts: ['!db', '!spare', '!web1', '!wbe2']}]}");
    let spellings = ["write '!db=true'", "write '!spare=true'", "graph.yaml:1: 'wbe2' matches no host"];
    let said = hosts.expect("LANG=C.UTF-8 mgmt apply /srv/site --ssh /srv/inventory --on hidden", 65, &spellings);
    assert!(hosts["db"].read("/etc/who").is_some() && !said.contains("'web1'"), "{said}");
    questions_come_one_at_a_time(&hosts);
}

#[test]
#[ignore = "long: .ci/release ssh"]
fn enroll_remembers_the_logins_of_an_inventory_and_knows_its_groups() {
    needs!(MEDIUM, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let hosts = hosts_of_inventory();
    hosts.expect(
        "cd /srv; ANSIBLE_CONFIG=~/ansible.cfg LANG=C.UTF-8 mgmt enroll inventory --on hidden -i ~/cloud.pem",
        0,
        &[],
    );
    hosts.expect("cd /; mgmt members --site prod", 0, &["hidden"]);
    hosts.write_site("resources: {noop: [{name: a, hosts: '!web'}]}");
    hosts.expect("mgmt deploy /srv/site --soak 0.1 -i cloud.pem", 0, &["'web' matches no host"]);
    hosts.expect("LANG=C.UTF-8 mgmt enroll /srv/inventory --on web1 -i cloud.pem", 65, &["write '!web=true'"]);
}

/// The jump host asks for two of the logins, and ssh itself for the third.
fn questions_come_one_at_a_time(hosts: &SshHosts) {
    hosts.laptop.write("/srv/askpass", ASKPASS);
    let prepare = r"chmod +x /srv/askpass; ssh-keygen -qp -a 1 -N phrase -f jump
        printf 'Host web2 db\nProxyJump bastion\nIdentityFile ~/cloud.pem\nHost web2\nHostName 10.77.0.2\n' >>.ssh/config
        printf 'Host db\nHostName 10.77.0.3\nHostKeyAlias db\n' >>.ssh/config";
    hosts.expect(prepare, 0, &[]);
    let list = "web1=bastion,root@web2,hidden=root@db:2222";
    hosts.expect(&format!("SSH_ASKPASS=/srv/askpass SSH_ASKPASS_REQUIRE=force mgmt prune --ssh {list}"), 0, &[]);
    assert_eq!(hosts.laptop.read("/srv/asked").unwrap(), "()()()");
}

/// The same 50 resources as a graph and as a playbook: 30 files, 10 directories, 4 lines, 2 users, 3 packages, a service.
fn equal_sites() -> (String, String) {
    let (mut graph, mut tasks) =
        (String::from("resources:\n"), String::from("- hosts: all\n  gather_facts: false\n  tasks:\n"));
    let mut add = |kind: &str, items: Vec<(String, String)>| {
        graph += &format!("  {kind}:\n");
        for (resource, task) in items {
            graph += &format!("  - {resource}\n");
            tasks += &format!("  - {task}\n");
        }
    };
    let directories = (0..10).map(|n| {
        (
            format!("{{path: /srv/d{n}/, state: exists, mode: '0755'}}"),
            format!("file: {{path: /srv/d{n}, state: directory, mode: '0755'}}"),
        )
    });
    let files = (0..30).map(|n| format!("/srv/d{}/f{n}, content: 'text {n}', mode: '0644'}}", n % 10));
    add(
        "file",
        directories.chain(files.map(|rest| (format!("{{path: {rest}"), format!("copy: {{dest: {rest}")))).collect(),
    );
    let lines = (0..4).map(|n| format!("/etc/hosts, line: '192.0.2.{n} h{n}'}}"));
    add(
        "line",
        lines
            .zip(0..)
            .map(|(rest, n)| (format!("{{name: l{n}, path: {rest}"), format!("lineinfile: {{path: {rest}")))
            .collect(),
    );
    add(
        "user",
        ["u1", "u2"]
            .map(|name| (format!("{{name: {name}}}"), format!("user: {{name: {name}, create_home: false}}")))
            .into(),
    );
    add(
        "pkg",
        ["bash", "tar", "sed"].map(|name| (format!("{{name: {name}}}"), format!("apt: {{name: {name}}}"))).into(),
    );
    add("svc", vec![("{name: ssh, state: running}".to_owned(), "systemd: {name: ssh, state: started}".to_owned())]);
    (graph, tasks)
}

#[test]
#[ignore = "long: .ci/release benches"]
fn six_hosts_are_timed_beside_ansible() {
    needs!(ALONE, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    let (hosts, list) =
        (SshHosts::boot(&["a", "b", "c", "d", "e", "f"], &["ansible-core", "python3-apt"]), "a,b,c,d,e,f");
    hosts.laptop.sh("apt-get install -qy --no-install-recommends ansible-core");
    hosts.hosts.iter().for_each(|(_, host)| drop(host.sh("apt-get install -qy python3-apt")));
    let (graph, playbook) = equal_sites();
    hosts.write_site(&graph);
    hosts.laptop.write("/srv/play.yaml", &playbook);
    let time = |what: &str, line: &str, text: &str| {
        let start = Instant::now();
        let output = hosts.expect(line, 0, &[text]);
        print_result(&format!("{what}: {:.2} s", start.elapsed().as_secs_f64()));
        output
    };
    let apply = format!("mgmt apply /srv/site --ssh {list}");
    time("apply --ssh, first run", &apply, "6 changed");
    let ansible = format!("LANG=C.UTF-8 ANSIBLE_PIPELINING=1 ansible-playbook -f 6 -i {list} /srv/play.yaml | cat");
    for _ in 0..3 {
        time("apply --ssh, nothing to do", &apply, "6 unchanged");
    }
    let output = time("ansible-playbook, nothing to do", &ansible, "PLAY RECAP");
    assert_eq!(
        output.split_whitespace().collect::<Vec<_>>().join(" ").matches("ok=50 changed=0").count(),
        6,
        "{output}"
    );
    hosts.hosts.iter().for_each(|(_, host)| drop(host.sh("rm -r /var/lib/mgmt /srv/d?")));
    time("enroll", &format!("mgmt enroll {list}"), "Failure tolerance: 1 master");
    time(
        "deploy with a soak of 1 s",
        "mgmt deploy /srv/site --soak 1s",
        "complete: 6 updated. All hosts run version 1.",
    );
}

#[test]
#[ignore = "long: .ci/release speed"]
fn new_hosts_are_set_up_as_fast_as_with_the_last_release() {
    needs!(ALONE, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, SSH_NEEDS);
    compare_with_last_release(["first apply --ssh", "second apply --ssh", "enroll", "first deploy"], |binary| {
        let hosts = SshHosts::boot(&["a", "b", "c"], &[]);
        hosts.laptop.control("put", &[binary, "/usr/local/bin/mgmt"]);
        hosts.write_site(&equal_sites().0);
        let time = |line: &str| {
            let start = Instant::now();
            hosts.expect(line, 0, &[]);
            start.elapsed()
        };
        let first_apply = time("mgmt apply /srv/site --ssh a,b,c");
        let second_apply = time("mgmt apply /srv/site --ssh a,b,c");
        hosts.hosts.iter().for_each(|(_, host)| drop(host.sh("rm -r /var/lib/mgmt /srv/d?")));
        [first_apply, second_apply, time("mgmt enroll a,b,c"), time("mgmt deploy /srv/site --soak 1s")]
    });
}
