# PostgreSQL with its locale, its access rules, and a role for each database.
values:
  # The PostgreSQL version that the Debian release ships.
  version: "{{ 17 if facts.os.major >= 13 else 15 }}"
  locale: en_US.UTF-8
  # Settings for postgresql.conf. The rest of the file is unchanged.
  settings:
    log_directory: log
    unix_socket_directories: /var/run/postgresql
  # The lines of pg_hba.conf.
  access:
  - local all all peer
  - host all all 127.0.0.1/32 scram-sha-256
  - 'host all all ::1/128 scram-sha-256'
  # Each database is owned by a role of the same name, with this password.
  databases: {}
  etc: /etc/postgresql/{{ version }}/main
  data: /var/lib/postgresql/{{ version }}/main
  unit: postgresql@{{ version }}-main

entries:
  settings: ''
  databases: ''

resources:
  pkg:
  - name: server
    names:
    - "postgresql-{{ version }}"
    - libpq-dev
    - locales

  locale:
  - name: "{{ locale }}"
    notify:
    - svc[{{ unit }}]

  line:
  - for: "name, value in settings"
    name: "{{ name }}"
    path: "{{ etc }}/postgresql.conf"
    match: "^#?{{ name }} ="
    line: "{{ name }} = '{{ value }}'"
    after:
    - pkg[server]
    notify:
    - svc[{{ unit }}]

  file:
  - path: /etc/profile.d/postgres.sh
    content: |
      export PGDATA={{ data }} PATH=$PATH:/usr/lib/postgresql/{{ version }}/bin
  - names:
    - "{{ data }}/"
    - "{{ data }}/log/"
    state: exists
    owner: postgres
    group: postgres
    mode: '0700'
    after:
    - pkg[server]
  - path: "{{ etc }}/pg_hba.conf"
    content: "{{ access|join('\n') }}\n"
    owner: postgres
    group: postgres
    mode: '0600'
    after:
    - pkg[server]
    notify:
    - svc[{{ unit }}]

  svc:
  - name: "{{ unit }}"
    state: running
    startup: enabled
    # Some settings and a new locale require a restart instead of a reload.
    refresh: restart

  postgresql_user:
  - for: name, password in databases
    name: "{{ name }}"
    password: "{{ password }}"
    after:
    - svc[{{ unit }}]

  postgresql_database:
  - for: name, password in databases
    name: "{{ name }}"
    owner: "{{ name }}"
    encoding: UTF8
    locale: "{{ locale }}"
