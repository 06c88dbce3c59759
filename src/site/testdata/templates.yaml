# Templates whose result is decided here, and not by Ansible. `error` and `warning` are parts of a message.
values:
  ssl: off
  country: NO
  quoted: 'no'
  version: 1.10
  grouped: 1_000
  share: 0.5
  mode: 0644
  debug: False
  flag: true
  map: {nothing: null}
  required:
cases:
- template: "{{ ssl }} {{ version }} {{ mode }} {{ debug }} {{ ssl == 'off' }} {{ version == '1.10' }} {{ version == '1.1' }}"
  result: off 1.10 0644 False true true false
- template: "{{ version + '-1' }} {{ 'v' + share }} {{ version ~ share }} {{ version.split('.')|json }} {{ share|string * 2 }}"
  result: 1.10-1 v0.5 1.100.5 ["1","10"] 0.50.5
- template: "{{ version is version(1.10, '==') }} {{ version is version('1.9', '>') }} {{ version > 1.9 }} {{ mode|int }}"
  result: true true false 644
- template: "{{ [share, debug, ssl, version, mode, quoted, country]|json }}"
  result: '[0.5,false,"off","1.10","0644","no","NO"]'
- template: "{{ [share, debug, ssl, version, mode, quoted, '22:22', '1_000', '2026-01-02', '0.5', {'on': 'y'}]|yaml }}"
  result: "- 0.5\n- false\n- off\n- '1.10'\n- '0644'\n- 'no'\n- '22:22'\n- '1_000'\n- '2026-01-02'\n- '0.5'\n- 'on': 'y'\n"
- template: "{{ flag }} {{ '' ~ flag }} {{ '%s'|format(flag) }} {{ '{}'.format(flag) }} {{ flag|trim }} {{ 'a'|replace('a', flag) }} {{ ''.join([flag]) }} {{ '' ~ [flag] }}"
  result: true true true true true true true [true]
- template: "a\n  {% if flag %}{# why #}{% set x = '%}' %}\n  b\n  {% endif %}\nc\n"
  result: "a\n  b\nc\n"
- template: "#jinja2: lstrip_blocks: False\n  {% if flag %}\nb\n{% endif %}\n"
  result: "  b\n"
- template: "{{ 'a1'|regex_replace('([[:alpha:]])', '\\1-') }} {{ 'a b'|regex_replace('\\bb', 'c') }}"
  result: a-1 a c
# Python's results, from which regex libraries differ: see decision 21.
- template: "{{ '1.20'|regex_replace('([0-9]*[.]?)+', '<\\\\1>') }} {{ 'm² Mu\u0308ller'|regex_findall('\\\\w+')|join(',') }}"
  result: <><> m²,Mu,ller
- template: "{% macro exists(x) %}own{% endmacro %}{{ exists(1) }}"
  result: own
- template: "{{ exists('/') }} {{ exists('/nowhere/at/all') }} {{ required != omit }}"
  result: true false false
- template: "{{ 'y' if country else 'n' }}"
  result: y
  warning: "1:11: file[/out]: this is a string such as 'no', NO or '0'"
- template: "\n{% if flag and quoted %}y{% endif %}"
  result: "\ny"
  warning: "2:16: file[/out]: this is a string such as 'no', NO or '0'"
- template: "{{ 'y' if 0|string else 'n' }}"
  result: y
  warning: not a boolean
- template: "{{ [quoted]|select|length }}"
  result: '1'
  warning: not a boolean
- template: "{{ quoted == false }}"
  result: 'false'
  warning: not a boolean
- template: "{{ 'x' ~ map.nothing }}"
  error: cannot be printed
- template: "{{ map.nothing|trim }}"
  error: cannot be printed
- template: "{% if required %}{% endif %}"
  error: "'required' must be given"
- template: "{{ mode * 2 }}"
  error: convert it with |int
- template: "{{ 12 == '12' }}"
  error: cannot compare
- template: "{{ 'a'|regex_replace('(a)', '\\\\2') }}"
  error: the pattern has no group 2
- template: "{{ 'a' is match('a)') }}"
  error: the pattern is invalid
- template: "#jinja2: newline_sequence: '\\r\\n'\na"
  error: unsupported setting 'newline_sequence'
- template: "#jinja2: trim_blocks: True\n\n{{ sll }}"
  error: "3:4: file[/out]: 'sll' is undefined"
- template: "{{ lookup('env', 'A') }}"
  error: nothing runs on a control machine
- template: "{{ ('a' * 1000000)|regex_replace('(.*)', '\\\\1' * 3000) }}"
  error: more than 3000000 steps
- template: "{% for i in range(9999) %}{{ 'a' is match('[a-z]{1,9000}' ~ i) }}{% endfor %}"
  error: more than 3000000 steps
- template: "{% set l = [] %}{{ l.append(l) }}{% set m = [] %}{{ m.append(m) }}{{ l == m }}"
  error: contains itself
- template: "{% set ns = namespace(l=[]) %}{% for i in range(50000) %}{% set ns.l = [ns.l] %}{% endfor %}{{ ns.l }}"
  error: nested deeper than 64
- template: "{% set ns = namespace(l=()) %}{% for i in range(99) %}{% set ns.l = (ns.l,) %}{% endfor %}"
  error: nested deeper than 64
- template: "{{ 'a'.ljust(10 ** 12) }}"
  error: more than 3000000 steps
- template: "{{ [[1]]|to_nice_json(indent=10 ** 12) }}"
  error: more than 3000000 steps
- template: "{{ grouped }} {{ grouped + grouped }} {{ grouped|int }} {{ grouped|json }}"
  result: "1_000 2000 1000 \"1_000\""
- template: "{{ 60|random }}"
  error: give a seed
- template: "{{ [1, 2]|shuffle(seed='') }}"
  error: give a seed
- template: "{{ 5|random(9, seed=1) }}"
  error: nothing to choose from
