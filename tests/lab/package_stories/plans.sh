# shellcheck shell=bash
# A host without lists: everything is planned as a change, and everything changes.
graph 'pkg: [{name: webd}]' 'group: [{name: shops}]' 'user: [{name: shop, groups: [shops], homedir: /srv/shop}]' \
  "ini: [{name: port, path: /etc/webd/webd.ini, key: port, value: 81, notify: 'svc[webd]'}]" \
  'svc: [{name: webd, state: running}, {name: shop, state: running}]' 'file:' \
  '- {path: /etc/webd/sample, state: absent}' \
  '- {path: /srv/shop/settings, content: x, owner: shop, group: shops}' \
  '- {path: /srv/page, content: x, owner: webd}' \
  '- {path: /etc/systemd/system/shop.service, content: "[Service]\nExecStart=/bin/sleep infinity"}'
plan 'plan: 10 would change, 0 ok' 'would be removed if pkg[webd] provides it' 'needs the account webd' \
  'if a resource that notifies it changes'
apply '10 changed'

# What cannot be known stays unknown: whether a package starts its service, and where a misspelled owner comes from.
graph 'pkg: [{name: program}]' 'svc: [{name: program, state: running}]'
plan 'svc[program]: unknown'
graph 'user: [{name: anna}]' "file: [{path: /srv/anna, content: x, owner: ana, after: 'user[anna]'}]"
plan 'file[/srv/anna]: unknown'

# The number of questions to apt does not grow with that of the packages.
for tool in apt-cache apt-get; do
  printf '#!/bin/sh\necho "$1" >>/tmp/calls\nexec /usr/bin/%s "$@"\n' $tool | install /dev/stdin /usr/local/bin/$tool
done
unknown="- {names: [$(seq -s, -f unknown%g 30)]}"
graph pkg: "$unknown"
plan '30 would fail'
is "$(xargs </tmp/calls)" policy
rm /tmp/calls
apt-mark manual dpkg apt >/tmp/out
graph pkg: '- {names: [webd, dpkg, apt], state: newest}' "$unknown" '- {names: [virtual-one, virtual-two, free, manual]}'
plan '2 would change, 32 unknown, 3 ok'
is "$(grep -c 'provide it: library$' /tmp/out)" 2
is "$(xargs </tmp/calls)" 'policy showpkg --simulate'
