# A firewall for a web server, with firewalld. Rules without a zone apply to the default zone.
resources:
  pkg:
  - name: firewalld
    state: installed

  svc:
  - name: firewalld
    state: running
    startup: enabled

  firewalld_rule:
  - name: web
    service: http
  # The database, only for the application servers.
  - name: database
    rich_rule: rule family=ipv4 source address=198.51.100.0/24 port port=5432 protocol=tcp accept
  - name: old-admin-page
    port: 8080/tcp
    state: absent
