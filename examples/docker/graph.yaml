# A web server in a Docker container.
resources:
  pkg:
  - name: docker.io
    state: installed
  # On Debian 12, docker.io includes the client.
  - name: docker-cli
    when: facts.os.major >= 13
    state: installed

  svc:
  - name: docker
    state: running

  file:
  - name: pages
    path: /srv/www/
    state: exists
  - name: page
    path: /srv/www/index.html
    state: exists
    content: |
      hello

  docker_container:
  - name: web
    image: docker.io/library/busybox:1.37
    command: httpd -f -p 80 -h /www
    restart: always
    ports:
    # Without the loopback address, other hosts may be able to reach the port even if ufw denies it.
    - 127.0.0.1:8080:80
    volumes:
    - /srv/www:/www:ro
    environment:
    - TZ=UTC
    after:
    - file[page]
