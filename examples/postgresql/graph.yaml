# PostgreSQL with a database for an application, its owner, and a role that only reads.
values:
  # The one that the release of Debian has.
  version: "{{ 17 if facts.os.major >= 13 else 15 }}"

resources:
  pkg:
  - name: postgresql

  svc:
  # postgresql.service only groups the servers, and stays active when one of them ends.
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
    # They read all tables of this database, also future ones.
    readers:
    - backup
