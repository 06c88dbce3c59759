//! Measures the share of everyday changes that are attributed, on the machine as it is and with all cores busy.
//! Each change has a file of its own, so the truth is known.

use std::collections::BTreeMap;
use std::time::Duration;

use mgmt_host::system::watches::origins::Origin;
use mgmt_testkit::wait::{delay_for, wait_until};

use super::login::{Login, ssh_as};
use super::{PeopleHost, is_complete, is_wrong, truth};
use crate::ssh::SSH_NEEDS;
use crate::tools::requirements::print_result;
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS};
use crate::tools::test_size::short_or_full;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Actor {
    Sudo,
    RootShell,
    SshCommand,
    Unit,
    Cron,
    Ansible,
}

/// Programs with their command lines, in which `FILE` stands for the managed file.
const TYPED: [(&str, &str); 6] = [
    ("sed", "sed -i s/right/wrong/ FILE"),
    ("rm", "rm FILE"),
    ("cp", "cp /etc/issue FILE"),
    ("mv", "mv FILE FILE.off"),
    ("chmod", "chmod 600 FILE"),
    ("tee", "tee -a FILE </etc/issue"),
];
const PLAYBOOK: &str =
    "- {hosts: all, gather_facts: false, become: true, tasks: [{lineinfile: {path: '{{ file }}', line: x}}]}";
const ANSIBLE: &str = "ansible-playbook -i 127.0.0.1, -u bela --private-key /srv/key /srv/play.yaml -e file=FILE \
    -e ansible_python_interpreter=/usr/bin/python3 -e ansible_host_key_checking=false";
const MAKE_PACKAGE: &str = r"rm -rf /srv/deb; mkdir -p /srv/deb/DEBIAN /srv/deb/etc/w; echo x >/srv/debFILE
    printf 'Package: p%s\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: x\n' $$ >/srv/deb/DEBIAN/control
    dpkg-deb -Znone -b /srv/deb /srv/p.deb";
/// Between two changes, as between the commands of a quick script.
const PAUSE: Duration = Duration::from_millis(40);

struct Change {
    actor: Actor,
    program: &'static str,
    command: String,
    name: String,
}

/// 340 changes at full size.
fn changes(round: &str) -> Vec<Change> {
    let typed = [Actor::Sudo, Actor::RootShell].into_iter().flat_map(|actor| TYPED.map(|it| (actor, it, 20)));
    let others = [
        (Actor::RootShell, ("bash", "echo x >>FILE"), 20),
        (Actor::Sudo, ("vim.tiny", "vim.tiny -c s/right/wrong/ -c wq FILE"), 10),
        (Actor::SshCommand, TYPED[1], 10),
        (Actor::Cron, TYPED[0], 20),
        (Actor::Cron, TYPED[1], 20),
        (Actor::Unit, TYPED[2], 10),
        (Actor::Sudo, ("dpkg", "dpkg -i /srv/p.deb"), 5),
        (Actor::Ansible, ("python3", ANSIBLE), short_or_full(0, 5)),
    ];
    let numbered = |(actor, (program, command), count): (Actor, (&'static str, &'static str), usize)| {
        (0..short_or_full(count.min(1), count)).map(move |number| {
            let name = format!("{round}-{actor:?}-{program}-{number}");
            Change { actor, program, command: command.replace("FILE", &format!("/etc/w/{name}")), name }
        })
    };
    typed.chain(others).flat_map(numbered).collect()
}

/// Makes the changes, and returns the true origin of each.
fn make(host: &PeopleHost, changes: &[Change]) -> Vec<Origin> {
    let (mut anna, mut bela) = (Login::open(host, "anna"), Login::open_as_root(host, "bela"));
    let (annas, belas) = (anna.unit(), host.sh("loginctl show-user bela -PSessions"));
    let belas = format!("session-{}.scope", belas.split_whitespace().next().unwrap());
    let jobs: String =
        changes.iter().filter(|it| it.actor == Actor::Cron).map(|it| format!("{}; sleep 0.1\n", it.command)).collect();
    host.write("/srv/nightly", &format!("{jobs}echo ended >/srv/nightly.done\n"));
    host.sh("rm -f /run/crond.reboot /srv/nightly.done; echo '@reboot root sh /srv/nightly' >/etc/cron.d/nightly; systemctl restart cron");
    host.wait_for("cat /srv/nightly.done", "ended");
    let make_one = |Change { actor, program, command, name }: &Change| {
        if *program == "dpkg" {
            host.sh(&MAKE_PACKAGE.replace("FILE", &format!("/etc/w/{name}")));
        }
        let (_output, unit, login) = match actor {
            Actor::Sudo => (anna.run(&format!("sudo {command}")), &*annas, Some("anna")),
            Actor::RootShell => (bela.run(command), &*belas, Some("bela")),
            Actor::SshCommand => (host.sh(&format!("{} sudo {command}", ssh_as("anna"))), "session-", Some("anna")),
            Actor::Unit => (host.sh(&format!("systemd-run --wait -u banner {command}")), "banner.service", None),
            Actor::Cron => (String::new(), "cron.service", None),
            Actor::Ansible => (host.sh(&format!("LC_ALL=C.UTF-8 {command} | cat")), "session-", Some("bela")),
        };
        delay_for(PAUSE);
        truth(program, Some(unit), login)
    };
    changes.iter().map(make_one).collect()
}

fn measure(host: &PeopleHost, round: &str) {
    let changes = changes(round);
    host.manage(changes.iter().map(|change| &change.name), "");
    let truths = make(host, &changes);
    let resource = |change: &Change| format!("file[/etc/w/{}]", change.name);
    let mut repairs = Vec::new();
    wait_until("every change is repaired", || {
        repairs = host.repairs();
        changes.iter().all(|change| repairs.iter().any(|(repaired, _)| *repaired == resource(change)))
    });
    let mut missed: BTreeMap<String, usize> = BTreeMap::new();
    for (change, truth) in changes.iter().zip(&truths) {
        let found: Vec<_> = repairs.iter().filter(|it| it.0 == resource(change)).map(|it| &it.1).collect();
        assert!(!found.iter().any(|found| is_wrong(found, truth)), "{}: {found:?}", change.name);
        if !found.iter().any(|found| is_complete(found, truth)) {
            *missed.entry(format!("{:?} {}", change.actor, change.program)).or_default() += 1;
        }
    }
    let named = changes.len() - missed.values().sum::<usize>();
    print_result(&format!(
        "origins, {round}: {named} of {} attributed, none wrongly; missed: {missed:?}",
        changes.len()
    ));
    assert!(named > 0, "nothing is attributed");
}

#[test]
fn everyday_changes_are_attributed_and_none_wrongly() {
    needs!(HEAVY, SYSTEMD_NEEDS, REPOSITORY_NEEDS, SSH_NEEDS);
    let host = PeopleHost::boot(short_or_full(&["cron", "vim-tiny"][..], &["cron", "vim-tiny", "ansible-core"]));
    host.write("/srv/play.yaml", PLAYBOOK);
    measure(&host, "idle");
    if short_or_full(false, true) {
        host.sh("systemd-run -u load sh -c 'for _ in $(seq $(($(nproc) * 2))); do while :; do :; done & done; wait'");
        host.sh("loginctl terminate-user bela");
        measure(&host, "busy");
    }
}
