shell: |
  # No result may depend on it.
  umask 077
  listing() (
    cd /srv/$1; all=$(find . | sort); stat -c '%N %a' $all; getfacl $(find . ! -type l | sort); getcap $all; grep -r . | sort
    getfattr --only-values -n security.selinux config | tr -d '\0'
  )
prepare: umask 022; mkdir -p /srv/data/tree /srv/source; echo old | tee /srv/data/{conf,other,tree/old}; echo new >/srv/source/new
defaults:
  kept: cat /srv/data/other
  obstacle: fill_disk /srv/data
  recovery: free_disk
cases:
- name: contents, a link and a directory at one path
  declare: {path: /srv/data/conf, state: exists, content: one, owner: daemon, mode: '0640', force: true}
  judge: cd /srv/data; find . -name conf -printf '%y %u %m %l ' -type f -exec cat {} +
  prints: f daemon 640 one
  spellings: [{path: /srv//data/./conf, owner: 1, mode: 'u=rw,g=r,o='}]
  states:
  - {declare: {content: null, mode: null, source: /srv/data/other, symlink: true}, prints: l daemon 777 /srv/data/other}
  - {declare: {content: null, mode: '0750', path: /srv/data/conf/}, prints: d daemon 750}
  damages: [echo two >/srv/data/conf, chown root /srv/data/conf, ln -sf other /srv/data/conf]
  absent: {declare: {state: absent, sensitive: true}, prints: '', plan_says: 'exists, wanted absent (sensitive)'}
- name: a copied and purged tree
  declare: {path: /srv/data/tree/, source: /srv/source/, recurse: true, purge: true, sensitive: true}
  judge: diff -r /srv/source /srv/data/tree
  prints: ''
  plan_says: 1 will be deleted
  damages: [mkfifo /srv/data/tree/pipe, echo newer >/srv/source/new]
- name: a purge without the slash leaves the directory
  declare: {path: /srv/data/tree, state: exists, purge: true, force: true}
  expect: failure
  plan_says: 'ignored: path names a file'
  run_says: it is a directory; end path with a slash
  kept: cat /srv/data/tree/old
- name: a removed tree with entries of all types
  before: |
    cd /srv/data/tree; ln old twin; ln -s old link; ln link link2; mkfifo -m 620 pipe; mknod zero c 1 5; mkdir -m 2750 sub
    chown -h daemon:adm pipe link sub; setfacl -m u:games:r pipe old; setfacl -dm u:games:r sub; setcap cap_kill=p old
  declare: &removal {path: /srv/data/tree/, state: absent, recurse: true, force: true}
  judge: &all cd /srv/data/tree 2>/dev/null && stat -c '%N %F %a %U %G %t %T' * && getfattr -hdm - * && stat -c %i * | sort -u | wc -l
  prints: ''
  plan_says: pipes, sockets and devices are not backed up
  obstacle: mount -t tmpfs none /srv/data/tree/sub
  recovery: umount /srv/data/tree/sub
- name: pipes and devices return to another disk
  before: fill_disk /srv/data; free_disk; cd /srv/data/tree; mkdir sub; mkfifo -m 620 pipe; mknod zero c 1 5; setfacl -m u:games:r pipe
  declare: *removal
  judge: *all
  prints: ''
  obstacle: mount -t tmpfs none /srv/data/tree/sub
  recovery: umount /srv/data/tree/sub
- name: capabilities that a new group clears are named
  before: setcap cap_net_raw=ep /srv/data/conf
  declare: {path: /srv/data/conf, group: adm}
  judge: stat -c %G /srv/data/conf; getcap /srv/data/conf
  prints: adm
  run_says: clears its capabilities (cap_net_raw=ep)
  except: {interruption: One system call makes the whole change.}
# Without SELinux, the kernel stores any label. `debian_releases/selinux.rs` has a real policy.
- name: ACLs, capabilities, labels and parents equal those made by hand
  before: |
    umask 022; for top in own judge; do mkdir /srv/$top; cd /srv/$top
    mkdir -m 750 shared real; ln -s real linked; echo data >shared/member; mkdir -m 700 old
    for name in config private cleared program setuid capable; do echo a >$name; done
    setfacl -m u:games:r config; setfacl -m u:games:rwx cleared; setfacl -m g::r,u:games:r,m::-,o::- private
    setfacl -dm u:games:r,g::- real; chmod 4755 setuid; setcap cap_kill=p capable
    setfattr -n security.selinux -v system_u:object_r:etc_t:s0:c1 config; done
    setfacl -b config private cleared; chmod 640 config; setfacl -m u:daemon:rw,g:4000:rX config
    setfattr -n security.selinux -v system_u:object_r:bin_t:s0:c1 config; setfacl -m u:daemon:r private
    chmod 2750 shared; setfacl -m g:adm:rwX,d:g:adm:rwX,d:o::r shared; setfacl -x d:u:games -m d:u:daemon:rx real
    printf b >program; chmod 750 program; setfacl -m u:daemon:rX program; setcap 'cap_net_raw=ep cap_bpf=eip' program
    setcap cap_kill=p setuid; setcap -r capable; mkdir -p old/a/b old/d; ln -s nowhere old/d/link; cd old/a
    printf c >b/file; chown daemon b/file; chmod 600 b/file; setfacl -m g:adm:r b/file; mkdir -m 700 c; setfacl -dm g:adm:r c
  declare:
  - {path: /srv/own/config, mode: '0640', acl: ['user:daemon:rw', 'g:4000:rX'], selinux: bin_t}
  - {path: /srv/own/private, acl: 'u:daemon:r'}
  - {path: /srv/own/cleared, acl: []}
  - {path: /srv/own/shared/, state: exists, mode: '2750', acl: 'g:adm:rwX', default_acl: ['g:adm:rwX', 'o::r']}
  - {path: /srv/own/linked/, state: exists, default_acl: 'u:daemon:rx'}
  - {path: /srv/own/program, content: b, owner: root, mode: '0750', acl: 'u:daemon:rX', capabilities: [cap_net_raw, cap_bpf+eip]}
  - {path: /srv/own/setuid, owner: root, mode: '4755', capabilities: cap_kill=p}
  - {path: /srv/own/capable, capabilities: []}
  - {path: /srv/own/old/a/b/file, content: c, owner: daemon, mode: '0600', acl: 'g:adm:r', parents: true}
  - {path: /srv/own/old/a/c/, state: exists, mode: '0700', default_acl: 'g:adm:r', parents: true}
  - {path: /srv/own/old/d/link, source: nowhere, symlink: true, parents: true}
  judge: diff <(listing own) <(listing judge)
  prints: ''
  plan_says: capabilities are cap_kill=p, wanted none
  obstacle: fill_disk /srv/own
  damages:
  - cd /srv/own; setfacl -b config
  - cd /srv/own; chmod 600 config
  - cd /srv/own; setfacl -m u:games:rwx config
  - cd /srv/own; setfattr -n security.selinux -v system_u:object_r:tmp_t:s0:c1 config
  - cd /srv/own; setfacl -m u:games:rwx cleared
  - cd /srv/own; setfacl -k shared
  - cd /srv/own; setfacl -x d:u:daemon real
  - cd /srv/own; setcap -r program
  - cd /srv/own; echo other >program
  - cd /srv/own; chown daemon program setuid
  - cd /srv/own; setcap cap_chown=ep capable
  - cd /srv/own; mv old/a /srv/moved
  pruned: {judge: find /srv/own/old, prints: /srv/own/old}
- name: a new file and a link in a new directory
  declare:
  - {path: /srv/data/new/, state: exists}
  - {path: /srv/data/new/conf, content: "one\n"}
  - {path: /srv/data/new/link, source: conf, symlink: true}
  judge: cat /srv/data/new/link; ls /srv/data
  prints: one conf new other tree
  pruned: {judge: ls /srv/data, prints: conf other tree}
- name: another user's link on the way
  link: /srv/linked
  before: mkdir -p /srv/linked/tree; echo old | tee /srv/linked/{conf,gone,tree/old}
  declare:
  - {path: /srv/linked/conf, content: new}
  - {path: /srv/linked/gone, state: absent}
  - {path: /srv/linked/new/deep, content: new, parents: true}
  - {path: /srv/linked/tree/, source: /srv/source/, recurse: true, purge: true, owner: nobody}
  - {path: /srv/data/copy, source: /srv/linked/conf, after: 'file[/srv/linked/conf]'}
  judge: cd /srv/linked; cat conf new/deep /srv/data/copy; ls . tree; stat -c %U tree
  prints: 'newnewnew.: conf new tree tree: new nobody'
- name: another user's link in the place of the directory
  link: /srv/linked
  before: mkdir /srv/linked; echo old >/srv/linked/old
  declare: {path: /srv/linked/, source: /srv/source/, recurse: true, purge: true, force: true, owner: daemon}
  judge: stat -Lc '%n %U' /srv/linked /srv/linked/*
  prints: /srv/linked daemon /srv/linked/new daemon
