# Replaces a file of a package, so that upgrades leave it alone.
resources:
  diversion:
  - name: issue
    path: /etc/issue

  file:
  - name: issue
    path: /etc/issue
    state: exists
    content: |
      Authorized use only.
    # The diversion saves the package's version first.
    after:
    - diversion[issue]
