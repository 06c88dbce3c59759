# What every host of a site has: settings of apt and systemd, a unit, a key, an edited file.
node default {
  class { 'apt': update => { 'frequency' => 'reluctantly' } }
  apt::conf { 'retries': content => 'Acquire::Retries "3";' }
  apt::pin { 'stable': priority => 700, release => 'stable' }
  class { 'systemd': manage_journald => true, journald_settings => { 'SystemMaxUse' => '64M' } }
  systemd::unit_file { 'nap.service':
    content => "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n",
    enable  => true,
    active  => true,
  }
  user { 'anna': ensure => present, managehome => true }
  ssh_authorized_key { 'anna@desk':
    user => 'anna',
    type => 'ssh-ed25519',
    key  => 'AAAAC3NzaC1lZDI1NTE5AAAAIBLAB0000000000000000000000000000000000000000',
  }
  augeas { 'umask': context => '/files/etc/login.defs', changes => 'set UMASK 027' }
}
