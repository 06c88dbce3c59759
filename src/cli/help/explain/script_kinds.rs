//! The topic `kinds`: how a site adds a kind of its own.

use super::topics::{ProseTopic, key_doc};

/// The topic.
pub const SCRIPT_KINDS: ProseTopic = ProseTopic {
    names: &["kinds", "kind", "kind.yaml"],
    paragraphs: &[
        "kinds: to add a custom kind, create kinds/NAME next to the graph file or in a parent directory. It contains \
         an executable `run`, in any language, and a kind.yaml with these keys. Dots indicate nested keys, and P is a \
         parameter name.",
        "`run get` prints the current state as NAME=VALUE lines, which mgmt compares with the graph. `run set` changes \
         the host, and counts as failed if `get` still differs afterwards. Both receive parameters in p_NAME \
         environment variables. The `needs`, `owns`, `writes` and `watch` lists may also contain $p_NAME.",
        "`mgmt kind new NAME` writes a working example, and `mgmt kind test` tests a kind on this host.",
    ],
    keys: &[
        key_doc("protocol", "", "Required, and always 1."),
        key_doc("summary", "", "One line for `mgmt explain`, which also shows the graph in `example`."),
        key_doc(
            "notes",
            "",
            "Paragraphs for `mgmt explain`. Those after `## What is watched` or `## What can be undone` go into these \
             sections.",
        ),
        key_doc(
            "parameters.P.type",
            "text",
            "`text`, `count`, `boolean`, `path`, `set`, `secret`, or a list of allowed values. `seconds` and `days` \
             are counts that also accept durations such as `2w`.",
        ),
        key_doc("parameters.P.doc", "", "What the parameter means."),
        key_doc("parameters.P.required", "false", "Whether the parameter must be set."),
        key_doc(
            "parameters.P.default",
            "",
            "The default value. An omitted parameter without a default is empty and not compared.",
        ),
        key_doc(
            "parameters.P.key",
            "false",
            "Whether the parameter identifies the resource. A kind without keys has one instance per host.",
        ),
        key_doc("parameters.P.match", "", "A regular expression for the whole value, or for each member of a set."),
        key_doc(
            "parameters.P.compare",
            "value",
            "`subset`: the host may have extra members. `script`: `get` prints `same`, `differs` or `differs: WORDS`, \
             as for a secret. `never`: passed to the script, but not compared.",
        ),
        key_doc("parameters.P.rare", "false", "Whether `mgmt explain` lists the parameter as rare."),
        key_doc(
            "needs.programs",
            "",
            "Required commands. If one is missing, the resource waits for package installs before failing.",
        ),
        key_doc("needs.advice", "add its package to the graph", "The remedy in the error about a missing program."),
        key_doc("needs.paths", "", "Required files and directories, handled like `needs.programs` and watched."),
        key_doc(
            "needs.units",
            "",
            "Required systemd units, which are watched. Their `svc` and package are applied first.",
        ),
        key_doc(
            "needs.users",
            "",
            "Users whose `user` resources are applied first. `needs.groups` does the same for groups.",
        ),
        key_doc("needs.resources", "", "Resources to apply first, if declared: `KIND`, `KIND[NAME]` or `KIND[KEYS]`."),
        key_doc("owns", "", "Paths that no other resource may manage. They are watched and never purged."),
        key_doc(
            "backup",
            "true",
            "Whether mgmt copies the files in `owns` before a change. Turn it off for contents of no value, such as \
             swap space.",
        ),
        key_doc(
            "writes",
            "",
            "Shared paths that the script modifies. Without `owns` or `writes`, a plan shows a changing resource's \
             dependents as `unknown`. Use `writes: []` if no other resource is affected.",
        ),
        key_doc("precedes", "", "Files whose resources are applied after this one, such as a client's saved password."),
        key_doc(
            "watch.paths",
            "",
            "Paths whose changes trigger a check. A trailing slash includes a directory's entries.",
        ),
        key_doc("watch.units", "", "systemd units whose changes trigger a check."),
        key_doc("watch.command", "", "A long-running shell command whose output triggers a check."),
        key_doc("watch.shared", "false", "One `command` serves all resources of the kind, and gets no parameters."),
        key_doc("watch.poll", "5m", "The polling interval."),
        key_doc("timeout.get", "1m", "The timeout for `get` and `predict`."),
        key_doc("timeout.set", "10m", "The timeout for `set`."),
        key_doc("read_only", "true", "Whether `get` and `predict` see the files read-only, if mgmt runs as root."),
        key_doc(
            "serial",
            "false",
            "Run one call at a time instead of 16. Kinds that set the same name here share a lock.",
        ),
        key_doc("undo", "false", "On rollback, call `run undo`, or `set` with the values that `get` reported earlier."),
        key_doc(
            "predict",
            "false",
            "If `needs` do not exist yet, a plan calls `run predict` for the expected `get` output.",
        ),
        key_doc("refresh", "false", "A notification calls `run refresh`."),
        key_doc("batch", "false", "One `run get` checks all resources that are due."),
        key_doc(
            "holds_data",
            "false",
            "If an object that existed is found `absent`, mgmt recreates it, and warns until an operator confirms.",
        ),
        key_doc(
            "removal",
            "reported only",
            "`{state: absent}` lets mgmt prune an object that it created, once the resource is removed from the graph. \
             Avoid this for objects that hold data.",
        ),
        key_doc(
            "access.revoke",
            "",
            "Marks a kind that grants access, so that its remnants are warnings under `prune:`. `mgmt prune RESOURCE` \
             applies these values, such as `{login: false}`.",
        ),
        key_doc(
            "access.entries",
            "",
            "Each set whose entries grant access, with the set that revokes an entry, as in `{member_of: \
             not_member_of}`. An entry that is removed from the first set becomes a remnant.",
        ),
        key_doc(
            "access.unless",
            "",
            "Resources that grant no access: a regular expression for each parameter, as in `{action: deny}`.",
        ),
        key_doc("sees", "", "Script kinds whose resources' parameters are also passed to each call."),
    ],
    example: "\
protocol: 1
summary: sets the target that the host boots into
parameters:
  target:
    required: true
owns: [/etc/systemd/system/default.target]
undo: true",
};
