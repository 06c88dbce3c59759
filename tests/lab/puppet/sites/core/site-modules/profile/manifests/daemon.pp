# A daemon whose class is notified as a whole.
class profile::daemon (String $greeting) {
  file { '/etc/systemd/system/greeter.service':
    content => @(UNIT),
      [Service]
      ExecStartPre=/bin/sh -c 'cat /srv/greeting >>/run/greeter.starts'
      ExecStart=/bin/sleep infinity
      ExecReload=/bin/false
      [Install]
      WantedBy=multi-user.target
      | UNIT
  }
  file { '/srv/greeting': content => "${greeting}\n", notify => Class['profile::daemon::service'] }
  contain profile::daemon::service
  service { 'unwanted': enable => mask }
}
