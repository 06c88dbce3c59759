# PostgreSQL with an application database, its owner, and a read-only role.
values:
  # The PostgreSQL version that the Debian release ships.
  version: "{{ 17 if facts.os.major >= 13 else 15 }}"

resources:
  pkg:
  - name: postgresql

  svc:
  # Manages the cluster's own unit, because postgresql.service stays active when a cluster stops.
  - name: postgresql@{{ version }}-main
    state: running
    after:
    - pkg[postgresql]

  password:
  - name: shop
    path: /etc/shop/database-password
    mode: '0600'

  postgresql_user:
  - name: shop
    password_file: /etc/shop/database-password
    login: true
    superuser: false
    after:
    - svc[postgresql@{{ version }}-main]
  # Debian lets the system user of the same name log in through the socket.
  - name: backup
    after:
    - svc[postgresql@{{ version }}-main]

  postgresql_database:
  - name: shop
    owner: shop
    encoding: UTF8
    extensions:
    - citext
    # These roles can read all tables in the database, including future tables.
    readers:
    - backup
