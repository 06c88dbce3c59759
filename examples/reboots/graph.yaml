# Installs updates, and reboots the mesh's hosts one at a time when an update requires a reboot.
resources:
  pkg_lists:
  - name: daily

  pkg_upgrade:
  - name: all
    after:
    - file[/etc/kernel/postinst.d/ask-for-reboot]

  # On Debian, a new kernel needs a hook like this to request a reboot.
  file:
  - path: /etc/kernel/postinst.d/ask-for-reboot
    mode: '0755'
    content: |
      #!/bin/sh
      touch /run/reboot-required

  # The next host reboots only after this host's web server responds again.
  wait:
  - name: application
    url: http://localhost/
    timeout: 5m

  reboot:
  - name: host
    window: Sat,Sun 02:00-05:00
    sema: cluster/reboot
