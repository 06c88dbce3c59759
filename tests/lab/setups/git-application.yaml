# The repository and the wheels are made with unpacked tools, so that the host still lacks git and Python.
preparation: |
  mkdir -p /srv/wheels /tmp/tools /tmp/source
  dpkg-deb --extract /srv/offered/git_*.deb /tmp/tools
  PATH=$PATH:/tmp/tools/usr/bin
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

probes:
- run: curl -sS 127.0.0.1:8000
  prints: shop 1.0
- run: runuser -u shop -- /srv/shop/venv/bin/python -Bc 'import base, shop_core; print(shop_core.VERSION)'
  prints: '1.0'
- run: find /srv/shop ! -user shop | wc -l
  prints: '0'

damages:
- run: rm -r /srv/shop/venv
- run: runuser -u shop -- git -C /srv/shop/code checkout -q v2.0
- run: runuser -u shop -- /srv/shop/venv/bin/pip uninstall -qy base
- run: runuser -u shop -- env -i /srv/shop/venv/bin/pip install -q shop-core==2.0
- run: ln -sf /usr/bin/python3.2 /srv/shop/venv/bin/python3
- run: rm -r /srv/shop/code
- run: systemctl disable --now shop

by_hand:
  run: |
    apt-get install -qqy git python3-venv
    useradd -rmd /srv/shop -s /usr/sbin/nologin shop
    runuser -u shop -- sh -ec 'cd /srv/shop; git clone -qb v1.0 file:///srv/shop.git code; echo 7 >code/orders
      python3 -m venv venv; env -i venv/bin/pip install -q Shop_Core==1 extra'
    sed -n '/\[Service/,/WantedBy/{s/^ *//; p}' /srv/site/graph.yaml >/etc/systemd/system/shop.service
    systemctl enable --now shop
    curl -s --retry 60 --retry-delay 1 --retry-connrefused 127.0.0.1:8000
  kept:
  - cat /srv/shop/code/orders
  - &files find /srv/shop/venv -printf '%p %T@\n' | cksum
  - systemctl show -p MainPID shop

edge_cases:
- name: a check needs no source, and reads other spellings, includes, hashes and markers
  before: |
    mv /srv/wheels /srv/moved
    printf -- '--index-url http://127.0.0.1:8000/simple\r\n-r b.txt # more\r\n-c c.txt\nwinonly; os_name == "nt"\n' >/srv/a.txt
    printf 'base==1.0 \\\n  --hash=sha256:00\n' >/srv/b.txt
    echo 'unused<1' >/srv/c.txt
  resources:
    venv: [{path: /srv/shop/venv, packages: ['SHOP.core >= 0.9, <3'], requirements: /srv/a.txt}]
  kept: [*files]
- name: without an owner in the graph, Python still does not run as root
  before: |
    cd /srv/shop/venv/lib/*/site-packages
    echo 'import os; open(f"/tmp/ran-as-{os.getuid()}", "w")' >who.pth
  resources:
    venv: [{path: /srv/shop/venv, packages: [shop-core==2.0], wheels: /srv/moved}]
  probes:
  - {run: stat -c %U /tmp/ran-as-*, prints: shop}
  - {run: runuser -u shop -- /srv/shop/venv/bin/pip freeze | tr _ - | xargs, prints: base==1.0 extra==1.0 shop-core==2.0}
- name: another owner is refused
  resources:
    venv: [{path: /srv/shop/venv, owner: root}]
  fails: belongs to shop
- name: root does not install the requirements of a user
  resources:
    venv: [{path: /opt/tools, requirements: /srv/shop/code/requirements.txt}]
  fails: another user can write
- name: an unknown package is named
  resources:
    venv: [{path: /srv/shop/venv, packages: [missing]}]
  fails: No matching distribution found for missing
  kept: [*files]
- name: a URL is installed once, in a directory that only root can create
  resources: &url
    venv: [{path: /opt/my tools, owner: daemon, packages: ['extra @ file:///srv/moved/extra-1.0-py3-none-any.whl']}]
- name: a removed package from a URL comes back
  before: runuser -u daemon -- '/opt/my tools/bin/pip' uninstall -qy extra
  resources: *url
  probes:
  - {run: stat -c %U /opt/my*/lib/*/*/extra.py, prints: daemon}
- name: a package that a check can find is not yet installed
  before: printf 'base\n-c c.txt\n' >/srv/a.txt; echo '--find-links /srv/moved' >/srv/c.txt
  resources:
    venv: [{path: /opt/my tools, requirements: /srv/a.txt}]
  probes:
  - {run: stat -c %U /opt/my*/lib/*/*/base.py, prints: daemon}
- name: absent removes only an environment
  resources:
    venv: [{path: /opt/my tools, state: absent}, {path: /srv/shop/code, state: absent}]
  kept: [cat /srv/shop/code/orders]
  probes:
  - {run: ls /opt | wc -l, prints: '0'}
- name: an environment of root
  resources:
    venv: [{path: /opt/tools, packages: [extra], wheels: /srv/moved}]
  probes:
  - {run: /opt/tools/bin/pip freeze, prints: extra==1.0}
- name: an environment with other files is not removed
  before: echo 7 >/opt/tools/orders
  resources:
    venv: [{path: /opt/tools, state: absent}]
  fails: /opt/tools/orders
  kept: [ls -R /opt/tools | cksum]
- name: a checkout does not become an environment
  resources:
    venv: [{path: /srv/shop/code}]
  fails: a directory of its own
  kept: [ls -A /srv/shop/code]
- name: a copied environment does not count as working
  before: cp -a /opt/tools /opt/copy
  resources:
    venv: [{path: /opt/copy}]
  fails: copied or moved from /opt/tools
