//! The notice on the terminal of a person whose change was reverted.

use std::time::Duration;

use mgmt_testkit::wait::delay_for;

use super::login::{Login, ssh_as};
use super::{ATTEMPTS_MAX, PeopleHost, truth};
use crate::ssh::SSH_NEEDS;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS};

const NOTICE: &str = "is managed, so your change was reverted.";
/// Many times the delay of a notice.
const NOTICE_TIME: Duration = Duration::from_secs(2);

/// Repeats a change until a notice appears, and returns the command that the last notice offers.
#[track_caller]
fn offered_command(host: &PeopleHost, login: &mut Login, name: &str, command: &str) -> String {
    let notice = format!("mgmt: /etc/w/{name} {NOTICE}\r\n");
    let is_told = (0..ATTEMPTS_MAX).any(|_| {
        host.origin_after(&format!("file[/etc/w/{name}]"), || drop(login.run(command)));
        login.shows_within(NOTICE_TIME, &notice)
    });
    assert!(is_told, "{command}: {}", login.output());
    // An editor first moves the file away. If that is repaired separately, a second notice follows.
    delay_for(NOTICE_TIME);
    let output = login.output();
    let advice = output.rsplit_once(&notice).unwrap().1.lines().next().unwrap();
    advice.split_once(": ").unwrap().1.trim().to_owned()
}

/// Makes a change that the agent attributes to this login's shell, and waits for the time of a notice.
fn change_by_shell(host: &PeopleHost, login: &mut Login, name: &str) {
    let truth = truth("bash", Some("session-"), Some("bela"));
    let change = || drop(login.run(&format!("echo x >>/etc/w/{name}")));
    host.expect_origin(&format!("file[/etc/w/{name}]"), &truth, change);
    delay_for(NOTICE_TIME);
}

#[test]
fn the_person_is_told_and_the_offered_command_works() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS, SSH_NEEDS);
    let host = PeopleHost::boot(&["vim-tiny"]);
    host.manage(["edited", "saved", "removed"], "");
    let (mut anna, other) = (Login::open(&host, "anna"), Login::open(&host, "anna"));
    for (name, command) in [("edited", "sed -i s/right/mine/"), ("saved", "vim.tiny -c s/right/mine/ -c wq")] {
        let offered = offered_command(&host, &mut anna, name, &format!("sudo {command} /etc/w/{name}"));
        assert_eq!(offered, format!("sudo mgmt undo /etc/w/{name}"));
        anna.type_in(&format!("{offered}\n"));
        let prompts = |login: &Login| login.output().matches("[y/N]").count();
        let before = usize::from(name == "saved");
        mgmt_testkit::wait::wait_until("undo asks", || prompts(&anna) > before);
        anna.type_in("y\n");
        host.wait_for(&format!("cat /etc/w/{name}"), "mine");
        host.wait_for("pgrep -fc '^sudo mgmt undo'", "0");
    }

    let shown = include_str!("../../../README.md").replace("/etc/nginx/conf.d/hello.conf", "/etc/w/edited");
    let notice: Vec<_> = shown.lines().skip_while(|line| !line.starts_with("mgmt: /etc/w/edited")).take(2).collect();
    assert!(notice.len() == 2 && anna.output().contains(&notice.join("\r\n")), "the README shows {notice:?}");

    let mut bela = Login::open(&host, "bela");
    let offered = offered_command(&host, &mut bela, "removed", "sudo rm /etc/w/removed");
    assert_eq!(offered, "sudo mgmt pause /etc/w/removed", "there is no copy to restore");
    bela.run(&format!("{offered}; sudo rm /etc/w/removed; sudo mgmt recheck"));
    assert_eq!(host.sh("cd /etc/w; ls; cat edited saved"), "edited\nsaved\nmine\nmine\n");
    assert!(!other.output().contains("mgmt:"), "{}", other.output());
}

#[test]
fn scripts_and_people_who_want_no_notice_get_none() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS, SSH_NEEDS);
    let host = PeopleHost::boot(&[]);
    host.manage(["a", "b", "c", "d", "e"], "");
    let mut output = String::new();
    let script = format!("{} -tt \"sudo sh -c 'echo x >>/etc/w/a; sleep 2; :'; :\"", ssh_as("bela"));
    host.expect_origin("file[/etc/w/a]", &truth("sh", Some("session-"), Some("bela")), || output += &host.sh(&script));
    assert_eq!(output, "");

    let mut bela = Login::open(&host, "bela");
    bela.run("sudo chgrp bela /etc/w; sudo chmod g+w /etc/w; mesg n");
    let replace = |login: &mut Login, name: &str| {
        let change = || drop(login.run(&format!("python3 -c 'import os; os.remove(\"/etc/w/{name}\")'")));
        host.expect_origin(&format!("file[/etc/w/{name}]"), &truth("python3", Some("session-"), Some("bela")), change);
    };
    replace(&mut bela, "a");
    assert!(!bela.shows_within(NOTICE_TIME, NOTICE), "{}", bela.output());

    // Output is stopped with ^S while the change is made. The notice is dropped, and repairs go on.
    let mut bela = Login::open(&host, "bela");
    let remove = "python3 -c 'import os, time; os.remove(\"/etc/w/a\"); time.sleep(2)'";
    bela.type_in(&format!("echo wait''ing; until test -e /srv/go; do sleep 0.1; done; {remove}\n"));
    assert!(bela.shows_within(mgmt_testkit::wait::WAIT_MAX, "waiting"));
    bela.type_in("\x13");
    delay_for(NOTICE_TIME);
    host.origin_after("file[/etc/w/a]", || host.write("/srv/go", ""));
    delay_for(NOTICE_TIME);
    host.wait_for("grep -lx notice /proc/$(systemctl show -PMainPID mgmt)/task/*/comm | wc -l", "0");
    bela.type_in("\x11");
    assert!(!bela.shows_within(NOTICE_TIME, NOTICE), "{}", bela.output());

    let mut root = Login::open_as_root(&host, "bela");
    root.run("for name in a b c d e; do echo x >>/etc/w/$name; done");
    change_by_shell(&host, &mut root, "a");
    assert!((1..=3).contains(&root.output().matches(NOTICE).count()), "{}", root.output());

    host.sh("echo 'origins: record' >/etc/mgmt/agent.yaml; systemctl restart mgmt");
    host.wait_until_right();
    let mut root = Login::open_as_root(&host, "bela");
    change_by_shell(&host, &mut root, "a");
    assert!(!root.output().contains(NOTICE), "{}", root.output());
}
