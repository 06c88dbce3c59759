# Installs updates, and reboots the hosts of a mesh one at a time when an update asks for it.
resources:
  pkg_lists:
  - name: daily

  pkg_upgrade:
  - name: all
    after:
    - file[/etc/kernel/postinst.d/ask-for-reboot]

  # On Debian, a new kernel asks for a reboot only with a hook like this one.
  file:
  - path: /etc/kernel/postinst.d/ask-for-reboot
    mode: '0755'
    content: |
      #!/bin/sh
      touch /run/reboot-required

  # The next host reboots only when this one serves again.
  wait:
  - name: application
    url: http://localhost/
    timeout: 5m

  reboot:
  - name: host
    window: Sat,Sun 02:00-05:00
    sema: cluster/reboot
