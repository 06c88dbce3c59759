//! The service beside the real certbot and logrotate. The CA is pebble, on the host itself.
//!
//! `mgmt recheck` in a hook returns when the agent has reacted, so no result depends on who is faster.

use crate::tools::requirements::Requirement;
use crate::tools::slots::{LIGHT, MEDIUM};
use crate::tools::systemd_host::{SYSTEMD_NEEDS, SystemdHost, script};

const DOWNLOAD_NEEDS: &[Requirement] = &[Requirement::Program("dpkg-scanpackages", "dpkg-dev")];
const VHOST: &str = "/etc/nginx/conf.d/shop.conf";
const WEB_GRAPH: &str = "resources:
  file: [{path: /etc/nginx/conf.d/shop.conf, source: /srv/shop.conf, notify: ['svc[nginx]']}]
  svc: [{name: nginx, state: running}]
";
const CERTBOT: &str = "REQUESTS_CA_BUNDLE=/srv/ca.crt certbot -n --server https://127.0.0.1:14000/dir";
const RENEW: &str = "renew --force-renewal --no-random-sleep-on-renew";
const BY_NGINX: &str = "--nginx --nginx-ctl /srv/nginx --pre-hook true --post-hook true";
const BY_HOOK: &str =
    "-a standalone -i null --pre-hook 'systemctl stop nginx; mgmt recheck' --post-hook 'systemctl start nginx'";

/// The packages are only unpacked, which is faster, and starts no timer of theirs.
fn host_with(packages: &[&str]) -> SystemdHost {
    let directory = tempfile::tempdir().unwrap();
    let repository = directory.path().to_str().unwrap();
    script("packagekit-repo", &["new", repository]);
    script("packagekit-repo", &[&["debian", repository], packages].concat());
    let host = SystemdHost::boot_with(&["--bind", &format!("{repository}:/mnt")]);
    host.sh("for package in /mnt/*.deb; do dpkg-deb --fsys-tarfile $package | tar -xC / --keep-directory-symlink; done
        umount /mnt; rm -rf /var/lib/mgmt /etc/mgmt /etc/letsencrypt; : >/etc/resolv.conf; systemctl daemon-reload");
    host
}

fn host_with_certificate() -> SystemdHost {
    let host = host_with(&["nginx", "certbot", "python3-certbot-nginx", "pebble", "openssl"]);
    host.write(VHOST, "server {\n  listen 80;\n  server_name shop.test;\n  root /var/www/html;\n}\n");
    host.write("/srv/nginx", "#!/bin/sh\nmgmt recheck >/dev/null 2>&1\nexec nginx \"$@\"\n");
    host.write(
        "/srv/ca.json",
        r#"{"pebble": {"listenAddress": "127.0.0.1:14000", "httpPort": 80, "tlsPort": 443,
            "certificate": "/srv/ca.crt", "privateKey": "/srv/ca.key"}}"#,
    );
    host.sh("cd /srv; chmod +x nginx; echo 127.0.0.1 shop.test >>/etc/hosts; systemctl start nginx
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.crt \
            -subj /CN=ca -addext subjectAltName=IP:127.0.0.1
        systemd-run -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 pebble -config /srv/ca.json");
    host.wait_for("ss -Hltn", ":14000");
    host.sh(&format!("{CERTBOT} --nginx -d shop.test --agree-tos --register-unsafely-without-email; cp {VHOST} /srv"));
    host
}

#[test]
fn certbot_renews_unless_its_entry_is_removed() {
    needs!(MEDIUM, SYSTEMD_NEEDS, DOWNLOAD_NEEDS);
    let host = host_with_certificate();
    host.write("/etc/mgmt/graph.d/a.yaml", WEB_GRAPH);
    host.sh("mgmt setup");
    let renew = |options: &str| {
        host.wait_until_right();
        host.run_any(&["sh", "-c", &format!("no_proxy='*' {CERTBOT} {RENEW} {options} 2>&1")])
    };
    renew(BY_NGINX).expect_code(0);
    renew(BY_HOOK).expect_code(0);
    host.wait_until_right();
    let events = host.sh("mgmt events");
    assert!(!events.contains("drift"), "{events}");

    // A command of the graph runs certbot, and its hook runs mgmt on a covered path.
    host.write("/srv/hook.yaml", "resources: {file: [{path: /etc/nginx/renewed, content: by the hook}]}");
    let hook = "--deploy-hook 'mgmt apply /srv/hook.yaml'";
    host.write("/srv/renew", &format!("{CERTBOT} {RENEW} --nginx --nginx-ctl nginx --pre-hook true {hook}"));
    let command = "  exec: [{name: renew, cmd: sh /srv/renew, creates: /etc/nginx/renewed}]\n";
    host.write("/etc/mgmt/graph.d/a.yaml", &format!("{WEB_GRAPH}{command}"));
    host.wait_for("cat /etc/nginx/renewed", "by the hook");
    host.wait_until_right();
    assert_eq!(host.sh("ls /etc/letsencrypt/archive/shop.test | grep -c ^cert"), "4\n");

    host.write("/etc/mgmt/agent.yaml", "yield_to: {certbot: false}\n");
    host.sh("systemctl restart mgmt");
    // A dry run gives up the authorizations that the CA would use again, so there always is a challenge.
    renew(&format!("--dry-run {BY_NGINX}")).shows(1, &["challenges have failed"]);
    renew(&format!("--dry-run {BY_HOOK}")).shows(1, &["port 80"]);
}

#[test]
fn logrotate_is_noticed_in_all_its_hooks_by_the_link_of_its_unit() {
    needs!(LIGHT, SYSTEMD_NEEDS, DOWNLOAD_NEEDS);
    let host = host_with(&["logrotate"]);
    let has_link = "test -L /run/systemd/units/invocation:logrotate.service";
    let hooks = [
        ("firstaction", "env -u INVOCATION_ID mgmt apply /srv/hook.yaml"),
        ("prerotate", "true"),
        ("postrotate", "mgmt recheck >/srv/status; test ! -e /var/log/shop.log"),
        ("lastaction", "true"),
    ];
    let hooks =
        hooks.map(|(name, line)| format!("{name}\nset -e; {has_link}; {line}; echo {name} >>/srv/hooks\nendscript\n"));
    host.write(
        "/etc/logrotate.conf",
        &format!("/var/log/shop.log {{\nsize 1\nrotate 1\nnocreate\n{}}}\n", hooks.concat()),
    );
    host.write("/srv/hook.yaml", "resources: {file: [{path: /var/log/rotating, state: exists}]}");
    host.write("/etc/mgmt/graph.d/a.yaml", "resources: {file: [{path: /var/log/shop.log, state: exists}]}");
    host.sh("echo old >/var/log/shop.log; mgmt setup");
    host.wait_until_right();
    host.sh(&format!("systemctl start logrotate || journalctl -u logrotate >>/srv/hooks; ! {has_link}"));
    assert_eq!(host.read("/srv/hooks").unwrap(), "firstaction\nprerotate\npostrotate\nlastaction\n");
    assert!(host.read("/srv/status").unwrap().contains("logrotate (unit logrotate.service)"));
    host.wait_until_right();
    assert_eq!(host.sh("cd /var/log; cat rotating shop.log shop.log.1"), "old\n");

    // A unit that has failed must not count as running.
    host.sh(&format!(
        "rm /etc/logrotate.conf; systemctl start logrotate || true; systemctl is-failed logrotate; ! {has_link}"
    ));
}
