# A test host shares the kernel of the machine. So modules and swap are left out here, and tested in kernel.sh.
preparation: |
  sed -i '/^  kernel_module:/,$d' /srv/site/graph.yaml
  if grep swap_file /srv/site/graph.yaml; then exit 1; fi
  apt-get install -qq nano
probes:
- {run: env -u TZ date -d @0 +%Z, prints: CET}
- {run: env -i sh -ac '. /etc/default/locale; locale int_curr_symbol charmap' | xargs, prints: USD UTF-8}
- {run: grep -c ^en_US /etc/locale.gen, prints: '1'}
- {run: readlink -f /usr/bin/editor, prints: /usr/bin/vim.tiny}
- {run: su nobody -s /bin/sh -c 'ulimit -n', prints: '4096'}
damages:
- run: timedatectl set-timezone Asia/Tokyo
- run: rm /etc/localtime; cp /usr/share/zoneinfo/Asia/Tokyo /etc/localtime
- run: rm /etc/localtime
- run: update-locale LANG=C.UTF-8
- run: sed -i 's/^en_US/# &/' /etc/locale.gen; locale-gen
- run: rm /usr/lib/locale/locale-archive
- run: update-alternatives --auto editor
- run: ln -sf /bin/nano /etc/alternatives/editor
- {run: rm /usr/bin/editor, noticed_by: recheck}
- run: rm /etc/security/limits.d/open-files.conf
by_hand:
  run: |
    apt-get install -qq locales vim-tiny
    ln -sf ../usr/share/zoneinfo/Europe/Oslo /etc/localtime
    echo Europe/Oslo >/etc/timezone
    printf 'en_US.utf8  UTF-8\nnb_NO ISO-8859-1' >>/etc/locale.gen; locale-gen
    localedef -i nb_NO -f ISO-8859-1 nb_NO
    printf 'export LANG="en_US.utf8"\nLC_TIME=nb_NO\n' >/etc/default/locale
    update-alternatives --set editor /usr/bin/vim.tiny
  changes: ['file[limits]']
  kept: [cat /etc/locale.gen /etc/default/locale, stat -c %y /etc/localtime /usr/lib/locale/locale-archive]
edge_cases:
- name: another name of the zone
  before: ln -sf /usr/share/zoneinfo/Etc/UTC /etc/localtime; echo Etc/UTC >/etc/timezone
  resources: {timezone: [{zone: UTC}]}
  kept: [readlink /etc/localtime]
- name: timedatectl reports the new zone
  before: timedatectl
  resources: {timezone: [{zone: Asia/Tokyo}]}
  probes: [{run: timedatectl show --value -p Timezone; cat /etc/timezone, prints: "Asia/Tokyo\nAsia/Tokyo"}]
- name: a misspelled zone
  resources: {timezone: [{zone: Europe/Olso}]}
  fails: Europe/Olso is not a time zone
  kept: [readlink /etc/localtime]
- name: a region is no zone
  resources: {timezone: [{zone: Europe}]}
  fails: is not a time zone
- name: the default locale is not removed
  resources: {locale: [{name: en_US.UTF-8, state: absent}]}
  fails: make another locale the default first
  probes: &foreseen [{run: mgmt plan /srv/site 2>&1 | grep -o '1 would fail', prints: 1 would fail}]
  kept: [locale -a]
- name: further locales keep the others
  resources: {locale: [{name: de_DE@euro}, {name: C.utf8, default: true}]}
  kept: [locale -a | grep nb_NO, grep LC_TIME /etc/default/locale, stat -c %F /etc/default/locale]
  probes:
  - {run: LC_ALL=de_DE@euro locale charmap, prints: ISO-8859-15}
  - {run: grep LANG /etc/default/locale, prints: export LANG=C.UTF-8}
- name: absent finds another spelling
  resources: {locale: [{name: en_US.UTF-8, state: absent}]}
  probes: [{run: locale -a | cat - /etc/locale.gen | grep -c ^en_US, prints: '0'}]
- name: a misspelled locale
  resources: {locale: [{name: en_UK.UTF-8}]}
  fails: is not a known locale
  kept: [cat /etc/locale.gen]
- name: an alternative by another path is not registered twice
  resources: {alternative: [{name: editor, path: /usr/bin/nano, link: /usr/bin/editor}]}
  kept: [update-alternatives --list editor]
  probes: [{run: readlink -f /usr/bin/editor, prints: /usr/bin/nano}]
- name: a program that is not registered
  resources: {alternative: [{name: editor, path: /usr/bin/cat}]}
  fails: is not registered for editor
- name: a file in the place of the link stays
  before: echo script >/usr/local/bin/show
  resources: {alternative: [{name: show, path: /usr/bin/cat, link: /usr/local/bin/show}]}
  fails: is not a link
  probes: *foreseen
  kept: [cat /usr/local/bin/show]
- name: a new group
  before: rm /usr/local/bin/show
  resources: {alternative: [{name: show, path: /usr/bin/cat, link: /usr/local/bin/show}]}
  probes: [{run: echo text | /usr/local/bin/show, prints: text}]
- name: two spellings of a locale that disagree
  resources: {locale: [{name: de_DE.ISO-8859-1}, {name: de_DE.iso88591, state: absent}]}
  fails: contradict
- name: two default locales
  resources: {locale: [{name: C.UTF-8, default: true}, {name: nb_NO, default: true}]}
  fails: contradict
- name: a plan names the change of the default
  before: mgmt plan /srv/site | grep 'default is false'
  resources: {locale: [{name: en_GB, default: true}]}
- name: a zone file of unknown origin is kept
  before: rm /etc/localtime; { cat /usr/share/zoneinfo/Asia/Tokyo; echo own; } >/etc/localtime
  resources: {timezone: [{zone: Europe/Oslo}]}
  probes: [{run: tail -n 1 /etc/localtime.~1~, prints: own}]
failed_deploys:
- name: a linked zone and an automatic choice
  before: apt-get install -qq vim-tiny; ln -sf /usr/share/zoneinfo/Asia/Tokyo /etc/localtime; echo Asia/Tokyo >/etc/timezone
  resources: &settings
    timezone: [{name: zone, zone: Europe/Oslo}]
    alternative: [{name: editor, path: /usr/bin/vim.tiny}]
  restored: readlink /etc/localtime; cat /etc/timezone; update-alternatives --query editor
- name: a copied zone and a choice by ln
  before: |
    cp --remove-destination /usr/share/zoneinfo/Asia/Kolkata /etc/localtime
    update-alternatives --install /usr/bin/editor editor /usr/bin/tee 1; ln -sf /usr/bin/tee /etc/alternatives/editor
  resources: *settings
  restored: env -u TZ date -d @0; readlink -f /usr/bin/editor
- name: no zone and a choice without its link
  before: update-alternatives --set editor /usr/bin/vim.tiny; rm /etc/localtime /usr/bin/editor
  resources: *settings
  restored: env -u TZ date -d @0; update-alternatives --query editor
- name: programs that the version has registered
  resources:
    alternative: [{name: editor, path: /usr/bin/cat, link: /usr/bin/editor}, {name: show, path: /usr/bin/cat, link: /usr/local/bin/show}]
  restored: update-alternatives --query editor; update-alternatives --get-selections; ls /usr/local/bin
