# Assigns roles to hosts. A module without `hosts` applies to all hosts.
values:
  # Database names and passwords. In a real site, keep these in a secret file (`mgmt explain secrets`).
  databases:
    shop: correct horse

# Run the modules one after the other, like the roles of a playbook, and reload services last.
ordered: true
use:
- module: chrony
- module: known-hosts
- module: node-exporter
- hosts: ['web*']
  module: ssh-hardening
- hosts: ['web*']
  module: nginx
  with:
    upstreams:
      shop:
      - '127.0.0.1:9001'
      - '127.0.0.1:9002 weight=3'
    sites:
    - name: docs.example.com
      port: 8080
    - name: shop.example.com
      port: 8080
      aliases:
      - www.shop.example.com
      upstream: shop
# haproxy waits for a backend, so it must come after nginx.
- hosts: ['web*']
  module: haproxy
- hosts: ['db*']
  module: security
  with:
    admins:
    - deploy
- hosts: ['db*']
  module: postgresql
  with:
    databases: "{{ databases }}"
- hosts: ['db*']
  module: docker
  with:
    users:
    - deploy

resources:
  # nginx listens on port 80 until it is configured, so the load balancer waits for this announcement.
  kv:
  - hosts: ['web*']
    name: backends
    mapped: true
    value: 8080
    after:
    - svc[nginx]
