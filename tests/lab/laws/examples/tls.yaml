prepare: |
  mkdir -p /var/www/html
  echo shop >/var/www/html/index.html
defaults:
  probes:
  - run: curl -s --cacert /etc/ssl/shop.crt --connect-to ::127.0.0.1 https://www.shop.example.com/
    prints: shop
  # nginx compares the key with the certificate only if their types are equal.
  # The errors of openssl name its thread, which differs each time.
  - run: |
      key=$(openssl pkey -pubout -in /etc/ssl/private/shop.key 2>/dev/null) &&
        test "$key" = "$(openssl x509 -pubkey -noout -in /etc/ssl/shop.crt 2>/dev/null)" && echo match
    prints: match
  - run: openssl x509 -noout -checkend 2592000 -in /etc/ssl/shop.crt 2>/dev/null
    prints: Certificate will not expire
  - run: stat -c %a /etc/ssl/private/shop.key /etc/ssl/shop.crt /etc/nginx/conf.d/shop.conf | xargs
    prints: 600 644 644
cases:
- name: a fresh host
  unknown_max: 0
  damages:
  - run: rm /etc/ssl/private/shop.key
  - run: rm /etc/ssl/shop.crt
  - run: openssl genrsa -out /etc/ssl/private/shop.key 2048
  - run: chmod 644 /etc/ssl/private/shop.key
  - run: echo broken >/etc/ssl/shop.crt
  - run: cd /etc/ssl; openssl x509 -in shop.crt -key private/shop.key -days 3 -out new; mv new shop.crt
  - run: rm /etc/nginx/conf.d/shop.conf; systemctl stop nginx
- name: set up by hand
  before: |
    apt-get install -qqy nginx openssl
    openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /O=Shop/CN=old -keyout /etc/ssl/private/shop.key \
      -out /etc/ssl/shop.crt -addext 'subjectAltName=DNS:*.shop.example.com,DNS:SHOP.example.com,IP:2001:db8::1'
    sed -n '/server {/,/^      }/{s/^      //; s/{{ domain }}/shop.example.com/g; p}' /srv/site/graph.yaml >/etc/nginx/conf.d/shop.conf
    systemctl restart nginx
  expect: same
  kept: |
    cksum /etc/ssl/shop.crt /etc/ssl/private/shop.key
    systemctl show -p MainPID -p ExecReload nginx
