# A web server in a Podman container, run as a systemd service.
resources:
  pkg:
  - name: podman
    state: installed
  # Podman needs nftables to publish ports.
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
    # Without the loopback address, other hosts may be able to reach the port even if ufw denies it.
    - 127.0.0.1:8080:80
    volumes:
    - /srv/www:/www:ro
    # A named volume keeps its data when the container is replaced.
    - web-data:/data
    environment:
    - TZ=UTC
    options:
    # This server ignores SIGTERM when it runs as PID 1.
    - StopSignal=SIGKILL
    after:
    - file[page]
    - pkg[nftables]
