values:
  admins:   # the users who may log in, and use sudo
  port: 22
  reboot: false
  sshd: {PasswordAuthentication: no, PermitRootLogin: no, Port: "{{ port }}", UseDNS: no, PermitEmptyPasswords: no,
    KbdInteractiveAuthentication: no, GSSAPIAuthentication: no, X11Forwarding: no, AllowUsers: "{{ admins|join(' ') }}"}
resources:
  pkg: [{name: all, names: [openssh-server, fail2ban, python3-systemd, unattended-upgrades, sudo]}]
  line:
  - {for: "key, value in sshd", name: "{{ key }}", path: /etc/ssh/sshd_config, match: "^#?{{ key }} ", above: 'Match ',
    line: "{{ key }} {{ value }}", check: sshd -t -f %, after: ["pkg[all]", "file[/run/sshd/]"], notify: ["svc[ssh]"]}
  file:
  - {path: /run/sshd/, state: exists}   # sshd -t needs it, also while the service is stopped
  - {path: /etc/sudoers.d/admins, content: "{{ admins|join(',') }} ALL=(ALL) NOPASSWD: ALL\n", mode: '0440', check: visudo -cf %,
    after: ["pkg[all]"]}
  - {path: /etc/fail2ban/jail.local, content: "[sshd]\nenabled = true\nport = {{ port }}\nbackend = systemd\n", notify: ["svc[fail2ban]"]}
  - {path: /etc/fail2ban/fail2ban.local, content: "[Definition]\nlogtarget = SYSTEMD-JOURNAL\n", notify: ["svc[fail2ban]"]}
  - path: /etc/apt/apt.conf.d/50unattended-upgrades
    content: |
      APT::Periodic { Update-Package-Lists "1"; Download-Upgradeable-Packages "1"; AutocleanInterval "7"; Unattended-Upgrade "1"; };
      Unattended-Upgrade { Automatic-Reboot "{{ reboot }}"; Automatic-Reboot-Time "03:00"; };
      Unattended-Upgrade::Origins-Pattern {
        "origin=Debian,codename=${distro_codename},label=Debian-Security";
        "origin=Debian,codename=${distro_codename}-security,label=Debian-Security";
      };
    check: apt-config -c % dump Unattended-Upgrade
    after: ["pkg[all]"]
  svc:
  - {name: ssh, state: running, startup: enabled}
  - {name: fail2ban, state: running, startup: enabled, refresh: restart}
