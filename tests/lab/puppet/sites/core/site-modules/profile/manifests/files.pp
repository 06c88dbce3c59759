# Files, directories and links.
class profile::files {
  # Only the order of the manifest keeps these two apart.
  exec { 'mkdir /srv/made': path => '/bin', creates => '/srv/made' }
  file { '/srv/made': ensure => directory, mode => '0640' }
  file { '/srv//made/plain': content => "{{ no expression }}\n", mode => '600', owner => 'daemon' }
  file { '/srv/made/binary': content => Binary('AAH/') }
  file { '/srv/made/secret': content => Sensitive("hunter2\n") }
  file { '/srv/made/late': content => Deferred('join', [['at', 'run', 'time'], ' ']) }
  file { 'motd': path => '/srv/made/motd', source => ['puppet:///modules/profile/none', 'puppet:///modules/profile/motd'] }
  file { '/srv/made/checked': content => "good\n", validate_cmd => '/bin/grep -q good % && true' }
  file { '/srv/made/link': ensure => '/srv/made/plain', owner => 'daemon' }
  file { '/srv/old/kept': content => "new\n", replace => false, mode => '0600' }
  file { '/srv/old/link': ensure => present, content => "not written\n" }
  file { '/srv/old/directory': mode => '0600' }
  file { '/srv/old/missing': mode => '0600' }
  file { '/srv/old/gone': ensure => absent }
  file { '/srv/old/tree': ensure => absent, force => true }
  file { '/srv/old/purged': ensure => directory, recurse => true, purge => true, ignore => '*.keep' }
  file { '/srv/old/purged/managed': content => "managed\n" }
  file { '/srv/old/shallow': ensure => directory, recurse => true, recurselimit => 1, mode => '0640' }
  file { '/srv/copy': source => 'puppet:///modules/profile/tree', recurse => true, ignore => '*.bak' }
  concat { '/srv/made/joined': ensure_newline => true, order => 'numeric' }
  concat::fragment { 'ten': target => '/srv/made/joined', order => 10, content => 'ten' }
  concat::fragment { 'two': target => '/srv/made/joined', order => 2, source => 'puppet:///modules/profile/motd' }
  file { '/srv/scratch': ensure => directory }
  mount { '/srv/scratch': ensure => mounted, device => 'tmpfs', fstype => 'tmpfs', options => 'size=1m,noexec' }
  mount { '/srv/backup': ensure => unmounted, device => '/dev/sdz1', fstype => 'ext4', options => 'noauto', pass => 2 }
}
