# A load balancer for all hosts that announce a port in the `backends` map, as in ../../graph.yaml.
values:
  port: 80
  # Only these hosts may announce a backend.
  from: ['web*']
  timeouts:
    http-request: 10s
    queue: 1m
    connect: 10s
    client: 1m
    server: 1m
    check: 10s

entries:
  # Every announced value must be a number (the port).
  backends: 0

collect:
- map: backends
  hosts: "{{ from }}"
  # If there are no backends, the last configuration stays in effect.
  min: 1

resources:
  pkg:
  - name: haproxy

  file:
  - path: /etc/haproxy/haproxy.cfg
    template: haproxy.cfg.j2
    # Validates the new file (%) before it replaces the old one.
    check: haproxy -c -f %
    notify:
    - svc[haproxy]

  svc:
  - name: haproxy
    state: running
    startup: enabled
