protocol: 1
summary: keeps a swap file in use, also after a reboot
notes: |
  mgmt creates the file with mode 0600, turns it on, and adds a line to /etc/fstab, unless a line or an enabled swap unit names the
  file already. **A file that is not swap is never overwritten or deleted**: the resource fails instead.

  A new or larger file has to leave 5 % of its disk free, or 1 GiB. Otherwise the resource fails, also in a plan.

  For another `size`, the new file is made beside the old one, so the disk needs room for both. Swap is turned off only if its
  contents fit into the available memory. If the host hibernates into the file, update `resume_offset` afterwards.

  ## What is watched

  The signals of systemd on D-Bus report when swap is turned on or off.
example: |
  resources:
    swap_file:
    - path: /swapfile
      size: 2G
parameters:
  path:
    type: path
    doc: The file. Its directory must exist.
    required: true
    key: true
    match: '[A-Za-z0-9_./+@-]*[A-Za-z0-9_]'
  size:
    type: text
    doc: The size in MiB or GiB, such as `512M` or `2G`. Needed to create the file.
    match: '[1-9][0-9]{0,6}[MG]'
  state:
    type: [active, absent]
    doc: With `absent`, the swap is turned off, and the file and its line are deleted.
    default: active
removal: {state: absent}
needs:
  programs: [mkswap, swapon, blkid]
  resources: [mount]   # they edit /etc/fstab too, and may bring its file system
owns: [$p_path]
writes: [/etc/fstab]
watch:
  paths: [$p_path, /etc/fstab]
  command: busctl monitor --json=short --match=type=signal,member=PropertiesChanged,arg0=org.freedesktop.systemd1.Swap
  shared: true
serial: true
