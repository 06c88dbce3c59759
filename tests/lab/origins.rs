//! Who caused a drift. People log in through a real sshd; the judges are the test that made each change, and the bytes on
//! each terminal.
//!
//! On a busy machine a program can exit before the agent sees it. So tests that need a name repeat their change until it
//! has one, and fail at the first wrong name.

mod limits;
mod login;
mod notices;
mod share;

use mgmt_host::system::watches::origins::Origin;
use mgmt_testkit::wait::{wait_until, wait_within};
use serde_json::Value;

use self::login::Login;
use crate::ssh::SSH_NEEDS;
use crate::tools::releases::last_release;
use crate::tools::slots::MEDIUM;
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};

const ATTEMPTS_MAX: usize = 25;

/// A host with the agent, sshd, and the users `anna` and `bela`, who may use sudo.
struct PeopleHost {
    host: SystemdHost,
    _repository: tempfile::TempDir,
}

impl std::ops::Deref for PeopleHost {
    type Target = SystemdHost;

    fn deref(&self) -> &SystemdHost {
        &self.host
    }
}

impl PeopleHost {
    fn boot(packages: &[&str]) -> Self {
        let repository = tempfile::tempdir().unwrap();
        let (path, packages) = (repository.path().to_str().unwrap(), [&["openssh-server", "sudo"], packages].concat());
        script("packagekit-repo", &["new", path]);
        script("packagekit-repo", &[&["debian", path][..], &packages].concat());
        script("packagekit-repo", &["add", path, "sample", "1"]);
        let host = SystemdHost::boot_with(&["--size", "2G"]);
        host.attach_repository(path);
        host.sh(&format!(
            "rm -rf /var/lib/mgmt /etc/mgmt /var/lib/man-db/auto-update; : >/etc/resolv.conf
            echo 127.0.1.1 $(hostname) >>/etc/hosts; apt-get install -qy {} >/dev/null
            ssh-keygen -qt ed25519 -N '' -f /srv/key; mkdir /etc/w
            for name in anna bela; do
                useradd -m -s /bin/bash $name; echo \"$name ALL=(ALL) NOPASSWD:ALL\" >/etc/sudoers.d/$name
                install -D -o $name /srv/key.pub $(getent passwd $name | cut -d: -f6)/.ssh/authorized_keys
            done
            mgmt setup",
            packages.join(" ")
        ));
        Self { host, _repository: repository }
    }

    /// Replaces the graph by these files in `/etc/w`, and further resources.
    fn manage(&self, names: impl IntoIterator<Item = impl AsRef<str>>, more: &str) {
        let file = |name: &str| format!("  - {{path: /etc/w/{name}, content: \"right\\n\", mode: '0644'}}\n");
        let files: String = names.into_iter().map(|name| file(name.as_ref())).collect();
        self.write("/srv/graph.yaml", &format!("resources:\n  file:\n{files}{more}"));
        self.sh("mgmt apply /srv/graph.yaml --agent --yes");
        self.wait_until_right();
    }

    /// The repairs of drift, the oldest first.
    fn repairs(&self) -> Vec<(String, Origin)> {
        let events = self.run(&["mgmt", "events", "--json"]);
        let events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let drifts = events.filter(|event| event["event"] == "changed" && event["cause"] != "reload");
        let origin = |event: &Value| event.get("origin").map(|it| serde_json::from_value(it.clone()).unwrap());
        drifts.map(|it| (it["resource"].as_str().unwrap().to_owned(), origin(&it).unwrap_or_default())).collect()
    }

    /// Makes a change, and returns the origin of its repair.
    fn origin_after(&self, resource: &str, change: impl FnOnce()) -> Origin {
        let origins = || self.repairs().into_iter().filter(|it| it.0 == resource).map(|it| it.1).collect::<Vec<_>>();
        let before = origins().len();
        change();
        wait_until(&format!("{resource} is repaired"), || origins().len() > before);
        self.wait_for("mgmt status --json", r#""converged": true"#);
        origins().pop().unwrap()
    }

    /// Repeats a change until its origin has all fields of `truth`. No attempt may have other values.
    #[track_caller]
    fn expect_origin(&self, resource: &str, truth: &Origin, mut change: impl FnMut()) -> Origin {
        let attempts = (0..ATTEMPTS_MAX).map(|_| self.origin_after(resource, &mut change));
        let mut attempts = attempts.inspect(|found| assert!(!is_wrong(found, truth), "{resource}: {found:?}"));
        attempts.find(|found| is_complete(found, truth)).unwrap_or_else(|| panic!("{resource} never has {truth:?}"))
    }
}

/// An origin with the three fields that are judged. A unit that ends with `-` stands for any that begins with it.
fn truth(program: &str, unit: Option<&str>, login: Option<&str>) -> Origin {
    let (unit, login) = (unit.map(str::to_owned), login.map(str::to_owned));
    Origin { program: Some(program.to_owned()), unit, login, ..Origin::default() }
}

/// For each judged field: whether it is given, and whether it is as in `truth`.
fn judge(found: &Origin, truth: &Origin) -> [(bool, bool); 3] {
    [(&found.program, &truth.program), (&found.unit, &truth.unit), (&found.login, &truth.login)].map(|fields| {
        let begins = matches!(fields, (Some(found), Some(truth)) if truth.ends_with('-') && found.starts_with(truth));
        (fields.0.is_some(), begins || fields.0 == fields.1)
    })
}

fn is_wrong(found: &Origin, truth: &Origin) -> bool {
    judge(found, truth).contains(&(true, false))
}

fn is_complete(found: &Origin, truth: &Origin) -> bool {
    judge(found, truth).iter().all(|(_, is_right)| *is_right)
}

const OTHER_RESOURCES: &str = "  - {path: /srv/tree/, state: exists, mode: '0755', recurse: true, purge: true}
  - {path: /srv/plain/, state: exists, mode: '0755'}
  line: [{name: kept, path: /srv/real.conf, line: kept}]
  group: [{name: crew}]
  user: [{name: carl, shell: /bin/sh}]
  svc: [{name: idle, state: running}]
  pkg: [{name: sample}]
";

#[test]
fn each_sort_of_resource_names_its_origin_in_every_view() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS, SSH_NEEDS);
    let host = PeopleHost::boot(&[]);
    host.write("/etc/systemd/system/idle.service", "[Service]\nExecStart=/bin/sleep 1h\nExecStop=/bin/sleep 0.2\n");
    host.write("/srv/hook", "#!/bin/sh\ncat >>/srv/hooked\n");
    host.write("/etc/mgmt/agent.yaml", "on_drift: {command: [/srv/hook]}\n");
    host.sh("chmod +x /srv/hook; touch /srv/real.conf; systemctl restart mgmt");
    host.manage(["a", "fought"], OTHER_RESOURCES);
    let mut anna = Login::open(&host, "anna");
    let session = anna.unit();
    let mut expect = |resource: &str, program: &str, command: &str| {
        let truth = truth(program, Some(&session), Some("anna"));
        host.expect_origin(resource, &truth, || drop(anna.run(&format!("sudo {command}"))))
    };
    let sed = expect("file[/etc/w/a]", "sed", "sed -i s/right/hunter2-secret/ /etc/w/a");
    expect("line[kept]", "sh", "sh -c ': >/srv/real.conf; sleep 0.1; :'");
    expect("file[/srv/tree/]", "sh", "sh -c ': >/srv/tree/stray; sleep 0.1; :'");
    expect("file[/srv/plain/]", "python3", "python3 -c 'import os; os.chmod(\"/srv/plain\", 0o700)'");
    expect("user[carl]", "usermod", "usermod -s /bin/bash carl");
    expect("group[crew]", "groupdel", "groupdel crew");
    assert!(expect("svc[idle]", "systemctl", "systemctl stop idle").inferred);
    assert_eq!(expect("pkg[sample]", "dpkg", "apt-get remove -qy sample").parents, ["apt-get"]);

    host.wait_for("cat /srv/hooked", r#""login":"anna""#);
    for view in ["mgmt events", "mgmt events --since 1h", "mgmt who /etc/w/a", "journalctl -u mgmt"] {
        assert!(host.sh(view).contains(&format!(") {sed}")), "{view}");
    }
    let records =
        host.sh("mgmt events --json; journalctl -u mgmt -o export; cat /srv/hooked /var/lib/mgmt/*/history/*");
    assert!(!records.contains("hunter2"), "{records}");
    script("systemd-host", &["put", host.name(), &last_release(), "/srv/old-mgmt"]);
    assert!(host.sh("/srv/old-mgmt audit verify; /srv/old-mgmt events --since 1h").contains("svc[idle]"));

    host.sh("systemd-run -u banner sh -c 'while :; do echo x >/etc/w/fought; sleep 0.1; done'");
    host.wait_for("mgmt status", "file[/etc/w/fought]: recently changed by sh, banner.service");
}

#[test]
fn misleading_changes_give_no_wrong_login() {
    needs!(MEDIUM, SYSTEMD_NEEDS, REPOSITORY_NEEDS, SSH_NEEDS);
    let host = PeopleHost::boot(&["tmux"]);
    host.manage(["a"], "");
    let (mut anna, mut bela) = (Login::open_as_root(&host, "anna"), Login::open_as_root(&host, "bela"));
    let origin_after = |change: &mut dyn FnMut()| host.origin_after("file[/etc/w/a]", change);
    for command in [
        "bash -c 'echo x >>/etc/w/a; exec sleep 0.2'",
        "sh -c 'exec 3>>/etc/w/a; echo x >&3; sleep 0.2 &'",
        "su - anna -c 'sudo rm /etc/w/a'",
        "systemd-run -q --wait --collect rm /etc/w/a",
        "setsid -f sh -c 'sleep 0.1; rm /etc/w/a'",
        "unshare -pf rm /etc/w/a",
    ] {
        let login = origin_after(&mut || drop(bela.run(command))).login;
        assert!(login.as_deref().is_none_or(|login| login == "bela"), "{command}: {login:?}");
    }

    let hidden_write = "mkdir -p /etc/other; ln -f /etc/w/a /etc/other/link; sleep 1.5; echo x >>/etc/other/link";
    let origin = origin_after(&mut || {
        anna.run(": >>/etc/w/a");
        bela.run(&format!("{hidden_write}; mgmt recheck"));
    });
    assert_eq!(origin, Origin::default(), "a write that raises no event has no origin");

    let origin = origin_after(&mut || {
        host.suspend_agent();
        bela.run("echo x >>/etc/w/a");
        anna.run(": >>/etc/w/a");
        host.continue_agent();
    });
    assert_eq!((origin.login, origin.unit), (None, None), "two people have written");

    anna.run("exec 3>>/etc/w/a; echo x >&3");
    let origin = origin_after(&mut || drop(bela.run(": >>/etc/w/a")));
    assert_eq!(origin, Origin::default(), "the real writer has not closed the file yet");
    // Closing counts as a write, until the next check.
    anna.run("exec 3>&-; mgmt recheck");

    anna.run("tmux new -d -s shared");
    bela.type_in("tmux attach -t shared\n");
    host.wait_for("tmux list-clients", "shared");
    let mut change = || bela.type_in("echo x >>/etc/w/a\n");
    let origin = host.expect_origin("file[/etc/w/a]", &truth("bash", None, None), &mut change);
    assert_eq!(origin.multiplexer.as_deref(), Some("tmux"));
    assert!(wait_within(mgmt_testkit::wait::WAIT_MAX, || bela.output().contains("was reverted")).is_some());
}
