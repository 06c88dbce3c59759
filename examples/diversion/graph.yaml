# Replaces a packaged file, and diverts it so that upgrades do not overwrite the replacement.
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
