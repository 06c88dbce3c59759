protocol: 1
summary: generates a locale, and makes it the default
notes: |
  The locale is compiled, and listed in /etc/locale.gen so that it survives upgrades. Other locales are left alone. The spelling of the
  character set does not matter: `en_US.utf8` is `en_US.UTF-8`.

  This kind is for Debian and Ubuntu, and needs the package `locales`. On Fedora, locales are packages such as `glibc-langpack-de`.
example: |
  resources:
    locale:
    - name: en_US.UTF-8
      default: true
    - name: de_DE.UTF-8
parameters:
  name:
    type: text
    doc: A locale from /usr/share/i18n/SUPPORTED.
    required: true
    key: true
    match: '[A-Za-z][A-Za-z_]*(\.[A-Za-z0-9-]+)?(@[a-z]+)?'
  state:
    type: [present, absent]
    doc: Whether programs can use the locale. A database that was created with a locale does not open without it.
    default: present
  default:
    type: boolean
    doc: Whether it is `LANG` in /etc/default/locale, for new logins. `LC_ALL` and other `LC_` lines there stay, and win. Set it for only one locale of a host.
removal: {state: absent}
needs:
  programs: [locale-gen]
writes: [/etc/locale.gen, /etc/default/locale, /etc/locale.conf, /usr/lib/locale/locale-archive]
watch:
  paths: [/etc/locale.gen, /etc/default/locale, /etc/locale.conf, /usr/lib/locale/locale-archive]
serial: true
predict: true
