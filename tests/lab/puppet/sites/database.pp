# A database server, with types that only its module knows.
node default {
  class { 'postgresql::globals': version => '15' }
  class { 'postgresql::server': listen_addresses => '127.0.0.1', encoding => 'UTF8', locale => 'C' }
  postgresql::server::db { 'shop': user => 'shop', password => postgresql::postgresql_password('shop', 'lab') }
  postgresql::server::config_entry { 'work_mem': value => '8MB' }
  postgresql::server::pg_hba_rule { 'shop':
    type        => 'host',
    database    => 'shop',
    user        => 'shop',
    address     => '192.0.2.0/24',
    auth_method => 'md5',
  }
}
