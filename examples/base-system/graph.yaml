# Common initial settings for a Debian server.
resources:
  pkg:
  - name: locales
    state: installed
  - name: vim-tiny
    state: installed

  timezone:
  - name: zone
    zone: Europe/Oslo

  locale:
  - name: en_US.UTF-8
    default: true

  alternative:
  - name: editor
    path: /usr/bin/vim.tiny

  file:
  - name: limits
    path: /etc/security/limits.d/open-files.conf
    state: exists
    content: |
      * soft nofile 4096

  # The remaining resources configure the kernel. Omit them in a container.
  kernel_module:
  - name: br_netfilter
  - name: sctp
    state: blocked

  swap_file:
  - name: swap
    path: /swapfile
    size: 256M
