# Example: unzip a web application for its user
resources:
  archive:
  - path: /var/www/wiki
    source: /var/cache/wiki.zip
    strip: 1                     # drop the archive's top directory
    owner: www-data
    group: www-data
---
# Example: keep each version in its own directory, with a symlink
values:
  version: '1.4'
resources:
  archive:
  - path: /opt/tool-{{ version }}
    source: /var/cache/tool-{{ version }}.tar.gz
    strip: 1
  file:
  - path: /opt/tool
    symlink: true
    source: /opt/tool-{{ version }}
    after: ['archive[/opt/tool-{{ version }}]']
