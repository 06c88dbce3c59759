# A server from its vendor's signed repository, pinned to version 2. The distribution ships 1; the vendor's latest is 3.
resources:
  pkg_source:
  - name: maker
    url: https://packages.example.com/debian
    suites: stable
    key_url: https://packages.example.com/key.asc
    # Copy the fingerprint from the vendor's instructions, not from the downloaded key.
    fingerprint: 0123 4567 89AB CDEF 0123 4567 89AB CDEF 0123 4567
    pin_packages: webd
    pin: version 2.*
    pin_priority: 900

  pkg:
  # HTTPS needs this package, so mgmt installs it before adding the repository, and all other packages afterwards.
  - name: ca-certificates
  - name: webd
    state: newest

  ini:
  - name: port
    path: /etc/webd/webd.ini
    key: port
    value: 8080
    notify:
    - svc[webd]

  svc:
  - name: webd
    state: running
