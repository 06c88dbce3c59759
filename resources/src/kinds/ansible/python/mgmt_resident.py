"""The process that stays, and runs each call of a module in a fork. `resident.rs` is the other side.

Each message is a line of JSON. mgmt names a module; the fork answers with its process group, and reads the arguments
itself; this process then sends the result. It ends, with its fork, when mgmt closes its input.
"""
import ast
import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import pwd
import select
import signal
import site
import sys
import tempfile
import traceback
import types

import mgmt_lookup as lookup

OUTPUT_BYTES_MAX = 16 << 20
DIFF_CHARS_MAX = 256 << 10
TEXT_CHARS_MAX = 2000
LIST_ITEMS_MAX = 10
# Blanking a shorter argument would hide nothing, and tear the message apart.
BLANKED_CHARS_MIN = 4
# How errors begin that no other resource can cure.
ARGUMENT_ERRORS = ('Unsupported parameters', 'missing required arg', 'value of ', "argument '", 'parameters are ')
# The words of a failure that the read-only view has caused.
WRITE_ERRORS = ('read-only file system', 'not writable', 'not writeable', 'readonly database')
# File systems with one SELinux label for all their files.
ONE_LABEL = ['9p', 'fuse', 'nfs', 'ramfs', 'vboxsf', 'vfat']

REQUESTS, ANSWERS = os.fdopen(os.dup(0), 'rb'), os.fdopen(os.dup(1), 'w')


def send(answer):
    # Modules pass on bytes that are not UTF-8 as lone surrogates, which JSON cannot carry.
    print(json.dumps(answer, ensure_ascii=False).encode(errors='replace').decode(), file=ANSWERS, flush=True)


@functools.lru_cache(maxsize=None)
def load(module):
    """Compiles a module, and imports what it imports, so that no fork has to."""
    name, path = lookup.find_module(module)
    with open(path, 'rb') as file:
        source = file.read()
    try:
        tree = ast.parse(source, path)
    except (SyntaxError, ValueError):
        raise lookup.Refusal('not_python')
    tried = [node for block in tree.body if isinstance(block, ast.Try) for node in block.body]
    imports = [node for node in tree.body + tried if isinstance(node, (ast.Import, ast.ImportFrom))]
    # A program without Ansible's library would not know that it is only asked.
    if not any('module_utils' in ast.dump(node) for node in ast.walk(tree) if isinstance(node, (ast.Import, ast.ImportFrom))):
        raise lookup.Refusal('not_python')
    for node in imports:
        # The module meets the same error, and has better words for it.
        with contextlib.suppress(Exception):
            exec(compile(ast.Module([node], []), path, 'exec'), {'__package__': name.rpartition('.')[0]})
    # Otherwise the collector of each fork would touch, and so copy, all of this.
    gc.freeze()
    return name, compile(tree, path, 'exec')


def become(user, directory):
    try:
        account = pwd.getpwuid(int(user)) if user.isdigit() else pwd.getpwnam(user)
    except KeyError:
        sys.exit(f'there is no user {user}')
    if account.pw_uid != os.geteuid():
        os.chown(directory, account.pw_uid, account.pw_gid)
        os.initgroups(account.pw_name, account.pw_gid)
        os.setgid(account.pw_gid)
        os.setuid(account.pw_uid)
    os.environ.update(HOME=account.pw_dir, USER=account.pw_name, LOGNAME=account.pw_name)


def texts_in(value):
    if isinstance(value, (dict, list)):
        return [text for member in (value.values() if isinstance(value, dict) else value) for text in texts_in(member)]
    return [str(value), repr(str(value))[1:-1]]


def without(omitted, value):
    if isinstance(value, dict):
        return {key: without(omitted, member) for key, member in value.items() if member != omitted}
    return [without(omitted, member) for member in value if member != omitted] if isinstance(value, list) else value


def access_outside_of_view(path, mode, *, access=os.access, **options):
    """Modules ask whether they could write, also in check mode."""
    with contextlib.suppress(OSError):
        if os.statvfs(path).f_flag & os.ST_RDONLY:
            mode &= ~os.W_OK
    return access(path, mode, **options)


def run_module(name, code, call, directory):
    from ansible.module_utils import basic
    from ansible.release import __version__
    if call['user']:
        become(call['user'], directory)
    os.environ.update(call['env'])
    if call['check']:
        # The argument `backup` stays, because for some modules it is a part of the state.
        basic.AnsibleModule.backup_local = lambda *_, **__: ''
    if call['read_only']:
        os.access = access_outside_of_view
    settings = dict(check_mode=call['check'], diff=True, no_log=True, module_name=name.rpartition('.')[2], tmpdir=directory,
                    remote_tmp=directory, keep_remote_files=False, version=__version__, selinux_special_fs=ONE_LABEL)
    arguments = without(call['omitted'], json.loads(call['args']))
    arguments.update({'_ansible_' + key: value for key, value in settings.items()})
    basic._ANSIBLE_ARGS, basic._ANSIBLE_PROFILE = json.dumps({'ANSIBLE_MODULE_ARGS': arguments}).encode(), 'legacy'
    program = sys.modules['__main__'] = types.ModuleType('__main__')
    program.__package__, program.__file__, sys.argv = name.rpartition('.')[0], code.co_filename, [code.co_filename]
    # With these, a module can start itself again in the Python that has its library.
    program._module_fqn, program._modlib_path = name, os.path.dirname(lookup.CORE)
    exec(code, vars(program))


def run_fork(name, code, directory, pipes):
    """Returns the exit code."""
    os.setsid()
    send({'started': os.getpid()})
    call = json.loads(REQUESTS.readline())
    REQUESTS.close()
    ANSWERS.close()
    for number, (reader, writer) in enumerate(pipes, 1):
        os.dup2(writer, number)
        os.close(reader)
        os.close(writer)
    atexit._clear()
    try:
        run_module(name, code, call, directory)
        return 0
    except SystemExit as end:
        if end.code is None or isinstance(end.code, int):
            return end.code or 0
        reason = str(end.code)
    except Exception as error:
        # Ansible blanks passwords only in what a module reports itself.
        reason, place = str(error), traceback.extract_tb(error.__traceback__)[-1]
        for text in sorted(texts_in([json.loads(call['args']), call['env']]), key=len, reverse=True):
            reason = reason.replace(text, '(argument)') if len(text) >= BLANKED_CHARS_MIN else reason
        reason = f'{type(error).__name__} in {os.path.basename(place.filename)}, line {place.lineno}: {reason}'
    finally:
        atexit._run_exitfuncs()
        sys.stdout.flush()
    print('\n' + json.dumps({'failed': True, 'msg': reason}), flush=True)
    return 1


def collect(fork, readers):
    """The status and both outputs. A daemon that the module has started may keep the pipes open."""
    outputs, poller, status, open_pipes = {reader: bytearray() for reader in readers}, select.poll(), None, len(readers)
    poller.register(REQUESTS, select.POLLHUP)
    for reader in readers:
        poller.register(reader, select.POLLIN)
    while True:
        events = poller.poll(0 if status is not None else 100 if open_pipes else 2)
        for descriptor, _ in events:
            if descriptor not in outputs:
                sys.exit()
            data = os.read(descriptor, 1 << 16)
            outputs[descriptor] += data
            if len(outputs[descriptor]) > OUTPUT_BYTES_MAX:
                raise lookup.Refusal({'broken': f'it has printed more than {OUTPUT_BYTES_MAX >> 20} MiB, and was killed'})
            if not data:
                poller.unregister(descriptor)
                open_pipes -= 1
        if status is None:
            status = os.waitid(os.P_PID, fork, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        elif not events:
            return (status, *(output.decode(errors='replace') for output in outputs.values()))


def describe(result):
    """The part of a result that mgmt uses."""
    diffs = result.get('diff') if isinstance(result.get('diff'), list) else [result.get('diff')]
    differences, contents = [], None
    for before, after in ((diff.get('before'), diff.get('after')) for diff in diffs if isinstance(diff, dict)):
        if isinstance(before, dict) and isinstance(after, dict):
            differences += [key[:TEXT_CHARS_MAX] for key in {**before, **after} if before.get(key) != after.get(key)]
        elif isinstance(before, str) and isinstance(after, str) and before != after:
            differences.append('content')
            contents = [before, after] if len(before) + len(after) <= DIFF_CHARS_MAX else None
    warnings = result.get('warnings') if isinstance(result.get('warnings'), list) else []
    warnings = [warning.get('event', warning).get('msg') if isinstance(warning, dict) else warning for warning in warnings]
    return dict(changed=bool(result.get('changed')), differences=list(dict.fromkeys(differences))[:LIST_ITEMS_MAX],
                contents=contents, warnings=[str(warning)[:TEXT_CHARS_MAX] for warning in warnings[:LIST_ITEMS_MAX]])


def interpret(status, output, errors):
    end = f"{'exit status' if status.si_code == os.CLD_EXITED else 'signal'} {status.si_status}"
    try:
        result = json.JSONDecoder().raw_decode(output, ('\n' + output).rindex('\n{'))[0]
    except ValueError:
        return {'broken': f'it has ended with {end} and without a result: {errors[-TEXT_CHARS_MAX:]}'.rstrip(': \n')}
    parts = dict.fromkeys(str(result[key]).strip() for key in ('msg', 'stderr') if result.get(key))
    message = ': '.join(parts)[:TEXT_CHARS_MAX]
    if status.si_status or result.get('failed', result.get('rc') not in (None, 0, '0')):
        if any(words in message.lower() for words in WRITE_ERRORS):
            return {'needs_writing': message}
        return {'invalid' if message.startswith(ARGUMENT_ERRORS) else 'failed': message or f"{end}, rc {result.get('rc')}"}
    return {'skipped': message} if result.get('skipped') else {'done': describe(result)}


def call_module(module):
    name, code = load(module)
    with tempfile.TemporaryDirectory(prefix='mgmt-ansible-') as directory:
        pipes = [os.pipe(), os.pipe()]
        sys.stdout.flush()
        fork = os.fork()
        if fork == 0:
            try:
                os._exit(run_fork(name, code, directory, pipes))
            finally:
                os._exit(1)
        for _, writer in pipes:
            os.close(writer)
        try:
            return interpret(*collect(fork, [reader for reader, _ in pipes]))
        except BaseException:
            os.kill(fork, signal.SIGKILL)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(fork, signal.SIGKILL)
            raise
        finally:
            os.waitpid(fork, 0)
            for reader, _ in pipes:
                os.close(reader)


def main():
    nowhere = os.open(os.devnull, os.O_RDWR)
    os.dup2(nowhere, 0)
    os.dup2(nowhere, 1)
    os.umask(0o022)
    # In a virtual environment, modules also get the libraries that the host's packages bring.
    sys.path += [path for path in site.getsitepackages([sys.base_prefix]) if path not in sys.path]
    for path in sys.path + [lookup.CORE, site.getusersitepackages()]:
        lookup.exists(path)
    importlib.import_module('ansible.module_utils.basic')
    sys.meta_path[:] = [lookup.CollectionImporter, *sys.meta_path, lookup.RedirectImporter()]
    # Until here, mgmt shows standard error as the reason of a failed start.
    os.dup2(nowhere, 2)
    send('ready')
    for line in REQUESTS:
        try:
            send('outdated' if lookup.is_outdated() else call_module(json.loads(line)))
        except lookup.Refusal as refusal:
            send(refusal.args[0])
        except Exception as error:
            send({'broken': f'{type(error).__name__}: {error}'[:TEXT_CHARS_MAX]})


main()
