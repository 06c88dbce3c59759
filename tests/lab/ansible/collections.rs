//! Modules of Debian's package ansible for which mgmt has no kind. `ansible-playbook` judges the result and the cost.

use super::{COUNT_RESIDENTS, PLAYBOOK, check_failures, check_values, graph_of, mgmt, write_playbook};
use crate::debian_releases::RELEASE_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost};

const PACKAGES: &str = "ansible python3-lxml python3-venv acl attr libcap2-bin git e2fsprogs iproute2";

const PREPARATION: &str = "mkdir -p /etc/network /etc/sudoers.d /etc/modprobe.d; truncate -s 16M /srv/disk
    touch /etc/crypttab
    echo '<server><data>kept</data><port>80</port></server>' >/srv/server.xml
    printf 'iface eth7 inet dhcp\\n' >/etc/network/interfaces";

/// A module, its arguments, a command that succeeds only in the desired state, and one that undoes it.
const TASKS: [[&str; 4]; 10] = [
    [
        "community.general.pamd",
        "name: su, type: auth, control: sufficient, module_path: pam_rootok.so, module_arguments: [debug], state: args_present",
        "grep 'pam_rootok.so debug' /etc/pam.d/su",
        "sed -i 's/ debug//' /etc/pam.d/su",
    ],
    [
        "xml",
        "path: /srv/server.xml, xpath: /server/port, value: '8080'",
        "grep 'kept</data><port>8080<' /srv/server.xml",
        "sed -i s/8080/1/ /srv/server.xml",
    ],
    [
        "community.general.pam_limits",
        "domain: www-data, limit_type: soft, limit_item: nofile, value: '8192'",
        "grep '^www-data.*8192' /etc/security/limits.conf",
        "sed -i s/8192/1/ /etc/security/limits.conf",
    ],
    [
        "community.general.interfaces_file",
        "iface: eth7, option: mtu, value: '9000'",
        "grep 'mtu 9000' /etc/network/interfaces",
        "sed -i /mtu/d /etc/network/interfaces",
    ],
    [
        "community.general.crypttab",
        "name: vault, backing_device: /srv/vault, opts: noauto, state: present",
        "grep ^vault /etc/crypttab",
        ": >/etc/crypttab",
    ],
    [
        "community.general.sudoers",
        "name: backup, user: backup, commands: [/bin/true, /bin/date], nopassword: no",
        "grep '= */bin/true, /bin/date' /etc/sudoers.d/backup",
        "rm /etc/sudoers.d/backup",
    ],
    [
        "community.general.git_config",
        "scope: system, name: core.editor, value: ed",
        "git config --system core.editor",
        "git config --system --unset core.editor",
    ],
    [
        "community.general.dpkg_divert",
        "path: /etc/issue.net",
        "dpkg-divert --list | grep issue.net",
        "dpkg-divert --no-rename --remove /etc/issue.net",
    ],
    [
        "community.general.filesystem",
        "dev: /srv/disk, fstype: ext4",
        "blkid -p /srv/disk | grep ext4",
        "wipefs -a /srv/disk",
    ],
    [
        "community.crypto.openssh_keypair",
        "path: /srv/key, type: ed25519, mode: 0600",
        "grep ^ssh-ed25519 /srv/key.pub",
        "rm /srv/key.pub",
    ],
];

/// How often each task is repeated to tell its cost from that of the start.
const ROUNDS: usize = 4;

/// Writes a playbook with all tasks this many times, and returns the same as a graph.
fn write_tasks(host: &SystemdHost, rounds: usize) -> String {
    let tasks = TASKS.repeat(rounds);
    write_playbook(
        host,
        &tasks.iter().map(|[module, args, ..]| format!("{{{module}: {{{args}}}}},")).collect::<String>(),
    );
    // With this poll, only an event can lead to a repair.
    graph_of(tasks.iter().map(|[module, args, ..]| format!("module: {module}, args: {{{args}}}, poll: 9999")))
}

/// The CPU seconds of a command and of all its processes, also of those that it does not wait for.
fn cpu_seconds(host: &SystemdHost, command: &str, expected: &str) -> f64 {
    let usage = "grep ^usage_usec /sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup)/cpu.stat";
    host.write("/srv/measure.sh", &format!("{command}\n{usage}\n"));
    let output = host.sh("systemd-run -q --scope sh -e /srv/measure.sh");
    assert!(output.contains(expected), "{output}");
    output.split_whitespace().last().unwrap().parse::<f64>().unwrap() / 1e6
}

fn compare_costs(host: &SystemdHost, release: &str) {
    let [once, repeated] = [1, ROUNDS].map(|rounds| {
        mgmt(host, "apply", &write_tasks(host, rounds)).expect_code(0);
        let count = rounds * TASKS.len();
        [
            cpu_seconds(host, "mgmt plan --detailed-exitcode /srv/graph.yaml", &count.to_string()),
            cpu_seconds(host, &format!("{PLAYBOOK} --check"), &format!("ok={count}   changed=0")),
        ]
    });
    let further_checks = ((ROUNDS - 1) * TASKS.len()) as f64;
    let [own, playbook] = [0, 1].map(|tool| 1000.0 * (repeated[tool] - once[tool]) / further_checks);
    print_result(&format!(
        "ansible on {release}: CPU of a check {own:.0} ms, in ansible-playbook {playbook:.0} ms; ten checks with the \
         start {:.2} s and {:.2} s",
        once[0], once[1]
    ));
    assert!(own * 5.0 <= playbook);
}

fn check_collections(release: &str) {
    let host = SystemdHost::boot_release(&Vec::from_iter([release].into_iter().chain(PACKAGES.split(' '))));
    let count_right =
        || TASKS.iter().filter(|task| host.shell(&format!("{} && echo RIGHT", task[2])).contains("RIGHT")).count();
    host.sh(PREPARATION);
    let graph = write_tasks(&host, 1);
    mgmt(&host, "plan", &graph).shows(0, &["10 would change", "8080"]);
    assert_eq!(count_right(), 0);
    mgmt(&host, "apply", &graph).shows(0, &["10 changed"]);
    assert_eq!(count_right(), TASKS.len());

    let agent = host.agent(&graph);
    host.wait_until_right();
    for [_, _, is_right, damage] in TASKS {
        host.sh(damage);
        host.wait_for(&format!("{is_right} && echo RIGHT"), "RIGHT");
        host.wait_until_right();
    }
    host.wait_for(COUNT_RESIDENTS, "<0>");
    assert_eq!(agent.stop(), Some(0));
    assert_eq!(host.log().matches(" ran ").count(), TASKS.len());
    compare_costs(&host, release);
    check_values(&host);

    // As after `pipx install ansible`. Only the host's Python has the library that `xml` needs.
    host.sh("python3 -m venv --without-pip /opt/pipx; mkdir -p ~root/.local/bin; mv /usr/bin/ansible* /opt/pipx/bin
        sed -i '1c #!/opt/pipx/bin/python -E' /opt/pipx/bin/ansible*
        mv /usr/lib/python3/dist-packages/ansible /opt/pipx/lib/python3*/site-packages
        ln -s /opt/pipx/bin/ansible-community ~root/.local/bin");
    // The first resource has had other arguments meanwhile, and a plan knows it only after a real call.
    mgmt(&host, "apply --detailed-exitcode", &graph).expect_code(0);
    mgmt(&host, "plan --detailed-exitcode", &graph).expect_code(0);
    host.sh("cd /usr/lib/python3/dist-packages; mount -t tmpfs none ansible_collections");
    check_failures(&host);
}

#[test]
#[ignore = "long: .ci/release ansible"]
fn ten_modules_are_planned_applied_and_repaired_on_debian_12() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_collections("bookworm");
}

#[test]
#[ignore = "long: .ci/release ansible"]
fn ten_modules_are_planned_applied_and_repaired_on_debian_13() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_collections("trixie");
}
