//! The example sites on booted hosts, with the real nginx, haproxy, sshd, Prometheus, WireGuard and PostgreSQL.

use std::time::Instant;

use mgmt_testkit::wait::wait_until;

use crate::tools::network::NETWORK_NEEDS;
use crate::tools::requirements::{Requirement, print_result};
use crate::tools::site_hosts::{SITE_NEEDS, SiteHosts};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost, script};

/// The hosts cannot reach the release of `node_exporter`. They get an archive of Debian's build, and its checksum.
pub(crate) fn provide_node_exporter(hosts: &[&SystemdHost]) {
    hosts[0].sh("cd /tmp; dpkg -x /srv/lab-repo/prometheus-node-exporter_*.deb deb; mkdir release
        cp deb/usr/bin/prometheus-node-exporter release/node_exporter; tar c release | gzip -1 >/srv/site/release
        sed -i \"s/6809dd0b[0-9a-f]*/$(sha256sum </srv/site/release | cut -c-64)/\" $(find /srv/site -name '*.yaml')");
    for host in hosts {
        host.sh("cp /srv/site/release /var/cache/node_exporter-1.8.2.linux-amd64.tar.gz");
    }
}

/// Breaks a file of the site. The tool's words must be reported, and neither the file nor the service may change.
#[track_caller]
fn assert_refused(host: &SystemdHost, (source, good, bad): (&str, &str, &str), words: &str, unchanged: &str) {
    host.wait_until_right();
    let before = host.sh(unchanged);
    host.sh(&format!("sed -i 's/{good}/{bad}/' /srv/site/{source}"));
    host.wait_for("mgmt status --local | grep 'the check failed'", words);
    assert_eq!(host.sh(unchanged), before);
    host.sh(&format!("sed -i 's/{bad}/{good}/' /srv/site/{source}"));
    host.wait_until_right();
}

#[test]
fn a_balancer_follows_the_web_hosts() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let site = SiteHosts::boot("site", &["web1", "lb1", "web2"], "nginx haproxy prometheus-node-exporter");
    let (web1, lb1, web2) = (&site["web1"], &site["lb1"], &site["web2"]);
    provide_node_exporter(&[web1, lb1, web2]);
    web1.sh("cp /srv/site/values/web1.yaml /srv/site/values/web2.yaml");
    let arguments = "/srv/site/site.yaml --set port=8080";
    for host in [web1, web2] {
        host.sh("mkdir /srv/docs; hostname >/srv/docs/index.html");
    }
    ["web1", "lb1"].iter().for_each(|host| site.start(host, arguments));
    web2.shell(&format!("mgmt apply {arguments}"));
    let fetch = "curl -sm 2 -H 'Host: docs.example.com' localhost localhost";
    lb1.wait_for(fetch, "web1");
    lb1.wait_for("curl -s localhost:9100/metrics", "node_load1");

    let (list, token) = (lb1.path("/etc/haproxy/haproxy.cfg"), web1.sh("mgmt token create"));
    let lists = |host| std::fs::read_to_string(&list).unwrap().contains(host);
    let start = Instant::now();
    web2.start_agent(&format!("{arguments} --seeds 10.77.0.1 --token {token}"));
    wait_until("web2 is listed", || lists("server web2 10.77.0.3:8080"));
    let listed = start.elapsed();
    wait_until("web2 serves", || lb1.shell(&format!("no_proxy='*' {fetch}")).contains("web2"));
    print_result(&format!("a web host starts: listed after {listed:.2?}, serves after {:.2?}", start.elapsed()));

    let unchanged = "cat /etc/haproxy/haproxy.cfg; systemctl show haproxy -p MainPID -p ExecReload";
    assert_refused(
        lb1,
        ("modules/balancer/haproxy.cfg.j2", "maxconn", "maxcnon"),
        "unknown keyword 'maxcnon'",
        unchanged,
    );
    assert_refused(
        web1,
        ("modules/nginx/nginx.conf.j2", "sendfile", "sendflie"),
        "unknown directive",
        "systemctl show nginx -p MainPID -p ExecReload",
    );

    web1.sh("mgmt cluster remove web2");
    wait_until("web2 has left the list", || !lists("web2"));
    site.network.partition(&[&[1, 3], &[2]]);
    lb1.sh("systemctl stop agent; rm /etc/haproxy/haproxy.cfg");
    lb1.start_agent(arguments);
    lb1.wait_for("cat /etc/haproxy/haproxy.cfg", "server web1 10.77.0.1:8080");
}

#[test]
fn a_person_who_left_cannot_log_in() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let site = SiteHosts::boot("users", &["web1"], "openssh-server sudo");
    let host = &site["web1"];
    host.sh("apt-get install -qy openssh-server sudo; ssh-keygen -qt ed25519 -N '' -f /tmp/finn
        sed -i \"s|ssh-ed25519 [^ ]*Finn|$(cut -d' ' -f1,2 /tmp/finn.pub)|\" /srv/site/people.yaml");
    host.start_agent("/srv/site");
    let log_in = "ssh -i /tmp/finn -o BatchMode=yes -o StrictHostKeyChecking=no finn@localhost sudo -u www-data id";
    host.wait_for(log_in, "(www-data)");
    let unchanged = "cat /etc/ssh/sshd_config.d/* /etc/sudoers.d/*; systemctl show ssh -p MainPID -p ExecReload";
    assert_refused(host, ("graph.yaml", "PasswordAuth", "PasswortAuth"), "Bad configuration option", unchanged);
    assert_refused(host, ("graph.yaml", "ALL = ", "ALL == "), "syntax error", unchanged);
    host.sh("sed -i '/finn:/,/access:/{/access:/d}' /srv/site/people.yaml");
    host.wait_for(log_in, "Permission denied");
}

#[test]
#[ignore = "long: .ci/release other-lab"]
fn prometheus_finds_a_new_host() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let site = SiteHosts::boot(
        "prometheus",
        &["metrics1", "web3"],
        "prometheus prometheus-blackbox-exporter prometheus-node-exporter",
    );
    site.start("metrics1", "/srv/site");
    site["metrics1"].wait_until_right();
    site.start("web3", "/srv/site");
    site["metrics1"].wait_for("curl -s 'localhost:9090/api/v1/query?query=node_load1'", r#""host":"web3""#);
    site["metrics1"].wait_for("curl -s localhost:9090/api/v1/targets", "https://status.example.com/");
}

#[test]
#[ignore = "long: .ci/release other-lab"]
fn every_wireguard_host_reaches_every_other() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let names = ["web1", "web2", "db1"];
    let site = SiteHosts::boot("wireguard", &names, "wireguard-tools wireguard-go iputils-ping");
    for name in names {
        // wg-quick uses wireguard-go if the kernel has no WireGuard.
        site[name].sh("apt-get install -qy --no-install-recommends wireguard-go iputils-ping; mkdir /dev/net; mknod /dev/net/tun c 10 200
            command -v wireguard-go || ln -s /usr/bin/wireguard /usr/bin/wireguard-go");
        site.start(name, "/srv/site");
    }
    for name in names {
        [11, 12, 21]
            .iter()
            .for_each(|number| site[name].wait_for(&format!("ping -c1 -W1 10.99.0.{number}"), "1 received"));
        assert!(!site[name].log().contains(site[name].sh("cat /etc/wireguard/keys/private").trim()));
    }
}

#[test]
#[ignore = "long: .ci/release other-lab"]
fn a_migration_runs_once_for_each_environment() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS);
    let names = ["prod-front1", "prod-app1", "prod-app2", "staging-app1"];
    let site = SiteHosts::boot("application", &names, "nginx logrotate");
    let front = &site[names[0]];
    front.write("/tmp/shop/bin/python", "#!/bin/sh\necho $DATABASE_HOST >>/srv/site/migrations\n");
    front.write(
        "/tmp/shop/bin/gunicorn",
        "#!/bin/sh\ncd /var/lib/shop; echo $(hostname) $SECRET_KEY >index.html; exec python3 -m http.server 8000\n",
    );
    front.sh(
        "cd /srv/site; chmod +x /tmp/shop/bin/*; tar czf release -C /tmp shop; install -m 666 /dev/null migrations
        sed -i \"s/sha256: .*/sha256: $(sha256sum <release | cut -c-64)/\" environments/*
        ssh-keygen -qt ed25519 -N '' -f operators; mgmt secret encrypt secrets/* --mesh fleet.yaml",
    );
    for name in names {
        site[name].sh("apt-get install -qy logrotate; ssh-keygen -qt ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
            for version in 4.9 4.10; do cp /srv/site/release /var/cache/shop-$version.tar.gz; done");
        site.start(name, "/srv/site");
        if name != names[0] {
            front.wait_for("mgmt status", &format!("{name}: waiting file[/etc/shop.env]: waits for the secret"));
        }
    }
    front.wait_for(
        "mgmt secret rekey /srv/site -i /srv/site/operators",
        "production.yaml.age: encrypted for prod-app1, prod-app2, 1 operator",
    );
    for name in &names[1..3] {
        front.wait_for("curl -s localhost localhost", &format!("{name} example \"production\" key"));
    }
    site["staging-app1"].wait_until_right();
    assert_eq!(front.sh("sort /srv/site/migrations"), "prod-db1\nstaging-db1\n");
}

/// Docker's repository cannot be reached. A signed one on the host has small packages with the same names.
fn provide_docker(host: &SystemdHost) {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path().join("docker").display().to_string();
    let unit = "/lib/systemd/system/docker.service=[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target";
    script("packagekit-repo", &["new", &at]);
    script(
        "packagekit-repo",
        &["add", &at, "docker-ce", "1", "--file", unit, "--script", "postinst=groupadd -f docker"],
    );
    for name in ["docker-ce-cli", "containerd.io", "docker-buildx-plugin", "docker-compose-plugin"] {
        script("packagekit-repo", &["add", &at, name, "1"]);
    }
    assert!(std::process::Command::new("cp").args(["-r", &at]).arg(host.path("/srv")).status().unwrap().success());
    host.sh("cd /srv/docker; index=stable/binary-$(dpkg --print-architecture); mkdir -p dists/bookworm/$index
        cp Packages dists/bookworm/$index; export GNUPGHOME=$(mktemp -d)
        gpg --batch --passphrase '' --quick-gen-key lab ed25519; gpg --armor --export >gpg
        sed \"s| Packages| $index/Packages|; s/: lab/: bookworm/\" Release | gpg --clearsign >dists/bookworm/InRelease
        systemd-run python3 -m http.server -d /srv/docker -b 127.0.0.1 8099
        echo 'Acquire::http::Proxy::127.0.0.1 DIRECT;' >/etc/apt/apt.conf.d/99lab
        sed -i \"/name: signing-key/a\\    sha256: $(sha256sum <gpg | cut -c-64)\" /srv/site/modules/docker/graph.yaml
        sed -i '/^    users:/i\\    repository: http://127.0.0.1:8099' /srv/site/graph.yaml");
    host.wait_for("curl -s 127.0.0.1:8099/gpg", "PUBLIC KEY");
}

#[test]
#[ignore = "long: .ci/release other-lab"]
fn the_nine_roles_work_and_change_nothing_in_a_second_run() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, NETWORK_NEEDS, SITE_NEEDS, &[Requirement::Program("gpg", "gnupg")]);
    let packages = "chrony tzdata cron openssh-server haproxy nginx prometheus-node-exporter fail2ban python3-systemd \
        unattended-upgrades sudo postgresql-15 postgresql-contrib libpq-dev locales ca-certificates";
    let site = SiteHosts::boot("roles", &["web1", "db1"], packages);
    let (web1, db1) = (&site["web1"], &site["db1"]);
    provide_node_exporter(&[web1, db1]);
    provide_docker(db1);
    db1.sh("dpkg --purge --force-depends postgresql postgresql-contrib postgresql-15");
    for name in ["web1", "db1"] {
        // A test host may not set the clock.
        site[name].write(
            "/etc/systemd/system/chrony.service.d/lab.conf",
            "[Unit]\nConditionCapability=\n[Service]\nExecStart=\nExecStart=!/usr/sbin/chronyd -x\n",
        );
        site.start(name, "/srv/site");
    }
    [web1, db1].iter().for_each(|host| host.wait_until_right());
    web1.wait_for("curl -si -H 'Host: www.shop.example.com' localhost", "http://shop.example.com/");
    web1.wait_for("ssh -o BatchMode=yes -o StrictHostKeyChecking=yes 10.77.0.2 true", "Permission denied (publickey)");
    web1.wait_for("curl -s 10.77.0.2:9100/metrics", "node_load1");
    db1.wait_for("fail2ban-client status", "sshd");
    web1.sh("chronyc tracking; sshd -T | grep -x 'maxauthtries 2'");
    db1.sh("PGPASSWORD='correct horse' psql -h 127.0.0.1 -U shop -c 'CREATE TABLE t ()'; id deploy | grep docker; sudo -u deploy sudo -n true");
    for host in [db1, web1] {
        host.wait_until_right();
        assert!(!host.log().contains(": failed"));
        host.sh("systemctl stop agent; mgmt run /srv/site --converged-timeout 1 --detailed-exitcode");
    }
}
