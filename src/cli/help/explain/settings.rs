//! The topics `settings` and `etcd`. A test compares the keys and defaults with those that the agent reads.

use super::topics::{ProseTopic, key_doc};

pub(super) const SETTINGS: ProseTopic = ProseTopic {
    names: &["settings", "agent.yaml", "config"],
    paragraphs: &[
        "settings: what the service reads from /etc/mgmt/agent.yaml, then from agent.d/*.yaml beside it, then from the \
         options of `mgmt agent`. The later one wins, and every key is optional. A dot stands for a nested key.",
        "An edit counts at once. While a setting is wrong, the agent checks and reports, but changes nothing. \
         `mgmt agent --print-config` shows each value and where it comes from.",
        "Without a file, `mgmt plan`, `validate`, `values` and `expand` mean the graph of the service, with its \
         labels. `mgmt apply` and `mgmt run` use those labels for that graph too, but not `noop` or the limits.",
        "`yield_to` names the programs that repairs wait for, also those of `apply` and `run`. Add one under a name of \
         your choice, with `covers` and either `lock` or `unit`. `certbot: false` removes that entry.",
    ],
    keys: &[
        key_doc("graph", "/etc/mgmt/graph.d", "The graph: a file, a directory, or Puppet code."),
        key_doc(
            "hostname",
            "",
            "The name of this host, if not that of the machine at the first start. Another name is another host.",
        ),
        key_doc("address", "", "`facts.address`, if not the address of the default route."),
        key_doc("labels", "", "A map of names and values, for `hosts` and `facts.labels`."),
        key_doc("obey", "", "The site whose versions this host takes, as `mgmt deploy keys` prints it."),
        key_doc("noop", "false", "Report drift, and change nothing."),
        key_doc("mesh.seeds", "", "The addresses of members to join, or of the hosts that found a mesh together."),
        key_doc("mesh.listen", "", "The address at which other hosts reach this one."),
        key_doc("mesh.token", "", "The token to join with, from `mgmt token create`."),
        key_doc(
            "mesh.token_file",
            "",
            "A file with the token; with `expect`, with the secret that all founding hosts share.",
        ),
        key_doc("mesh.expect", "", "Found a mesh of this many hosts, as soon as a majority of them agrees."),
        key_doc("mesh.zone", "", "The location, such as eu/dc1/rack7. Masters are spread over zones."),
        key_doc(
            "mesh.new_cluster",
            "false",
            "Found a mesh with this host as its first master, unless it is in one. Set it on one host only.",
        ),
        key_doc("mesh.leave_on_exit", "false", "Leave the mesh when the agent ends."),
        key_doc("mesh.mesh_converged", "false", "Count as converged only while all hosts of the mesh have converged."),
        key_doc("mesh.no_network", "false", "Take no part in a mesh."),
        key_doc("puppet.only", "", "With Puppet code: take only these classes or tags."),
        key_doc("puppet.except", "", "Leave these classes or tags to Puppet."),
        key_doc(
            "puppet.collect_from",
            "",
            "Collect exported resources only from these hosts, with * and ?, or `none`.",
        ),
        key_doc("puppet.modulepath", "", "The directories of modules, if not those beside the code."),
        key_doc(
            "removals",
            "20",
            "A purge or package change that removes more waits for `mgmt resume --accept`. .inf: no limit.",
        ),
        key_doc(
            "yield_to.certbot.lock",
            "/etc/letsencrypt/.certbot.lock",
            "The file that the program locks with fcntl, not flock. Only root may write it and its directories.",
        ),
        key_doc(
            "yield_to.certbot.covers",
            "[/etc/nginx/, /etc/apache2/, /etc/httpd/, /etc/letsencrypt/, 'svc[*]']",
            "The resources that wait while it runs, as for `mgmt pause`.",
        ),
        key_doc("yield_to.certbot.limit", "15m", "After this wait for one run, repairs go on with a warning."),
        key_doc("yield_to.logrotate.unit", "logrotate.service", "The service that is active while the program runs."),
        key_doc("yield_to.logrotate.covers", "[/var/log/]", "The resources that wait for logrotate."),
        key_doc("yield_to.logrotate.limit", "15m", "The longest wait for one run of logrotate."),
        key_doc("undo.file_size", "1MiB", "A larger file is not kept for `mgmt undo`."),
        key_doc("undo.versions", "20", "The most versions that are kept of one path."),
        key_doc("undo.files", "10000", "The most files that are kept of one change."),
        key_doc("undo.size", "256MiB", "The space for all kept versions."),
        key_doc("undo.days", "7", "How long a version is kept."),
        key_doc("history.size", "64MiB", "The space for the history that `mgmt events --since` reads."),
        key_doc("history.days", "90", "How long the history is kept."),
        key_doc("metrics.listen", "", "Serve the metrics for Prometheus at this address, such as 127.0.0.1:9233."),
        key_doc("etcd.listen", "", "Offer etcd's v3 API at this loopback address, such as 127.0.0.1:2379."),
        key_doc(
            "etcd.single_host",
            "false",
            "Offer it although this host is alone in its mesh; found one if it has none.",
        ),
        key_doc("etcd.users", "", "The users besides root who may use it, with their prefixes: `mgmt explain etcd`."),
        key_doc(
            "on_failure.command",
            "",
            "A program and its arguments, as a list. It runs after a failure, and reads a report in JSON.",
        ),
        key_doc("on_failure.user", "", "The user that it runs as."),
        key_doc("on_drift.command", "", "The same, after drift."),
        key_doc("on_drift.user", "", "The user that it runs as."),
    ],
    example: "\
graph: /srv/site
labels:
  role: web
# Keep replaced files for a month, to cover a holiday.
undo:
  days: 30",
};

pub(super) const ETCD: ProseTopic = ProseTopic {
    names: &["etcd", "etcdctl"],
    paragraphs: &[
        "etcd: each agent can offer etcd's v3 API on loopback, by gRPC and JSON, on the keys of `mgmt kv`. Turn it on \
         in /etc/mgmt/agent.yaml, or with `mgmt run --etcd-listen 127.0.0.1:2379`. The host must be in a mesh with \
         others: see `mgmt join`. For one host on its own, set `etcd.single_host` or add --etcd-single-host.",
        "Keys, transactions, watches and leases are offered, and so `etcdctl lock` and `elect` work. Passwords, TLS, \
         changes of members, snapshots, the Lock and Election services and the v2 API are not.",
        "Root may use all keys, and other users the prefixes in `etcd.users`. To write, a host that is no admin also \
         needs `mgmt cluster allow HOSTS PREFIX`. The agent logs each refusal with its remedy. Every member of the \
         mesh can read these keys, so store no secrets in them.",
    ],
    keys: &[],
    example: "\
etcd:
  listen: 127.0.0.1:2379
  users:
    postgres:
      write: [/service/]
    traefik:
      read: [traefik]",
};
