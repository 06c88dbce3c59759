protocol: 1
summary: keeps a Python virtual environment with its packages
notes: |
  Creates the environment with `python3 -m venv`, which is in the package python3-venv on Debian, and lets pip install
  each package that is missing or has another version than required. Other packages stay, and none is upgraded without need. After an
  upgrade of the system to a new Python, the packages are installed again.

  A check needs no network: it compares the requirements and their dependencies with the records of pip. It does not notice edited
  or deleted files of a package. It needs Python 3.8. An environment without pip, as uv makes it, works too, and gets none. Put a
  proxy, or an index with a password, into /etc/pip.conf.

  A requirement that is a URL or a path is installed again if pip has recorded another URL, revision or hash, even if the version
  number is the same. New code behind the same URL is not noticed, so name a tag or a commit. If a plain name takes the place of the
  URL, a package of a fitting version stays, with a warning. pip records no origin for `-e URL`, `-r URL` and `setup.py install`. These
  are installed when their line changes, which mgmt notes in `.mgmt-sources` in the environment.

  An environment is neither created nor removed in a directory that has other entries than its own, such as a checkout.

  Python and pip run as the owner, also in checks. An environment of root is refused if another user can write to it, to
  `requirements` or to `wheels`, because that user could then run code as root.
example: |
  resources:
    venv:
    - path: /opt/tools
      packages: ['httpie==3.2.4', 'requests[socks]>=2.31']
parameters:
  path:
    type: path
    doc: The directory of the environment.
    required: true
    key: true
  state:
    type: [exists, absent]
    doc: Whether a working environment exists. `absent` removes the directory, if it has a pyvenv.cfg.
    default: exists
  packages:
    type: set
    doc: Requirements as pip reads them, such as `django>=5.2,<6`.
    match: '[A-Za-z0-9/][ -~]*'
    compare: script
  requirements:
    type: path
    doc: A requirements file. Relative paths in it start at its directory.
    compare: script
  owner:
    type: text
    doc: The user who owns the environment and runs pip. Without it, the owner of the directory, or root for a new one.
    match: '[A-Za-z0-9_][A-Za-z0-9_.@-]*'
    compare: never
  python:
    type: text
    doc: The interpreter, if not `python3`. An existing environment with another version is an error.
    match: '[A-Za-z0-9/][A-Za-z0-9_./+-]*'
    compare: never
  index_url:
    type: text
    doc: The package index, if not the one in the settings of pip.
    match: '(https?|file)://[!-?A-~]+'
    compare: never
  wheels:
    type: path
    doc: A directory with packages. Without `index_url`, it is the only source.
    compare: never
needs:
  programs: [python3, setpriv, $p_python]
  paths: [$p_requirements, $p_wheels]
  users: [$p_owner]
  resources: ['pkg[python3-venv]']
owns: [$p_path]
watch:
  # With another version of Python, the poll notices a removed package.
  paths:
  - $p_requirements
  - $p_path/pyvenv.cfg
  - $p_path/bin/
  - $p_path/lib/python3.11/site-packages/
  - $p_path/lib/python3.12/site-packages/
  - $p_path/lib/python3.13/site-packages/
  - $p_path/lib/python3.14/site-packages/
  poll: 900
timeout:
  get: 120
  set: 1800
predict: true
