protocol: 1
summary: creates a swap file and enables it, now and at boot
notes: |
  mgmt creates the file with mode 0600, enables it, and adds it to /etc/fstab unless an entry or an enabled swap unit
  already exists. **A file that is not swap is never overwritten or deleted**: the resource fails instead.

  Creating or growing the file must leave 5% of the disk or 1 GiB free, whichever is less. If less space would remain,
  the resource fails, even in a plan.

  When `size` changes, mgmt creates the new file next to the old one, so the disk needs room for both. Resizing or
  removing fails if the swapped data does not fit in available memory. If the host hibernates to the file, update the
  `resume_offset` kernel parameter after resizing.

  ## What is watched

  The agent listens to `busctl monitor`, which reports when swap is enabled or disabled.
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
    doc: >-
      `absent` disables the swap, and deletes the file and its fstab entry.
    default: active
removal: {state: absent}
needs:
  programs: [mkswap, swapon, blkid]
  resources: [mount]   # they edit /etc/fstab too, and may bring its file system
owns: [$p_path]
backup: false
writes: [/etc/fstab]
watch:
  paths: [$p_path, /etc/fstab]
  command: busctl monitor --json=short --match=type=signal,member=PropertiesChanged,arg0=org.freedesktop.systemd1.Swap
  shared: true
serial: true
