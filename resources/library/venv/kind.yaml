protocol: 1
summary: manages a Python virtual environment (virtualenv) and its pip packages
notes: |
  mgmt runs `python3 -m venv` (from python3-venv on Debian), then uses pip to install packages that are missing or have
  the wrong version. Unlisted packages are kept, and a package is upgraded only if a requirement demands it. Packages
  are reinstalled when the system moves to a new Python version. Configure a proxy or a password-protected index in
  /etc/pip.conf.

  Checks work offline, by comparing the requirements and their dependencies with pip's metadata. Checks do not detect
  edited or deleted package files. Environments without pip, such as uv's, also work; mgmt does not add pip to them.

  ## Installing from URLs and paths

  A URL or path requirement is reinstalled if its URL, revision or hash differs from what pip recorded at installation,
  even if the package version is the same. New code at the same URL is not detected, so pin a tag or commit. Replacing
  the URL with a package name reinstalls nothing if the installed version meets the new requirement. mgmt then warns
  that the package still comes from a URL.

  pip does not record the URL of a package installed with `-e URL`, `-r URL` or `setup.py install`. mgmt tracks these
  requirements in the environment's `.mgmt-sources` file, and reinstalls the package when you edit its requirement.

  ## Limits and requirements

  Checks need Python 3.8 or later. mgmt never creates or removes an environment in a directory with unrelated files,
  such as a checkout. `state: absent` also fails if `bin`, `etc`, `share` or a similar directory has a file that no
  package installed.

  Python and pip run as the environment's owner, even during checks. mgmt refuses a root-owned environment if another
  user can write to it, to `requirements` or to `wheels`, because that user could run code as root.
example: |
  resources:
    venv:
    - path: /opt/tools
      packages: ['httpie==3.2.4', 'requests[socks]>=2.31']
parameters:
  path:
    type: path
    doc: The environment's directory.
    required: true
    key: true
  state:
    type: [exists, absent]
    doc: Whether a working environment exists. `absent` removes the directory, if it has a pyvenv.cfg.
    default: exists
  packages:
    type: set
    doc: pip requirements, such as `django>=5.2,<6`.
    match: '[A-Za-z0-9/][ -~]*'
    compare: script
  requirements:
    type: path
    doc: A requirements file. Paths in the file are relative to its directory.
    compare: script
  owner:
    type: text
    doc: The user who owns the environment and runs pip. Defaults to the directory's owner, or root for a new directory.
    match: '[^\x00-\x20:+-][^\x00-\x1f:]*'
    compare: never
  python:
    type: text
    doc: The interpreter, if not `python3`. An existing environment with another version is an error.
    match: '[A-Za-z0-9/][A-Za-z0-9_./+-]*'
    compare: never
  index_url:
    type: text
    doc: Overrides pip's configured package index.
    match: '(https?|file)://[!-?A-~]+'
    compare: never
  wheels:
    type: path
    doc: A local package directory. Without `index_url`, it is the only source.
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
