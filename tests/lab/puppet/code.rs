//! An agent that follows Puppet code, and a site that both tools share.

use super::hosts::{PUPPET_NEEDS, boot};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

#[test]
fn the_service_follows_a_control_repository_and_keeps_the_last_good_catalog() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS);
    let host = boot(&[]);
    host.write("/srv/sites/core/manifests/site.pp", "include profile::daemon\n");
    host.write("/etc/mgmt/agent.yaml", "graph: /srv/sites/core\n");
    host.sh("mgmt setup");
    host.wait_for("cat /run/greeter.starts", "hello");

    host.sh("sed -i s/hello/goodbye/ /srv/sites/core/settings/common.yaml");
    host.wait_for("cat /run/greeter.starts", "hello\ngoodbye");

    host.sh("echo 'file {' >>/srv/sites/core/site-modules/profile/manifests/daemon.pp");
    host.wait_for("mgmt status --local | tr -s ' \\n' ' '", "the last valid catalog stays active");
    let log = host.sh("journalctl -u mgmt");
    assert!(
        log.contains("Syntax error") && log.contains("/srv/sites/core/site-modules/profile/manifests/daemon.pp"),
        "{log}"
    );
    host.sh("systemctl stop mgmt; rm /srv/greeting; systemctl start mgmt");
    host.wait_for("cat /srv/greeting", "goodbye");
}

const SHARED_SITE: &str = "class web {
  file { '/srv/d': ensure => directory, recurse => true, purge => true }
  file { '/srv/d/web': content => 'web' }
  file { '/srv/e/web': content => 'web' }
  host { 'web': ip => '192.0.2.8', target => '/etc/hosts' }
  resources { 'host': purge => true }
}
class logs {
  file { '/srv/e': ensure => directory, recurse => true, purge => true }
  file { ['/srv/d/logs', '/srv/e/logs']: content => 'logs' }
  host { 'logs': ip => '192.0.2.9' }
  host { 'localhost': ip => '127.0.0.1' }
}
include web, logs
";

#[test]
fn both_tools_share_a_site_without_a_fight() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS);
    let host = boot(&[]);
    host.write("/srv/shared/site.pp", SHARED_SITE);
    host.sh("mkdir /srv/d /srv/e; touch /srv/d/stray /srv/e/stray; echo 127.0.0.1 localhost >/etc/hosts; echo 192.0.2.66 stray >>/etc/hosts");
    let puppet = "puppet apply --skip_tags web --color=false /srv/shared/site.pp 2>&1";
    host.sh(puppet);
    host.sh("mgmt apply --puppet /srv/shared/site.pp --only web");
    assert_eq!(
        host.sh("cd /srv; echo d/* e/*; awk '!/^#/ { print $2 }' /etc/hosts | sort"),
        "d/logs d/web e/logs e/web\nlocalhost\nlogs\nweb\n"
    );
    let second = host.sh(puppet);
    assert!(!second.contains("/Stage["), "{second}");
    host.sh("mgmt plan --detailed-exitcode --only web /var/lib/mgmt/*/apply/catalog.json");
}
