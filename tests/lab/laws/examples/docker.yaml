root: large
prepare: |
  # The root of a test host is an overlay.
  mkdir -p /etc/docker
  echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json
  # A registry on this host serves an image of its busybox, as static files. `publish N` moves the tag to a new image.
  apt-get install -qq busybox-static
  mkdir -p /srv/image/bin /srv/registry/v2/busybox/blobs /srv/registry/v2/busybox/manifests
  cp /bin/busybox /srv/image/bin/sh; ln -s sh /srv/image/bin/httpd
  cat >/srv/publish <<'END'
  cd /srv/registry/v2/busybox
  digest() { echo sha256:$(sha256sum <$1 | cut -c 1-64); }
  blob() { cp $1 blobs/$(digest $1); printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' $2 $(digest $1) $(wc -c <$1); }
  tar -C /srv/image -cf layer .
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
  keep_running server systemd-socket-activate -l 127.0.0.1:5000 --accept --inetd bash /srv/serve
  sed -i 's|docker.io/library|127.0.0.1:5000|' /srv/site/graph.yaml
defaults:
  probes:
  - {run: curl -s -m 3 127.0.0.1:8080, prints: hello}
  - {run: "docker inspect -f '{{.Name}} {{.HostConfig.RestartPolicy.Name}}' $(docker ps -aq)", prints: /web always}
cases:
- name: a fresh host
  damages:
  - run: docker stop web
  - run: docker pause web
  - run: docker update --restart=no web
  - run: docker rm --force web; docker image prune --all --force
- name: set up by hand
  before: |
    apt-get install -qq --no-install-recommends docker.io $(apt-cache pkgnames docker-cli)
    systemctl start docker
    mkdir -p /srv/www; echo hello >/srv/www/index.html
    docker run -d --name web --restart always -p 127.0.0.1:8080:80/tcp -e TZ=UTC -e MORE=1 \
      --mount type=bind,src=/srv/www/,dst=/www,readonly 127.0.0.1:5000/busybox:1.37 httpd -f -p 80 -h /www
  expect: same
  kept: |
    docker inspect -f '{{.Id}} {{.State.Pid}}' web
- name: a pull replaces the container only for a new image
  before: |
    mgmt apply /srv/site
    first=$(docker inspect -f '{{.State.Pid}}' web)
    echo '    pull_interval: 3600' >>/srv/site/graph.yaml; mgmt apply /srv/site
    test "$(docker inspect -f '{{.State.Pid}}' web)" = "$first"
    docker exec web sh -c 'echo orders >/data/file'
    sh /srv/publish 2; touch -d yesterday /var/cache/mgmt-docker-pulls/web
  changes: ['docker_container[web]']
  probes:
  - {run: "docker exec web sh -c 'echo $BUILD; cat /data/file'", prints: 2 orders}
