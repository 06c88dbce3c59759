prepare: |
  mkdir -p /srv/wheels /tmp/source
  commit() { git add .; git -c user.name=lab -c user.email=lab@example.com -c maintenance.auto=false commit -qm "$1"; git tag "$1"; }
  wheel() {
    cd "$(mktemp -d)"; git init -q; info=$1-$2.dist-info; mkdir $info
    echo "VERSION = '$2'" >$1.py
    printf "Metadata-Version: 2.1\nName: $1\nVersion: $2\n$3" >$info/METADATA
    printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >$info/WHEEL
    printf '%s,,\n' $1.py $info/METADATA $info/WHEEL $info/RECORD >$info/RECORD
    commit wheel; git archive --format=zip -o /srv/wheels/$1-$2-py3-none-any.whl HEAD
  }
  wheel shop_core 1.0 'Requires-Dist: base\n'; wheel shop_core 2.0; wheel base 1.0; wheel extra 1.0
  printf '[global]\nno-index = true\nfind-links = /srv/wheels\n' >/etc/pip.conf

  cd /tmp/source; git init -qb main
  echo 'import shop_core, http.server as s; s.HTTPServer(("127.0.0.1", 8000), s.SimpleHTTPRequestHandler).serve_forever()' >app.py
  for version in 1.0 2.0; do echo shop-core==$version >requirements.txt; echo shop $version >index.html; commit v$version; done
  mv .git /srv/shop.git
  printf '[safe]\ndirectory = /srv/shop.git\n' >/etc/gitconfig
  sed -i s,https://git.example.com,file:///srv, /srv/site/graph.yaml
defaults:
  probes:
  - run: curl -s 127.0.0.1:8000
    prints: shop 1.0
  - run: runuser -u shop -- /srv/shop/venv/bin/python -Bc 'import base, shop_core; print(shop_core.VERSION)'
    prints: '1.0'
  - run: find /srv/shop ! -user shop | wc -l
    prints: '0'
cases:
- name: a fresh host
  unknown_max: 1
  damages:
  - run: rm -r /srv/shop/venv
  - run: runuser -u shop -- git -C /srv/shop/code checkout -q v2.0
  - run: runuser -u shop -- /srv/shop/venv/bin/pip uninstall -qy base
  - run: runuser -u shop -- env -i /srv/shop/venv/bin/pip install -q shop-core==2.0
  - run: ln -sf /usr/bin/python3.2 /srv/shop/venv/bin/python3
  - run: rm -r /srv/shop/code
  - run: systemctl disable --now shop
- name: set up by hand
  before: |
    apt-get install -qqy git python3-venv
    useradd -rmd /srv/shop -s /usr/sbin/nologin shop
    runuser -u shop -- sh -ec 'cd /srv/shop; git clone -qb v1.0 file:///srv/shop.git code; echo 7 >code/orders
      python3 -m venv venv; env -i venv/bin/pip install -q Shop_Core==1 extra'
    sed -n '/\[Service/,/WantedBy/{s/^ *//; p}' /srv/site/graph.yaml >/etc/systemd/system/shop.service
    systemctl enable --now shop
    curl -s --retry 60 --retry-delay 1 --retry-connrefused 127.0.0.1:8000
  expect: same
  kept: |
    cat /srv/shop/code/orders
    find /srv/shop/venv -printf '%p %T@\n' | cksum
    systemctl show -p MainPID shop
