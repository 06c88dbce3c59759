//! The topics `settings` and `etcd`. A test compares the keys and defaults with those that the agent reads.

use super::topics::{ProseTopic, key_doc};

pub(super) const SETTINGS: ProseTopic = ProseTopic {
    names: &["settings", "agent.yaml", "config"],
    paragraphs: &[
        "settings: the agent reads /etc/mgmt/agent.yaml, then agent.d/*.yaml next to it, then the `mgmt agent` \
         options. Later sources take precedence, and every key is optional. Dots indicate nested keys.",
        "Edits take effect immediately. While a setting is invalid, the agent reports drift but changes nothing. `mgmt \
         agent --print-config` shows each value and its source.",
        "Without a file argument, `mgmt plan`, `validate`, `values` and `expand` use the agent's graph and labels. \
         `mgmt apply` and `mgmt run` also use those labels for that graph, but ignore the agent's `noop` and limits.",
        "`yield_to` delays repairs while certain programs run, including repairs by `apply` and `run`. To add a \
         program, choose a name and set `covers` and either `lock` or `unit`. `certbot: false` removes the certbot \
         entry.",
    ],
    keys: &[
        key_doc("graph", "/etc/mgmt/graph.d", "The graph: a file, a directory, or Puppet code."),
        key_doc(
            "hostname",
            "",
            "This host's name. Defaults to the hostname at first start. A renamed host counts as a new host.",
        ),
        key_doc("address", "", "Overrides `facts.address`, normally the address on the default route."),
        key_doc("labels", "", "A map of names and values, for `hosts` and `facts.labels`."),
        key_doc("obey", "", "The site that this host accepts deploys from, as printed by `mgmt deploy keys`."),
        key_doc("noop", "false", "Dry-run mode: report drift, but change nothing."),
        key_doc("mesh.seeds", "", "Addresses of members to join, or of the hosts that bootstrap a mesh together."),
        key_doc("mesh.listen", "", "The address at which other hosts reach this one."),
        key_doc("mesh.token", "", "The token to join with, from `mgmt token create`."),
        key_doc(
            "mesh.token_file",
            "",
            "A file containing the join token or, with `expect`, the bootstrap hosts' shared secret.",
        ),
        key_doc("mesh.expect", "", "Bootstrap a mesh of this many hosts: the seeds, if there are exactly that many."),
        key_doc(
            "mesh.admit_for",
            "",
            "For this long after the bootstrap, such as `30d`, other hosts with the secret may join as agents.",
        ),
        key_doc("mesh.zone", "", "The location, such as eu/dc1/rack7. Masters are spread over zones."),
        key_doc(
            "mesh.new_cluster",
            "false",
            "Create a mesh with this host as its first master, unless already in a mesh. Set on one host only.",
        ),
        key_doc("mesh.leave_on_exit", "false", "Leave the mesh when the agent exits."),
        key_doc("mesh.mesh_converged", "false", "Count as converged only while all hosts of the mesh have converged."),
        key_doc("mesh.no_network", "false", "Run without a mesh."),
        key_doc("puppet.only", "", "Apply only these Puppet classes or tags."),
        key_doc("puppet.except", "", "Leave these classes or tags to Puppet."),
        key_doc(
            "puppet.collect_from",
            "",
            "Collect exported resources only from these hosts, with * and ?, or `none`.",
        ),
        key_doc("puppet.modulepath", "", "Puppet module directories. Defaults to those next to the code."),
        key_doc(
            "removals",
            "20",
            "Removal limit: larger purges and package removals wait for `mgmt confirm`. .inf is unlimited.",
        ),
        key_doc(
            "origins",
            "tell",
            "`tell` records who caused a drift and notifies their terminal; `record` sends no notice; `off` does neither.",
        ),
        key_doc(
            "yield_to.certbot.lock",
            "/etc/letsencrypt/.certbot.lock",
            "The program's lock file (fcntl, not flock). The file and its directories must be writable only by root.",
        ),
        key_doc(
            "yield_to.certbot.covers",
            "[/etc/nginx/, /etc/apache2/, /etc/httpd/, /etc/letsencrypt/, 'svc[*]']",
            "The resources that wait for the program, in `mgmt pause` syntax.",
        ),
        key_doc("yield_to.certbot.limit", "15m", "The longest wait for one run. Repairs then resume with a warning."),
        key_doc("yield_to.logrotate.unit", "logrotate.service", "The service that is active while the program runs."),
        key_doc("yield_to.logrotate.covers", "[/var/log/]", "The resources that wait for logrotate."),
        key_doc("yield_to.logrotate.limit", "15m", "The longest wait for one run of logrotate."),
        key_doc("undo.file_size", "1MiB", "The largest file to back up if mgmt wrote it. Others have no limit."),
        key_doc("undo.versions", "20", "Maximum backups per path."),
        key_doc("undo.files", "10000", "Maximum files copied per change. Further backups are hard links."),
        key_doc("undo.size", "256MiB", "Disk space limit for small backups that are not the newest of their path."),
        key_doc("undo.days", "7", "How long backups are kept."),
        key_doc("history.size", "64MiB", "Disk space limit for the history that `mgmt events --since` reads."),
        key_doc("history.days", "90", "How long the history is kept."),
        key_doc("metrics.listen", "", "Serve Prometheus metrics at this address, such as 127.0.0.1:9233."),
        key_doc("etcd.listen", "", "Serve the etcd v3 API at this loopback address, such as 127.0.0.1:2379."),
        key_doc("etcd.single_host", "false", "Serve the etcd API even on a single host, creating a mesh if needed."),
        key_doc("etcd.users", "", "Non-root etcd API users and their key prefixes (`mgmt explain etcd`)."),
        key_doc(
            "on_failure.command",
            "",
            "A command to run after a failure, as a list of arguments. It receives a JSON report.",
        ),
        key_doc("on_failure.user", "", "The user who runs the command."),
        key_doc("on_drift.command", "", "Like `on_failure.command`, but runs after drift."),
        key_doc("on_drift.user", "", "The user who runs the command."),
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
        "etcd: each agent can serve the `mgmt kv` store through the etcd v3 API (gRPC and JSON) on loopback. Enable \
         the API in /etc/mgmt/agent.yaml, or with `mgmt run --etcd-listen 127.0.0.1:2379`. The host must be in a mesh \
         with other hosts: see `mgmt join`. For a standalone host, set `etcd.single_host` or add --etcd-single-host.",
        "Keys, transactions, watches, leases and locks are supported, and `etcdctl elect` works. Passwords, TLS, \
         membership changes, snapshots, the Election service and the v2 API are not supported.",
        "Root can access all keys; other users are limited to their prefixes in `etcd.users`. To write, a non-admin \
         host also needs `mgmt cluster allow HOSTS PREFIX`. The agent logs each denied request with a fix. Every mesh \
         member can read these keys, so do not store secrets in them.",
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
