# A web server, from package to running service. The order in this file does not matter: mgmt automatically applies
# the package before the service, and the user before the user's files.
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
    # The only explicit edge: reloads nginx when this file changes.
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
