# Users, groups and their jobs.
class profile::accounts {
  group { 'crew': ensure => present, system => true }
  user { 'bela':
    ensure     => present,
    gid        => 'crew',
    groups     => ['adm'],
    comment    => 'Bela B.',
    password   => '$6$lab$8Didkn.UcNG/jLg7V7QIVX8TXEUMaHiIjiDSTr0wAgIU0I3PLx3iJU9IWSsHB2a53VxKmQZAq1Hyy09qF/fXn1',
    home       => '/srv/bela',
    managehome => true,
    expiry     => '2099-01-31',
  }
  user { 'old': ensure => present, groups => ['crew'] }
  user { 'daemon': groups => [] }
  package { ['cron', 'hello']: ensure => installed }
  cron { 'backup': command => '/bin/true', hour => 2, minute => [0, 30], environment => 'A=1', require => Package['cron'] }
  cron { 'boot': command => '/bin/true', user => 'bela', special => 'reboot', require => Package['cron'] }
}
