# Example: follow a branch, and restart a service after each new commit
resources:
  git:
  - path: /srv/shop
    url: https://git.example.com/shop.git
    ref: main
    interval: 1m
    notify: ['svc[shop]']
  svc:
  - name: shop
    state: running
---
# Example: clone a private repository with a deploy key
resources:
  git:
  - path: /srv/shop
    url: git@git.example.com:shop.git
    ref: v1.4.2
    owner: shop
    ssh_key: /etc/shop/deploy-key        # readable by `owner`
    known_hosts: /etc/shop/known_hosts
    depth: 1
