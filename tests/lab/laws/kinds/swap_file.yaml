root: kernel
defaults:
  judge: swapon --noheadings --show=name,size; stat -c %a /swapfile 2>/dev/null; findmnt --fstab --noheadings --types swap --output source
  tools: [swapon]
  not_restored: swap_file[
cases:
- name: a new file
  before: printf '# ours' >>/etc/fstab; ln -s / /srv/top
  declare: {path: /swapfile, size: 16M}
  prints: /swapfile 16M 600 /swapfile
  kept: grep -v swapfile /etc/fstab
  spellings: [{path: /srv/top/swapfile, size: null}]
  states: [{declare: {size: 8M}, prints: /swapfile 8M 600 /swapfile}]
  damages: [swapoff /swapfile, swapoff /swapfile; rm /swapfile, chmod 644 /swapfile, sed -i /swapfile/d /etc/fstab]
  absent: {prints: ''}
  reboot: true
  pruned: {prints: ''}
- name: a file by hand keeps its line and its priority
  before: umask 077; fallocate -l 16M /swapfile; mkswap /swapfile; printf '//swapfile\tswap\tswap\tpri=5' >>/etc/fstab; swapon --all
  declare: [{path: /swapfile, size: 8M}, {path: /srv/second, size: 8M}]
  judge: swapon --noheadings --show=name,size,prio | sort; findmnt --fstab --noheadings --types swap --output source
  prints: /srv/second 8M -2 /swapfile 8M 5 //swapfile /srv/second
  reboot: true
  pruned: {prints: /swapfile 8M 5 //swapfile}
- name: data stays, and so does room on the disk
  before: |
    echo orders | tee /srv/data >/srv/more; ln -s more /srv/link
    truncate -s 200M /var/tmp/disk; mkfs.ext4 -q /var/tmp/disk; mount -o loop /var/tmp/disk /mnt
    fallocate -l $(($(df --output=avail --block-size=1M /mnt | tail -n 1) - 20))M /mnt/filler
  declare: [{path: /srv/link, size: 8M}, {path: /srv/data, state: absent}, {path: /mnt/swap, size: 16M}, {path: /run/swap, size: 1M}]
  expect: failure
  plan_says: must stay free
  run_says: is not a swap file
  prints: ''
  kept: cat /srv/data /srv/more; ls /mnt; find /run -name 'swap*' -type f
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked
  declare: {path: /srv/linked/swap, size: 16M}
  judge: swapon --noheadings --show=size
  prints: 16M
