prepare: echo LOCATION=cellar >/etc/machine-info
defaults:
  declare: {hostname: web1.example.com, pretty_hostname: 'Web "1" for $5'}
  judge: uname -n; grep -v '^#' /etc/hostname; . /etc/machine-info; echo "$PRETTY_HOSTNAME"
  prints: web1.example.com web1.example.com Web "1" for $5
  kept: grep LOCATION /etc/machine-info
  # The static name is set, and then the file of the pretty one cannot be written.
  obstacle: mount --bind -r /etc/machine-info /etc/machine-info
  recovery: umount /etc/machine-info; systemctl stop systemd-hostnamed
  not_restored: hostname[it]
  except: {absent: A host always has a name.}
cases:
- name: all three names
  spellings: [{hostname: null, static_hostname: web1.example.com}]
  states: [{declare: {static_hostname: Next, pretty_hostname: Büro}, prints: web1.example.com Next Büro}]
  damages: [hostnamectl set-hostname other, hostname other, rm /etc/hostname, sed -i /PRETTY/d /etc/machine-info]
- name: without hostnamed
  before: systemctl mask --now systemd-hostnamed
- name: files by hand
  before: |
    hostname web1.example.com; printf '# by hand\nweb1.example.com \n' >/etc/hostname
    echo "PRETTY_HOSTNAME='Web \"1\" for \$5'" >>/etc/machine-info
  expect: same
