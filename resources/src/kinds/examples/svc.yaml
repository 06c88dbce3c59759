# Example: run your own program as a systemd service
resources:
  file:
  - path: /etc/systemd/system/shop.service   # mgmt runs daemon-reload
    content: |
      [Service]
      ExecStart=/usr/local/bin/shop
      DynamicUser=yes
      [Install]
      WantedBy=multi-user.target
    notify: ['svc[shop]']
  svc:
  - name: shop
    state: running
    startup: enabled
---
# Example: override a unit's setting, and restart instead of reloading
resources:
  file:
  - path: /etc/systemd/system/nginx.service.d/limits.conf
    parents: true
    content: |
      [Service]
      LimitNOFILE=4096
    notify: ['svc[nginx]']
  svc:
  - name: nginx
    state: running
    refresh: restart
    check: nginx -t              # no restart with a broken configuration
---
# Example: stop, disable or mask a service
resources:
  svc:
  - name: cups
    state: stopped
    startup: disabled
  - name: avahi-daemon
    state: stopped
    startup: masked              # nothing else can start it
---
# Example: enable a timer
resources:
  svc:
  - name: fstrim.timer
    state: running
    startup: enabled
