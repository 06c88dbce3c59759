# A balancer for all hosts that announce a port in the map `backends`.
values:
  port: 80
  # Only these hosts may announce one.
  from: ['web*']

entries:
  # Every announcement must be a number: the port.
  backends: 0

collect:
- map: backends
  hosts: "{{ from }}"
  # Without a backend, the configuration keeps its last version.
  min: 1

resources:
  pkg:
  - name: haproxy
    state: installed

  file:
  - path: /etc/haproxy/haproxy.cfg
    template: haproxy.cfg.j2
    # haproxy must accept the new file, which is %, before it replaces the old one.
    check: haproxy -c -f %
    notify:
    - svc[haproxy]

  svc:
  - name: haproxy
    state: running
    startup: enabled
