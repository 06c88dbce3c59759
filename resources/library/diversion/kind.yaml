protocol: 1
summary: keeps packages from overwriting a file, with dpkg-divert
notes: |
  On Debian and Ubuntu, packages then install their version of `path` under another name. mgmt copies the present file there and
  leaves `path` in place, so it is never missing. To replace or remove it, add a `file` resource `after` this one. If a program
  reads every file of the directory, choose a `to` outside of it.

  `absent` moves the package's version back, if there is one. A file that is in the way, at `path` or at `to`, is kept as
  `NAME.~1~`. A diversion that a package has made is never changed. A plan cannot judge the resources after a diversion that would
  change.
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
    doc: The file, as `dpkg --listfiles` spells it.
    required: true
    key: true
    match: '[^*?\[\\\n]*[^*?\[\\\n/]'
  to:
    type: path
    doc: The place for the package's version. Without it, that of an existing diversion, or `path` with `.distrib` at its end.
    compare: never
    match: '[^\n]*[^\n/]'
  state:
    type: [present, absent]
    doc: Whether the host has a local diversion of the file.
    default: present
removal: {state: absent}
needs:
  programs: [dpkg-divert]
# No `writes`: it would have to list `path` for `absent`, and a `file` resource could then not manage that path.
owns: ['${p_path}.distrib', $p_to]
watch:
  paths: [/var/lib/dpkg/diversions]
serial: true
