- name: a web host runs nginx and no balancer
  host: web2
  expect:
    svc[nginx]:
      state: running
  absent:
  - svc[haproxy]
- name: the balancer runs no nginx
  host: lb1
  expect:
    pkg[haproxy]:
  absent:
  - pkg[nginx]
