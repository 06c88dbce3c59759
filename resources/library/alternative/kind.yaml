protocol: 1
summary: selects the program behind a generic name, such as editor
notes: |
  mgmt runs `update-alternatives` (Debian and Ubuntu) in manual mode, so installing a package does not change the
  selection. Where /bin is a symlink, mgmt treats `/bin/nano` and `/usr/bin/nano` as the same program.

  To select a program that no package has registered, set `link`. mgmt then registers the program with priority 0.

  Selecting a program also updates its slave links, such as the link to its man page. mgmt does not check slave links
  for drift.
example: |
  resources:
    alternative:
    - name: editor
      path: /usr/bin/vim.tiny
parameters:
  name:
    type: text
    doc: The generic name (link group), as listed by `update-alternatives --get-selections`.
    required: true
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_.+-]*'
  path:
    type: path
    doc: The program to select.
    required: true
  link:
    type: path
    doc: The generic path, such as /usr/bin/editor. Used only to register `path` as a new alternative.
    compare: never
needs:
  programs: [update-alternatives]
  advice: this kind needs dpkg, as on Debian and Ubuntu
  paths: [$p_path]
owns: [/etc/alternatives/$p_name]
writes: [/etc/alternatives/, /var/lib/dpkg/alternatives/$p_name, $p_link]
watch:
  paths: [/etc/alternatives/$p_name, /var/lib/dpkg/alternatives/$p_name, /usr/bin/$p_name, /usr/sbin/$p_name, $p_link]
serial: true
undo: true
predict: true
