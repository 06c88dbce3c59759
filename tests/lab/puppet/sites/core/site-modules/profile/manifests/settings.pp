# A type that only a module knows. The last one is what the first one automatically requires.
class profile::settings {
  file { '/srv/settings': ensure => directory, recurse => false }
  lab_setting { 'child': value => 'c', parent => 'parent' }
  range(1, 20).each |$number| {
    lab_setting { "n${number}": value => "v${number}" }
  }
  lab_setting { 'parent': value => 'p' }
}
