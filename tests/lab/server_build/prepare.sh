# shellcheck shell=bash
# Serves /srv/offered over HTTP, and writes a site with one module for each argument PACKAGE:UNIT.
cat >/srv/answer <<'END'
read -r _ path _
sed -n '/^.$/q'
printf -v file '/srv/offered%b' "${path//%/\\x}"
status='200 OK'
[[ -f $file ]] || file=/dev/null status='404 Not Found'
printf 'HTTP/1.0 %s\r\nConnection: close\r\nContent-Length: %s\r\n\r\n' "$status" "$(wc -c <"$file")"
cat "$file"
END
printf '[Socket]\nListenStream=127.0.0.1:8000\nAccept=yes\n' >/run/systemd/system/mirror.socket
printf '[Service]\nStandardInput=socket\nExecStart=-/bin/bash /srv/answer\n' >/run/systemd/system/mirror@.service
systemctl daemon-reload
systemctl start mirror.socket
# Each start of apt reads the index of the whole distribution, as on a real server.
printf 'deb [trusted=yes] %s ./\n' http://127.0.0.1:8000 file:/srv/distribution >/etc/apt/sources.list
echo 'Acquire::http::Proxy DIRECT;' >/etc/apt/apt.conf.d/99zz-benchmark
apt-get update -qq
# cron recommends a mail server, whose installation would otherwise wait 12 seconds for DNS.
echo "nameserver 127.0.0.1" >/etc/resolv.conf

mkdir -p /srv/site
cd /srv/site || exit
echo use: >independent.yaml
for module; do
  package=${module%:*} unit=${module#*:}
  mkdir -p "modules/$package"
  cat >"modules/$package/graph.yaml" <<END
resources:
  pkg:
  - name: $package
  file:
  - path: /etc/$package.note
    content: managed
    after: ['pkg[$package]']
    notify: ['svc[$unit]']
  svc:
  - name: $unit
    state: running
    startup: enabled
END
  echo "- module: $package" >>independent.yaml
done
sed '1i ordered: true' independent.yaml >ordered.yaml
