# PostgreSQL with automatic failover on the db* hosts (Debian 13). Patroni keeps its lock in the mesh instead of etcd.
values:
  # Changing the name creates a new, empty database cluster.
  name: shop
  version: 17
  # Avoids the ports of Debian's own clusters, which count up from 5432.
  port: 5440
  api_port: 8008
  # The networks from which applications may log in with a password, such as 10.0.0.0/24.
  clients: []
  replication_password:
  rewind_password:
  api_password:
  # The name of the unit, configuration file and directory. The prefix avoids clashes with existing installations.
  instance: mgmt-{{ name }}

entries:
  clients: ''

layers:
- hosts: ['db*']
  file: secrets/passwords.yaml.age

collect:
- hosts: ['db*']
  as: peers
  # Waits for two hosts, because a primary without a standby cannot acknowledge writes.
  min: 2

resources:
  pkg:
  # python3-etcd is only the client library.
  - hosts: ['db*']
    for: package in ['patroni', 'python3-etcd', 'postgresql-' ~ version]
    name: "{{ package }}"
    recommends: false

  file:
  # The agent opens the etcd API port as soon as this file exists.
  - hosts: ['db*']
    path: /etc/mgmt/agent.d/patroni.yaml
    content: |
      etcd:
        listen: 127.0.0.1:2379
        users:
          postgres:
            write: [/service/{{ name }}/]
    mode: '0644'
    after:
    - pkg[postgresql-{{ version }}]
  - hosts: ['db*']
    path: /etc/patroni/{{ instance }}.yml
    template: patroni.yml.j2
    # This file contains passwords.
    group: postgres
    mode: '0640'
    after:
    - pkg[patroni]
    - pkg[postgresql-{{ version }}]
    notify:
    - svc[patroni@{{ instance }}]
  # At shutdown, Patroni stops before the agent, so it can release its lock and another host takes over immediately.
  - hosts: ['db*']
    path: /etc/systemd/system/patroni@{{ instance }}.service.d/mgmt.conf
    content: |
      [Unit]
      After=mgmt.service
      [Service]
      Restart=on-failure
  - hosts: ['db*']
    for: directory in ['/etc/mgmt/agent.d/', '/etc/systemd/system/patroni@' ~ instance ~ '.service.d/']
    path: "{{ directory }}"
    state: exists

  # Only Patroni starts and stops this PostgreSQL cluster, and writes to its data directory.
  svc:
  - hosts: ['db*']
    name: patroni@{{ instance }}
    state: running
    startup: enabled
    # A restart would cause a failover.
    refresh: reload
    after:
    - pkg[python3-etcd]
    - file[/etc/mgmt/agent.d/patroni.yaml]
    - file[/etc/systemd/system/patroni@{{ instance }}.service.d/mgmt.conf]
