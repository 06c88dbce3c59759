files_from: maker-repo
prepare: |
  apt-get install -qq busybox-static
  keep_running server busybox httpd -f -p 127.0.0.1:8000 -h /srv/made/www
  echo 'Acquire::http::Proxy::127.0.0.1 DIRECT;' >/etc/apt/apt.conf.d/lab
  echo 'deb [trusted=yes] file:/srv/made/distribution ./' >>/etc/apt/sources.list
  apt-get update -qq
  sed -i "s|https://packages.example.com|http://127.0.0.1:8000|
    s|fingerprint: .*|fingerprint: '$(cat /srv/made/www/maker.fingerprint)'|" /srv/site/graph.yaml
defaults:
  probes:
  - {run: "apt-cache policy webd | sed -n 2,3p | xargs", prints: 'Installed: 2.0 Candidate: 2.0'}
  - {run: cmp /etc/apt/keyrings/mgmt-maker.gpg /srv/made/www/maker.gpg && echo same, prints: same}
  - {run: systemctl is-active webd; grep -o 8080 /etc/webd/webd.ini, prints: "active\n8080"}
cases:
- name: a fresh host
  unknown_max: 0
  damages:
  - run: rm /etc/apt/keyrings/mgmt-maker.gpg
  - run: rm /etc/apt/preferences.d/*maker*
- name: set up by hand
  before: |
    echo 'deb [signed-by=/srv/made/www/maker.asc] http://127.0.0.1:8000/debian/ stable main' >/etc/apt/sources.list.d/maker.list
    printf 'Package: webd\nPin: version 2.*\nPin-Priority: 900\n' >/etc/apt/preferences.d/webd
    apt-get update -qq
    apt-get install -qq webd ca-certificates
    printf 'port=8080\nown=1\n' >/etc/webd/webd.ini
  changes: ['pkg_source[maker]']
  kept: |
    systemctl show -p MainPID webd
    cat /etc/webd/webd.ini
    apt-cache madison webd
