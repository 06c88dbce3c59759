# shellcheck shell=sh
# Makes what every-kind.yaml needs, and completes that graph as /srv/lab/graph.yaml. Both files are in /srv/lab.
cd /srv/lab || exit
useradd anna
echo anna:lab-only | chpasswd

mkdir -p tool/bin
printf '#!/bin/sh\necho tool\n' >tool/bin/tool
chmod +x tool/bin/tool
tar -czf tool.tar.gz -C tool bin
sh serve.sh /srv/lab/tool.tar.gz

sed -e "s|PUBLIC_KEY|$(cat key.pub)|" -e "s|ARCHIVE_SHA256|'$(sha256sum <tool.tar.gz | cut -c 1-64)'|" every-kind.yaml >graph.yaml
