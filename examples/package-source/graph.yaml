# A server from its maker's signed source, in version 2, although the distribution has 1 and the maker also has 3.
resources:
  pkg_source:
  - name: maker
    url: https://packages.example.com/debian
    suites: stable
    key_url: https://packages.example.com/key.asc
    # Take it from the maker's instructions, not from the downloaded key.
    fingerprint: 0123 4567 89AB CDEF 0123 4567 89AB CDEF 0123 4567
    pin_packages: webd
    pin: version 2.*
    pin_priority: 900

  pkg:
  # https needs it, so it comes before the source. All other packages come after.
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
