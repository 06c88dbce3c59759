root: large
packages: [busybox-static, ufw]
prepare: |
  # The root of a test host is an overlay.
  mkdir -p /etc/docker /tmp/image/bin
  echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json
  apt-get install -qq --no-install-recommends docker.io $(apt-cache pkgnames docker-cli)
  cp /bin/busybox /tmp/image/bin/sh; ln -s sh /tmp/image/bin/httpd; echo hello >/tmp/image/index.html
  tar -C /tmp/image -c . | docker import -c 'VOLUME /data' - base
  # Docker 20.10 cannot set the signal at an import.
  docker create --name base --stop-signal SIGKILL base sh; docker commit base box; docker rm --volumes base
  # It also renames this directory at each start, which an overlay refuses.
  rm -rf /var/lib/docker/runtimes
shell: |
  page() { curl -sm 5 127.0.0.1:$1 || echo closed; }
  # Docker forwards the two output streams separately, so their lines could arrive in either order.
  inside() { docker exec it sh -c "exec 2>&1; $1"; }
  containers() { docker ps -aq | xargs -r docker inspect -f '{{.Name}} {{.State.Status}} {{.HostConfig.RestartPolicy.Name}}' | grep -v other; }
  process() { docker inspect -f '{{.Id}} {{.State.Pid}}' $1; }
  web() { apply "docker_container: [{name: it, image: box, command: ${1:-httpd -f}, ports: ['8080:80'], $2}]"; }
  serving() { web "$@"; inside 'echo orders | tee /file >/data/file'; }
  # Sends a signal to the script of a replacement as soon as its new container runs.
  interrupt() {
    web 'httpd -f -p 81' 'options: [--health-cmd=true, --health-interval=1h]' &
    interrupt_apply $1 "docker ps --no-trunc | grep -q 'p 81'"
  }
defaults:
  not_on: {red-hat-9: The preparation uses apt., hardened: Docker runs nothing from a noexec /var.}
  declare: {image: box, command: httpd -f, ports: ['8080:80']}
  judge: page 8080; containers
  prints: hello /it running unless-stopped
  tools: [docker]
cases:
- name: a web server
  before: docker run -d --name it-other box httpd -f
  declare: {restart: unless-stopped}
  kept: process it-other
  spellings: [{ports: ['0.0.0.0:8080:80/tcp'], image: 'box:latest', command: '"httpd"  -f'}]
  states:
  - {declare: {ports: null, restart: always}, prints: closed /it running always, plan_says: not in a volume}
  - {declare: {state: stopped}, prints: closed /it exited unless-stopped, judge: page 8080; containers | sed s/created/exited/}
  damages: [docker stop it, docker update --restart=no it, docker rm --force it]
  absent: {judge: containers; docker volume ls -qf dangling=true | grep -q . && echo kept, prints: kept, plan_says: not in a volume}
- name: a replacement keeps an unnamed volume, and texts arrive as written
  before: |
    serving '' 'environment: [GONE=1]'
    printf '# note\nA=old\nB="b" $x\n' >/srv/env; docker network create one; docker network create two
  declare:
    command: sh -c 'echo "$GONE$A|$B|$1|$2" >/data/seen; exec httpd -f' - '' '* é'
    environment: ["A=it's * é"]
    environment_file: /srv/env
    labels: ['rule=Host(`a`) && b']
    ports: ['127.0.0.1:7000-7001:80-81', '5353:53/udp']
    volumes: ['/srv/a b/:/a b/:rw', 'named:/named']
    networks: [two, one]
    options: [--read-only, --hostname=inside]
  judge: inside 'cat /data/seen; hostname'; containers
  prints: 'it''s * é|"b" $x||* é inside /it running unless-stopped'
  kept: inside 'cat /data/file'
  not_restored: the previous container no longer exists
- name: a container that was made by hand is started, although its tag has moved
  before: docker create --name it -p 8080:80 box httpd -f; docker commit it box
  kept: docker ps -aq
  judge: page 8080
  prints: hello
- name: a container that was made by hand is not replaced
  before: docker run -d --name it --restart unless-stopped -p 8080:80 box httpd -f
  declare: {ports: ['9090:80']}
  expect: failure
  run_says: was not created by mgmt, and differs in ports
  kept: process it
- name: a port that is taken stops nothing
  before: serving; systemd-run -p Type=forking busybox httpd -p 9090
  declare: {ports: ['8080:80', '9090:80']}
  expect: failure
  plan_says: port 9090/tcp is in use by busybox
  run_says: port 9090/tcp is in use by busybox
  kept: process it
- name: a missing network, a missing image and a wrong option stop nothing
  before: |
    serving; process it >/tmp/process
    web '' 'options: [--typo]' 2>&1 | grep 'unknown flag'
    apply "docker_container: [{name: it, image: '127.0.0.1:5000/typo'}]" 2>&1 | grep 'cannot pull'
  declare: {networks: [typo]}
  expect: failure
  plan_says: there is no network typo
  run_says: there is no network typo
  probes: [{run: process it | diff - /tmp/process, prints: ''}]
- name: a successor that ends at once gives way, also after a killed replacement
  before: serving; interrupt KILL; containers | grep mgmt-old
  declare: {command: sh -c 'echo refused; false'}
  expect: failure
  run_says: 'exited immediately after starting: refused'
  probes: [{run: inside 'cat /file', prints: orders}]
- name: a successor that is unhealthy gives way, as does one that is interrupted
  before: serving; interrupt TERM
  declare: {options: [--health-cmd=false, --health-interval=1s]}
  expect: failure
  run_says: the new container is unhealthy
  kept: inside 'cat /file'
- name: a successor that is alone keeps its volumes
  before: serving; docker stop it; docker rename it it.mgmt-new
  probes: [{run: inside 'cat /data/file', prints: orders}]
  not_restored: the previous container no longer exists
- name: an unhealthy container is left alone
  before: |
    docker run -d --name it --restart unless-stopped -p 8080:80 --health-cmd=false --health-interval=2s --health-retries=1 box httpd -f
    until docker ps | grep -q unhealthy; do sleep 1; done
  expect: failure
  plan_says: is unhealthy
  run_says: is unhealthy
  kept: process it
- name: a container that keeps crashing is not right
  before: |
    docker run -d --name it --restart unless-stopped -p 8080:80 box sh -c 'mkdir /1 || mkdir /2 || exec httpd -f; false'
    until page 8080 | grep hello; do sleep 1; done
  declare: {command: null}
  expect: failure
  plan_says: keeps crashing
  run_says: keeps crashing
- name: a crash loop outlasts a wrong correction, and ends with the right one
  before: |
    web 'sh -c false' 2>&1 | grep 'exited immediately after'
    until containers | grep restarting; do sleep 1; done
    web 'sh -c typo' 2>&1 | grep 'typo: not found'
    until containers | grep '/it restarting'; do sleep 1; done
  # A container that crashes is running at one moment and restarting at the next.
  judge: page 8080
  prints: hello
  not_restored: the previous container no longer exists
- name: the plan names a detached volume and dropped ports
  before: "serving '' 'options: [--volume=/more]'; inside 'echo more >/more/file'"
  declare: {volumes: ['named:/data'], ports: null, options: [--volume=/more]}
  plan_says: access to the data at /data, which stays in the volume
  run_says: its setting `ports` (8080:80/tcp)
  prints: closed /it running unless-stopped
  kept: cat /var/lib/docker/volumes/*/_data/file; inside 'cat /more/file'
  not_restored: has lost access to the data at /data
- name: a port that bypasses ufw is a warning
  before: ufw allow 8081/tcp; ufw --force enable; docker run -d --name it -p 8080-8081:80-81 -p 127.0.0.1:8082:80 box httpd -f
  declare: {ports: ['8080-8081:80-81', '127.0.0.1:8082:80']}
  expect: same
  plan_says: published port 8080/tcp bypasses
  prints: hello /it running no
- name: a notification restarts
  before: |
    mkdir /srv/www; echo old >/srv/www/index.html; web "sh -c 'cp /www/* /; exec httpd -f'" "volumes: ['/srv/www:/www']"
  declare: {command: sh -c 'cp /www/* /; exec httpd -f', volumes: ['/srv/www:/www']}
  beside: {file: [{path: /srv/www/index.html, content: new, notify: ['docker_container[it]']}]}
  judge: page 8080
  prints: new
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; echo KEY=one >/srv/linked/env
  declare: {environment_file: /srv/linked/env}
  judge: inside 'echo $KEY'
  prints: one
