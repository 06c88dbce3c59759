preparation: |
  # The root of a test host is an overlay.
  mkdir -p /etc/docker
  echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json
  # A registry on this host serves an image of its busybox, as static files. `publish N` moves the tag to a new image.
  apt-get install -qq busybox-static
  mkdir -p /tmp/image/bin /srv/registry/v2/busybox/blobs /srv/registry/v2/busybox/manifests
  cp /bin/busybox /tmp/image/bin/sh; ln -s sh /tmp/image/bin/httpd
  cat >/srv/publish <<'END'
  cd /srv/registry/v2/busybox
  digest() { echo sha256:$(sha256sum <$1 | cut -c 1-64); }
  blob() { cp $1 blobs/$(digest $1); printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' $2 $(digest $1) $(wc -c <$1); }
  tar -C /tmp/image -cf layer .
  printf '{"os":"linux","architecture":"%s","rootfs":{"type":"layers","diff_ids":["%s"]},' $(dpkg --print-architecture) $(digest layer) >config
  printf '"config":{"Env":["BUILD=%s"],"Volumes":{"/data":{}},"StopSignal":"SIGKILL"}}' $1 >>config
  printf '{"schemaVersion":2,"config":%s,"layers":[%s]}' $(blob config config.v1+json) $(blob layer layer.v1.tar) >manifests/1.37
  cp manifests/1.37 manifests/$(digest manifests/1.37)
  END
  sh /srv/publish 1
  cat >/srv/serve <<'END'
  # Docker tries TLS first.
  read -rn 3 method; case $method in GET | HEA) ;; *) echo HTTP/1.0 400; exit ;; esac
  read -r request; path=/${request#*/}
  while read -r header && [ ${#header} -gt 1 ]; do :; done
  file=/srv/registry${path% *}
  [ -e $file ] || { printf 'HTTP/1.0 404 Not Found\r\n\r\n'; exit; }
  [ -f $file ] || file=/dev/null
  printf 'HTTP/1.0 200 OK\r\nContent-Type: application/vnd.oci.image.manifest.v1+json\r\nContent-Length: %s\r\n\r\n' $(wc -c <$file)
  [ $method = HEA ] || cat $file
  END
  systemd-run -u registry systemd-socket-activate -l 127.0.0.1:5000 --accept --inetd bash /srv/serve
  sed -i 's|docker.io/library|127.0.0.1:5000|' /srv/site/graph.yaml
probes:
- {run: curl -sS -m 3 127.0.0.1:8080, prints: hello}
- {run: "docker inspect -f '{{.Name}} {{.HostConfig.RestartPolicy.Name}}' $(docker ps -aq)", prints: /web always}
damages:
- run: docker stop web
- run: docker pause web
- run: docker update --restart=no web
- run: docker rm --force web; docker image prune --all --force
by_hand:
  run: |
    apt-get install -qq --no-install-recommends docker.io $(apt-cache pkgnames docker-cli)
    systemctl start docker
    mkdir -p /srv/www; echo hello >/srv/www/index.html
    docker run -d --name web --restart always -p 0.0.0.0:8080:80/tcp -e TZ=UTC -e MORE=1 \
      --mount type=bind,src=/srv/www/,dst=/www,readonly 127.0.0.1:5000/busybox:1.37 httpd -f -p 80 -h /www
  kept: &web ["docker inspect -f '{{.Id}} {{.State.Pid}}' web"]
edge_cases:
- name: a container that was made by hand is not replaced
  resources: {docker_container: [{name: web, image: &image '127.0.0.1:5000/busybox:1.37', ports: ['9090:80']}]}
  fails: is not from mgmt, and differs in ports
  kept: *web
- name: texts arrive as written
  before: printf '# note\nA=old\nB="b" $x\n' >/srv/env; docker network create one; docker network create two
  resources:
    docker_container:
    - name: app
      image: *image
      command: sh -c 'echo "$A|$B|$1|$2" >/data/seen; exec httpd -f' - '' '* é'
      environment: ["A=it's * é"]
      environment_file: /srv/env
      labels: ['rule=Host(`a`) && b']
      ports: ['127.0.0.1:7000-7001:80-81', '5353:53/udp']
      volumes: ['/srv/a b/:/a b/:rw', 'named:/named']
      networks: [two, one]
      options: [--read-only, --hostname=inside]
  probes:
  - {run: &seen docker exec app sh -c 'cat /data/seen', prints: 'it''s * é|"b" $x||* é'}
  - {run: docker exec app sh -c hostname, prints: inside}
- name: a replacement keeps an unnamed volume
  resources: {docker_container: [{name: app, image: *image, command: httpd -f, environment: [A=1]}]}
  kept: [*seen]
  probes:
  - {run: docker port app, prints: ''}
- name: a variable that leaves the graph leaves the container, also after an interrupted replacement
  before: docker stop app; docker rename app app.mgmt-new
  resources: {docker_container: [{name: app, image: *image, command: httpd -f}]}
  probes:
  - {run: "docker exec app sh -c 'echo $A; ls /data'", prints: seen}
- name: a missing image leaves the container running
  resources: {docker_container: [{name: app, image: '127.0.0.1:5000/busybox:typo', command: httpd -f}]}
  fails: cannot pull 127.0.0.1:5000/busybox:typo
  kept: &app ["docker inspect -f '{{.Id}} {{.State.Pid}}' app"]
- name: a wrong option leaves the container running
  resources: {docker_container: [{name: app, image: *image, command: httpd -f, options: [--typo]}]}
  fails: unknown flag
  kept: *app
- name: a pull of the same image restarts nothing
  resources: &pulled {docker_container: [{name: app, image: *image, command: httpd -f, pull_interval: 3600}]}
  kept: *app
- name: a pull of a new image replaces the container
  before: sh /srv/publish 2; touch -d yesterday /var/cache/mgmt-docker-pulls/app
  resources: *pulled
  kept: [*seen]
  probes:
  - {run: "docker exec app sh -c 'echo $BUILD'", prints: '2'}
- name: a container that was made by hand is started, although its tag has moved
  before: docker stop web
  resources: {docker_container: [{name: web, image: *image}]}
  probes:
  - {run: "docker exec web sh -c 'echo $BUILD'", prints: '1'}
- name: stopped
  resources: {docker_container: [{name: app, image: *image, command: httpd -f, state: stopped}]}
  kept: ["docker inspect -f '{{.Id}}' app"]
  probes:
  - {run: "docker inspect -f '{{.State.Status}}' app", prints: exited}
- name: a program that ends at once is a failure
  resources: {docker_container: [{name: app, image: *image, command: sh -c false}]}
  fails: ends right after its start
- name: absent keeps the volumes
  resources: {docker_container: [{name: app, state: absent}]}
  kept: [docker volume ls]
  probes:
  - {run: "docker ps --all --format '{{.Names}}'", prints: web}
