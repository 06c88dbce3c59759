protocol: 1
summary: chooses the program behind a common name, such as editor
notes: |
  mgmt makes the choice with `update-alternatives` of Debian and Ubuntu, in manual mode, so a new package does not change it.
  `/bin/nano` and `/usr/bin/nano` are the same where /bin is a link.

  Packages register their programs. For any other program, give `link`: mgmt then registers it with priority 0.

  Links that follow the choice, such as that of the manual page, are set with it and are not compared.
example: |
  resources:
    alternative:
    - name: editor
      path: /usr/bin/vim.tiny
parameters:
  name:
    type: text
    doc: The name of the group, from `update-alternatives --get-selections`.
    required: true
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.+-]*'
  path:
    type: path
    doc: The program to choose.
    required: true
  link:
    type: path
    doc: The common name as a path, such as /usr/bin/editor. Only used if `path` is not registered.
    compare: never
needs:
  programs: [update-alternatives]
  paths: [$p_path]
owns: [/etc/alternatives/$p_name]
writes: [/etc/alternatives/, /var/lib/dpkg/alternatives/$p_name, $p_link]
watch:
  paths: [/etc/alternatives/$p_name, /var/lib/dpkg/alternatives/$p_name, /usr/bin/$p_name, /usr/sbin/$p_name, $p_link]
serial: true
undo: true
predict: true
