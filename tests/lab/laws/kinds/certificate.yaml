packages: [nginx]
prepare: |
  new -subj /CN=authority -keyout /srv/ca.key -out /srv/ca.crt
  echo 'server { listen 443 ssl; ssl_certificate /srv/a.crt; ssl_certificate_key /srv/a.key; }' >/etc/nginx/conf.d/a.conf
  systemctl disable --now nginx
shell: |
  new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -days 999 -keyout /srv/a.key -out /srv/a.crt "$@"; }
  x509() { openssl x509 -noout -nameopt compat -in /srv/a.crt "$@" 2>/dev/null; }
  names() { x509 -ext subjectAltName | sed 1d; }
  matches() { x509 -checkend 2592000 >/dev/null && [[ $(x509 -pubkey) == "$(openssl pkey -pubout -in /srv/a.key 2>&1)" ]] && echo matches; }
  # issue DAYS
  issue() {
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /srv/a.key -subj /CN=a -addext subjectAltName=DNS:a.example |
      openssl x509 -req -copy_extensions copy -CA /srv/ca.crt -CAkey /srv/ca.key -days $1 -out /srv/a.crt
    cat /srv/ca.crt >>/srv/a.crt
  }
defaults:
  declare: {path: /srv/a.crt, key: /srv/a.key, domains: [a.example]}
  judge: names
  prints: DNS:a.example
  tools: [mv]
  not_restored: certificate[it]
cases:
- name: a new certificate
  declare: {key_mode: '0600'}
  judge: x509 -checkhost a.example; matches; stat -c %a /srv/a.key
  prints: Hostname a.example does match certificate matches 600
  kept: cksum /srv/ca.*
  spellings: [{domains: [A.Example], key_owner: '0', key_type: rsa}]
  states:
  - declare: {domains: [192.0.2.1], key_mode: '0640'}
    judge: x509 -checkip 192.0.2.1; stat -c %a /srv/a.key
    prints: IP 192.0.2.1 does match certificate 640
  damages: [rm /srv/a.key, rm /srv/a.crt, chmod 644 /srv/a.key, new -subj /CN=a -days 3]
  absent: {judge: ls /srv/a.*, prints: /srv/a.key}
- name: a further name keeps the key, the subject and the other names
  before: new -subj /O=Shop/CN=old -addext 'subjectAltName=DNS:SHOP.example,IP:2001:db8::1'
  declare: {domains: ['*.b.example', '2001:db8:0::1']}
  prints: DNS:SHOP.example, IP Address:2001:DB8:0:0:0:0:0:1, DNS:*.b.example
  kept: cksum /srv/a.key; x509 -subject -ext basicConstraints
- name: a certificate with only a common name gets the name that clients read
  before: new -subj /CN=a.example
  kept: cksum /srv/a.key
- name: an issued certificate that is copied over it is served
  before: "apply 'certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example]}]'; systemctl start nginx; issue 90"
  declare: &served {key_mode: '0600', notify: ['svc[nginx]']}
  beside: &nginx {svc: [{name: nginx, state: running}]}
  judge: curl -so /dev/null --cacert /srv/ca.crt --connect-to ::127.0.0.1 https://a.example/ && echo trusted
  prints: trusted
  kept: cksum /srv/a.*
  except: {interruption: Its one write is the note of the checksum.}
- name: an issued certificate is not renewed
  before: issue 5
  expect: warning
  run_says: the certificate is valid until
  kept: cksum /srv/a.*
- name: an issued certificate gets no further name, and is not removed
  before: issue 90; cp /srv/a.crt /srv/a.pem
  declare:
  - {path: /srv/a.crt, key: /srv/a.key, domains: [b.example]}
  - {path: /srv/a.pem, key: /srv/b.key, domains: [a.example], state: absent}
  expect: failure
  plan_says: it is not valid for b.example
  run_says: the graph declares it absent
  kept: cksum /srv/a.*
- name: an expired certificate keeps neither nginx down nor its key open
  before: issue 0; sleep 1; chmod 644 /srv/a.key
  declare: *served
  beside: *nginx
  expect: failure
  run_says: the certificate is valid until
  judge: systemctl is-active nginx; stat -c %a /srv/a.key
  prints: active 600
  kept: cksum /srv/a.*
- name: an expired certificate notifies nothing
  before: "apply 'certificate: [{path: /srv/a.crt, key: /srv/a.key, domains: [a.example]}]'; systemctl start nginx; issue 0; sleep 1"
  declare: *served
  beside: *nginx
  expect: failure
  run_says: the certificate is valid until
  kept: systemctl show -p MainPID -p ExecReload nginx
- name: an issued certificate gets no new key
  before: issue 90; rm /srv/a.key
  declare: *served
  beside: *nginx
  expect: failure
  run_says: issued by a CA
  kept: cksum /srv/a.*; systemctl show -p ActiveState nginx
- name: a key with a passphrase stays, and a lifetime within the renewal is refused
  before: openssl genpkey -algorithm ed25519 -aes128 -pass pass:lab-only -out /srv/a.key
  declare:
  - {path: /srv/a.crt, key: /srv/a.key, domains: [a.example]}
  - {path: /srv/b.crt, key: /srv/b.key, domains: [a.example], days: 30}
  expect: failure
  plan_says: passphrase
  run_says: renewed immediately
  prints: ''
  kept: cksum /srv/[ab].*
- name: odd paths, files in an unknown format, an RSA key for a group
  before: mkdir "/srv/it's \$x"; cd /srv/it*; echo one >-c; echo two >-k
  declare: {path: "/srv/it's $x/-c", key: "/srv/it's $x/-k", domains: [192.0.2.1], key_type: rsa, key_group: '33', key_mode: '0640'}
  judge: cd /srv/it*; ls -A | wc -l; cat ./*~; stat -c '%G %a' ./-k; openssl verify -verify_ip 192.0.2.1 -trusted ./-c ./-c 2>/dev/null
  prints: '4 one two www-data 640 ./-c: OK'
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked
  declare: {key: /srv/linked/a.key}
