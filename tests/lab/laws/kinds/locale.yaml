# Locales with one byte for a character compile ten times as fast as those with UTF-8.
packages: [locales]
prepare: |
  printf 'nb_NO ISO-8859-1' >>/etc/locale.gen; localedef -i nb_NO -f ISO-8859-1 nb_NO
  printf 'export LANG="nb_NO"\nLC_TIME=nb_NO\n' >/etc/default/locale
defaults:
  not_on: {red-hat-9: The kind needs locale-gen.}
  judge: LC_ALL=en_GB.ISO-8859-15 locale charmap 2>/dev/null; grep -c ^en_GB /etc/locale.gen
  kept: LC_ALL=nb_NO locale charmap; grep -h -e ^nb_NO -e LC_TIME /etc/locale.gen /etc/default/locale; stat -c %F /etc/default/locale
  tools: [localedef, sed]
  not_restored: locale
cases:
- name: a further locale
  declare: {name: en_GB.ISO-8859-15}
  prints: ISO-8859-15 1
  spellings: [{name: en_GB.iso885915}]
  states: [{declare: {state: absent}, prints: ANSI_X3.4-1968 0}]
  damages: [localedef --delete-from-archive en_GB.iso885915, sed -i /^en_GB/d /etc/locale.gen]
  absent: {declare: {name: en_GB.iso885915, state: absent}, prints: ANSI_X3.4-1968 0}
- name: another default
  declare: {name: de_DE@euro, default: true}
  plan_says: default is false
  judge: env -i sh -c '. /etc/default/locale; locale charmap'
  prints: ISO-8859-15
  states: [{declare: {name: C.utf8}, prints: UTF-8}]
  damages: [sed -i --follow-symlinks s/de_DE@euro/C/ /etc/default/locale]
- name: a default that LC_ALL hides
  before: echo LC_ALL=C >>/etc/default/locale
  declare: {name: nb_NO, default: true}
  expect: same
  run_says: overrides LANG
  judge: grep LC_ALL /etc/default/locale
  prints: LC_ALL=C
- name: the default is not removed
  declare: {name: nb_NO, state: absent}
  expect: failure
  plan_says: 1 would fail
  run_says: make another locale the default first
  judge: LC_ALL=nb_NO locale charmap
  prints: ISO-8859-1
- name: a misspelled locale
  declare: {name: en_UK.UTF-8}
  expect: failure
  run_says: is not a known locale
  judge: grep -c en_UK /etc/locale.gen
  prints: '0'
- name: two spellings that disagree
  declare: [{name: de_DE.ISO-8859-1}, {name: de_DE.iso88591, state: absent}]
  expect: failure
  run_says: contradict
  judge: LC_ALL=nb_NO locale charmap
  prints: ISO-8859-1
  except: &contradiction {plan: Only a run shows that two resources undo each other.}
- name: two defaults
  declare: [{name: C.UTF-8, default: true}, {name: nb_NO, default: true}]
  expect: failure
  run_says: contradict
  judge: grep -c LANG /etc/default/locale
  prints: '1'
  except: *contradiction
