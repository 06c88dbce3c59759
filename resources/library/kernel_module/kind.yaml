protocol: 1
summary: loads or blocks a module of the kernel, now and at boot
notes: |
  `-` and `_` in the name are the same, and an alias stands for its module. A module that /etc/modules or a file in modules-load.d
  lists already is not listed again. A module that is built into the kernel counts as loaded. mgmt's own files are
  /etc/modules-load.d/mgmt-NAME.conf and /etc/modprobe.d/mgmt-NAME.conf.

  `absent` and `blocked` unload the module, and fail while it is in use. They turn its lines in the lists below /etc into comments.
  `loaded` fails, also in a plan, if a file of somebody else or the command line of the kernel blocks the module.

  A module is never unloaded to change its `options`, since it may drive the disk or the network: they apply when it is next
  loaded. The initramfs is not rebuilt.

  ## What is watched

  `udevadm monitor` reports when a module is loaded or unloaded.
example: |
  resources:
    kernel_module:
    - name: br_netfilter
    - name: usb-storage
      state: blocked
parameters:
  name:
    type: text
    doc: The name of the module.
    required: true
    key: true
    match: '[A-Za-z0-9][A-Za-z0-9_-]*'
  state:
    type: [loaded, blocked, absent]
    doc: With `blocked`, modprobe refuses the module. With `absent`, it is only kept unloaded.
    default: loaded
  options:
    type: set
    doc: Options for the next load, such as `max_loop=16`. Those in other files of modprobe.d count too, and stay.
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
