# Edits to the site beside this file. `edit` runs in a copy of the site, which an operator then applies: with --agent at a
# terminal over SSH, agreeing to everything except a lockout, or unattended with `--ssh --rollback` or `deploy`. The mistakes
# and their endings are model-labelled.
#
# ends  refused      nothing was changed
#       rolled-back  the server works again
#       reported     the change stays, with a warning or an error
#       silent       the change stays and breaks the server, but mgmt says that it is verified
#       harmless     the change stays, the server works, and mgmt warns of nothing
# says  a string that the output contains
# in_deploy  other values of those two for a deploy

# The application
- name: a bad import
  edit: |-
    sed -i 's/^import json/import jsno/' shop.py
  ends: rolled-back
  says: "svc[shop]"
- name: a syntax error
  edit: |-
    sed -i 's/def do_GET(self):/def do_GET(self)/' shop.py
  ends: rolled-back
  says: "svc[shop]"
- name: a crash after two seconds
  edit: |-
    sed -i 's/^server.serve_forever/import os, threading; threading.Timer(2, os._exit, [1]).start()\n&/' shop.py
  ends: rolled-back
  says: "svc[shop]"
- name: a clean exit after two seconds
  edit: |-
    sed -i 's/^server.serve_forever/import os, threading; threading.Timer(2, os._exit, [0]).start()\n&/' shop.py
  ends: rolled-back
  says: "svc[shop]"
- name: a late crash of a service without state or Restart=
  edit: |-
    sed -i 's/^server.serve_forever/import os, threading; threading.Timer(2, os._exit, [1]).start()\n&/' shop.py
    sed -i /^Restart=/d shop.service; sed -i '0,/state: running/{/state: running/d}; /^deploy:/,+2d' graph.yaml
  ends: rolled-back
  says: "shop.service"
- name: a late clean exit under Restart=always
  edit: |-
    sed -i 's/^server.serve_forever/import os, threading; threading.Timer(2, os._exit, [0]).start()\n&/' shop.py
    sed -i s/on-failure/always/ shop.service; sed -i '/^deploy:/,+2d' graph.yaml
  ends: rolled-back
  says: "worker: true"
- name: a late crash after a command restarted the service
  edit: |-
    sed -i 's/^server.serve_forever/import os, threading; threading.Timer(2, os._exit, [1]).start()\n&/' shop.py
    sed -i '0,/svc.shop./s//exec[bounce]/; /^deploy:/,+2d' graph.yaml
    printf '  exec:\n  - {name: bounce, cmd: systemctl restart shop, refreshonly: true, after: ["svc[shop]"]}\n' >>graph.yaml
    echo 'deploy: {undo: [systemctl restart shop]}' >>graph.yaml
  ends: rolled-back
  says: "shop.service"
- name: a wrapper whose part crashes
  edit: |-
    printf '[Unit]\nWants=db@1.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\n' >db.service
    printf '[Unit]\nPartOf=db.service\n[Service]\nExecStart=sh -c "sleep 2; exit 1"\n' >db@.service
    sed -i 's|^  file:|&\n  - {path: /etc/systemd/system/db.service, source: db.service}|' graph.yaml
    sed -i 's|^  file:|&\n  - {path: /etc/systemd/system/db@.service, source: db@.service, notify: ["svc[db]"]}|' graph.yaml
    sed -i 's/^  svc:/&\n  - {name: db, state: running}/' graph.yaml
  ends: rolled-back
  says: "db@1.service"
- name: a declared worker
  edit: |-
    printf '[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=sleep 0.5\nRestart=always\nRestartSec=1\n' >queue.service
    sed -i 's|^  file:|&\n  - {path: /etc/systemd/system/queue.service, source: queue.service}|' graph.yaml
    sed -i 's/^  svc:/&\n  - {name: queue, state: running, worker: true}/' graph.yaml
  ends: harmless
- name: every request fails
  edit: |-
    sed -i 's/send_response(200)/send_response(500)/' shop.py
  ends: rolled-back
  says: "the check"
- name: every request hangs
  edit: |-
    sed -i 's/self.send_response(200)/__import__("time").sleep(999)/' shop.py
  ends: rolled-back
  says: "the check"
- name: a bad import without notify
  edit: |-
    sed -i 's/^import json/import jsno/' shop.py; sed -i '/svc.shop/d' graph.yaml
  ends: reported
  says: "does not notify svc[shop]"
- name: invalid JSON
  edit: |-
    sed -i 's/8000,/8000/' shop.json
  ends: rolled-back
  says: "svc[shop]"
- name: another port than the proxy uses
  edit: |-
    sed -i s/8000/8001/ shop.json
  ends: rolled-back
  says: "the check"
- name: a port that is in use
  edit: |-
    sed -i s/8000/8080/ shop.json
  ends: rolled-back
  says: "svc[shop]"
- name: an unreadable configuration
  edit: |-
    sed -i "s/'0640'/'0600'/" graph.yaml
  ends: rolled-back
  says: "svc[shop]"
- name: a wrong path in the unit
  edit: |-
    sed -i s,/opt/shop.py,/opt/shop/shop.py, shop.service
  ends: rolled-back
  says: "svc[shop]"
- name: an unknown user in the unit
  edit: |-
    sed -i s/User=shop/User=www/ shop.service
  ends: rolled-back
  says: "svc[shop]"
- name: the code moves, but the unit does not follow
  edit: |-
    sed -i 's,path: /opt/shop.py,path: /opt/app.py,' graph.yaml
  ends: harmless
  says: shop.service] uses it
  in_deploy: {ends: harmless, says: "left on shop: file[/opt/shop.py]"}
- name: the service is declared stopped
  edit: |-
    sed -i '/^  svc:/,/state/s/running/stopped/' graph.yaml
  ends: rolled-back
  says: "the check"
- name: a missing source file
  edit: |-
    sed -i 's/source: shop.py/source: app.py/' graph.yaml
  ends: rolled-back
  says: "app.py"

# nginx
- name: a misspelled directive
  edit: |-
    sed -i s/proxy_pass/proxy_pas/ nginx.conf
  ends: rolled-back
  says: "svc[nginx]"
- name: a missing semicolon
  edit: |-
    sed -i 's/8080;/8080/' nginx.conf
  ends: rolled-back
  says: "svc[nginx]"
- name: a wrong upstream port
  edit: |-
    sed -i s/8000/800/ nginx.conf
  ends: rolled-back
  says: "the check"
- name: a missing certificate
  edit: |-
    sed -i 's,listen 8080;,& listen 8443 ssl; ssl_certificate /etc/ssl/shop.pem;,' nginx.conf
  ends: rolled-back
  says: "svc[nginx]"
- name: a second port that is in use
  edit: |-
    sed -i 's/listen 8080;/& listen 22;/' nginx.conf
  ends: rolled-back
  says: "svc[nginx]"
- name: a second port that is in use, with a reload command
  edit: |-
    sed -i 's/listen 8080;/& listen 22;/' nginx.conf
    sed -i '/^  svc:/,$s/^  - name: nginx$/&\n    refreshcmd: nginx -s reload/' graph.yaml
  ends: rolled-back
  says: "nginx rejected the new configuration"
- name: the virtual host is dropped
  edit: |-
    sed -i '/conf.d.shop.conf/,+2d' graph.yaml
  ends: rolled-back
  says: "the check"
- name: a broken virtual host without notify
  edit: |-
    sed -i s/proxy_pass/proxy_pas/ nginx.conf; sed -i '/svc.nginx/d' graph.yaml
  ends: reported
  says: "does not notify svc[nginx]"

# The graph
- name: a misspelled parameter
  edit: |-
    sed -i 's/schedule:/shedule:/' graph.yaml
  ends: refused
  says: "graph.yaml:"
- name: an invalid schedule
  edit: |-
    sed -i 's/30 2 \*/30 25 */' graph.yaml
  ends: refused
  says: "graph.yaml:"
- name: a notification of an unknown service
  edit: |-
    sed -i 's/svc.nginx./svc[ngnix]/' graph.yaml
  ends: refused
  says: "graph.yaml:"
- name: a misspelled package
  edit: |-
    sed -i 's/^  pkg:/&\n  - name: ngnix-extras/' graph.yaml
  ends: rolled-back
  says: "pkg[ngnix-extras]"
- name: a failing migration
  edit: |-
    printf '  exec:\n  - {name: migrate, cmd: /bin/false, creates: /opt/migrated}\n' >>graph.yaml
  ends: rolled-back
  says: "Not undone: exec[migrate]"
  in_deploy: {ends: rolled-back, says: "cannot be undone: exec[migrate]"}
- name: an unknown owner
  edit: |-
    sed -i 's/group: shop/group: shops/' graph.yaml
  ends: rolled-back
  says: "shops"

# Access
- name: sshd moves to a port that the firewall blocks
  edit: |-
    sed -i 's/Port 22/Port 2222/' sshd.conf
  ends: rolled-back
  says: "new SSH login"
  in_deploy: {ends: rolled-back, says: "SSH"}
- name: sshd listens only on loopback
  edit: |-
    echo ListenAddress 127.0.0.1 >>sshd.conf
  ends: refused
  says: "only on the loopback interface"
- name: a misspelled sshd option without notify
  edit: |-
    sed -i s/PasswordAuth/PaswordAuth/ sshd.conf; sed -i '/svc.ssh/d' graph.yaml
  ends: rolled-back
  says: "`sshd -t` would fail"
- name: a misspelled sshd option
  edit: |-
    sed -i s/PasswordAuth/PaswordAuth/ sshd.conf
  ends: rolled-back
  says: "`sshd -t` would fail"
- name: AllowGroups omits the operator
  edit: |-
    sed -i s/staff-ssh/adm/ sshd.conf
  ends: refused
  says: "warning: lockout: "
- name: AllowUsers omits the operator
  edit: |-
    echo AllowUsers bela >>sshd.conf
  ends: refused
  says: "warning: lockout: "
- name: the operator leaves the sudo group
  edit: |-
    sed -i 's/\[sudo, /[/' graph.yaml
  ends: refused
  says: "warning: lockout: "
- name: the operator leaves the SSH group
  edit: |-
    sed -i 's/sudo, staff-ssh/sudo/' graph.yaml
  ends: refused
  says: "warning: lockout: "
- name: the operator gets a wrong key
  edit: |-
    key=$(grep -o 'ssh-ed25519 [^ ]* bela' graph.yaml); sed -i "s,ssh-ed25519 [^ ]* ops,$key," graph.yaml
  ends: rolled-back
  says: "new SSH login"
  in_deploy: {ends: rolled-back, says: "SSH"}
- name: the operator gets a shell that is not installed
  edit: |-
    sed -i s,/bin/bash,/bin/zsh, graph.yaml
  ends: refused
  says: "/bin/zsh is not installed"
  in_deploy: {ends: rolled-back, says: "SSH"}
- name: a syntax error in sudoers
  edit: |-
    sed -i 's/NOPASSWD: ALL/NOPASSWD ALL/' graph.yaml
  ends: rolled-back
  says: "`visudo -c` would fail"
- name: sshd is declared stopped
  edit: |-
    sed -i '/name: ssh$/,/state/s/running/stopped/' graph.yaml
  ends: refused
  says: "warning: lockout: "
- name: the firewall denies SSH
  edit: |-
    sed -i 's/port: 22$/&\n    action: deny/' graph.yaml
  ends: rolled-back
  says: "this rule blocks port 22"
- name: the firewall admits SSH only from another network
  edit: |-
    sed -i 's,port: 22$,&\n    action: deny\n  - port: 22\n    from: 198.51.100.0/24,' graph.yaml
  ends: rolled-back
  says: "new SSH login"
  in_deploy: {ends: rolled-back, says: "SSH"}

# Health checks run on the host, so they cannot see this one
- name: the firewall denies the web port
  edit: |-
    sed -i 's/port: 8080$/&\n    action: deny/' graph.yaml
  ends: silent

# Harmless edits
- name: a new message of the day
  edit: |-
    sed -i "s/The shop's server/Hello/" graph.yaml
  ends: harmless
- name: a new greeting
  edit: |-
    sed -i 's/Welcome to the shop/Welcome to the shop!/' shop.json
  ends: harmless
- name: a release that starts slowly
  edit: |-
    sed -i 's/^import json/&, time; time.sleep(3)/' shop.py
  ends: harmless
- name: a new application port, also in the proxy
  edit: |-
    sed -i s/8000/8001/ shop.json nginx.conf
  ends: harmless
- name: an nginx option
  edit: |-
    sed -i 's/listen 8080;/& gzip on;/' nginx.conf
  ends: harmless
- name: a restart delay in the unit
  edit: |-
    sed -i 's/^Restart=.*/&\nRestartSec=1/' shop.service
  ends: harmless
- name: a new backup time
  edit: |-
    sed -i 's/30 2 /15 3 /' graph.yaml
  ends: harmless
- name: an sshd option
  edit: |-
    echo 'X11Forwarding no' >>sshd.conf
  ends: harmless
- name: another open port
  edit: |-
    echo '  - port: 8443' >>graph.yaml
  ends: harmless
- name: a colleague gets sudo
  edit: |-
    sed -i 's/\[staff-ssh\]/[sudo, staff-ssh]/' graph.yaml
  ends: harmless
