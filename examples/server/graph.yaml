# A web server, from its package to its running service. The order in this file does not matter: mgmt finds that
# the package comes before the service, and the user before its files.
graph: server

resources:
  svc:
  - name: nginx
    state: running
    startup: enabled

  file:
  - name: site
    path: /etc/nginx/conf.d/hello.conf
    state: exists
    content: |
      server {
        listen 8080;
        root /srv/hello;
      }
    # The only edge that has to be written: nginx reads its configuration again when this file has changed.
    notify:
    - svc[nginx]
  - name: root
    path: /srv/hello/
    state: exists
    owner: hello
  - name: page
    path: /srv/hello/index.html
    state: exists
    owner: hello
    content: |
      hello

  user:
  - name: hello
    state: exists
    shell: /usr/sbin/nologin

  pkg:
  - name: nginx
    state: installed
