//! The topics on values, templates and modules.

use super::topics::{KeyDoc, ProseTopic, key_doc};

/// The topics of this file that are only a [`ProseTopic`].
pub(super) const PROSE_TOPICS: [&ProseTopic; 11] =
    [&VALUES, &LAYERS, &LOOPS, &TEMPLATES, &MODULES, &FACTS, &WAITING, &SECRETS, &TESTS, &UPGRADE, &DEPLOY];

const FOR_DOC: &str =
    "Once for each entry: `NAME in LIST`, or `KEY, VALUE in MAP`. A list of these is a loop in a loop.";
pub(super) const HOSTS_DOC: &str = "Only on hosts that match any of these names or labels: 'web*', role=web. They must also match \
                         each '&env=prod', and no '!web1'.";

/// The top-level keys that only the second format has.
pub const TOP_KEY_DOCS: [KeyDoc; 8] = [
    key_doc(
        "sections",
        "",
        "More resources, grouped by topic for readers: a list of maps with `name` and `resources`.",
    ),
    key_doc("values", "", "Its parameters, with their defaults (`mgmt explain values`)."),
    key_doc("entries", "", "What each entry of a list or map has, with defaults."),
    key_doc("layers", "", "Other values for some hosts (`mgmt explain layers`)."),
    key_doc("use", "", "The modules that it includes (`mgmt explain modules`)."),
    key_doc("meta", "", "Defaults for `meta` of its resources and modules, such as `noop: true`."),
    key_doc(
        "prune",
        "",
        "A unique name of this site. With it, what leaves the graph leaves the host (`mgmt prune --help`).",
    ),
    key_doc("deploy", "", "How `mgmt deploy` tries a version (`mgmt explain deploy`)."),
];

/// The keys of resources that only the second format has.
pub const RESOURCE_KEY_DOCS: [KeyDoc; 3] = [
    key_doc("for", "", FOR_DOC),
    key_doc("when", "", "Only if this expression is true. With a list, all must be."),
    key_doc("template", "", "For a file: the Jinja file that makes its contents (`mgmt explain templates`)."),
];

/// The topic `values`.
pub const VALUES: ProseTopic = ProseTopic {
    names: &["values", "entries", "expressions"],
    paragraphs: &[
        "values: the parameters of a graph file without `graph:`, with their defaults. An empty default means that \
         the value must be given on each host that uses it. A default may use other values, and follows them \
         through all layers.",
        "Any text may contain {{ EXPRESSION }}, in the language of Jinja. A text that is one expression keeps the \
         type of its result. YAML needs quotes around a text that begins with {{, and inside { } and [ ]. The tag \
         !text keeps braces as they are. {% %} and {# #} are special only in templates.",
        "A word without quotes prints as it is written, and equals that text: 1.10, 0644, no. It keeps its meaning: \
         no, off and False are false in a condition, and 1.5 is a number in arithmetic and order. A quoted 'no' and \
         the country NO are texts, and true. A value has the type of its default; a number also serves as a text. To \
         compare a number with a text such as '12' is an error.",
        "entries: what each entry of a list or map has, with defaults. An unknown key in an entry is an error, and \
         so is a missing one without a default.",
        "`mgmt values FILE` shows each value and where it comes from. `mgmt expand FILE` prints the plain graph.",
    ],
    keys: &[],
    example: r#"values:
  version: 1.10
  # Follows `version`, also when a layer changes that.
  release: shop-{{ version }}
  sites:
  - name: shop
entries:
  sites:
    # Without a default, so every site must have one.
    name:
    port: 80
resources:
  file:
  - path: /etc/release
    content: "{{ release }} {{ sites[0].port }}""#,
};

/// The topic `deploy`.
pub const DEPLOY: ProseTopic = ProseTopic {
    names: &["deploy", "deploys"],
    paragraphs: &[
        "deploy: how `mgmt deploy` tries a version of this site. It counts in the graph file that is deployed, not in \
         modules, and takes no expressions. Options of `mgmt deploy` win, but --site must agree with `site`.",
    ],
    keys: &[
        key_doc("site", "", "The name of the site. A folder that names it cannot go to another one by mistake."),
        key_doc("first", "", "The hosts of which one goes first: names, patterns or labels."),
        key_doc("soak", "2m", "How long a host must be well before others follow."),
        key_doc("limit", "30m", "A host that is not good after this time goes back."),
        key_doc("failures", "0", "How many hosts may fail before the deploy stops."),
        key_doc("reach", "", "TCP ports, besides that of SSH, which other hosts must still reach."),
        key_doc(
            "checks",
            "",
            "Shell commands that must pass on each host, before and after the change. A map has `cmd`, `hosts` to \
             choose hosts, and `before: false` for a check that counts only afterwards.",
        ),
        key_doc("undo", "", "Shell commands that run on a host when its old files are back."),
        key_doc("agent", "", "The oldest version of mgmt that may take it."),
    ],
    example: r#"deploy:
  site: prod
  soak: 1m
  # A version that closes this port goes back.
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
        "layers: other values for some hosts. The order is: defaults, the layers as written, `with` of the file \
         that uses this one, --set NAME=VALUE. The last one wins.",
        "NAME: replaces the whole value. NAME+: adds to the end of a list, or key by key to a map. NAME-: removes the \
         listed items or keys. Inside a map, KEY+: and KEY-: work at any depth, and an empty KEY-: removes that key. \
         MODULE/NAME: sets a value of a module, above its `with`. An undeclared name or another type is an error.",
        "`when` and `file` see the values so far, with those of `with` and --set on top. A value that has chosen a \
         layer cannot change in a later one.",
    ],
    keys: &[
        key_doc("hosts", "", HOSTS_DOC),
        key_doc("when", "", "Only if this expression is true. With a list, all must be."),
        key_doc("values", "", "The values, as a map."),
        key_doc("file", "", "A file with such a map, relative to the graph file. One that ends in .age is a secret."),
        key_doc("optional", "", "With true, the file may be missing."),
        key_doc("as", "", "The value that gets all the text of `file`, such as a private key."),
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
        "`when` takes only true or false, and sees the variables of `for`. One of them is `loop`, with index, index0, \
         first, last and length. An empty `hosts` is no host. An edge to a resource that `when` or `hosts` leaves out \
         is dropped.",
    ],
    keys: &[
        key_doc("for", "", FOR_DOC),
        key_doc("when", "", "Only if this expression is true. With a list, all must be."),
        key_doc("hosts", "", HOSTS_DOC),
    ],
    example: r#"values:
  people:
    anna: 2001
    bela: 2002
resources:
  user:
  # Makes user[bela]. The condition leaves anna out.
  - for: name, uid in people
    when: uid > 2001
    name: "{{ name }}"
    uid: "{{ uid }}""#,
};

/// The topic `templates`.
pub const TEMPLATES: ProseTopic = ProseTopic {
    names: &["templates", "template", "jinja", "filters"],
    paragraphs: &[
        "template: a Jinja file that makes the contents of a `file`. Its path is relative to the graph file. It \
         sees the values of that file, the variables of `for`, `facts` and `host`. Besides most filters of Jinja and \
         methods such as .items() and .split(), templates and expressions have:",
        "An undefined name or key is an error; ask with `is defined` or |default(…). Nothing is escaped. A line with \
         nothing but {% %} tags vanishes whole, and the last newline stays. A first line `#jinja2: lstrip_blocks: \
         True` sets options. Lines end as in Unix. ${# would open a comment and is an error: put it between {% raw %} \
         and {% endraw %}. {% include %} and {% import %} are relative to the template.",
    ],
    keys: &[
        key_doc(
            "file(PATH)",
            "",
            "The text of a file on this host, without its last newline. It is watched, and sensitive unless all users \
         may read it.",
        ),
        key_doc("exists(PATH)", "", "Whether a path exists on this host. It is watched."),
        key_doc("error(TEXT)", "", "Refuses the graph with this message."),
        key_doc("json, yaml", "", "The value as one line of JSON, or as YAML."),
        key_doc("quote", "", "The text as one word for a shell."),
        key_doc("sha256", "", "The hash of the text."),
        key_doc(
            "of Ansible",
            "",
            "b64decode, b64encode, basename, bool, checksum, combine, comment, dict2items, difference, dirname, extract, \
             flatten, from_json, from_yaml, hash, intersect, items2dict, log, mandatory, path_join, pow, product, root, \
             splitext, subelements, symmetric_difference, ternary, to_json, to_nice_json, to_nice_yaml, to_yaml, \
             type_debug, union; random and shuffle with a seed",
        ),
        key_doc("patterns", "", "regex_replace, regex_search, regex_findall, regex_escape, with the syntax of Python."),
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
        "use: includes other graph files as modules. A module sees its own values, `facts` and `host`, and nothing \
         else. Its relative paths start at its own file.",
        "Packages, units, files, users and keys have one name everywhere. Several resources for one of them are \
         merged, unless they contradict each other. A resource with a `path` needs no name, and edges may use the path. A \
         `name` beside a path, and the names of exec, noop, timer, msg and line, belong to the module: from outside \
         they are exec[app/migrate].",
        "A directory is a graph too. If its name ends in .d, its *.yaml files are one graph; each has its own \
         values and format. Any other directory stands for its graph.yaml. Modules, templates and value files are \
         watched like the graph file.",
    ],
    keys: &[
        key_doc("module", "", "A NAME for modules/NAME/graph.yaml beside this file or above it, or a path."),
        key_doc("name", "", "The name of this use. A second use of one module needs it."),
        key_doc("with", "", "Values for the module: a map, or an expression that gives one."),
        key_doc("after", "", "All its resources wait for these: module[NAME], or a resource such as pkg[curl]."),
        key_doc("notify", "", "A change of any of its resources refreshes these."),
        key_doc("hosts", "", HOSTS_DOC),
        key_doc("for", "", FOR_DOC),
        key_doc("when", "", "Only if this expression is true. With a list, all must be."),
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
        "`host` is the name of this host in the mesh. `facts` has what `mgmt facts --format yaml` prints, such \
         as:",
        "A running agent follows addresses, mounts, the host name, the SSH keys and os-release. A change renders \
         only the templates that use that fact. All other facts are read again with each new graph.",
    ],
    keys: &[
        key_doc("address", "", "The address of the interface with the default route."),
        key_doc("addresses", "", "A list of addresses for each interface."),
        key_doc("fqdn", "", "The name with its domain, from /etc/hosts."),
        key_doc("os", "", "id (debian), family (Debian, RedHat), version (a text), major (a number), codename."),
        key_doc("cpus, memory", "", "The number of processors, and bytes."),
        key_doc("architecture", "", "As the kernel calls it: x86_64, aarch64."),
        key_doc("mounts", "", "device and fstype for each mount point."),
        key_doc("ssh_host_keys", "", "The public keys: ed25519, ecdsa, rsa."),
        key_doc("labels", "", "Those of the settings, of the token, and of --label NAME=VALUE."),
    ],
    example: r#"values:
  workers: "{{ facts.cpus * 2 }}""#,
};

/// The topic `collect`.
pub const COLLECT: ProseTopic = ProseTopic {
    names: &["collect"],
    paragraphs: &[
        "collect: a list of items. An item without `kind` makes a value: a list of what hosts announce with `kv` \
         and `mapped: true`, a list of the hosts themselves, or a key of the mesh.",
        "What another host has written may be used in contents, in `env`, in `once` and in the `value` of a kv, \
         and nowhere else. An entry that does not fit `entries`, or has a line break, is skipped and reported. \
         `host` and `address` may be used anywhere. Use only these two in files that give rights, such as sudoers \
         and pg_hba.conf.",
        "An announcement goes when its resource leaves the graph, when its host is removed from the mesh, and with \
         `mgmt exports --forget`.",
    ],
    keys: &[
        key_doc(
            "map",
            "",
            "The name of the kv, with `*` and `?`. Each entry is {host, address, map, value}. Without it, {host, \
         address}.",
        ),
        key_doc("hosts", "", "Only from these hosts: names, never labels."),
        key_doc("min", "", "With fewer entries, the list is not there yet (`mgmt explain waiting`)."),
        key_doc("key", "", "A key of the mesh, instead of a list."),
        key_doc("default", "", "The value while that key is not set."),
        key_doc("as", "", "The name of the value, if it is not that of the map."),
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
        "A value can be not there yet: a list below its `min`, a key without a default, anything from a mesh that \
         has not answered, file(PATH) without such a file, or a secret that this host cannot open.",
        "A resource that uses it keeps its last version, and what comes after it waits. A `for`, `when` or `use` \
         keeps what it made last, and purges above that wait. All else continues. `plan` and `status` give the \
         reason. A run that ends by itself exits with 1 if something still waits.",
        "check: on a file or line, a command that must accept the new version, which is %. On a svc, it runs \
         before each start, reload or restart. If it fails, the old file or the running service stays, and nothing \
         is refreshed.",
        "once: on an exec, a text such as a version. One host of the mesh runs the command for this name and text, \
         and the others wait for its success.",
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
    # Change the text to run it once more.
    once: production 4.10"#,
};

/// The topic `secrets`.
pub const SECRETS: ProseTopic = ProseTopic {
    names: &["secrets", "secret", "age"],
    paragraphs: &[
        "A secret is a value file whose name ends in .age. It is encrypted for the hosts that its layer names, by \
         their ed25519 SSH host keys, and for the public keys in operators.pub beside the graph file. The commands \
         of `mgmt secret` take the hosts from the mesh, or from --mesh FILE.",
        "A resource that is made from a secret is sensitive. A secret is refused in an export, in a kv, and in a \
         name or path. A host that has joined later waits, and `mgmt status` names it until the next rekey. The \
         names of the values are not encrypted. The texts of secrets are blanked in all that tools print.",
        "For git, write `*.age diff=secret merge=secret` into .gitattributes. Then set diff.secret.textconv to \
         'mgmt secret show', and merge.secret.driver to 'mgmt secret merge %O %A %B %P --mesh fleet.yaml'.",
    ],
    keys: &[
        key_doc("edit FILE", "", "Opens it in an editor, with your key in ~/.ssh or --identity."),
        key_doc("encrypt FILE", "", "Replaces a value file, or a whole file such as a key, by FILE.age."),
        key_doc("rekey", "", "Encrypts all secrets again, after hosts or operators have changed."),
        key_doc("show FILE", "", "Prints its plain text."),
    ],
    example: r#"values:
  # Without a default: the secret gives it.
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
        "`mgmt test` runs the files tests/*.yaml beside a graph file, and those of its modules. Each is a list of \
         tests. A test expands the graph for an assumed host, and compares the result. Nothing is applied.",
    ],
    keys: &[
        key_doc("name", "", "The name of the test in the output."),
        key_doc("host", "host1", "The name of the host."),
        key_doc("facts", "", "Facts that differ from those of a Debian 13 with 2 processors and 4 GiB."),
        key_doc("values", "", "Values, above all layers."),
        key_doc("files", "", "The files that file(PATH) and exists(PATH) find, each with its text."),
        key_doc(
            "expect",
            "",
            "Resources that must be there, each with parameters that must be equal. `contains` and `lacks` look for \
             texts in its contents.",
        ),
        key_doc("absent", "", "Resources that must not be there."),
        key_doc("error", "", "A part of the error that the graph must have."),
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

/// The topic `upgrade`.
pub const UPGRADE: ProseTopic = ProseTopic {
    names: &["upgrade"],
    paragraphs: &[
        "Earlier releases read some graphs differently: `off` was true, 1.5 was a text, an empty `hosts` meant all \
         hosts, and templates lost or kept other white space.",
        "An upgrade alone changes no host. Where the result differs for a graph that a host has run, it holds those \
         resources and the purges above them, and `mgmt status` names them. `mgmt validate` names them beforehand, and \
         `mgmt plan` shows the changes. The hold ends with `mgmt resume --accept`, with an edit of the graph, and with \
         the next deploy. A host that has never run the graph holds nothing.",
        "Some kinds now find differences that earlier releases left alone. These are held in the same way. They depend \
         on the host, so `mgmt plan` names them, and `mgmt validate` does not.",
    ],
    keys: &[],
    example: r#"values:
  # This was true in a condition, and is false now.
  ssl: off"#,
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
