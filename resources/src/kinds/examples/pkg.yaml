# Example: install a list of packages
values:
  packages: [curl, git, htop, rsync]
resources:
  pkg:
  - name: '{{ package }}'        # mgmt installs them in one transaction
    for: package in packages
---
# Example: pin a version
resources:
  pkg:
  - name: haproxy
    state: 2.6.12-1+deb12u1
    hold: true                   # `apt upgrade` skips it too
---
# Example: install a .deb or .rpm file from a URL
resources:
  pkg:
  - name: tool
    url: https://releases.example.com/tool_1.4_amd64.deb
    sha256: 7d865e959b2466918c9863afca942d0fb89d7c9ac0c99bafc3749504ded97730
---
# Example: remove a package and its configuration
resources:
  pkg:
  - name: apache2
    state: purged
