# The Prometheus node exporter, installed from its release archive and run as an unprivileged service.
values:
  version: 1.8.2
  # Update the checksum whenever you change the version.
  sha256: 6809dd0b3ec45fd6e992c19071d6b5253aed3ead7bf0686885a51d85c6643c66
  mirror: https://github.com/prometheus/node_exporter/releases/download
  release: node_exporter-{{ version }}.linux-amd64.tar.gz
  flags:
  - collector.systemd
  - collector.textfile.directory=/var/lib/node_exporter
  - 'web.listen-address=0.0.0.0:9100'
  # Additional settings for the systemd unit.
  unit:
    Restart: always
    RestartSec: 1
    ProtectHome: yes
    NoNewPrivileges: yes
    ProtectSystem: strict
    ProtectControlGroups: yes
    ProtectKernelModules: yes
    ProtectKernelTunables: yes

resources:
  user:
  - name: node-exp
    system: true
    homedir: /nonexistent
    create_home: false
    shell: /usr/sbin/nologin

  download:
  - path: "/var/cache/{{ release }}"
    url: "{{ mirror }}/v{{ version }}/{{ release }}"
    sha256: "{{ sha256 }}"
    # Retries a failed download five times, two seconds apart.
    meta:
      retry: 5
      delay: 2s

  archive:
  - path: /opt/node_exporter
    source: "/var/cache/{{ release }}"
    strip: 1
    notify:
    - svc[node_exporter]

  file:
  - path: /usr/local/bin/node_exporter
    source: /opt/node_exporter/node_exporter
    symlink: true
  # Other programs can write their own metrics here.
  - path: /var/lib/node_exporter/
    state: exists
    owner: node-exp
    group: node-exp
    mode: '0775'
  - path: /etc/systemd/system/node_exporter.service
    template: unit.j2
    notify:
    - svc[node_exporter]

  svc:
  - name: node_exporter
    state: running
    startup: enabled
    after:
    - file[/var/lib/node_exporter/]
