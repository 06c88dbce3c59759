//! What one comparison of hosts cannot show: logs, a second run, the service, and types that look at the catalog.

use super::hosts::{PUPPET_NEEDS, boot};
use crate::tools::slots::HEAVY;
use crate::tools::systemd_host::SYSTEMD_NEEDS;

/// Removes the members of a directory that the catalog does not declare.
const SWEEP_TYPE: &str = r##"Puppet::Type.newtype(:lab_sweep) do
  newparam(:directory, namevar: true)
  def generate
    strangers = Dir.glob("#{self[:directory]}/*").reject { |path| catalog.resource(:file, path) }
    strangers.map { |path| Puppet::Type.type(:file).new(path: path, ensure: :absent) }
  end
end
"##;

/// Gives another resource its contents: the names of all messages of the catalog.
const FILLER_TYPE: &str = "Puppet::Type.newtype(:lab_filler) do
  newparam(:name)
  newparam(:fills)
  newproperty(:ready) do
    defaultto :yes
    def retrieve
      all = resource.catalog
      all.resource(resource[:fills].to_s)[:content] = all.resources.select { |it| it.type == :notify }.map(&:title).join
      :yes
    end
  end
end
";

const SITE: &str = "warning('the option frobnicate is ignored')
exec { 'report': command => '/bin/echo sent >>/srv/runs', onlyif => '/bin/true', schedule => daily }
exec { 'quiet': command => '/usr/bin/printf %s%s hunter 2; /bin/false', logoutput => false }
exec { 'fine': command => '/usr/bin/printf %s%s sword fish' }
file { '/srv/d/declared': ensure => file }
lab_sweep { '/srv/d': }
notify { 'hello': }
lab_filler { 'it': fills => File['/srv/filled'], before => File['/srv/filled'] }
file { '/srv/filled': content => 'placeholder' }
service { 'stuck': ensure => stopped }
";

#[test]
fn two_runs_and_an_import_keep_what_is_declared_and_say_what_puppet_would() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS);
    let host = boot(&[]);
    host.write("/srv/code/modules/lab/lib/puppet/type/lab_sweep.rb", SWEEP_TYPE);
    host.write("/srv/code/modules/lab/lib/puppet/type/lab_filler.rb", FILLER_TYPE);
    host.write("/srv/code/site.pp", SITE);
    let unit = "[Service]\nTimeoutStartSec=infinity\nExecStartPre=/bin/sleep infinity\nExecStart=/bin/true\n";
    host.write("/etc/systemd/system/stuck.service", unit);
    host.sh("mkdir /srv/d; echo data | tee /srv/d/declared /srv/d/stranger; systemctl start --no-block stuck");
    let log = host.shell("mgmt -v apply --puppet /srv/code/site.pp 2>&1");
    assert!(log.contains("frobnicate is ignored") && log.contains("1 failed"), "{log}");
    assert!(!log.contains("hunter2") && !log.contains("swordfish"), "{log}");
    host.shell("mgmt apply /var/lib/mgmt/*/apply/catalog.json");
    assert_eq!(host.sh("cat /srv/runs /srv/d/* /srv/filled"), "sent\ndata\nhello");
    assert_ne!(host.shell("systemctl is-active stuck").trim(), "activating");

    host.sh(
        "mkdir /srv/own.d; cd /srv/own.d; mgmt import /var/lib/mgmt/*/apply/catalog.json --except notify >site.yaml",
    );
    host.write("/srv/own.d/more.yaml", "resources: {file: [{path: /srv/d/added, state: exists}]}");
    host.shell("echo added | tee /srv/d/added /srv/d/stranger; rm /srv/filled; mgmt apply /srv/own.d");
    assert_eq!(host.sh("cat /srv/d/*"), "added\ndata\n");
}

const COLLECTING_SITE: &str = "file { '/srv/pool': ensure => directory, recurse => true, purge => true }
File <<| tag == 'pool' |>>
concat { '/srv/joined': }
concat::fragment { 'head': target => '/srv/joined', content => \"head\n\" }
Concat::Fragment <<| |>>
";

#[test]
fn nothing_collected_is_removed_while_exports_are_unknown() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS);
    let host = boot(&[]);
    host.write("/srv/code/site.pp", COLLECTING_SITE);
    host.write("/srv/pool/web1", "web1\n");
    host.write("/srv/joined", "head\nweb1\n");
    let log = host.sh("mgmt apply --puppet /srv/code/site.pp 2>&1");
    assert_eq!(host.sh("cat /srv/joined; ls /srv/pool"), "head\nweb1\nweb1\n", "{log}");
    host.sh("mgmt apply --collect-from none /var/lib/mgmt/*/apply/catalog.json");
    assert_eq!(host.sh("cat /srv/joined; ls /srv/pool"), "head\n");
}

const SERVICE_SITE: &str = "class taken {
  ssh_authorized_key { 'anna': user => root, type => 'ssh-rsa', key => 'AAAA', target => '/srv/keys' }
  concat { '/srv/whole': }
  concat::fragment { 'part': target => '/srv/whole', source => '/srv/part' }
  host { 'db': ip => '192.0.2.5', target => '/srv/hosts' }
}
class left { file { '/srv/left': ensure => file } }
include taken, left
";

#[test]
fn the_service_takes_some_classes_and_each_check_by_puppet_starts_afresh() {
    needs!(HEAVY.long(), SYSTEMD_NEEDS, PUPPET_NEEDS);
    let host = boot(&[]);
    host.write("/srv/code/site.pp", SERVICE_SITE);
    host.write("/srv/part", "old\n");
    host.write("/etc/mgmt/agent.yaml", "graph: /srv/code/site.pp\npuppet:\n  except: [left]\n");
    host.sh("mgmt setup");
    host.wait_for("cat /srv/keys", "AAAA");
    host.wait_until_right();
    let log = host.sh("journalctl -u mgmt");
    assert!(!log.contains("not a valid graph") && !log.contains(": 0 resources"), "{log}");
    assert_eq!(host.read("/srv/left"), None);

    host.sh("echo new >/srv/part; echo 192.0.2.66 db alias >/srv/hosts");
    host.wait_for("cat /srv/whole", "new");
    host.wait_for("tr -s '\\t' ' ' </srv/hosts", "192.0.2.5 db alias");
    host.sh("echo 'ssh-rsa BBBB other' >/srv/keys; mgmt recheck");
    host.wait_for("cat /srv/keys", "AAAA");
}
