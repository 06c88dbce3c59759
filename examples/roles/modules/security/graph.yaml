# Basic server hardening: key-only SSH logins, fail2ban, and automatic security updates.
values:
  # The users who may log in and use sudo. There is no default, because all other users are locked out.
  admins:
  port: 22
  # Whether an update may reboot the host at night.
  reboot: false
  sshd:
    PasswordAuthentication: no
    PermitRootLogin: no
    Port: "{{ port }}"
    UseDNS: no
    PermitEmptyPasswords: no
    KbdInteractiveAuthentication: no
    GSSAPIAuthentication: no
    X11Forwarding: no
    AllowUsers: "{{ admins|join(' ') }}"

resources:
  pkg:
  - name: tools
    names:
    - openssh-server
    - fail2ban
    - python3-systemd
    - unattended-upgrades
    - sudo

  file:
  # sshd uses the first value that it reads, so this drop-in overrides the packaged file and cloud-init's drop-in.
  - path: /etc/ssh/sshd_config.d/00-security.conf
    template: sshd.conf.j2
    # `sshd -t` needs /run/sshd, which systemd removes whenever the service stops.
    check: sh -c 'mkdir -p /run/sshd && sshd -t -f "$0"' %
    after:
    - pkg[tools]
    notify:
    - svc[ssh.socket]
    - svc[ssh]
  - path: /etc/sudoers.d/admins
    content: |
      {{ admins|join(',') }} ALL=(ALL) NOPASSWD: ALL
    mode: '0440'
    # A mistake in this file would break sudo for all users.
    check: visudo -cf %
    after:
    - pkg[tools]
  - path: /etc/fail2ban/jail.local
    content: |
      [sshd]
      enabled = true
      port = {{ port }}
      backend = systemd
    notify:
    - svc[fail2ban]
  - path: /etc/fail2ban/fail2ban.local
    content: |
      [Definition]
      logtarget = SYSTEMD-JOURNAL
    notify:
    - svc[fail2ban]
  # The distribution's own 50unattended-upgrades lists the sources of its security updates.
  - path: /etc/apt/apt.conf.d/52unattended-upgrades-local
    content: |
      APT::Periodic { Update-Package-Lists "1"; Download-Upgradeable-Packages "1"; AutocleanInterval "7"; Unattended-Upgrade "1"; };
      Unattended-Upgrade { Automatic-Reboot "{{ reboot }}"; Automatic-Reboot-Time "03:00"; };
    check: apt-config -c % dump Unattended-Upgrade
    after:
    - pkg[tools]

  svc:
  # An active ssh.socket overrides the configured port. The socket is stopped only after all settings pass validation,
  # so that a mistake cannot lock you out.
  - name: ssh.socket
    state: stopped
    startup: disabled
    notify:
    - svc[ssh]
  - name: ssh
    state: running
    startup: enabled
    # A socket-activated sshd exits on reload. Open sessions survive a restart.
    refresh: restart
  - name: fail2ban
    state: running
    startup: enabled
    refresh: restart
