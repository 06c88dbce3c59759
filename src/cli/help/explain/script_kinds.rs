//! The topic `kinds`: how a site adds a kind of its own.

use super::topics::{ProseTopic, key_doc};

/// The topic.
pub const SCRIPT_KINDS: ProseTopic = ProseTopic {
    names: &["kinds", "kind", "kind.yaml"],
    paragraphs: &[
        "kinds: a site adds a kind as a folder kinds/NAME, beside the graph file or above it. It has a program `run` in \
         any language, and kind.yaml with these keys. A dot stands for a nested key, and P for a parameter.",
        "`run get` prints the present state as NAME=VALUE lines, and mgmt compares them. `run set` changes the host, \
         and has failed if `get` still differs afterwards. Both find each parameter in the variable p_NAME. The \
         lists of `needs`, `owns`, `writes` and `watch` may contain $p_NAME too.",
        "`mgmt kind new NAME` writes a working example, and `mgmt kind test` tries a kind on this host.",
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
            "`text`, `count`, `boolean`, `path`, `set`, `secret`, or a list of words. `seconds` and `days` are counts that a graph may write as `2w`.",
        ),
        key_doc("parameters.P.doc", "", "What the parameter means."),
        key_doc("parameters.P.required", "false", "Whether a graph has to give it."),
        key_doc(
            "parameters.P.default",
            "",
            "Without one, a parameter that is not given is empty, and is not compared.",
        ),
        key_doc("parameters.P.key", "false", "Keys say which thing is meant. Without any, a host has one such thing."),
        key_doc("parameters.P.match", "", "A regular expression for the whole value, or for each member of a set."),
        key_doc(
            "parameters.P.compare",
            "value",
            "`subset`: the host may have further members. `script`: `get` answers `same`, `differs` or \
             `differs: WORDS`, as it does for a secret. `never`: it is only an option of the script.",
        ),
        key_doc("parameters.P.rare", "false", "`mgmt explain` lists it apart from the common ones."),
        key_doc("needs.programs", "", "While one is missing, the resource waits for packages, and then fails."),
        key_doc("needs.paths", "", "The same for files and directories. They are watched."),
        key_doc("needs.units", "", "The `svc` and the package of each come first. They are watched."),
        key_doc("needs.users", "", "The `user` of each comes first. `needs.groups` is the same for groups."),
        key_doc("needs.resources", "", "These come first if the graph has them: `KIND`, `KIND[NAME]` or `KIND[KEYS]`."),
        key_doc("owns", "", "Paths that no other resource may manage. They are watched, and no purge removes them."),
        key_doc(
            "writes",
            "",
            "Paths that it changes and shares. With neither list, all that follows a change is `unknown` in a plan: \
             write `writes: []` if no other resource is affected.",
        ),
        key_doc("watch.paths", "", "A change of one leads to a check. With a slash at its end, that of a member too."),
        key_doc("watch.units", "", "The same for units of systemd."),
        key_doc("watch.command", "", "A line for the shell that keeps running. Its output leads to a check."),
        key_doc("watch.shared", "false", "One `command` serves all resources of the kind, and gets no parameters."),
        key_doc("watch.poll", "5m", "The time between the checks that no event asks for."),
        key_doc("timeout.get", "1m", "The time until `get` or `predict` is stopped."),
        key_doc("timeout.set", "10m", "The time until `set` is stopped."),
        key_doc("read_only", "true", "Whether `get` and `predict` see the files read-only, if mgmt runs as root."),
        key_doc("serial", "false", "One call at a time, in place of 16. Kinds with the same word here take turns."),
        key_doc(
            "undo",
            "false",
            "A deploy that goes back calls `run undo`, or `set` with the earlier answer of `get`.",
        ),
        key_doc("predict", "false", "While its needs are only planned, `run predict` prints what `get` will answer."),
        key_doc("refresh", "false", "A notification calls `run refresh`."),
        key_doc("batch", "false", "One `run get` answers for all resources that are due."),
        key_doc(
            "removal",
            "it is only named",
            "`{state: absent}` prunes a thing that mgmt has made and that has left the graph. Not for things with data.",
        ),
        key_doc("sees", "", "Script kinds. Each call also gets the parameters of all their resources in the graph."),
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
