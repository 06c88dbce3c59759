protocol: 1
summary: stops packages from overwriting a file, using dpkg-divert
notes: |
  A diversion makes Debian and Ubuntu packages install their version of `path` at `to` instead. mgmt copies the current
  file to `to` rather than moving it, so `path` is never missing. To replace or remove the file, add a `file` resource
  `after` the diversion. If a program reads every file in the directory, point `to` at another directory so that it does
  not read both versions.

  `absent` moves the package's version back from `to` to `path`, if that version exists. If the two files have different
  contents, mgmt first backs up `path` as `PATH.~1~`. If `to` already exists when mgmt adds the diversion, mgmt keeps
  it, and backs it up if it differs from `path`. Diversions created by packages are never changed. Until mgmt has added
  or removed the diversion, `mgmt plan` cannot predict changes to the resources that depend on it.
example: |
  resources:
    diversion:
    - name: issue
      path: /etc/issue
    file:
    - name: /etc/issue
      content: |
        Authorized use only.
      after:
      - diversion[issue]
parameters:
  path:
    type: path
    doc: The file, as `dpkg --listfiles` prints it.
    required: true
    key: true
    match: '[^*?\[\\\n]*[^*?\[\\\n/]'
  to:
    type: path
    doc: Where the package's version goes. Defaults to the existing diversion's target, or `path` plus `.distrib`.
    compare: never
    match: '[^\n]*[^\n/]'
  state:
    type: [present, absent]
    doc: Whether the host has a local diversion of the file.
    default: present
removal: {state: absent}
needs:
  programs: [dpkg-divert]
  advice: this kind needs dpkg, as on Debian and Ubuntu
# No `writes`: it would have to list `path` for `absent`, and a `file` resource could then not manage that path.
owns: ['${p_path}.distrib', $p_to]
watch:
  paths: [/var/lib/dpkg/diversions]
serial: true
