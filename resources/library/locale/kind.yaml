protocol: 1
summary: generates a locale, and optionally makes it the default
notes: |
  mgmt compiles the locale and lists it in /etc/locale.gen so that it survives upgrades. Other locales are unaffected.
  Character set names are normalized: `en_US.utf8` matches `en_US.UTF-8`.

  This kind is for Debian and Ubuntu, and needs the `locales` package. On Fedora, install a package such as
  `glibc-langpack-de` instead.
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
    doc: Whether the locale is available. Removing a locale makes any database that uses it impossible to open.
    default: present
  default:
    type: boolean
    doc: >-
      Whether this locale is `LANG` in /etc/default/locale, for new logins. Existing `LC_ALL` and other `LC_` lines are
      kept and take precedence. Set on only one locale per host.
needs:
  programs: [locale-gen]
  advice: on Debian or Ubuntu, add the package locales to the graph. On Red Hat, use `pkg` for glibc-langpack-LANGUAGE instead
writes: [/etc/locale.gen, /etc/default/locale, /etc/locale.conf, /usr/lib/locale/locale-archive]
watch:
  paths: [/etc/locale.gen, /etc/default/locale, /etc/locale.conf, /usr/lib/locale/locale-archive]
serial: true
predict: true
