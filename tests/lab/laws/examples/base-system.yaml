prepare: |
  # These two need a kernel of their own.
  sed -i '/^  kernel_module:/,$d' /srv/site/graph.yaml
  if grep swap_file /srv/site/graph.yaml; then exit 1; fi
  apt-get install -qq nano
defaults:
  probes:
  - {run: env -u TZ date -d @0 +%Z, prints: CET}
  - {run: env -i sh -ac '. /etc/default/locale; locale int_curr_symbol charmap' | xargs, prints: USD UTF-8}
  - {run: grep -c ^en_US /etc/locale.gen, prints: '1'}
  - {run: readlink -f /usr/bin/editor, prints: /usr/bin/vim.tiny}
  - {run: su nobody -s /bin/sh -c 'ulimit -n', prints: '4096'}
cases:
- name: a fresh host
  unknown_max: 0
  damages:
  - run: timedatectl set-timezone Asia/Tokyo
  - run: rm /etc/localtime; cp /usr/share/zoneinfo/Asia/Tokyo /etc/localtime
  - run: rm /etc/localtime
  - run: update-locale LANG=C.UTF-8
  - run: sed -i 's/^en_US/# &/' /etc/locale.gen; locale-gen
  - run: rm /usr/lib/locale/locale-archive
  - run: update-alternatives --auto editor
  - run: ln -sf /bin/nano /etc/alternatives/editor
  - run: rm /usr/bin/editor
  - run: rm /etc/security/limits.d/open-files.conf
- name: set up by hand
  before: |
    apt-get install -qq locales vim-tiny
    ln -sf ../usr/share/zoneinfo/Europe/Oslo /etc/localtime
    echo Europe/Oslo >/etc/timezone
    printf 'en_US.utf8  UTF-8\nnb_NO ISO-8859-1' >>/etc/locale.gen; locale-gen
    localedef -i nb_NO -f ISO-8859-1 nb_NO
    printf 'export LANG="en_US.utf8"\nLC_TIME=nb_NO\n' >/etc/default/locale
    update-alternatives --set editor /usr/bin/vim.tiny
  changes: ['file[limits]']
  kept: |
    cat /etc/locale.gen /etc/default/locale
    stat -c %y /etc/localtime /usr/lib/locale/locale-archive
