# A web server in a container, as a service of systemd.
resources:
  pkg:
  - name: podman
    state: installed
  # podman publishes ports with it.
  - name: nftables
    state: installed

  file:
  - name: pages
    path: /srv/www/
    state: exists
  - name: page
    path: /srv/www/index.html
    state: exists
    content: |
      hello

  container:
  - name: web
    image: docker.io/library/busybox:1.37
    command: httpd -f -p 80 -h /www
    ports:
    # Without the address, other hosts may reach the port, even if ufw denies it.
    - 127.0.0.1:8080:80
    volumes:
    - /srv/www:/www:ro
    # A named volume keeps its data when the container is replaced.
    - web-data:/data
    environment:
    - TZ=UTC
    options:
    # This server ignores the usual signal when it is the first process.
    - StopSignal=SIGKILL
    after:
    - file[page]
    - pkg[nftables]
