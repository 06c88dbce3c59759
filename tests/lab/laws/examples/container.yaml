root: large
only_on: trixie
prepare: |
  # The root of a test host is an overlay, it has no controllers of cgroups, and it cannot raise its limits.
  mkdir -p /etc/containers
  printf '[storage]\ndriver="vfs"\nrunroot="/run/containers/storage"\ngraphroot="/var/lib/containers/storage"\n' >/etc/containers/storage.conf
  printf '[containers]\npids_limit=0\ndefault_ulimits=["nofile=1024:1024", "nproc=1024:1024"]\n' >/etc/containers/containers.conf
  # A registry on this host serves an image of its busybox, as static files.
  apt-get install -qq busybox-static
  mkdir -p /srv/image/bin /srv/registry/v2/busybox/blobs /srv/registry/v2/busybox/manifests
  cp /bin/busybox /srv/image/bin/sh; ln -s sh /srv/image/bin/httpd
  cd /srv/registry/v2/busybox
  digest() { echo sha256:$(sha256sum <$1 | cut -c 1-64); }
  blob() { cp $1 blobs/$(digest $1); printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' $2 $(digest $1) $(wc -c <$1); }
  tar -C /srv/image -cf layer .
  printf '{"os":"linux","architecture":"%s","rootfs":{"type":"layers","diff_ids":["%s"]}}' $(dpkg --print-architecture) $(digest layer) >config
  printf '{"schemaVersion":2,"config":%s,"layers":[%s]}' $(blob config config.v1+json) $(blob layer layer.v1.tar) >manifests/1.37
  touch ../index.html
  echo .37:application/vnd.oci.image.manifest.v1+json >/etc/httpd.conf
  keep_running server busybox httpd -f -p 127.0.0.1:5000 -h /srv/registry
  mkdir -p /etc/containers/registries.conf.d
  printf '[[registry]]\nlocation="127.0.0.1:5000"\ninsecure=true\n' >/etc/containers/registries.conf.d/lab.conf
  sed -i 's|docker.io/library|127.0.0.1:5000|' /srv/site/graph.yaml
defaults:
  probes:
  - {run: curl -s -m 10 127.0.0.1:8080, prints: hello}
  - {run: "grep -cE '8080:80|^WantedBy' /etc/containers/systemd/web.container", prints: '2'}
  - {run: "podman ps --all --format '{{.Names}}'", prints: web}
cases:
- name: a fresh host
  unknown_max: 0
  damages:
  - run: systemctl stop web
  - run: rm /etc/containers/systemd/web.container
  - run: echo broken >/etc/containers/systemd/web.container; systemctl daemon-reload
  - run: sed -i /WantedBy/d /etc/containers/systemd/web.container
  - run: sed -i s/8080/9090/ /etc/containers/systemd/web.container; systemctl daemon-reload; systemctl restart web
  - run: systemctl stop web; podman rmi --all
  reboot: true
- name: set up by hand
  before: |
    apt-get install -qq --no-install-recommends podman crun nftables
    mkdir -p /srv/www /etc/containers/systemd; echo hello >/srv/www/index.html
    cat >/etc/containers/systemd/web.container <<'END'
    # Our web server.
    [Install]
    WantedBy=default.target
    [Container]
    Volume=web-data:/data
    Volume=/srv/www:/www:ro
    ContainerName=web
    Image = 127.0.0.1:5000/busybox:1.37
    PublishPort=127.0.0.1:8080:80/tcp
    Environment='TZ=UTC'
    StopSignal=SIGKILL
    Exec=httpd -f \
      -p 80 -h /www
    END
    systemctl daemon-reload; systemctl start web
    podman exec web sh -c 'echo orders >/data/file'
  expect: same
  kept: |
    podman ps --quiet
    cat /etc/containers/systemd/web.container
    cat /var/lib/containers/storage/volumes/web-data/_data/file
