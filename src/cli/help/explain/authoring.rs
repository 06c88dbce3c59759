//! The topics on values, templates and modules.

use super::topics::{KeyDoc, ProseTopic, key_doc};

/// The topics of this file that are only a [`ProseTopic`].
pub(super) const PROSE_TOPICS: [&ProseTopic; 11] =
    [&NOTIFY, &VALUES, &LAYERS, &LOOPS, &TEMPLATES, &MODULES, &FACTS, &WAITING, &SECRETS, &TESTS, &DEPLOY];

const FOR_DOC: &str =
    "Repeat for each entry: `NAME in LIST`, or `KEY, VALUE in MAP`. For nested loops, give a list of loops.";
pub(super) const HOSTS_DOC: &str = "Apply only on hosts that match any listed name or label, such as `web*` or \
    `role=web`. Add `&env=prod` to keep only hosts with that label, or `!web1` to exclude a host.";

/// The top-level keys that only the second format has.
pub const TOP_KEY_DOCS: [KeyDoc; 9] = [
    key_doc(
        "sections",
        "",
        "More resources, grouped by topic for readers: a list of maps with `name` and `resources`.",
    ),
    key_doc("values", "", "The graph's variables and their defaults (`mgmt explain values`)."),
    key_doc("entries", "", "The keys and defaults for entries of a list or map value."),
    key_doc("layers", "", "Value overrides for selected hosts (`mgmt explain layers`)."),
    key_doc("use", "", "The modules to include (`mgmt explain modules`)."),
    key_doc(
        "ordered",
        "false",
        "Run the modules in `use` in written order, like the roles of a playbook, and refresh services last.",
    ),
    key_doc("meta", "", "`meta` defaults for this file's resources and modules, such as `noop: true`."),
    key_doc(
        "prune",
        "",
        "A unique site name. Enables pruning: cleaning up resources that you remove from the graph \
         (`mgmt help prune`).",
    ),
    key_doc("deploy", "", "Canary, health check and rollback settings (`mgmt explain deploy`)."),
];

/// The keys of resources that only the second format has.
pub const RESOURCE_KEY_DOCS: [KeyDoc; 3] = [
    key_doc("for", "", FOR_DOC),
    key_doc("when", "", "Apply only if this expression, or every expression in a list, is true."),
    key_doc(
        "template",
        "",
        "The Jinja template for a `file`, or for the block of a `line` (`mgmt explain templates`).",
    ),
];

/// The topic `values`.
pub const VALUES: ProseTopic = ProseTopic {
    names: &["values", "entries", "expressions"],
    paragraphs: &[
        "values: a graph file's variables and their defaults (not available in the legacy format). A value with an \
         empty default must be set on each host that uses it. A default may refer to other values, and sees their \
         overrides from all layers.",
        "Any string may contain a Jinja {{ EXPRESSION }}. A string that is a single expression keeps the result's \
         type. YAML needs quotes around a string that starts with {{, and around expressions inside { } and [ ]. The \
         !text tag keeps braces literal. {% %} and {# #} are special only in templates.",
        "Unquoted scalars such as 1.10, 0644 and no print exactly as written, and equal that string. They also keep \
         their type: no, off and False are false in conditions, and 1.5 is a number in arithmetic and ordering. A \
         quoted 'no' and the country code NO are strings, and count as true. A value has its default's type; numbers \
         are also accepted as strings. Comparing a number with a string such as '12' is an error.",
        "entries: the keys and defaults for entries of a list or map value. Unknown keys are errors, and keys without \
         a default are required.",
        "`mgmt values FILE` shows each value and where it comes from. `mgmt expand FILE` prints the plain graph.",
    ],
    keys: &[],
    example: r#"values:
  version: 1.10
  # Follows `version`, even if a layer overrides it.
  release: shop-{{ version }}
  sites:
  - name: shop
entries:
  sites:
    # No default, so every site must have a name.
    name:
    port: 80
resources:
  file:
  - path: /etc/release
    content: "{{ release }} {{ sites[0].port }}""#,
};

/// The topic `notify`.
const NOTIFY: ProseTopic = ProseTopic {
    names: &["notify", "handler", "handlers", "refresh"],
    paragraphs: &[
        "notify: a list of resources to refresh when this resource changes, like Ansible handlers. Any resource can \
         have `notify`. The listed resources run after this resource, as if they had `after`.",
        "A refreshed `svc` is reloaded, or restarted if it cannot reload; set `refresh: restart` to always restart. A \
         refreshed `exec` runs its command; with `refreshonly: true`, the command runs only when notified.",
        "To log a message, like Puppet's notify resource, use `msg` (`mgmt explain msg`).",
    ],
    keys: &[],
    example: r#"resources:
  file:
  - path: /etc/nginx/conf.d/tokens.conf
    content: "server_tokens off;\n"
    notify:
    - svc[nginx]
  svc:
  - name: nginx
    state: running"#,
};

/// The topic `deploy`.
pub const DEPLOY: ProseTopic = ProseTopic {
    names: &["deploy", "deploys"],
    paragraphs: &[
        "deploy: the site's canary, health check and rollback settings. They are read from the deployed graph file, \
         not from modules, and cannot contain expressions. `mgmt deploy` options take precedence, but --site must \
         match `site`. `mgmt apply --agent` uses `checks`, `undo` and `limit` too.",
    ],
    keys: &[
        key_doc("site", "", "The site name. Prevents deploying this directory to the wrong site."),
        key_doc("first", "", "Canary candidates: names, patterns or labels."),
        key_doc(
            "stop_after",
            "",
            "`canary`, or the hosts that go first. The deploy then waits for `mgmt deploy continue`.",
        ),
        key_doc(
            "soak",
            "2m",
            "How long each host must stay healthy. If unset, hosts after their group's canary need only 15s.",
        ),
        key_doc("limit", "30m", "A host rolls back if it is not healthy after this time."),
        key_doc("failures", "0", "How many hosts may fail before the deploy stops."),
        key_doc("reach", "", "TCP ports, besides SSH, that must stay reachable from other hosts."),
        key_doc(
            "checks",
            "",
            "Health checks: shell commands that must pass on each host, before and after the change. An entry can be a \
             map with `cmd`, `hosts`, and `before: false` to require success only afterwards.",
        ),
        key_doc("undo", "", "Shell commands to run after a rollback restores a host's files."),
        key_doc("agent", "", "The minimum mgmt version that a host needs for this deploy."),
    ],
    example: r#"deploy:
  site: prod
  soak: 1m
  # A version that closes this port is rolled back.
  reach:
  - 443
  checks:
  - test -s /etc/hosts
  - cmd: curl -fs localhost/health
    hosts: role=web
    before: false
resources:
  noop:
  - name: ready
"#,
};

/// The topic `layers`.
pub const LAYERS: ProseTopic = ProseTopic {
    names: &["layers", "layer", "set"],
    paragraphs: &[
        "layers: a list at the top level of a graph file. Each layer selects some hosts, and overrides the defaults \
         under `values` for them, like Ansible's group_vars. A later layer wins over an earlier one. A value that is \
         passed to a module (`with`) wins over the module's layers, and --set NAME=VALUE wins over everything.",
        "NAME: replaces the whole value. NAME+: appends to a list or merges into a map. NAME-: removes the listed \
         items or keys. Inside a map, KEY+: and KEY-: work at any depth, and an empty KEY-: removes that key. \
         MODULE/NAME: sets a module's value, overriding `with`. Undeclared names and mismatched types are errors.",
        "`when` and `file` see the values from earlier layers, overridden by `with` and --set. Once a value has \
         selected a layer, later layers cannot change that value.",
    ],
    keys: &[
        key_doc("hosts", "", HOSTS_DOC),
        key_doc("when", "", "Apply only if this expression, or every expression in a list, is true."),
        key_doc("values", "", "The values, as a map."),
        key_doc("file", "", "A value file, relative to the graph file. Files ending in .age are secrets."),
        key_doc("optional", "", "Whether the file may be missing."),
        key_doc("as", "", "The value that receives the whole contents of `file`, such as a private key."),
        key_doc("public", "", "Values in a secret `file` that are not confidential, and that mgmt need not hide."),
    ],
    example: r#"values:
  port: 80
  admins:
  - anna
layers:
- hosts: ['web*']
  values:
    port: 8080
    # With +, bela is added and anna stays.
    admins+:
    - bela
# Only a host with values of its own needs a file.
- file: values/{{ host }}.yaml
  optional: true"#,
};

/// The topic `loops`.
pub const LOOPS: ProseTopic = ProseTopic {
    names: &["loops", "for", "when", "hosts"],
    paragraphs: &[
        "for, when and hosts work on resources, edges and `use`. `for` and `when` are expressions without braces.",
        "`when` must evaluate to a boolean, and can use the `for` variables. These include `loop`, with index, index0, \
         first, last and length. An empty `hosts` matches no host. Edges to resources skipped by `when` or `hosts` are \
         dropped.",
    ],
    keys: &[
        key_doc("for", "", FOR_DOC),
        key_doc("when", "", "Apply only if this expression, or every expression in a list, is true."),
        key_doc("hosts", "", HOSTS_DOC),
    ],
    example: r#"values:
  people:
    anna: 2001
    bela: 2002
resources:
  user:
  # Declares user[bela]. The condition skips anna.
  - for: name, uid in people
    when: uid > 2001
    name: "{{ name }}"
    uid: "{{ uid }}""#,
};

/// The topic `templates`.
pub const TEMPLATES: ProseTopic = ProseTopic {
    names: &["templates", "template", "jinja", "filters"],
    paragraphs: &[
        "template: the Jinja template for a `file` or a `line` block, relative to the graph file. Templates can use that \
         graph file's values, the `for` variables, `facts` and `host`. Templates and expressions support most Jinja filters, \
         methods such as .items() and .split(), and the following:",
        "An undefined name or key is an error; use `is defined` or |default(…). Output is not escaped. Lines \
         containing only {% %} tags are removed, and the final newline is kept. Set options on the first line, as in \
         `#jinja2: lstrip_blocks: True`. Output has Unix line endings. ${# would open a comment and is an error: put \
         it between {% raw %} and {% endraw %}. {% include %} and {% import %} are relative to the template.",
    ],
    keys: &[
        key_doc(
            "file(PATH)",
            "",
            "The contents of a file on this host, without the final newline. The file is watched, and sensitive unless \
             world-readable.",
        ),
        key_doc("exists(PATH)", "", "Whether a path exists on this host. It is watched."),
        key_doc("error(TEXT)", "", "Rejects the graph with this message."),
        key_doc("json, yaml", "", "The value as one line of JSON, or as YAML."),
        key_doc("quote", "", "The string, shell-quoted."),
        key_doc("sha256", "", "The string's hash."),
        key_doc(
            // This name is part of the released JSON output.
            "of Ansible",
            "",
            "b64decode, b64encode, basename, bool, checksum, combine, comment, dict2items, difference, dirname, \
             extract, flatten, from_json, from_yaml, hash, intersect, items2dict, log, mandatory, path_join, pow, \
             product, root, splitext, subelements, symmetric_difference, ternary, to_json, to_nice_json, to_nice_yaml, \
             to_yaml, type_debug, union; random and shuffle with a seed",
        ),
        key_doc("patterns", "", "regex_replace, regex_search, regex_findall, regex_escape, with Python syntax."),
        key_doc(
            "tests",
            "",
            "is version('1.10', '>='), match, search, regex, contains, subset, superset, any, all, truthy, falsy, abs",
        ),
    ],
    example: r#"{% for backend in backends %}
server {{ backend.host }} {{ backend.address }}:{{ backend.value }}
{% endfor %}"#,
};

/// The topic `modules`.
pub const MODULES: ProseTopic = ProseTopic {
    names: &["modules", "module", "use", "with"],
    paragraphs: &[
        "use: includes other graph files as modules. A module sees only its own values, `facts` and `host`. Paths are \
         relative to the module's file.",
        "Names of packages, units, files, users and keys are global. Duplicate declarations are merged unless they \
         conflict. A resource with a `path` needs no name, and edges may use the path. A `name` given alongside a path \
         is local to the module, as are exec, noop, timer, msg and line names. From outside, write exec[app/migrate].",
        "Modules run in parallel. With `ordered: true` beside `use`, they run in written order, a failure blocks the \
         later ones, and services are refreshed after the last one. A service that a resource lists in `after` is \
         refreshed before that resource instead.",
        "A graph can also be a directory. If the directory name ends in .d, its *.yaml files form one graph, each with \
         its own values and format. Otherwise, mgmt reads its graph.yaml. Modules, templates and value files are \
         watched like the graph file.",
    ],
    keys: &[
        key_doc("module", "", "A path, or a NAME to load modules/NAME/graph.yaml from this or a parent directory."),
        key_doc("name", "", "The instance name. Required to include a module again."),
        key_doc("with", "", "Values for the module: a map, or an expression that gives one."),
        key_doc("pass", "", "Values to pass on under their own names. `app_*` passes all that both files declare."),
        key_doc("after", "", "Dependencies of the whole module: module[NAME], or a resource such as pkg[curl]."),
        key_doc("notify", "", "Resources to refresh when any resource in the module changes."),
        key_doc("hosts", "", HOSTS_DOC),
        key_doc("for", "", FOR_DOC),
        key_doc("when", "", "Apply only if this expression, or every expression in a list, is true."),
    ],
    example: r#"use:
# Reads modules/nginx/graph.yaml.
- module: nginx
  hosts: ['web*']
  with:
    connections: 4096"#,
};

/// The topic `facts`.
pub const FACTS: ProseTopic = ProseTopic {
    names: &["facts", "labels", "host"],
    paragraphs: &[
        "`host` is this host's name in the mesh. `facts` contains the output of `mgmt facts --format yaml`, including:",
        "The agent watches addresses, mounts, the hostname, SSH keys and os-release. When a fact changes, only \
         templates that use it are rendered again. Other facts are reread with each new graph.",
    ],
    keys: &[
        key_doc("address", "", "The address of the interface with the default route."),
        key_doc("addresses", "", "A list of addresses for each interface."),
        key_doc("fqdn", "", "The fully qualified domain name, from /etc/hosts."),
        key_doc("os", "", "id (debian), family (Debian, RedHat), version (a string), major (a number), codename."),
        key_doc("cpus, memory", "", "The CPU count, and memory in bytes."),
        key_doc("architecture", "", "The kernel's architecture name: x86_64, aarch64."),
        key_doc("mounts", "", "device and fstype for each mount point."),
        key_doc("ssh_host_keys", "", "The public keys: ed25519, ecdsa, rsa."),
        key_doc("labels", "", "Labels from the agent settings, the join token and --label NAME=VALUE."),
    ],
    example: r#"values:
  workers: "{{ facts.cpus * 2 }}""#,
};

/// The topic `collect`.
pub const COLLECT: ProseTopic = ProseTopic {
    names: &["collect"],
    paragraphs: &[
        "collect: a list of items to read from the mesh. An item without `kind` defines a value: a list of \
         announcements (values that hosts share with `kv` and `mapped: true`), a list of hosts, or a single mesh key.",
        "Data from other hosts is allowed only in contents, `env`, `once` and a kv's `value`. Entries that do not \
         match `entries`, or contain a line break, are skipped and reported. `host` and `address` are allowed \
         anywhere. Use only these two in files that grant access, such as sudoers and pg_hba.conf.",
        "An announcement is withdrawn when you remove its resource from the graph, remove its host from the mesh, or \
         run `mgmt exports --forget`.",
    ],
    keys: &[
        key_doc(
            "map",
            "",
            "The kv name, with `*` and `?` wildcards. Each entry is {host, address, map, value}, or {host, address} if \
             `map` is omitted.",
        ),
        key_doc("hosts", "", "Only from these hosts: names, never labels."),
        key_doc("min", "", "Wait until the list has this many entries (`mgmt explain waiting`)."),
        key_doc("key", "", "A single mesh key to read, instead of a list."),
        key_doc("default", "", "The value to use while `key` is unset."),
        key_doc("as", "", "The value's name. Defaults to the map's name."),
    ],
    example: r#"entries:
  # Every announcement must be a number.
  backends: 0
collect:
- map: backends
  hosts: ['web*']
  min: 1
resources:
  kv:
  # Each web host announces its port.
  - name: backends
    hosts: ['web*']
    mapped: true
    value: 8080"#,
};

/// The topic `waiting`.
pub const WAITING: ProseTopic = ProseTopic {
    names: &["waiting", "check", "once"],
    paragraphs: &[
        "Some values may not be available yet: a list shorter than its `min`, an unset key without a default, data \
         from a mesh that has not responded, file(PATH) for a missing file, or a secret that this host cannot decrypt.",
        "A resource that uses an unavailable value keeps its last version, and its dependents wait. A `for`, `when` or \
         `use` keeps its previous resources, and purges of their parent directories wait. Everything else continues. \
         `plan` and `status` show the reason. A one-shot run exits with 1 if anything is still waiting.",
        "check: a validation command. On a file or line, % stands for the new version of the file. On a svc, the \
         command runs before each start, reload or restart. If validation fails, the old file or running service is \
         kept, and nothing is refreshed.",
        "once: on an exec, a string such as a version. Only one host in the mesh runs the command for each resource \
         name and string. The other hosts wait for it to succeed.",
    ],
    keys: &[],
    example: r#"resources:
  file:
  # Waits until /srv/rules exists.
  - path: /etc/sudoers.d/local
    content: "{{ file('/srv/rules') }}\n"
    check: visudo -cf %
  exec:
  - name: migrate
    cmd: /opt/shop/migrate
    # Change this string to run the command again.
    once: production 4.10"#,
};

/// The topic `secrets`.
pub const SECRETS: ProseTopic = ProseTopic {
    names: &["secrets", "secret", "age"],
    paragraphs: &[
        "A secret is a value file whose name ends in .age. It is encrypted to the ed25519 SSH host keys of the hosts \
         that its layer selects, and to the public keys in operators.pub next to the graph file. `mgmt secret` reads \
         the host list from the mesh, or from --mesh FILE.",
        "A resource that uses a secret is sensitive. Secrets are not allowed in exports, kv resources, names or paths. \
         A newly joined host waits for the next rekey, and `mgmt status` reports this. Value names are not encrypted. \
         Secrets are redacted from all tool output.",
        "For git, write `*.age diff=secret merge=secret` into .gitattributes. Then set diff.secret.textconv to \
         'mgmt secret show', and merge.secret.driver to 'mgmt secret merge %O %A %B %P --mesh fleet.yaml'.",
    ],
    keys: &[
        key_doc("edit FILE", "", "Opens the secret in an editor, using your key from ~/.ssh or --identity."),
        key_doc("encrypt FILE", "", "Replaces a value file, or any other file such as a key, with FILE.age."),
        key_doc("rekey", "", "Re-encrypts all secrets after hosts or operators change."),
        key_doc("show FILE", "", "Prints the decrypted secret."),
    ],
    example: r#"values:
  # No default: the secret provides the value.
  password:
layers:
# Only these hosts can decrypt the file.
- hosts: ['db*']
  file: secrets/db.yaml.age"#,
};

/// The topic `tests`.
pub const TESTS: ProseTopic = ProseTopic {
    names: &["tests", "test"],
    paragraphs: &[
        "`mgmt test` runs the tests/*.yaml files next to a graph file and its modules. Each file is a list of tests. A \
         test expands the graph for a simulated host and checks the result. Nothing is applied.",
    ],
    keys: &[
        key_doc("name", "", "The name of the test in the output."),
        key_doc("host", "host1", "The name of the host."),
        key_doc("facts", "", "Overrides for the default facts: Debian 13, 2 CPUs and 4 GiB."),
        key_doc("values", "", "Values that override all layers."),
        key_doc("files", "", "Simulated files and their contents, for file(PATH) and exists(PATH)."),
        key_doc(
            "expect",
            "",
            "Resources that must exist, with their expected parameters. `contains` and `lacks` search the contents for \
             strings.",
        ),
        key_doc("absent", "", "Resources that must not exist."),
        key_doc("error", "", "A substring of the expected error."),
    ],
    example: r#"- name: TLS moves the port
  values:
    tls: true
  expect:
    file[/etc/shop.conf]:
      mode: '0644'
      contains:
      - listen 443
  absent:
  - svc[redirect]"#,
};

#[cfg(test)]
mod tests {
    use super::*;
    use mgmt_site::assemble::expand::{LAYER_KEYS, MESH_ITEM_KEYS, USE_KEYS};

    #[test]
    fn the_tables_have_the_keys_that_are_read() {
        for (topic, keys) in [
            (LAYERS, &LAYER_KEYS[..]),
            (DEPLOY, &mgmt_site::deploy_settings::DEPLOY_KEYS),
            (MODULES, &USE_KEYS),
            (TESTS, &mgmt_site::expectations::TEST_KEYS),
            (COLLECT, &MESH_ITEM_KEYS),
        ] {
            assert_eq!(topic.keys.iter().map(|key| key.name).collect::<Vec<_>>(), keys);
        }
    }
}
