# nginx with one file for each site.
values:
  workers: "{{ facts.cpus }}"
  connections: 1024
  # Directives for the http block.
  settings:
    default_type: application/octet-stream
    server_names_hash_bucket_size: 64
    client_max_body_size: 64m
    sendfile: on
    tcp_nopush: on
    tcp_nodelay: on
    keepalive_timeout: 75
    keepalive_requests: 600
    server_tokens: on
  # Maps each upstream's name to its list of servers.
  upstreams: {}
  sites: []

# The keys of each entry, with their defaults. A site must have a name.
entries:
  upstreams: []
  sites:
    name:
    port: 80
    aliases: []
    root: /var/www/html
    upstream: ''

resources:
  pkg:
  - name: nginx

  file:
  - path: /etc/nginx/nginx.conf
    template: nginx.conf.j2
    notify:
    - svc[nginx]
  # The package's default site and leftover sites would compete for the same ports.
  - names:
    - /etc/nginx/sites-enabled/default
    - /etc/nginx/sites-enabled/vhosts.conf
    state: absent
    notify:
    - svc[nginx]
  - for: site in sites
    path: "/etc/nginx/sites-enabled/{{ site.name }}.conf"
    template: site.conf.j2
    notify:
    - svc[nginx]

  svc:
  - name: nginx
    state: running
    startup: enabled
    # Validates the configuration before each start or reload. On failure, nginx keeps running unchanged.
    check: nginx -t
