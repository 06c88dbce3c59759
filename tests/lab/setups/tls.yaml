preparation: |
  mkdir -p /var/www/html
  echo shop >/var/www/html/index.html

probes:
- run: curl -sS --cacert /etc/ssl/shop.crt --connect-to ::127.0.0.1 https://www.shop.example.com/
  prints: shop
# nginx compares the key with the certificate only if their types are equal.
- run: test "$(openssl pkey -pubout -in /etc/ssl/private/shop.key)" = "$(openssl x509 -pubkey -noout -in /etc/ssl/shop.crt)" && echo match
  prints: match
- run: openssl x509 -noout -checkend 2592000 -in /etc/ssl/shop.crt
  prints: Certificate will not expire
- run: stat -c %a /etc/ssl/private/shop.key /etc/ssl/shop.crt /etc/nginx/conf.d/shop.conf | xargs
  prints: 600 644 644

damages:
- run: rm /etc/ssl/private/shop.key
- run: rm /etc/ssl/shop.crt
- run: openssl genrsa -out /etc/ssl/private/shop.key 2048
- run: chmod 644 /etc/ssl/private/shop.key
- run: echo broken >/etc/ssl/shop.crt
- run: cd /etc/ssl; openssl x509 -in shop.crt -key private/shop.key -days 3 -out new; mv new shop.crt
- run: rm /etc/nginx/conf.d/shop.conf; systemctl stop nginx

by_hand:
  run: |
    apt-get install -qqy nginx openssl
    openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /O=Shop/CN=old -keyout /etc/ssl/private/shop.key \
      -out /etc/ssl/shop.crt -addext 'subjectAltName=DNS:*.shop.example.com,DNS:SHOP.example.com,IP:2001:db8::1'
    sed -n '/server {/,/^      }/{s/^      //; s/{{ domain }}/shop.example.com/g; p}' /srv/site/graph.yaml >/etc/nginx/conf.d/shop.conf
    systemctl restart nginx
  kept:
  - cksum /etc/ssl/shop.crt /etc/ssl/private/shop.key
  - systemctl show -p MainPID -p ExecReload nginx

edge_cases:
- name: a further name keeps the key, the subject and the other names
  resources:
    certificate:
    - {path: /etc/ssl/shop.crt, key: /etc/ssl/private/shop.key, domains: ['*.b.example', '2001:db8:0::1']}
  kept:
  - cksum /etc/ssl/private/shop.key
  - openssl x509 -noout -subject -ext basicConstraints -in /etc/ssl/shop.crt
  probes:
  - run: openssl x509 -noout -ext subjectAltName -in /etc/ssl/shop.crt | sed 1d
    prints: DNS:*.shop.example.com, DNS:SHOP.example.com, IP Address:2001:DB8:0:0:0:0:0:1, DNS:*.b.example
- name: an issued certificate is not renewed
  before: |
    openssl req -x509 -newkey rsa:2048 -nodes -days 5 -subj /CN=a -addext subjectAltName=DNS:a.example \
      -CA /etc/ssl/shop.crt -CAkey /etc/ssl/private/shop.key -keyout /srv/a.key -out /srv/a.crt
    cat /etc/ssl/shop.crt >>/srv/a.crt
  resources: &issued
    certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example]}]
  warns: the certificate is valid until
  kept: [cksum /srv/a.*]
- name: an issued certificate gets no further name
  resources:
    certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [b.example]}]
  fails: it is not valid for b.example
  kept: [cksum /srv/a.*]
- name: an expired certificate keeps neither nginx down nor its key open
  before: |
    cd /srv; openssl req -new -key a.key -subj /CN=a -addext subjectAltName=DNS:a.example |
      openssl x509 -req -copy_extensions copy -CA /etc/ssl/shop.crt -CAkey /etc/ssl/private/shop.key -days -1 -out new; mv new a.crt
    chmod 644 a.key; systemctl stop nginx
  resources: &served
    certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example], key_mode: '0600', notify: ['svc[nginx]']}]
    svc: [{name: nginx, state: running}]
  fails: the certificate is valid until
  kept: [cksum /srv/a.*]
  probes:
  - {run: systemctl is-active nginx, prints: active}
  - {run: stat -c %a /srv/a.key, prints: '600'}
- name: an expired certificate notifies nothing
  resources: *served
  fails: the certificate is valid until
  kept: [systemctl show -p MainPID -p ExecReload nginx]
- name: an issued certificate is not removed
  resources:
    certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example], state: absent}]
  fails: the graph wants it absent
  kept: [cksum /srv/a.*]
- name: an issued certificate gets no new key
  before: rm /srv/a.key; systemctl stop nginx
  resources: *served
  probes: [{run: systemctl is-active nginx, prints: inactive}]
  fails: issued by an authority
  kept: [cksum /srv/a.*]
- name: a key with a passphrase stays
  before: rm /srv/a.crt; openssl genrsa -aes128 -passout pass:lab-only -out /srv/a.key 2048
  resources: *issued
  fails: passphrase
  kept: [cksum /srv/a.*]
- name: files in an unknown format are kept
  before: echo one >/srv/a.crt; echo two >/srv/a.key
  resources: *issued
  probes:
  - {run: cat /srv/a.*~ | xargs, prints: one two}
- name: a lifetime that ends within the renewal is refused
  resources:
    certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example], days: 30}]
  fails: renewed at once
- name: odd paths, an RSA key for a group
  resources:
    certificate:
    - {path: "/srv/it's $x/-c", key: "/srv/it's $x/-k", domains: [192.0.2.1], key_type: rsa, key_group: '33', key_mode: '0640'}
  probes:
  - run: cd /srv/it*; echo $(ls -A; stat -c '%G %a' ./-k; openssl verify -verify_ip 192.0.2.1 -trusted ./-c ./-c)
    prints: '-c -k www-data 640 ./-c: OK'
- name: a certificate with only a common name gets the name that clients read
  before: openssl x509 -new -subj /CN=a.example -key /srv/a.key -days 999 -out /srv/a.crt
  resources: *issued
  kept: [cksum /srv/a.key]
  probes:
  - {run: openssl x509 -noout -ext subjectAltName -in /srv/a.crt | sed 1d, prints: 'DNS:a.example'}
- name: absent keeps the key
  resources:
    certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example], state: absent}]
  kept: [cksum /srv/a.key]
  probes:
  - {run: test -e /srv/a.crt || echo gone, prints: gone}
