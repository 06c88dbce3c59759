protocol: 1
summary: loads or blocks (blacklists) a kernel module, now and at boot
notes: |
  mgmt writes /etc/modules-load.d/mgmt-NAME.conf and /etc/modprobe.d/mgmt-NAME.conf. A module already listed in
  /etc/modules or modules-load.d is not listed twice. Built-in modules count as loaded.

  `absent` and `blocked` unload the module, and fail while it is in use. Both states also comment out the module in the
  files under /etc that load it at boot. With `state: loaded`, the resource fails if the kernel command line or another
  modprobe.d file blacklists the module. A plan predicts this failure.

  Changed `options` take effect the next time the module loads. mgmt does not reload the module, because it could be a
  disk or network driver. The initramfs is not rebuilt.

  ## What is watched

  The monitor command is `udevadm monitor`, which reports when a module is loaded or unloaded.
example: |
  resources:
    kernel_module:
    - name: br_netfilter
    - name: usb-storage
      state: blocked
parameters:
  name:
    type: text
    doc: The module name or an alias. `-` and `_` are interchangeable.
    required: true
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_-]*'
  state:
    type: [loaded, blocked, absent]
    doc: >-
      `blocked` makes modprobe refuse the module. `absent` only keeps it unloaded.
    default: loaded
  options:
    type: set
    doc: Module options, such as `max_loop=16`. Options in other modprobe.d files are recognized and preserved.
    match: '[A-Za-z0-9_-]+(=[A-Za-z0-9_.,:/+=-]+)?'
removal: {state: absent}
needs:
  programs: [modprobe]
owns: ['/etc/modules-load.d/mgmt-${p_name}.conf', '/etc/modprobe.d/mgmt-${p_name}.conf']
writes: [/etc/modules, /etc/modules-load.d/, /proc/sys/, /sys/]
watch:
  paths: [/etc/modules, /etc/modules-load.d/, /etc/modprobe.d/]
  command: udevadm monitor --kernel --subsystem-match=module
  shared: true
serial: true
