values:
  port: 80
  from: ['web*']                           # the hosts that may announce a backend
entries: {backends: 0}                     # a port
collect:
- {map: backends, hosts: "{{ from }}", min: 1}
resources:
  pkg: [{name: haproxy, state: installed}]
  file:
  - {path: /etc/haproxy/haproxy.cfg, template: haproxy.cfg.j2, check: haproxy -c -f %, notify: ["svc[haproxy]"]}
  svc: [{name: haproxy, state: running, startup: enabled}]
