# The site of tests/lab/life.rs. The last release must accept it too.
values:
  # The text that each virtual host serves.
  vhosts: {}
  # The SSH key of each person.
  people: {}
  # Whether the firewall lets others reach port 8081.
  admin_port: false
  mistake: ''

entries:
  vhosts: ''
  people: ''
  backends: 0

layers:
- file: version.yaml

collect:
- map: backends
  hosts: ['web*']

resources:
  pkg:
  - name: nftables
  - name: nginx
    hosts: ['web*']
  - name: haproxy
    hosts: ['lb*']
  - name: postgresql
    hosts: ['db*']

  nftables:
  - name: firewall
    family: inet
    table: filter
    rules: |
      chain input {
        type filter hook input priority filter; policy drop
        ct state established,related accept
        iif lo accept
        udp dport 6468 accept
        tcp dport 22 {{ 'reject with tcp reset' if mistake == 'lockout' else 'accept' }}
        tcp dport { 80, 443, 5432 } accept
        tcp dport 8081 {{ 'accept' if admin_port else 'reject with tcp reset' }}
      }

  user:
  - for: name, key in people
    name: "{{ name }}"
    shell: /bin/sh
    authorized_keys: ["{{ key }}"]

  certificate:
  - name: shop
    hosts: ['web*']
    path: /etc/ssl/shop.crt
    key: /etc/ssl/private/shop.key
    domains: [shop]
    notify: ['svc[nginx]']

  file:
  - path: /etc/nginx/sites-enabled/default
    hosts: ['web*']
    state: absent
    notify: ['svc[nginx]']
  - path: /etc/nginx/conf.d/default.conf
    hosts: ['web*']
    content: |
      server {
        listen 80 default_server;
        listen 443 ssl;
        listen 8081;
        ssl_certificate /etc/ssl/shop.crt;
        ssl_certificate_key /etc/ssl/private/shop.key;
        {{ 'retrun' if mistake == 'nginx' else 'return' }} 200 "{{ host }}\n";
      }
    after: ['certificate[shop]']
    notify: ['svc[nginx]']
  - for: name, text in vhosts
    hosts: ['web*']
    path: /srv/{{ name }}/
    state: exists
    owner: www-data
  - for: name, text in vhosts
    hosts: ['web*']
    path: /etc/nginx/conf.d/{{ name }}.conf
    content: |
      server {
        listen 80;
        server_name {{ name }};
        location = / { return 200 "{{ text }}\n"; }
        location / { root /srv/{{ name }}; dav_methods PUT; }
      }
    notify: ['svc[nginx]']
  - path: /etc/haproxy/haproxy.cfg
    hosts: ['lb*']
    template: haproxy.cfg.j2
    notify: ['svc[haproxy]']
  - path: /etc/postgresql/15/main/conf.d/listen.conf
    hosts: ['db*']
    content: |
      listen_addresses = '*'
    after: ['pkg[postgresql]']
    notify: ['svc[postgresql@15-main]']

  line:
  - name: clients
    hosts: ['db*']
    path: /etc/postgresql/15/main/pg_hba.conf
    line: host shop shop samenet trust
    after: ['pkg[postgresql]']
    notify: ['svc[postgresql@15-main]']

  svc:
  - name: nginx
    hosts: ['web*']
    state: running
    startup: enabled
    check: nginx -t
  - name: haproxy
    hosts: ['lb*']
    state: running
    startup: enabled
  - name: postgresql@15-main
    hosts: ['db*']
    state: running
    refresh: restart

  postgresql_user:
  - name: shop
    hosts: ['db*']
    login: true
    after: ['svc[postgresql@15-main]']

  postgresql_database:
  - name: shop
    hosts: ['db*']
    owner: shop

  exec:
  # It fails late, when the client may have used what the version has brought.
  - when: mistake == 'migration'
    name: migrate
    cmd: sleep 2; false
    shell: /bin/sh
    creates: /var/lib/migrated
  - when: mistake == 'graph'
    name: typo
    cmd: "{{ vhosts[mistake] }}"

  kv:
  - name: backends
    hosts: ['web*']
    mapped: true
    value: 80
    while_healthy: true
    after: ['svc[nginx]']
