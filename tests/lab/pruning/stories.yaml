# Each story runs in `bash -e` on a fresh host, with the functions of host.sh.
access:
  a colleague who is older than mgmt leaves and returns: |
    people() {
      save $SITE/people.yaml <<END
    values: {people: {$1}}
    resources:
      user:
      - {name: '{{ name }}', for: 'name, key in people', groups: [sudo], append: true, authorized_keys: ['{{ key }}']}
    END
    }
    bob_by_hand 0 2; echo thesis >~bob/data
    people "bob: $(key 0)"; start_service; eventually is_settled
    prints 'root refused root' logins bob
    people ''
    eventually prints 'refused refused user' logins bob
    says 1 'WARNING' mgmt status --check
    says 0 'would also block its other keys' mgmt prune --yes
    eventually prints 'user[bob] stays' remnants
    prints 'refused refused refused' logins bob
    prints 'bob staff' id -nG bob
    prints thesis cat ~bob/data
    people "bob: $(key 1)"
    eventually prints 'refused root root' logins bob
    eventually prints '' remnants
  the key of a lost laptop is exchanged: |
    bob_by_hand 0 2
    apply "user: [{name: bob, authorized_keys: ['$(key 0)']}]"
    describe "user: [{name: bob, authorized_keys: ['$(key 1)']}]"
    says 0 '- user.*key-0' mgmt plan $SITE
    prints 'root refused root' logins bob
    mgmt apply $SITE
    prints 'refused root root' logins bob
  a damaged new key prunes no old key: |
    apply "user: [{name: bob, authorized_keys: ['$(key 0)']}]"
    for run in 1 2; do says 1 damaged apply "user: [{name: bob, authorized_keys: ['$(key 1 | cut -c-60)']}]"; done
    prints 'user refused refused' logins bob
    apply "user: [{name: bob, authorized_keys: ['$(key 1)']}]"
    prints 'refused user refused' logins bob
  an earlier expiry date comes back: |
    bob_by_hand 0
    bob="user: [{name: bob, authorized_keys: ['$(key 0)']}]"
    for day in 40000 100 ''; do
      usermod -e "$day" bob; apply "$bob"
      apply ''; prints 2 expiry bob
      apply "$bob"; prints "$day" expiry bob
    done
    prints 'root refused refused' logins bob
  an open login loses sudo and is named: |
    apply "user: [{name: bob, groups: [sudo], authorized_keys: ['$(key 0)']}]"
    systemd-run -q --service-type exec --uid bob -u work sleep 1d
    session() { setpriv --reuid bob --regid bob --groups sudo sudo -n whoami; }
    prints root session
    says 0 'and running processes' apply ''
    says 1 sudo session
    systemctl is-active work
  the user of a job keeps the account and loses the key: |
    job="cron: [{name: report, schedule: 0 1 * * *, cmd: 'true', user: bob, crontab: true}]"
    apply "$job, user: [{name: bob, authorized_keys: ['$(key 0)']}]"
    apply "$job"
    prints bob su bob -c whoami
    prints 'refused refused refused' logins bob
    apply ''
    prints 2 expiry bob
    prints '' crontab -lu bob
  a refused sudo file does not cost the working one: |
    rule() {
      apply "user: [{name: bob, authorized_keys: ['$(key 0)']}],
        file: [{path: /etc/sudoers.d/$1, content: \"$2\\n\", mode: '0440', check: /usr/sbin/visudo -cf %s}]"
    }
    rule bob-old 'bob ALL=NOPASSWD:ALL'
    for run in 1 2; do says 1 'syntax error' rule bob-new 'bad bad'; done
    prints 'root refused refused' logins bob
    rule bob-new 'bob ALL=NOPASSWD:/bin/true'
    prints 'user refused refused' logins bob
  the operator is not locked out: |
    apply "user: [{name: bob, groups: [sudo], authorized_keys: ['$(key 0)']}]"
    describe ''
    says 0 'could lock you out' su bob -c "sudo mgmt apply $SITE"
    prints 'root refused refused' logins bob
    mgmt prune --yes
    prints 'refused refused refused' logins bob
  the sudo line of the operator stays, also with a tab: |
    useradd bob
    apply 'line: [{name: bob, path: /etc/sudoers, line: "bob\tALL=(ALL) NOPASSWD: ALL"}]'
    describe ''
    says 0 'could lock you out' su bob -c "sudo mgmt apply $SITE"
    says 0 root su bob -c 'sudo -n whoami'
  the last administrator of the host stays: |
    save $SITE/base.yaml <<<"{prune: lab, resources: {user: [{name: deploy, authorized_keys: ['$(key 1)']}]}}"
    rule="file: [{path: /etc/sudoers.d/bob, content: \"bob ALL=(ALL) NOPASSWD: ALL\\n\"},
      {path: /etc/sudoers.d/deploy, content: \"deploy ALL=NOPASSWD: /bin/true\\n\"}]"
    apply "$rule, user: [{name: bob, authorized_keys: ['$(key 0)']}]"
    says 0 'nobody who can log in' apply "$rule"
    prints 'root refused refused' logins bob
  an administrator that no graph knows makes confirmation needless: |
    bob_by_hand 0; apply ''
    echo '{prune: lab, resources: {msg: [{name: hello}]}}' | save $SITE/base.yaml
    apply ''
    prints 2 expiry anna
  an administrator whom sshd refuses does not count: |
    bob_by_hand 0; echo 'DenyUsers bob' >/etc/ssh/sshd_config.d/deny.conf; apply ''
    echo '{prune: lab, resources: {msg: [{name: hello}]}}' | save $SITE/base.yaml
    says 0 'nobody who can log in' apply ''
    prints '' expiry anna
  a group that the declaration itself removes is not said to wait: |
    apply "user: [{name: bob, groups: [sudo, adm], authorized_keys: ['$(key 0)']}]"
    describe "user: [{name: bob, groups: [adm], authorized_keys: ['$(key 0)']}]"
    says 0 'without confirmation, although removing it could lock you out' su bob -c "sudo mgmt plan $SITE"
  a link keeps no sudo rule: |
    useradd bob; apply 'file: [{path: /srv/rule, content: "bob ALL=NOPASSWD: ALL\n", mode: "0440"}]'
    ln -s /srv/rule /etc/sudoers.d/bob; says 0 root su bob -c 'sudo -n whoami'
    apply ''
    says 1 sudo su bob -c 'sudo -n whoami'
  an edited sudo rule behind a link is a warning: |
    useradd bob; apply 'file: [{path: /srv/rule, content: "bob ALL=NOPASSWD: ALL\n", mode: "0440"}]'
    ln -s /srv/rule /etc/sudoers.d/bob; echo '# edited' >>/srv/rule
    says 0 'warning: remnant file./srv/rule.: it still grants access' apply ''
  an edited sudo rule is no lockout while the host has another administrator: |
    bob_by_hand 0; echo '{prune: lab, resources: {msg: [{name: hello}]}}' | save $SITE/base.yaml
    apply 'file: [{path: /etc/sudoers.d/carl, content: "carl ALL=NOPASSWD: ALL\n", mode: "0440"}]'
    echo '# edited' >>/etc/sudoers.d/carl; apply ''
    says 0 'no longer declared.pruned: 1 of 1' mgmt prune /etc/sudoers.d/carl --yes
  the advice for the main files of sudo and sshd never deletes them: |
    bob_by_hand 0; echo 'carl ALL=NOPASSWD: ALL' >/etc/sudoers.d/carl
    cp /etc/sudoers /srv/sudoers; cp /etc/ssh/sshd_config /srv/original
    { cat /srv/original; echo 'PermitTunnel yes'; } >/srv/sshd_config
    apply 'file: [{path: /etc/sudoers, source: /srv/sudoers}, {path: /etc/ssh/sshd_config, source: /srv/sshd_config},
      {path: /etc/sudoers.d/carl, content: "carl ALL=NOPASSWD: /bin/true\n"}]'
    apply ''
    prints 'prune /etc/sudoers.d/carl' sh -c 'mgmt prune | grep -o "prune /[a-z./_]*"'
    says 0 'existed before mgmt managed it, and it belongs to the package sudo' mgmt prune /etc/sudoers
    mgmt $(mgmt prune | grep -o 'undo /etc/ssh/[^`]*') --yes
    cmp /etc/ssh/sshd_config /srv/original
  a crontab with a secret is never backed up: |
    secret='{name: secret, crontab: true, schedule: 0 1 * * *, cmd: echo hunter2, sensitive: true}'
    apply "cron: [$secret, {name: other, crontab: true, schedule: 0 2 * * *, cmd: 'true'}]"; apply "cron: [$secret]"
    says 1 '' grep -r hunter2 /var/lib/mgmt
  a primary group with sudo is a warning: |
    useradd bob; warning='warning: remnant user.bob.: the user bob still has sudo through its primary group sudo'
    apply 'user: [{name: bob, group: sudo}]'
    says 0 "$warning" apply 'user: [{name: bob}]'
    says 0 "$warning" apply ''
    says 0 root su bob -c 'sudo -n whoami'
    usermod -g bob bob; says 0 'note: remnant user.bob.' apply ''
  a primary group is no warning if the account expires: |
    apply 'user: [{name: bob, group: sudo}]'; describe ''
    says 0 'note: remnant user.bob.' mgmt plan $SITE
    says 0 'note: remnant user.bob.' apply ''
  a copy of a pruned key in authorized_keys2 is a warning: |
    bob_by_hand 0; mv ~bob/.ssh/authorized_keys ~bob/.ssh/authorized_keys2
    apply "user: [{name: bob, authorized_keys: ['$(key 0)']}]"
    new="user: [{name: bob, authorized_keys: ['$(key 1)']}]"
    for run in 1 2; do says 0 'warning: remnant.*authorized_keys2 also lists the key' apply "$new"; done
    prints 'root root refused' logins bob
    rm ~bob/.ssh/authorized_keys2; apply "$new"
    prints '' remnants
  remaining access warns until it ends or is accepted: |
    useradd bob; echo 'bob ALL=NOPASSWD: ALL' >/etc/sudoers.d/bob; echo 'Defaults lecture' >/etc/sudoers.d/options
    printf 'PermitRootLogin no\nPasswordAuthentication yes\n' >/etc/ssh/sshd_config.d/old.conf
    describe "file: [{path: /etc/sudoers.d/bob, content: \"bob ALL=(ALL) NOPASSWD: ALL\\n\"}, {path: /etc/sudoers.d/options, content: \"Defaults !lecture\\n\"}],
      line: [{name: root, path: /etc/ssh/sshd_config.d/old.conf, starts: PermitRoot, line: PermitRootLogin yes},
        {name: passwords, path: /etc/ssh/sshd_config.d/old.conf, starts: Password, line: PasswordAuthentication no}]"
    start_service; eventually is_settled; describe ''
    granting() { mgmt prune --json | python3 -c 'import json, sys; print(*[it["resource"] for it in json.load(sys.stdin)["remnants"] if "grants_access" in it])'; }
    eventually prints 'file[/etc/sudoers.d/bob] line[root]' granting
    mgmt prune '*' --yes; says 1 WARNING mgmt status --check
    mgmt prune 'line[root]' --yes; says 1 '' grep PermitRoot /etc/ssh/sshd_config.d/old.conf
    mgmt prune --keep /etc/sudoers.d/bob --yes; mgmt status --check
    says 0 root su bob -c 'sudo -n whoami'

services:
  a unit is retired with its files, which were edited before: |
    unit() {
      describe "svc: [{name: shop, state: running, startup: enabled}], file: [{path: /etc/systemd/system/shop.service,
        notify: ['svc[shop]'], content: \"[Service]\nExecStart=sleep 1d\n[Install]\nWantedBy=$1.target\n\"}]"
    }
    unit multi-user; start_service; eventually is_settled
    unit default; eventually says 0 '\[Install\] section says \(new graph' mgmt events
    describe ''; eventually test ! -e /etc/systemd/system/shop.service
    eventually is_settled; eventually prints '' remnants
  one instance of a unit is stopped: |
    workers() {
      apply "file: [{path: /etc/systemd/system/worker@.service, content: \"[Service]\nExecStart=sleep 1d\n[Install]\nWantedBy=multi-user.target\n\"}],
        svc: [{for: n in $1, name: 'worker@{{ n }}', state: running, startup: enabled}]"
    }
    workers 'range(3)'; workers 'range(2)'
    prints 'worker@0.service active worker@1.service active' units 'worker@*'
    prints '' find /etc -name 'worker@2*'
  a script stays only for a job that stays: |
    jobs() {
      apply "file: [{path: /srv/$1, content: x}, {path: /srv/by-hand-$1, content: x}], cron: [{name: timer, schedule: daily, cmd: /srv/$1},
        {name: tab, schedule: 0 1 * * *, cmd: /srv/$1 a, crontab: true}, {name: $1, schedule: daily, cmd: /srv/$1},
        {name: tab-$1, schedule: 0 1 * * *, cmd: /srv/$1 b, crontab: true}]"
    }
    jobs old; (crontab -l; echo '@daily /srv/by-hand-old') | crontab -
    says 0 'crontabs/root uses it' jobs new
    prints /srv/by-hand-old ls /srv/*old
  a job, a vhost and a unit are renamed: |
    named() {
      local unit="[Service]\nExecStart=flock -n /run/port sleep 1d\nExecStop=sleep 1\nExecStop=touch /run/stopped-$1\n"
      apply "cron: [{name: shop-$1, schedule: daily, cmd: 'true'}],
        file: [$(vhost shop-$1), {path: /etc/systemd/system/shop-$1.service, content: \"$unit[Install]\nWantedBy=multi-user.target\n\"}],
        svc: [$(nginx_svc), {name: shop-$1, state: running, startup: enabled}]"
    }
    named old; eventually prints shop-old page
    named new; eventually prints shop-new page
    prints 'shop-new.service active mgmt-shop-new.timer active' units 'shop-*' 'mgmt-shop-*.timer'
    prints /run/stopped-old ls /run/stopped-*
    prints '' find /etc -name '*shop-old*'
    prints '' remnants
  a label is forgotten: |
    apply "cron: [{name: web, schedule: daily, cmd: 'true', hosts: [role=web]}]" --label role=web
    echo '# An edit.' >>$SITE/story.yaml
    for run in 1 2; do says 0 'different labels' mgmt apply $SITE; done
    prints 'cron[web] doubtful' planned_remnants
    systemctl is-active mgmt-web.timer
    mgmt apply $SITE --label role=web
    prints '' remnants
    systemctl is-active mgmt-web.timer
  jobs that are older than the ledger are renamed: |
    named() { apply "cron: [{name: $1, schedule: daily, cmd: 'true'}, {name: tab-$1, schedule: 0 1 * * *, cmd: echo $1, crontab: true}]"; }
    named old; rm /var/lib/mgmt/*/ledger; named old; named new
    prints 'mgmt-new.timer active' units 'mgmt-*.timer'
    prints '# mgmt tab-new 0 1 * * * echo new' crontab -l
  a job in a crontab is renamed: |
    echo '@yearly other' | crontab -
    for name in old new; do apply "cron: [{name: $name, schedule: 0 1 * * *, cmd: backup, crontab: true}]"; done
    prints '@yearly other # mgmt new 0 1 * * * backup' crontab -l
  a source of packages is renamed: |
    . /usr/lib/lab/packages.sh
    serve_packages
    for SOURCE in debian maker; do deb stable/main $SOURCE 1; publish stable "Origin: $SOURCE"; done
    apt-get update -qq
    for name in first second; do
      apply "pkg_source: [{name: $name, url: '$SERVER/maker', suites: stable, key_file: $WWW/maker.asc, pin_priority: 900}]"
    done
    prints 'debian/stable/main=500 maker/stable/main=900' priorities
    prints verified verification
    prints '' find /etc/apt -name '*first*'
    apply ''
    prints debian/stable/main=500 priorities
  a vhost leaves with its svc: |
    apply "file: [$(vhost shop)], svc: [$(nginx_svc)]"; eventually prints shop page
    apply ''; eventually prints closed page
    systemctl is-active nginx
  a found vhost keeps the file that it includes: |
    touch /etc/nginx/conf.d/shop.conf
    apply "file: [$(vhost shop 'include /srv/part'), {path: /srv/part, content: return 200 part;, notify: 'svc[nginx]'}], svc: [$(nginx_svc)]"
    says 0 'is kept and may need it' apply "svc: [$(nginx_svc)]"
    systemctl restart nginx
    prints part page
  a found line keeps the file that it names after a tab or in quotes: |
    printf 'include\t/srv/one\ninclude "/srv/two"\n' >/srv/main
    apply 'file: [{path: /srv/one, content: a}, {path: /srv/two, content: b}], line: [
      {name: one, path: /srv/main, line: "include\t/srv/one"}, {name: two, path: /srv/main, line: "include \"/srv/two\""}]'
    says 0 'is kept and may need it' apply ''
    prints ab cat /srv/one /srv/two
  settings keep the files that they name, in any spelling: |
    printf 'key = /srv/1\nEnvironmentFile=-/srv/2\nsecret /srv/3\ninclude 4.inc\n' >/srv/main
    setting='ini: [{name: one, path: /srv/main, key: key, value: /srv/1}]'
    apply "$setting, file: [$(printf '{path: /srv/%s, content: x},' 1 2 3 4.inc 5)], line: [
      {name: two, path: /srv/main, line: EnvironmentFile=-/srv/2},
      {name: three, path: /srv/main, line: secret /srv/3, sensitive: true}, {name: four, path: /srv/main, line: include 4.inc}]"
    says 0 'sensitive line in /srv/main is kept and may need it' apply "$setting"
    prints '/srv/1 /srv/2 /srv/3 /srv/4.inc' ls /srv/[1-5]*
  ssh runs on although mgmt has started it: |
    bob_by_hand 0; systemctl disable --now ssh
    apply 'svc: [{name: ssh, state: running, startup: enabled}]'; apply ''
    prints 'svc[ssh] stays' remnants
    prints enabled systemctl is-enabled ssh
    prints 'root refused refused' logins bob
  ssh runs on when the override of its unit file leaves: |
    bob_by_hand 0
    apply "file: [{path: /etc/systemd/system/ssh.service, source: /lib/systemd/system/ssh.service, notify: 'svc[ssh]'}],
      svc: [{name: ssh, state: running, startup: enabled}]"
    apply ''
    prints enabled systemctl is-enabled ssh
    prints 'root refused refused' logins bob
    prints 'file[/etc/systemd/system/ssh.service] stays svc[ssh] stays' remnants
    mgmt prune --yes /etc/systemd/system/ssh.service
    test ! -e /etc/systemd/system/ssh.service
    prints 'root refused refused' logins bob
  the files of packages stay: |
    # mgmt makes the first one anew. The second one is missing at the start of the run, and comes with its package.
    rm /etc/nginx/proxy_params
    apply "pkg: [{name: nano}], file: [{path: /etc/nginx/proxy_params, content: one}, {path: /etc/nanorc, content: two, after: 'pkg[nano]'}]"
    apply ''
    prints onetwo cat /etc/nginx/proxy_params /etc/nanorc
    prints 'file[/etc/nanorc] stays file[/etc/nginx/proxy_params] stays pkg[nano] stays' remnants
  a unit file in another spelling stops nothing: |
    below() { apply "file: [{path: $1/systemd/system/shop.service, content: \"[Service]\nExecStart=sleep 1d\n\"}], svc: [{name: $2, state: running}]"; }
    below /lib shop; first=$(systemctl show -P InvocationID shop)
    below /usr/lib shop.service
    prints "$first" systemctl show -P InvocationID shop
    apply ''
    prints inactive systemctl is-active shop
    test ! -e /lib/systemd/system/shop.service

upgrade:
  a job leaves a graph without the switch: |
    mv /usr/local/bin/mgmt /srv/mgmt-new; install /srv/mgmt-old /usr/local/bin/mgmt
    sed -i 's/prune: lab, //' $SITE/base.yaml
    describe "cron: [{name: backup, schedule: daily, cmd: 'true'}]"
    start_service; eventually systemctl is-active mgmt-backup.timer; eventually mgmt status --check
    mv /srv/mgmt-new /usr/local/bin/mgmt; mgmt setup; systemctl restart mgmt; eventually is_settled
    describe ''
    eventually says 0 'remnant cron.backup' mgmt status
    systemctl restart mgmt; eventually is_settled
    says 0 'remnant cron.backup' mgmt status
    mgmt status --check
    prints 'cron[backup] prunable' planned_remnants
    systemctl is-active mgmt-backup.timer
    mgmt prune --yes
    prints '' units 'mgmt-backup*'
    prints '' find /etc/systemd -name 'mgmt-backup*'
    eventually prints 0 sh -c 'mgmt status | grep -c "remnant.* cron"'
