//! Follows the tutorial, the README and the how-tos on real hosts: saves their files, runs their commands, and compares
//! the output with the page. [`page`] describes how such a page is written.

mod load_balancer;
mod page;
mod reader;

use page::{PageStep, steps};
use reader::PageReader;

use crate::installation::{PACKAGES, PACKAGING_NEEDS};
use crate::ssh::SSH_NEEDS;
use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::Requirement;
use crate::tools::site_hosts::SITE_NEEDS;
use crate::tools::slots::{HEAVY, LIGHT, MEDIUM};
use crate::tools::systemd_host::SYSTEMD_NEEDS;

const READER_NEEDS: &[Requirement] = &[Requirement::Program("script", "bsdutils"), Requirement::Program("git", "git")];
const INSTALL_SSHD: &str = "DEBIAN_FRONTEND=noninteractive apt-get install -qy openssh-server";

/// The text of a file, by its path in the repository.
fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn how_to(name: &str) -> String {
    read(&format!("docs/how-to/{name}.md"))
}

#[test]
fn the_tutorial_works_as_shown() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let tutorial = read("docs/tutorial.md");
    assert!(!tutorial.contains("```sh"), "commands in an `sh` block would not be run");
    let mut reader = PageReader::boot(&["web1", "web2"], &["nginx", "openssh-server"]);
    reader.prepare("web1", &format!("{INSTALL_SSHD} && mgmt setup && echo 192.0.2.2 web2 >>/etc/hosts"));
    reader.prepare("web2", &format!("{INSTALL_SSHD} && rm /usr/local/bin/mgmt"));
    reader.follow_with_event(&tutorial, "6. A second host", |reader| {
        let key = reader.prepare("web1", "cat ~/.ssh/id_ed25519.pub");
        for host in ["web1", "web2"] {
            reader.prepare(host, &format!("mkdir -p ~/.ssh && echo '{}' >~/.ssh/authorized_keys", key.trim()));
        }
        reader.prepare("web1", "ssh-keyscan -t ed25519 -T 120 web1 web2 >~/.ssh/known_hosts");
    });
}

#[test]
fn the_readme_works_from_the_top_and_its_server_is_changed_by_hand() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS, PACKAGING_NEEDS);
    let mut reader = PageReader::boot(&["web1"], &["nginx", "sudo"]);
    reader.prepare("web1", "apt-get install -qy sudo && mv /usr/local/bin/mgmt . && mkdir target");
    // The host compiles nothing. It gets the program under test, and the packages that were built from it.
    let packages = reader.machine("web1").path("/var/tmp/packages");
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-r").arg(format!("{}/1", *PACKAGES)).arg(packages).status().unwrap().success());
    let readme = read("README.md")
        .replace("$ cargo run -- ", "$ ./mgmt ")
        .replace("$ .packaging/build", "$ mv /var/tmp/packages target");
    let mut steps = steps(&readme);
    steps.retain(|step| !matches!(step, PageStep::Command(command) if command.line == "cargo test"));
    reader.follow_steps(steps);
    reader.follow(&how_to("change-by-hand"));
}

#[test]
fn a_server_is_compared_without_a_change_and_then_managed_from_cron() {
    needs!(LIGHT, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = PageReader::boot(&["web1"], &["openssh-server"]);
    // The first page ends by removing the program.
    reader.prepare("web1", &format!("{INSTALL_SSHD} && cp /usr/local/bin/mgmt ."));
    reader.follow(&how_to("try-without-changing"));
    reader.prepare("web1", "mv mgmt /usr/local/bin && echo Welcome >/etc/motd");
    reader.follow(&how_to("run-from-cron"));
}

#[test]
fn a_host_is_taken_over_from_ansible() {
    needs!(LIGHT, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = PageReader::boot(&["web1"], &["cron", "openssh-server"]);
    reader.prepare("web1", &format!("{INSTALL_SSHD} && ssh-keygen -qt ed25519 -N '' -f ~/.ssh/id_ed25519"));
    // The role on the page, and what it has left on the host.
    reader.prepare(
        "web1",
        "apt-get install -qy cron && useradd -m archiver \
         && printf '; Ansible managed\\nkeep = 30\\n' >/etc/backup.conf && mkdir -p roles/backup/templates \
         && printf '; {{ ansible_managed }}\\nkeep = {{ backup_keep }}\\n' >roles/backup/templates/backup.conf.j2 \
         && printf '#Ansible: nightly backup\\n30 2 * * * /usr/local/bin/backup\\n' | crontab -u archiver -",
    );
    reader.follow_with_event(&how_to("take-over-from-ansible"), "Convert the vault", |reader| {
        reader.prepare("web1", "echo '{password: Tr0ub4dor, admin_email: anna@example.com}' >site/vault.yaml");
    });
}

#[test]
fn the_program_that_keeps_changing_a_file_is_found() {
    needs!(LIGHT, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = boot_with_site(&["web1"], &[], &[]);
    let graph = "resources: {file: [{path: /etc/motd, content: \"This host is managed by mgmt.\\n\"}]}";
    let script = "#!/bin/sh\nwhile sleep 0.1; do echo Problems? Call the helpdesk. >/etc/motd; done\n";
    let unit = "[Service]\nExecStart=/usr/local/sbin/update-banner\n[Install]\nWantedBy=multi-user.target\n";
    reader.prepare("web1", &format!("echo '{graph}' >site/graph.yaml && mgmt apply site --agent"));
    reader.machine("web1").write("/usr/local/sbin/update-banner", script);
    reader.machine("web1").write("/etc/systemd/system/banner.service", unit);
    reader.prepare("web1", "chmod +x /usr/local/sbin/update-banner && systemctl enable --now banner");
    reader.follow(&how_to("find-what-keeps-changing"));
}

#[test]
fn a_module_is_shared_as_a_submodule() {
    needs!(LIGHT, SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = PageReader::boot(&["laptop"], &[]);
    let settings = "[user]\nname = Anna\nemail = anna@example.com\n[init]\ndefaultBranch = main\n\
        [protocol \"file\"]\nallow = always\n[url \"/srv/git/\"]\ninsteadOf = https://git.example.com/\n";
    reader.machine("laptop").write("/tmp/gitconfig", settings);
    reader.prepare("laptop", "mv /tmp/gitconfig .gitconfig && git init --bare /srv/git/motd.git");
    reader.follow_with_event(&how_to("share-a-module"), "Update the module", |reader| {
        let edit = "sed -i 's/Questions go to/Write to/' graph.yaml && git commit -am 'Be brief'";
        reader.prepare("laptop", &format!("(cd ~/motd && {edit} && git push /srv/git/motd.git HEAD)"));
    });
}

/// A host with an empty site, which was copied as the README of 0.2.0 teaches. It has the `installed` packages, and can get the others.
fn boot_with_site(names: &'static [&'static str], installed: &[&str], others: &[&str]) -> PageReader {
    let mut reader = PageReader::boot(names, &[&["rsync"], installed, others].concat());
    reader
        .prepare("web1", &format!("DEBIAN_FRONTEND=noninteractive apt-get install -qy rsync {}", installed.join(" ")));
    reader.prepare("web1", "mgmt setup && mkdir site && echo 'resources: {}' >site/graph.yaml");
    reader.prepare("web1", "rsync -rl --delete site/ /etc/mgmt/site/");
    reader.prepare("web1", "echo 'graph: /etc/mgmt/site' >/etc/mgmt/agent.d/site.yaml");
    reader
}

#[test]
fn a_certificate_is_got_and_renewed() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = boot_with_site(&["web1"], &["pebble", "openssl"], &["nginx", "certbot"]);
    // The CA is pebble, on the host itself.
    let host = reader.machine("web1");
    host.write("/etc/letsencrypt/cli.ini", "server = https://127.0.0.1:14000/dir\nno-verify-ssl = true\n");
    host.write(
        "/srv/ca.json",
        r#"{"pebble": {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
            "httpPort": 80, "tlsPort": 443, "certificate": "/srv/ca.crt", "privateKey": "/srv/ca.key"}}"#,
    );
    host.sh("cd /srv; echo 127.0.0.1 shop.example.com >>/etc/hosts
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.crt \
            -subj /CN=ca -addext subjectAltName=IP:127.0.0.1
        systemd-run -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 pebble -config /srv/ca.json");
    host.wait_for("ss -Hltn", ":15000");
    reader.prepare("web1", "curl -f --cacert /srv/ca.crt -o /srv/root.crt https://127.0.0.1:15000/roots/0");
    reader.prepare("web1", "export CURL_CA_BUNDLE=/srv/root.crt");
    reader.follow(&how_to("get-certificates"));

    let renewed = reader.prepare("web1", "openssl x509 -noout -serial -in /etc/letsencrypt/archive/*/cert2.pem");
    let served = "openssl s_client -connect 127.0.0.1:443 </dev/null | openssl x509 -noout -serial";
    reader.machine("web1").wait_for(served, &renewed);
}

#[test]
fn a_colleague_leaves() {
    needs!(MEDIUM.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = boot_with_site(&["web1", "desk"], &["openssh-server", "sudo"], &[]);
    reader.prepare("desk", "mkdir .ssh && printf 'BatchMode yes\\nIdentityFile ~/%%r\\n' >.ssh/config");
    reader.prepare("desk", "ssh-keyscan -t ed25519 -T 120 web1 >.ssh/known_hosts");
    let mut page = how_to("remove-a-colleague");
    for name in ["anna", "bela", "own"] {
        let key =
            reader.prepare("desk", &format!("ssh-keygen -qt ed25519 -N '' -C {name}@desk -f {name}; cat {name}.pub"));
        let shown = regex::Regex::new(&format!("ssh-ed25519 [^ ]+ {name}@desk")).unwrap();
        page = shown.replace(&page, key.trim()).into_owned();
    }
    let (pruning, deletion) = page.split_once("## Delete the account").unwrap();
    let with_own_key = "ssh -F none -o BatchMode=yes -i own bela@web1 true";
    reader.follow_with_event(pruning, "Revoke access", |reader| {
        reader.prepare("desk", "ssh bela@web1 'cat >>.ssh/authorized_keys; nohup sleep 1d >/dev/null 2>&1 &' <own.pub");
        reader.prepare("desk", with_own_key);
    });
    reader.machine("web1").wait_until_right();
    reader.prepare("desk", &format!("! {with_own_key}"));
    reader.machine("web1").wait_for("sudo -lU bela", "not allowed");
    reader.follow(deletion);
    reader.prepare("desk", "ssh anna@web1 sudo test -d ../bela/.ssh");
}

#[test]
fn a_service_is_retired() {
    needs!(LIGHT.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = boot_with_site(&["web1"], &[], &[]);
    reader.follow_with_event(&how_to("retire-a-service"), "Remove the service", |reader| {
        reader.prepare("web1", "! test -e /var/lib/queue/jobs");
    });
    let host = reader.machine("web1");
    host.wait_until_right();
    assert_eq!(host.sh("find /etc/systemd/system /etc/default /var/lib -maxdepth 2 -name 'queue*'"), "");
}

const MEMBERS: [&str; 3] = ["web1", "web2", "db1"];
/// Separates the two ways to start a mesh, each of which needs fresh hosts.
const BY_HAND_HEADING: &str = "## Start a mesh by hand";

/// The machines of the how-tos about a mesh. The user of `laptop` has a key.
fn boot_with_laptop(names: &'static [&'static str]) -> PageReader {
    let mut reader = PageReader::boot(names, &["openssh-server"]);
    reader.prepare("laptop", "ssh-keygen -q -t ed25519 -N '' -C anna -f ~/.ssh/id_ed25519 && : >.ssh/known_hosts");
    reader.prepare("laptop", "(echo 192.0.2.2 web2; echo 192.0.2.3 db1) >>/etc/hosts");
    reader
}

/// Lets the user of `laptop` log in to a host.
fn allow_login(reader: &mut PageReader, host: &str) {
    let key = reader.prepare("laptop", "cat .ssh/id_ed25519.pub");
    reader.prepare(host, &format!("{INSTALL_SSHD} && mkdir .ssh && echo '{}' >.ssh/authorized_keys", key.trim()));
    reader.prepare("laptop", &format!("ssh-keygen -R {host}; ssh-keyscan -t ed25519 -T 120 {host} >>.ssh/known_hosts"));
}

#[test]
#[ignore = "long: .ci/release manual"]
fn a_mesh_is_started_by_hand() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS);
    let mut reader = boot_with_laptop(&["web1", "web2", "db1", "laptop"]);
    for host in MEMBERS {
        reader.prepare(host, "mgmt setup");
    }
    allow_login(&mut reader, "web1");
    reader.follow(how_to("start-a-mesh").split_once(BY_HAND_HEADING).unwrap().1);
    reader.prepare("laptop", "mgmt enroll root@web1 && mgmt deploy status");
}

#[test]
fn a_mesh_is_started_deployed_to_upgraded_repaired_and_restored() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, READER_NEEDS, SSH_NEEDS);
    let mut reader = boot_with_laptop(&["web1", "web2", "db1", "laptop", "ci"]);
    let make_bare = |reader: &mut PageReader, host| {
        reader.prepare(host, "mv /usr/local/bin/mgmt /var/tmp");
        allow_login(reader, host);
    };
    let reinstall = |reader: &mut PageReader, host| {
        reader.boot_host(host);
        make_bare(reader, host);
    };
    MEMBERS.into_iter().for_each(|host| make_bare(&mut reader, host));
    // The copy is the new program of the upgrade. It has one more byte, because an equal one would not take over.
    reader.prepare("laptop", "strip /usr/local/bin/mgmt && cp /usr/local/bin/mgmt . && echo >>mgmt");
    reader.follow(how_to("start-a-mesh").split_once(BY_HAND_HEADING).unwrap().0);

    reader.follow_with_event(&how_to("deploy-from-ci"), "Write the job", |reader| {
        let key = reader.prepare("laptop", "cat ci");
        let known_hosts = reader.prepare("laptop", "cat .ssh/known_hosts");
        let graph = reader.prepare("laptop", "sed s/managed/run/ site/graph.yaml");
        reader.prepare("ci", &format!("export DEPLOY_KEY='{key}' KNOWN_HOSTS='{known_hosts}'"));
        let site = reader.prepare("ci", "echo prod:SHA256:…");
        reader.prepare("ci", &format!("export SITE={}", site.trim()));
        reader.prepare("ci", &format!("mkdir site && echo '{graph}' >site/graph.yaml"));
        let commit = "git -c user.name=ci -c user.email=ci@example.com commit -qm site";
        reader.prepare("ci", &format!("(cd site && git init -q && git add . && {commit})"));
    });
    reader.follow(&how_to("upgrade-a-mesh"));

    reinstall(&mut reader, "db1");
    reader.follow(&how_to("replace-a-host"));

    reader.follow_with_event(&how_to("back-up-and-restore"), "Restore a lost mesh", |reader| {
        MEMBERS.into_iter().for_each(|host| reinstall(reader, host));
        reader.prepare("web1", "/var/tmp/mgmt setup");
    });
}
