"""A module of a site, which behaves as its argument `act` says."""
import json
import os
import subprocess

from ansible.module_utils.basic import AnsibleModule

module = AnsibleModule(dict(act={}, path={}, value=dict(type='raw'), password=dict(no_log=True)), supports_check_mode=True)
act, path, password = (module.params[key] for key in ('act', 'path', 'password'))
if act == 'hang' and not os.path.exists('/srv/released'):
    subprocess.call(['sleep', '9876'])
while act == 'flood':
    print('x' * 65536)
if act == 'crash':
    int(password)
if act == 'fail':
    module.fail_json(msg=f'cannot log in\nwith {password}')
if act == 'open':
    open(path, 'a').close()
if act == 'log' and not module.check_mode:
    with open(path, 'a') as file:
        print(module.params['value'], file=file)
if act == 'write' and not os.path.exists(path):
    if not module.check_mode:
        with open(path, 'w') as file:
            json.dump([module.params['value'], os.environ.get('COLOUR')], file)
    module.exit_json(changed=True)
module.exit_json(changed=False)
