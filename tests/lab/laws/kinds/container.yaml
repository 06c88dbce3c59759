root: large
only_on: trixie
packages: [busybox-static, podman, crun, nftables, ufw]
prepare: |
  # The root of a test host is an overlay, it has no controllers of cgroups, and it cannot raise its limits.
  mkdir -p /etc/containers/systemd /tmp/image/bin
  printf '[storage]\ndriver="vfs"\nrunroot="/run/containers/storage"\ngraphroot="/var/lib/containers/storage"\n' >/etc/containers/storage.conf
  printf '[containers]\npids_limit=0\ndefault_ulimits=["nofile=1024:1024", "nproc=1024:1024"]\n' >/etc/containers/containers.conf
  cp /bin/busybox /tmp/image/bin/sh; ln -s sh /tmp/image/bin/httpd; echo hello >/tmp/image/index.html
  tar -C /tmp/image -c . | podman import -c 'STOPSIGNAL 9' - localhost/box
  podman volume create data; echo orders >$data
shell: |
  quadlet=/etc/containers/systemd/it.container data=/var/lib/containers/storage/volumes/data/_data/file
  page() { curl -sm 5 127.0.0.1:$1 || echo closed; }
  inside() { podman exec it sh -c "$1"; }
  web() { apply "container: [{name: it, image: localhost/box, command: ${1:-httpd -f}, ports: ['8080:80'], $2}]"; }
  by_hand() {
    printf '%s\n' '# Ours.' [Install] WantedBy=default.target [Service] Restart=always [Container] ContainerName=it \
      'Image = localhost/box' PublishPort=8080:80/tcp 'Exec=httpd -f' "$@" >$quadlet
    systemctl daemon-reload; systemctl start it
  }
  # Sends a signal to the script of a replacement as soon as its new container runs.
  interrupt() {
    web 'httpd -f -p 81' 'options: [HealthCmd=false, HealthInterval=1h]' &
    interrupt_apply $1 "podman ps --no-trunc | grep -q 'p 81'"
  }
defaults:
  declare: {image: localhost/box, command: httpd -f, ports: ['8080:80']}
  judge: page 8080; ls -I users /etc/containers/systemd
  prints: hello it.container
  tools: [systemctl]
cases:
- name: a web server
  declare: {volumes: ['data:/data']}
  kept: cat $data
  spellings: [{ports: ['8080:80/tcp']}, {image: null, ports: null}]
  states:
  - {declare: {ports: null}, judge: page 8080; systemctl is-active it, prints: closed active, plan_says: not in a volume}
  - {declare: {state: stopped}, judge: podman ps -q; find /run/systemd/generator -type l -name it.service, prints: ''}
  damages: [systemctl stop it, rm $quadlet]
  absent: {judge: systemctl show --value -p LoadState it; podman ps -aq, prints: not-found, plan_says: not in a volume}
- name: a quadlet by hand keeps its other lines, an empty set removes the ports, and values stay text
  before: by_hand "Environment='TZ=UTC'" Volume=data:/data
  declare: {ports: [], environment: ['NOTE=-a "b" it''s 5%h $HOME ${HOME} c\n  é']}
  kept: grep -vE 'Environment|Port|by mgmt' $quadlet
  judge: podman port it; inside 'printf %s "$NOTE$TZ"'
  prints: '-a "b" it''s 5%h $HOME ${HOME} c\n  é'
  not_restored: not in a volume
- name: the repair of a file restarts nothing
  before: by_hand; sed -i s/box/other/ $quadlet; systemctl daemon-reload
  judge: grep -o localhost.* $quadlet
  prints: localhost/box
  kept: podman ps -q
  except:
    going_back: &unloaded The earlier quadlet does not describe the earlier container.
    interruption: *unloaded
- name: a file that was changed without a restart takes effect
  before: by_hand; sed -i s/8080/8081/ $quadlet; systemctl daemon-reload
  declare: {ports: ['8081:80']}
  judge: page 8081
  prints: hello
  except: {going_back: *unloaded}
- name: a changed environment file restarts, also with an old time
  before: "echo KEY=one >/etc/it.env; web '' 'environment_file: /etc/it.env'; echo KEY=two >/etc/it.env; touch -d yesterday /etc/it.env"
  declare: {environment_file: /etc/it.env}
  judge: inside 'echo $KEY'; ls -I users /etc/containers/systemd
  prints: two it.container
  not_restored: not in a volume
- name: a successor with a wrong environment file gives way
  before: echo PROGRAM=httpd >/etc/it.env; by_hand EnvironmentFile=/etc/it.env 'Exec=sh -c "$$PROGRAM -f"'; echo PROGRAM=false >/etc/it.env
  declare: {command: null, environment_file: /etc/it.env}
  expect: failure
  run_says: The old container is running again
  prints: hello it.container it.container.mgmt-environment
- name: a successor that ends at once gives way, also after a killed replacement
  before: by_hand; cp $quadlet /tmp/quadlet; interrupt KILL; test -e $quadlet.mgmt-old
  declare: {command: sh -c 'sleep 1; false'}
  expect: failure
  run_says: The old container is running again
  probes: [{run: diff $quadlet /tmp/quadlet, prints: ''}]
- name: a successor that is unhealthy gives way, as does one that is interrupted
  before: by_hand; interrupt TERM
  declare: {options: [HealthCmd=false, HealthRetries=1]}
  expect: failure
  run_says: the new container is unhealthy
  kept: cat $quadlet
- name: a port that is taken, a missing image and an unknown option stop nothing
  before: |
    by_hand; podman ps -q >/tmp/id; systemd-run -p Type=forking busybox httpd -p 9090
    web '' 'options: [Colour=red]' 2>&1 | grep "unsupported key 'Colour'"
    apply "container: [{name: it, image: '127.0.0.1:9090/typo'}]" 2>&1 | grep 'initializing source'
  declare: {ports: ['8080:80', '9090:80']}
  expect: failure
  plan_says: port 9090/tcp is in use by busybox
  run_says: port 9090/tcp is in use by busybox
  probes: [{run: podman ps -q | diff - /tmp/id, prints: ''}]
- name: an unhealthy container is left alone
  before: by_hand HealthCmd=false HealthRetries=1; until podman ps | grep -q unhealthy; do sleep 1; done
  expect: failure
  plan_says: is unhealthy
  run_says: is unhealthy
  kept: podman ps -q
- name: a container that keeps crashing is not right
  before: |
    by_hand Volume=data:/data 'Exec=sh -c "mkdir /data/1 || mkdir /data/2 || exec httpd -f; sleep 2; false"'
    until page 8080 | grep hello && systemctl is-active it; do sleep 1; done
  declare: {command: null}
  expect: failure
  plan_says: keeps crashing
  run_says: keeps crashing
- name: a port that bypasses ufw is a warning
  before: ufw default allow; ufw deny 8000:8080/tcp; ufw --force enable; by_hand PublishPort=8081:80
  declare: {ports: null}
  expect: same
  plan_says: published port 8080/tcp bypasses
  run_says: which the graph does not declare
- name: a notification restarts
  before: mkdir /srv/www; echo old >/srv/www/index.html; by_hand Volume=/srv/www:/www 'Exec=sh -c "cp /www/* /; exec httpd -f"'
  declare: {command: null}
  beside: {file: [{path: /srv/www/index.html, content: new, notify: ['container[it]']}]}
  judge: page 8080
  prints: new
- name: a container that was started by hand is not replaced, with or without a quadlet
  before: |
    podman run --detach --name it -p 8080:80 localhost/box httpd -f; inside 'echo orders >/file'
    web 2>&1 | grep 'may hold data'
    printf '[Container]\nContainerName=it\nImage=localhost/box\n' >$quadlet
  declare: {ports: null}
  expect: failure
  run_says: may hold data
  kept: inside 'cat /file'
- name: a container that cannot start says why, and the service of a package is not hidden
  declare: [{name: it, image: localhost/box, command: htpd}, {name: nftables, image: localhost/box}]
  expect: failure
  plan_says: give the container another name
  run_says: '`htpd` not found'
  prints: closed it.container
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; echo hello >/srv/linked/file
  declare: {volumes: ['/srv/linked:/data']}
  judge: inside 'cat /data/file'
  prints: hello
