# A small shop: nginx in front of an application, a nightly job, two administrators, sshd and a firewall.
prune: shop-5d1c

deploy:
  checks:
  - curl -fsS --noproxy '*' --max-time 5 http://127.0.0.1:8080/health

resources:
  pkg:
  - name: nginx
  - name: openssh-server
  - name: sudo
  - name: ufw

  group:
  - name: staff-ssh

  user:
  - name: ops
    groups: [sudo, staff-ssh]
    shell: /bin/bash
    exact_keys: true
    authorized_keys:
    - OPS_KEY
  - name: bela
    groups: [staff-ssh]
    shell: /bin/sh
    authorized_keys:
    - BELA_KEY
  - name: shop
    system: true
    homedir: /nonexistent

  file:
  - path: /etc/motd
    content: "The shop's server.\n"
  - path: /etc/sudoers.d/admins
    content: "%sudo ALL=(ALL) NOPASSWD: ALL\n"
    mode: '0440'
  - path: /etc/ssh/sshd_config.d/10-shop.conf
    source: sshd.conf
    notify: ["svc[ssh]"]
  - path: /opt/shop.py
    source: shop.py
    mode: '0644'
    notify: ["svc[shop]"]
  - path: /etc/shop.json
    source: shop.json
    group: shop
    mode: '0640'
    notify: ["svc[shop]"]
  - path: /etc/systemd/system/shop.service
    source: shop.service
    notify: ["svc[shop]"]
  - path: /etc/nginx/conf.d/shop.conf
    source: nginx.conf
    notify: ["svc[nginx]"]

  svc:
  - name: shop
    state: running
    startup: enabled
  - name: nginx
    state: running
    startup: enabled
  - name: ssh
    state: running
    startup: enabled

  cron:
  - name: backup
    schedule: 30 2 * * *
    cmd: cp /etc/shop.json /var/backups/

  ufw:
  - incoming: deny

  ufw_rule:
  - port: 22
  - port: 8080
