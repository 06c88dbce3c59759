# shellcheck shell=sh
# serve.sh FILE: answers every HTTP request to 127.0.0.1:8000 with this file.
cat >/run/systemd/system/files.socket <<END
[Socket]
ListenStream=127.0.0.1:8000
Accept=yes
END
cat >/run/systemd/system/files@.service <<END
[Service]
StandardInput=socket
ExecStart=/bin/sh -c 'sed -n "/^.\$\$/q"; printf "HTTP/1.0 200 OK\\\\r\\\\nContent-Length: $(stat -c %s "$1")\\\\r\\\\n\\\\r\\\\n"; cat $1'
END
systemctl daemon-reload
systemctl start files.socket
