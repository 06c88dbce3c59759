# Parts of files.
class profile::edits {
  file_line { 'port': path => '/srv/old/lines', line => 'Port 2222', match => '^#?Port ' }
  file_line { 'below': path => '/srv/old/lines', line => 'Second yes', after => '^First' }
  file_line { 'gone': ensure => absent, path => '/srv/old/lines', match => '^Gone', match_for_absence => true }
  ini_setting { 'colour': ensure => present, path => '/srv/old/app.ini', section => 'look', setting => 'colour', value => 'red' }
  ini_setting { 'new': ensure => present, path => '/srv/old/app.ini', section => 'new', setting => 'size', value => 3 }
  host { 'db.example.com': ip => '192.0.2.7', host_aliases => ['db', 'sql'], comment => 'lab' }
  sshkey { 'db.example.com': type => 'ssh-ed25519', key => 'AAAAC3NzaC1lZDI1NTE5AAAAILAB' }
}
