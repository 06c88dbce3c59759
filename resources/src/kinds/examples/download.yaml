# Example: install a single binary
resources:
  download:
  - path: /usr/local/bin/tool
    url: https://releases.example.com/1.4/tool-linux-amd64
    sha256: 7d865e959b2466918c9863afca942d0fb89d7c9ac0c99bafc3749504ded97730
    mode: '0755'
---
# Example: upgrade a service's binary by changing two values
values:
  version: '1.4'
  checksum: 7d865e959b2466918c9863afca942d0fb89d7c9ac0c99bafc3749504ded97730
resources:
  download:
  - path: /usr/local/bin/exporter
    url: https://releases.example.com/{{ version }}/exporter
    sha256: '{{ checksum }}'
    mode: '0755'
    notify: ['svc[exporter]']
  svc:
  - name: exporter
    state: running
