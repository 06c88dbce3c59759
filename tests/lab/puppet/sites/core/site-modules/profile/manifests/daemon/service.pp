# What a new greeting refreshes.
class profile::daemon::service {
  service { 'greeter': ensure => running, enable => true }
  exec { 'note':
    command     => '/bin/false',
    refresh     => 'touch /run/noted; exit 3',
    provider    => shell,
    refreshonly => true,
    returns     => [3],
    umask       => '077',
  }
}
