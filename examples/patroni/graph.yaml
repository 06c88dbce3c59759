# PostgreSQL with automatic failover on the hosts db*, for Debian 13. Patroni keeps its lock in the mesh, so there is no etcd.
values:
  # Another name is another, empty database.
  name: shop
  version: 17
  # Debian's own clusters count up from 5432, and keep their ports.
  port: 5440
  api_port: 8008
  # The networks from which applications may log in with a password, such as 10.0.0.0/24.
  clients: []
  replication_password:
  rewind_password:
  api_password:
  # Names the unit, its file and its directory, apart from those of any PostgreSQL or Patroni that the host has.
  instance: mgmt-{{ name }}

entries:
  clients: ''

layers:
- hosts: ['db*']
  file: secrets/passwords.yaml.age

collect:
- hosts: ['db*']
  as: peers
  # A primary without a standby would acknowledge no write.
  min: 2

resources:
  pkg:
  # python3-etcd is only the client library.
  - hosts: ['db*']
    for: package in ['patroni', 'python3-etcd', 'postgresql-' ~ version]
    name: "{{ package }}"
    recommends: false

  file:
  # The agent opens the port as soon as this file is there.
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
    # It contains the passwords.
    group: postgres
    mode: '0640'
    after:
    - pkg[patroni]
    - pkg[postgresql-{{ version }}]
    notify:
    - svc[patroni@{{ instance }}]
  # At a shutdown, Patroni stops before the agent, so it can give up its lock and another host takes over at once.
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

  # Only Patroni starts and stops this PostgreSQL, and writes to its directory.
  svc:
  - hosts: ['db*']
    name: patroni@{{ instance }}
    state: running
    startup: enabled
    # A restart would be a failover.
    refresh: reload
    after:
    - pkg[python3-etcd]
    - file[/etc/mgmt/agent.d/patroni.yaml]
    - file[/etc/systemd/system/patroni@{{ instance }}.service.d/mgmt.conf]
