"""Finds modules and collections where Ansible's documentation says that they are.

Ansible's own loader is not used: it takes a second to start, writes into the home directory, and switches the library
of the modules into the mode of a controller.
"""
import configparser
import functools
import importlib
import importlib.machinery
import os
import sys

import ansible

BUILTIN = 'ansible.builtin'
CORE = os.path.dirname(ansible.__file__)
REDIRECTS_MAX = 20
# Their action plug-ins only copy input files to the host. Here those files are on the host already.
WITHOUT_PLUGIN = ('ansible.builtin.uri', 'ansible.posix.patch')
# The version of each path from which something was concluded, also of those that are missing.
SEEN = {}


class Refusal(Exception):
    """Its argument is the answer for mgmt."""


def version_of(path):
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_ctime_ns


def exists(path):
    return SEEN.setdefault(path, version_of(path)) is not None


def is_outdated():
    return any(version_of(path) != version for path, version in SEEN.items())


def expand(path, base='/'):
    return os.path.normpath(os.path.join(base, os.path.expanduser(os.path.expandvars(path.strip()))))


@functools.lru_cache(maxsize=None)
def configuration():
    """The section `defaults` of the first ansible.cfg, and its directory."""
    for path in map(expand, filter(None, [os.environ.get('ANSIBLE_CONFIG'), '~/.ansible.cfg', '/etc/ansible/ansible.cfg'])):
        path = os.path.join(path, 'ansible.cfg') if os.path.isdir(path) else path
        if exists(path):
            parser = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=';')
            with open(path, encoding='utf-8') as file:
                parser.read_file(file)
            return dict(parser['defaults']) if 'defaults' in parser else {}, os.path.dirname(path)
    return {}, '/'


def configured_paths(keys, default):
    section, directory = configuration()
    values = [os.environ.get('ANSIBLE_' + key.upper()) for key in keys] + [section.get(key) for key in keys]
    return [expand(path, directory) for path in next(filter(None, values), default).strip('\'"').split(':') if path]


def plugin_paths(keys, folder):
    home = configured_paths(['home'], '~/.ansible')[0]
    return configured_paths(keys, f'{home}/{folder}:/usr/share/ansible/{folder}')


def collection_directory(collection):
    for root in plugin_paths(['collections_path', 'collections_paths'], 'collections') + sys.path:
        root = root if os.path.basename(root) == 'ansible_collections' else os.path.join(root, 'ansible_collections')
        directory = os.path.join(root, *collection.split('.'))
        if exists(directory):
            return directory
    return None


@functools.lru_cache(maxsize=None)
def routes(collection):
    directory = CORE if collection == BUILTIN else collection_directory(collection)
    name = 'config/ansible_builtin_runtime.yml' if collection == BUILTIN else 'meta/runtime.yml'
    if not directory or not exists(f'{directory}/{name}'):
        return {}
    import yaml
    with open(f'{directory}/{name}', 'rb') as file:
        return (yaml.load(file, getattr(yaml, 'CBaseLoader', yaml.BaseLoader)) or {}).get('plugin_routing') or {}


def route(collection, plugin_type, name):
    return (routes(collection).get(plugin_type) or {}).get(name) or {}


def split_name(name):
    parts = name.split('.', 2)
    return ('.'.join(parts[:2]), parts[2]) if len(parts) == 3 else ('ansible.legacy', name)


def find_own_module(name):
    for root in filter(exists, plugin_paths(['library'], 'plugins/modules')):
        for directory, _, names in os.walk(root):
            for file in sorted({name, name + '.py'}.intersection(names)):
                return os.path.join(directory, file)
    return None


def find_module(full_name):
    """The name of a module in Python, and its file."""
    for _ in range(REDIRECTS_MAX):
        collection, name = split_name(full_name)
        if collection == 'ansible.legacy':
            collection, own = BUILTIN, find_own_module(name)
            if own and exists(own):
                return f'ansible.modules.{name}', own
        directory = CORE if collection == BUILTIN else collection_directory(collection)
        if not directory:
            raise Refusal({'no_collection': collection})
        file = name.replace('.', '/') + '.py'
        if collection == BUILTIN:
            package, path = 'ansible.modules', f'{CORE}/modules/{file}'
        else:
            package, path = f'ansible_collections.{collection}.plugins.modules', f'{directory}/plugins/modules/{file}'
        if exists(f'{directory}/plugins/action/{file}') and f'{collection}.{name}' not in WITHOUT_PLUGIN:
            raise Refusal({'needs_plugin': f'{collection}.{name}'})
        # The routes of the core take a tenth of a second to read, and are for modules that have left it.
        if collection == BUILTIN and exists(path):
            return f'{package}.{name}', path
        entry, action = route(collection, 'modules', name), route(collection, 'action', name)
        if 'tombstone' in entry:
            raise Refusal({'removed': entry['tombstone'].get('warning_text', '')})
        if 'redirect' in entry:
            full_name = entry['redirect']
        elif 'action_plugin' in entry or 'redirect' in action:
            raise Refusal({'needs_plugin': f'{collection}.{name}'})
        elif exists(path):
            return f'{package}.{name}', path
        else:
            break
    raise Refusal('no_module')


class CollectionImporter:
    """Imports each collection from its first directory alone. Python would mix the files of two versions."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        parts = name.split('.')
        if parts[0] != 'ansible_collections' or len(parts) > 3:
            return None
        spec = importlib.machinery.ModuleSpec(name, None, is_package=True)
        if len(parts) == 3:
            directory = collection_directory('.'.join(parts[1:]))
            if not directory:
                return None
            spec.submodule_search_locations.append(directory)
        return spec


class RedirectImporter:
    """Imports shared code of modules that has moved to another name."""

    def find_spec(self, name, path=None, target=None):
        package, _, rest = name.partition('.module_utils.')
        if not rest or not package.startswith('ansible'):
            return None
        collection = BUILTIN if package == 'ansible' else '.'.join(package.split('.')[1:3])
        moved = route(collection, 'module_utils', rest).get('redirect')
        if moved and not moved.startswith('ansible_collections.'):
            moved = 'ansible_collections.%s.plugins.module_utils.%s' % split_name(moved)
        return importlib.machinery.ModuleSpec(name, self, loader_state=moved) if moved else None

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        sys.modules[module.__name__] = importlib.import_module(module.__spec__.loader_state)
