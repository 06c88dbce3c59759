//! The program on other releases of Debian than that of this machine, with their systemd, apt and account tools.

mod roles;
mod selinux;

use crate::tools::requirements::Requirement;
use crate::tools::slots::{HEAVY, MEDIUM};
use crate::tools::systemd_host::{REPOSITORY_NEEDS, SYSTEMD_NEEDS, SystemdHost, script};

/// The needs of tests that make the root of a release.
pub(crate) const RELEASE_NEEDS: &[Requirement] =
    &[Requirement::Program("mmdebstrap", "mmdebstrap"), Requirement::Program("dpkg-scanpackages", "dpkg-dev")];

/// Arguments of `make-root`. Tests share them, because each root takes a minute or two to make.
const DEBIAN_11: &[&str] = &["bullseye", "cron"];
pub(crate) const DEBIAN_13: &[&str] = &["trixie", "cron"];
pub(crate) const SID: &[&str] = &["sid", "cron", "dnf5", "rpm", "createrepo-c"];

const SERVE_SCRIPT: &str = include_str!("debian_releases/serve.sh");
/// The files of /srv/lab, besides the key of the user `deploy`.
const LAB_FILES: [(&str, &str); 3] = [
    ("every-kind.yaml", include_str!("debian_releases/every-kind.yaml")),
    ("prepare.sh", include_str!("debian_releases/prepare.sh")),
    ("serve.sh", SERVE_SCRIPT),
];
const PUBLIC_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ9Hm0cTEXAMPLEonlyNotARealKeyAtAll000000000 lab";

/// The only file of the package `labd`.
const UNIT: &str = "/usr/lib/systemd/system/labd.service=[Service]
ExecStart=/bin/sleep infinity
ExecReload=/bin/sh -c 'echo >>/run/reloads'
[Install]
WantedBy=multi-user.target";

const MESH_SETTINGS: &str = "mesh: {new_cluster: true, listen: 192.0.2.1}\n";

/// A command that shows a part of the host without mgmt, what it prints in the desired state, and commands that undo it.
const PARTS: [(&str, &str, &[&str]); 19] = [
    ("dpkg-query -Wf '${db:Status-Status}' labd", "installed", &["dpkg --remove labd"]),
    (
        "echo $(systemctl is-enabled labd; systemctl is-active labd)",
        "enabled active",
        &["systemctl disable --now labd"],
    ),
    ("getent group web", "web:x:2000:deploy", &["gpasswd --delete deploy web", "groupmod --gid 2001 web"]),
    ("getent passwd deploy | cut -d: -f7", "/bin/sh", &["usermod --shell /bin/bash deploy"]),
    ("cat ~deploy/.ssh/authorized_keys", PUBLIC_KEY, &["rm ~deploy/.ssh/authorized_keys"]),
    ("getent shadow anna | cut -d: -f2", "!!", &["echo anna:lab-only | chpasswd"]),
    (
        "echo $(stat -c '%U %a' /etc/labd.conf; cat /etc/labd.conf)",
        "deploy 600 hello",
        &["echo wrong >/etc/labd.conf", "chown root /etc/labd.conf"],
    ),
    ("cat /var/www/start.html", "welcome", &["rm /var/www/start.html", "rm /var/www/index.html"]),
    ("sh /var/www/copy/bin/tool", "tool", &["rm /var/www/copy/bin/tool"]),
    ("grep -c '/mgmt.*scope$' /run/isolated | sed 's/^[1-9].*/in a scope/'", "in a scope", &[]),
    ("cmp /var/cache/tool.tar.gz /srv/lab/tool.tar.gz && echo same", "same", &["echo >/var/cache/tool.tar.gz"]),
    ("/opt/tool/bin/tool", "tool", &["rm /opt/tool/bin/tool"]),
    (
        "echo $(systemctl is-enabled mgmt-backup.timer; systemctl is-active mgmt-backup.timer)",
        "enabled active",
        &["systemctl disable --now mgmt-backup.timer", "rm /etc/systemd/system/mgmt-backup.timer"],
    ),
    ("crontab -u deploy -l | tail -1", "0 3 * * * /opt/tool/bin/tool", &["crontab -u deploy -r"]),
    ("tail -1 /etc/motd", "managed by mgmt", &["echo other >/etc/motd"]),
    ("echo $(cat /etc/labd.ini)", "[log] size = 5M", &["sed -i s/5M/6M/ /etc/labd.ini"]),
    (
        "echo $(sysctl -n net.ipv4.ip_default_ttl; grep -h ^net /etc/sysctl.d/60-mgmt-*)",
        "77 net.ipv4.ip_default_ttl = 77",
        &["sysctl net.ipv4.ip_default_ttl=64", "rm /etc/sysctl.d/60-mgmt-*"],
    ),
    ("echo $(uname -n; cat /etc/hostname)", "web1 web1", &["hostname other", "echo other >/etc/hostname"]),
    ("findmnt -no OPTIONS /srv/data | grep -o noexec", "noexec", &["mount -o remount,exec /srv/data"]),
];

impl SystemdHost {
    /// Boots a host on the root that `make-root` makes with these arguments.
    pub(crate) fn boot_release(root: &[&str]) -> Self {
        let host = Self::boot_with(&["--root", script("make-root", root).trim(), "--size", "2G"]);
        // The version of sid has no name of its own.
        assert!(host.sh("cat /etc/os-release").contains(root[0]), "the host does not run {}", root[0]);
        host
    }

    /// Checks that a plan for the graph of the service has only resources that are OK.
    #[track_caller]
    fn expect_empty_plan(&self) {
        let plan = self.sh("mgmt plan");
        let summary = plan.lines().find_map(|line| line.strip_prefix("plan: "));
        let first_count = summary.and_then(|summary| summary.split_once(' '));
        assert!(first_count.is_some_and(|(_, rest)| rest.starts_with("ok")), "{plan}");
    }

    /// Waits until the output of a command is exactly this line.
    #[track_caller]
    fn wait_for_line(&self, command: &str, line: &str) {
        self.wait_for(&format!("echo \"<$({command})>\""), &format!("<{line}>"));
    }
}

/// Plans the graph of every kind, lets the service apply it, and undoes one part after the other.
fn check_every_kind(root: &[&str]) {
    let mut host = SystemdHost::boot_release(root);
    host.package("labd", "1.0", &["--file", UNIT]);
    host.attach();
    for (name, text) in LAB_FILES.into_iter().chain([("key.pub", PUBLIC_KEY)]) {
        host.write(&format!("/srv/lab/{name}"), text);
    }
    host.sh("sh -e /srv/lab/prepare.sh");

    let plan = host.run_any(&["mgmt", "plan", "--detailed-exitcode", "/srv/lab/graph.yaml"]).expect_code(2).out;
    for resource in ["pkg[labd]", "user[anna]", "cron[backup]", "sysctl[net.ipv4.ip_default_ttl]", "hostname[web1]"] {
        assert!(plan.contains(resource), "{resource}: {plan}");
    }
    for (command, wanted, _) in PARTS {
        assert_ne!(host.shell(command).trim(), wanted, "after a plan: {command}");
    }

    host.write("/etc/mgmt/agent.d/mesh.yaml", MESH_SETTINGS);
    host.write("/etc/mgmt/graph.d/kv.yaml", "resources: {kv: [{name: version, value: 7}]}");
    host.sh("cp /srv/lab/graph.yaml /etc/mgmt/graph.d/; mgmt setup");
    host.wait_until_right();
    for (command, wanted, _) in PARTS {
        assert_eq!(host.shell(command).trim(), wanted, "{command}");
    }
    host.wait_for("journalctl -o cat", "\nthe server is ready\n");
    host.expect_empty_plan();

    let key = ("mgmt kv get version", "7", &["mgmt kv put version 8"][..]);
    for (command, wanted, damages) in PARTS.into_iter().chain([key]) {
        for damage in damages {
            host.sh(damage);
            host.wait_for_line(command, wanted);
            host.wait_until_right();
        }
    }
    host.expect_empty_plan();
}

/// Newer versions of systemd report that every unit needs a reload as soon as any one is enabled.
fn check_units_are_told_apart(root: &[&str]) {
    let host = SystemdHost::boot_release(root);
    let (_, unit) = UNIT.split_once('=').unwrap();
    for name in ["labd", "other"] {
        host.write(&format!("/etc/systemd/system/{name}.service"), unit);
    }
    // After a boot, systemd has never reloaded its units.
    host.sh("systemctl enable labd");
    host.reset();
    let main_process = || host.sh("systemctl show --value -p MainPID labd");
    let first_process = main_process();
    let write_graph = |content: &str| {
        let file = format!("{{path: /etc/labd.conf, content: {content}, notify: ['svc[labd]']}}");
        host.write("/srv/graph.yaml", &format!("resources: {{file: [{file}], svc: [{{name: labd, state: running}}]}}"));
    };
    host.write("/srv/unit.yaml", "resources: {svc: [{name: labd, state: running}]}");

    // Without the reload, the state between the two steps of every `systemctl enable` lasts.
    for (verb, reloads) in [("enable", "\n"), ("disable", "\n\n")] {
        host.sh(&format!("systemctl {verb} --no-reload other; mgmt plan --detailed-exitcode /srv/unit.yaml"));
        write_graph(verb);
        host.sh("mgmt apply /srv/graph.yaml");
        assert_eq!((main_process(), host.read("/run/reloads")), (first_process.clone(), Some(reloads.into())));
        host.sh("systemctl daemon-reload");
    }

    // A change of its own files needs a restart. systemd overlooks the first one, a drop-in in a new directory.
    let drop_in = "/etc/systemd/system/labd.service.d/a.conf";
    let add_drop_in = format!("mkdir -p $(dirname {drop_in}); printf '[Service]\\nNice=1\\n' >{drop_in}");
    let changes =
        [add_drop_in, format!("rm -r $(dirname {drop_in})"), "echo >>/etc/systemd/system/labd.service".into()];
    let changes = ["", "; systemctl reenable --no-reload other"]
        .into_iter()
        .flat_map(|other| changes.iter().map(move |change| format!("{change}{other}")));
    for (number, change) in changes.enumerate() {
        let before = main_process();
        // systemd refuses a sixth start within ten seconds.
        host.sh(&format!("{change}; systemctl reset-failed labd"));
        write_graph(&format!("version-{number}"));
        host.sh("mgmt apply /srv/graph.yaml");
        assert_ne!(main_process(), before, "{change}");
    }

    // Each of them enables its timer, which must be no drift of the others.
    host.write("/srv/cron.yaml", "resources: {cron: [{names: [a, b, c, d], schedule: daily, cmd: 'true'}]}");
    let output = host.sh("mgmt apply /srv/cron.yaml 2>&1");
    assert!(output.contains("4 changed") && !output.contains("drift"), "{output}");
    assert_eq!(output.matches("written").count(), 4, "{output}");
}

#[test]
fn every_kind_is_applied_and_repaired_on_debian_13() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS, RELEASE_NEEDS);
    check_every_kind(DEBIAN_13);
}

#[test]
fn enabling_a_unit_changes_no_other_on_debian_13() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, RELEASE_NEEDS);
    check_units_are_told_apart(DEBIAN_13);
}

#[test]
#[ignore = "long: .ci/release debian"]
fn every_kind_is_applied_and_repaired_on_debian_11() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS, RELEASE_NEEDS);
    check_every_kind(DEBIAN_11);
    check_units_are_told_apart(DEBIAN_11);
}

#[test]
#[ignore = "long: .ci/release debian"]
fn every_kind_is_applied_and_repaired_on_sid() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS, RELEASE_NEEDS);
    check_every_kind(SID);
    check_units_are_told_apart(SID);
}

#[test]
#[ignore = "long: .ci/release debian"]
fn the_words_of_a_failing_package_script_are_shown_on_every_release() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, REPOSITORY_NEEDS, RELEASE_NEEDS);
    for root in [DEBIAN_11, DEBIAN_13, SID] {
        let mut host = SystemdHost::boot_release(root);
        host.package("early", "1.0", &["--script", "preinst=echo the licence is missing >&2; exit 1"]);
        host.package("late", "1.0", &["--script", "postinst=echo port 80 is taken >&2; exit 1"]);
        host.attach();
        for (package, words) in [("early", "the licence is missing"), ("late", "port 80 is taken")] {
            host.write("/srv/graph.yaml", &format!("resources: {{pkg: [{{name: {package}}}]}}"));
            let output = host.run_any(&["mgmt", "apply", "/srv/graph.yaml"]).expect_code(1);
            assert!(output.out.contains(words), "{}: {}{}", root[0], output.out, output.err);
        }
    }
}
