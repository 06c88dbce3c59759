values:
  port: 80
  from: ['web*']   # these hosts announce their port: kv: [{name: backends, mapped: true, value: 8080}]
  timeouts: {http-request: 10s, queue: 1m, connect: 10s, client: 1m, server: 1m, check: 10s}
entries: {backends: 0}
collect: [{map: backends, hosts: "{{ from }}", min: 1}]
resources:
  pkg: [{name: haproxy}]
  file: [{path: /etc/haproxy/haproxy.cfg, template: haproxy.cfg.j2, check: haproxy -c -f %, notify: ["svc[haproxy]"]}]
  svc: [{name: haproxy, state: running, startup: enabled}]
