packages: [ansible-core, python3-apt]
prepare: |
  mkdir -p /usr/share/ansible/plugins/modules /srv/data
  # A module with the flaws of real ones. Its check mode never sees the mode.
  cat >/usr/share/ansible/plugins/modules/flawed.py <<'END'
  import json, os, pathlib
  from ansible.module_utils.basic import AnsibleModule
  module = AnsibleModule(dict(path={}, mode={}, flaw={}, value=dict(type='raw', default='usual')), supports_check_mode=True)
  path, mode, flaw, value = (module.params[key] for key in ('path', 'mode', 'flaw', 'value'))
  file, text = pathlib.Path(path), json.dumps(value) + '\n'
  if not os.access(file.parent, os.W_OK):
      module.fail_json(msg='no access')
  if flaw == 'creates':
      open(path, 'a').close()
  if flaw == 'backup' and module.check_mode:
      module.backup_local(path)
  if flaw == 'fails' and module.check_mode and not file.exists():
      module.fail_json(msg='not in the lists')
  changed = not file.exists() or file.read_text() != text
  if module.check_mode:
      module.exit_json(changed=changed or flaw == 'differs')
  if changed:
      file.write_text(text)
  if mode and file.stat().st_mode & 0o777 != int(mode, 8):
      module.run_command(['chmod', mode, path], check_rc=True)
      changed = True
  module.exit_json(changed=changed)
  END
shell: |
  playbook() {
    echo "[{hosts: localhost, gather_facts: no, tasks: [{$1}]}]" >/tmp/play.yaml
    LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1 ansible-playbook /tmp/play.yaml </dev/null 2>&1 | grep failed=0
  }
defaults:
  judge: cat /srv/data/it
  not_restored: ansible[it]
  tools: [chmod]
cases:
- name: a line
  before: printf 'other=1\n' >/srv/data/it
  declare: {module: lineinfile, args: {path: /srv/data/it, regexp: ^port=, line: port=80, owner: daemon}}
  judge: grep port /srv/data/it; stat -c %U /srv/data/it
  prints: port=80 daemon
  kept: grep other /srv/data/it
  spellings: [{module: ansible.builtin.lineinfile}]
  states: [{declare: {args: {path: /srv/data/it, regexp: ^port=, line: port=81, owner: daemon}}, prints: port=81 daemon}]
  damages: [sed -i s/80/1/ /srv/data/it]
  absent: {declare: {args: {path: /srv/data/it, regexp: ^port=, state: absent}}, prints: daemon}
  obstacle: sed -i s/^daemon:/demon:/ /etc/passwd
  recovery: sed -i s/^demon:/daemon:/ /etc/passwd
- name: a difference that check mode misses
  before: echo '"usual"' >/srv/data/it
  declare: {module: flawed, args: {path: /srv/data/it, mode: '600'}}
  plan_says: it has not run with these arguments
  judge: stat -c %a /srv/data/it
  prints: '600'
  states: [{declare: {args: {path: /srv/data/it, mode: '640'}}, prints: '640'}]
- name: a check mode that creates its file
  declare: {module: flawed, args: {path: /srv/data/it, mode: '600', flaw: creates}}
  plan_says: needs to write
  prints: '"usual"'
  damages: [echo wrong >/srv/data/it]
- name: a check mode that fails before the first call
  declare: {module: flawed, args: {path: /srv/data/it, mode: '600', flaw: fails}}
  plan_says: not in the lists
  prints: '"usual"'
- name: a check mode that makes backups
  before: echo '"usual"' >/srv/data/it
  declare: {module: flawed, read_only: false, args: {path: /srv/data/it, flaw: backup}}
  expect: same
  judge: ls /srv/data
  prints: it
- name: a check mode that always differs
  before: |
    echo '"usual"' >/srv/data/it
    apply 'ansible: [{name: it, module: flawed, args: {flaw: differs, path: /srv/data/it}}]'
  declare: {module: flawed, args: {flaw: differs, path: /srv/data/it}}
  expect: same
  prints: '"usual"'
  damages: [echo wrong >/srv/data/it]
- name: omitted arguments mean what they mean in a playbook
  before: |
    playbook 'flawed: {path: /srv/data/it, value: "{{ x | default(omit) }}"}},
      {flawed: {path: /srv/data/nested, value: {a: "{{ x | default(omit) }}", b: [null]}}'
  declare:
  - {name: it, module: flawed, args: {path: /srv/data/it, value: '{{ x if x is defined }}'}}
  - {name: nested, module: flawed, args: {path: /srv/data/nested, value: {a: '{{ x if x is defined }}', b: [null]}}}
  expect: same
  judge: cat /srv/data/*
  prints: '"usual" {"b": [null]}'
- name: a module that changes something each time
  declare: {module: file, args: {path: /srv/data/it, state: touch}}
  expect: failure
  run_says: reports a change every time
  judge: ls /srv/data
  prints: it
- name: another user's link on the way
  link: /srv/linked
  before: mkdir /srv/linked; echo old >/srv/linked/it
  declare: {module: lineinfile, args: {path: /srv/linked/it, line: new}}
  judge: cat /srv/linked/it
  prints: old new
