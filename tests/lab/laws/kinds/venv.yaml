packages: [python3-venv]
prepare: |
  useradd -rmd /srv/shop shop
  mkdir /srv/wheels; git init -q /srv/lib; cd /srv/lib
  # It builds without an index.
  printf '[build-system]\nrequires = []\nbuild-backend = "maker"\nbackend-path = ["."]\n' >pyproject.toml
  cat >maker.py <<'END'
  import os, zipfile
  def make(directory, name, version, files, needs=""):
      info, wheel = f"{name}-{version}.dist-info/", f"{name}-{version}-py3-none-any.whl"
      files[info + "METADATA"] = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\nProvides-Extra: more\n{needs}"
      files[info + "WHEEL"] = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
      files[info + "RECORD"] = "".join(path + ",,\n" for path in [*files, info + "RECORD"])
      with zipfile.ZipFile(f"{directory}/{wheel}", "w") as archive:
          for path in files: archive.writestr(path, files[path])
      return wheel
  def build_wheel(directory, *_): return make(directory, "lib", "1.0", {"lib.py": open("lib.py").read()}, "Requires-Dist: base")
  def build_editable(directory, *_): return make(directory, "lib", "1.0", {"lib.pth": os.getcwd()})
  END
  for tag in v1 v2; do
    echo "print('$tag')" >lib.py; git add .; git -c user.name=lab -c user.email=lab@example.com commit -qm $tag; git tag $tag
  done
  wheel() { python3 -Bc "import maker; maker.make('/srv/wheels', '$1', '$2', {'$1.py': 'print($2)'}, '$3')"; }
  wheel shop_core 1.0 'Requires-Dist: base\nRequires-Dist: extra; extra == "more"'; wheel shop_core 2.0 'Requires-Dist: base'
  wheel base 1.0; wheel extra 1.0
  wheel app 1.0 'Requires-Dist: lib @ git+file://localhost/srv/lib@v2'
  printf '[global]\nno-index = true\nfind-links = /srv/wheels\n' >/etc/pip.conf
  python3 -m venv /opt/app
shell: |
  venv=/opt/app
  pip() { env -i PATH=$PATH $venv/bin/pip -q --no-cache-dir "$@"; }
  imports() { for module; do "$venv/bin/python" -IBc "import $module" 2>/dev/null || echo none; done; }
defaults:
  declare: {path: /opt/app}
  obstacle: mv /srv/wheels /srv/lib /tmp
  recovery: mv /tmp/wheels /tmp/lib /srv
  not_restored: venv[it]
cases:
- name: an environment of a user, in a directory that only root can create
  declare: {path: /opt/my tools, owner: shop, packages: [shop-core==1.0]}
  judge: venv='/opt/my tools' imports shop_core base; find /opt/my* ! -user shop
  prints: 1.0 1.0
  kept: ls /opt/app
  spellings: [{packages: ['SHOP.core >= 0.9, <3', 'winonly; os_name == "nt"'], owner: null}]
  states: [{declare: {packages: [shop-core==2.0]}, prints: 2.0 1.0}]
  damages: [rm -r /opt/my*/lib/*/*/base*]
  absent: {judge: ls /opt, prints: app, plan_says: with all its packages}
- name: another tag with the same version
  before: pip install git+file://localhost/srv/lib@v1
  declare: {packages: ['lib @ git+file://localhost/srv/lib@v2']}
  judge: imports lib base
  prints: v2 1.0
  spellings: [{packages: ['git+file://localhost/srv/lib@v2#egg=lib']}]
  states: [{declare: {packages: ['git+file://localhost/srv/lib@v1']}, prints: v1 1.0}]
  damages: [rm -r $venv/lib/*/*/base*]
- name: another tag in a dependency, an extra, and a wheel by its path
  before: pip install git+file://localhost/srv/lib@v1 shop-core==1.0
  declare: {packages: [/srv/wheels/app-1.0-py3-none-any.whl, 'shop-core[more]']}
  judge: imports lib extra app
  prints: v2 1.0 1.0
  damages: [rm -r $venv/lib/*/*/extra*, rm -r $venv/lib/*/*/app*]
- name: a check needs no source, and reads UTF-16, includes, hashes and editable paths
  before: |
    pip install base -e /srv/lib; rm -r /srv/wheels
    printf -- '--index-url http://127.0.0.1:8000/simple\r\n-r b.txt # more\r\n-c c.txt\n-e ./lib\n' | iconv -t UTF-16 >/srv/a.txt
    printf 'base==1.0 \\\n  --hash=sha256:00\n' >/srv/b.txt; echo 'unused<1' >/srv/c.txt
  declare: {requirements: /srv/a.txt}
  expect: same
  judge: imports lib base
  prints: v2 1.0
- name: an environment without pip follows a constraint, and its Python does not run as root
  before: |
    pip install shop-core==2.0 extra; rm -r $venv/bin/pip* $venv/lib/*/*/pip* /etc/pip.conf; chown -R shop $venv
    printf 'shop-core\n-c c.txt\n' >/srv/a.txt; echo 'shop-core<2' >/srv/c.txt
    cd $venv/lib/*/site-packages; echo 'import os; os.getenv("JUDGE") or open(f"/tmp/ran-as-{os.getuid()}", "w")' >who.pth
  declare: {requirements: /srv/a.txt, wheels: /srv/wheels}
  plan_says: lacks shop-core<2
  judge: JUDGE=1 imports shop_core extra pip; find /tmp -name ran-as-0
  prints: 1.0 1.0 none
- name: an unknown package is named
  declare: {packages: [base, missing]}
  expect: failure
  run_says: No matching distribution found for missing
  judge: imports base
  prints: none
- name: other files are neither removed nor mixed with an environment
  before: echo 7 >$venv/orders
  declare: [{path: /opt/app, state: absent}, {path: /srv/wheels, state: absent}, {path: /srv/lib}]
  expect: failure
  plan_says: /opt/app/orders is not part of an environment
  run_says: a directory of its own
  judge: cat $venv/orders
  prints: '7'
  kept: ls -A $venv /srv/wheels /srv/lib
- name: data in a directory with a usual name is not removed
  before: mkdir -p $venv/share/shop; echo 7 >$venv/share/shop/orders
  declare: {state: absent}
  expect: failure
  plan_says: /opt/app/share/shop/orders belongs to no installed package
  run_says: belongs to no installed package
  judge: cat $venv/share/shop/orders
  prints: '7'
- name: root takes neither the environment nor the requirements of a user
  before: chown -R shop $venv; echo base >/srv/shop/a.txt
  declare: [{path: /opt/app, owner: root}, {path: /opt/tools, requirements: /srv/shop/a.txt}]
  expect: failure
  plan_says: belongs to shop
  run_says: another user can write
  judge: ls /opt
  prints: app
- name: a copied environment does not count as working
  before: cp -a $venv /opt/copy
  declare: {path: /opt/copy}
  expect: failure
  plan_says: copied or moved from /opt/app
  run_says: copied or moved from /opt/app
  judge: head -n 1 /opt/copy/bin/pip
  prints: '#!/opt/app/bin/python3'
- name: a missing revision
  before: pip --version
  declare: {packages: ['git+file:///srv/lib@v9']}
  expect: failure
  run_says: pathspec 'v9' did not match
- name: another user's link on the way
  link: /srv/linked
  before: install -d -o shop /srv/linked
  declare: {path: /srv/linked/venv, owner: shop, packages: [base]}
  judge: venv=/srv/linked/venv imports base
  prints: '1.0'
