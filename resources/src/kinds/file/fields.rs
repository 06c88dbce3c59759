//! The parameters of `file`, as `mgmt explain` lists them.

use crate::kind::{ParamInfo, ParamType, field};
use crate::kinds::common::check_command::FILE_CHECK;

pub(super) static FIELDS: &[ParamInfo] = &[
    field(
        "path",
        ParamType::Path,
        "the name, if that is absolute",
        "The path to manage. A slash at the end means a directory.",
    ),
    field("dirname", ParamType::Path, "", "The directory of the path. With `basename`, an alternative to `path`."),
    field("basename", ParamType::Text, "", "The name in `dirname`. A slash at the end means a directory."),
    field(
        "state",
        ParamType::Choice(&["exists", "absent"]),
        "depends on `create`",
        "Whether the path exists. Removing a directory that is not empty takes `recurse` and `force`.",
    ),
    field(
        "create",
        ParamType::Bool,
        "true if contents are given; false in the first format (`graph: NAME`)",
        "Without `state`: whether a missing file is created. With `false`, only an existing file is corrected.",
    ),
    field("content", ParamType::Text, "contents are not managed", "The contents. An empty text makes an empty file."),
    field(
        "encoding",
        ParamType::Choice(&["text", "base64"]),
        "text",
        "How `content` is written. With `base64`, it is decoded to bytes, and whitespace is ignored.",
    ),
    field(
        "source",
        ParamType::Path,
        "",
        "The file to copy; for a directory with `recurse`, the directory to copy from. With `symlink`, the text of the \
         link: a relative one starts at the directory of the link, not of the graph file.",
    ),
    field(
        "fragments",
        ParamType::Paths,
        "",
        "Files to concatenate, in this order. A directory stands for its regular files, sorted by name, each of which \
         starts a new line.",
    ),
    field(
        "replace",
        ParamType::Bool,
        "true",
        "If false, contents or a link are written only if nothing is at the path. An existing entry, or member of a \
         directory, keeps its contents, type and target, but gets `owner`, `group` and `mode`.",
    ),
    field(
        "any_type",
        ParamType::Bool,
        "false",
        "For a path without a slash at the end: accept a directory, symbolic link or special file there, and manage \
         only its attributes. With `state: exists`, a missing path is created as a file.",
    ),
    field(
        "mode",
        ParamType::Text,
        "that of `source`, or 0644 for a new file, 0755 for a new directory; otherwise kept",
        "Permission bits: octal (0644), or symbolic (u+rwx,go-w) to change the present bits.",
    ),
    field(
        "directory_mode",
        ParamType::Text,
        "`mode`",
        "Permission bits for directories, instead of `mode`: for the path itself and, with `recurse`, below it. `mode` \
         then applies to regular files, as written.",
    ),
    field("owner", ParamType::Text, "kept", "The owner: a user name or number. With `symlink`, of the link itself."),
    field("group", ParamType::Text, "kept", "The group: a group name or number. With `symlink`, of the link itself."),
    field(
        "acl",
        ParamType::Texts,
        "kept",
        "The rights of further users and groups, such as `user:anna:rw` and `group:web:rX`. Other entries are removed; \
         `[]` removes all.",
    ),
    field(
        "default_acl",
        ParamType::Texts,
        "kept",
        "For a directory: the ACL that new members inherit, written like `acl`. It may also have `user::`, `group::` \
         and `other::`, which otherwise are kept, or start with the rights of the directory.",
    ),
    field(
        "capabilities",
        ParamType::Texts,
        "not managed",
        "All capabilities of a program, such as `cap_net_bind_service=ep`. A name alone means `=ep`; `[]` removes all.",
    ),
    field(
        "selinux",
        ParamType::Text,
        "that of the policy for a new entry; otherwise kept",
        "The SELinux label: a type such as `httpd_sys_content_t`, `USER:ROLE:TYPE:LEVEL`, or `policy` for the type that \
         `restorecon` gives. An entry without a label, as on a host without SELinux, is left alone.",
    ),
    field(
        "parents",
        ParamType::Bool,
        "false",
        "Create missing parent directories, with mode 0755 and the agent's user as owner. Existing ones and their \
         members are not changed.",
    ),
    field(
        "recurse",
        ParamType::Bool,
        "false",
        "For a directory: create missing parent directories, copy the members of `source`, and apply `owner`, `group` \
         and `mode` to everything in it. With `force` and `state: absent`: remove the directory with everything in it.",
    ),
    field(
        "depth",
        ParamType::Count,
        "no limit",
        "With `recurse`: how many levels below the directory are managed. 1 means its direct members, 0 only the \
         directory.",
    ),
    field(
        "ignore",
        ParamType::Texts,
        "",
        "With `recurse`: members that are not copied, purged, changed or entered. An item is a pattern for names at \
         any level (`*`, `?`, `[a-z]`; `*` also matches a dot at the start), or the exact absolute path of a member.",
    ),
    field(
        "skip_managed",
        ParamType::Bool,
        "false",
        "With `recurse`: do not enter a directory that has a resource of its own. Nothing in it is copied, purged or \
         changed.",
    ),
    field(
        "source_modes",
        ParamType::Bool,
        "true",
        "If false, the permission bits of `source` are not used: without `mode`, new copies get 0644, new directories \
         0755, and existing ones keep their bits.",
    ),
    field(
        "force",
        ParamType::Bool,
        "false",
        "Replace a directory (with everything in it) by a file, or a file by a directory.",
    ),
    field(
        "purge",
        ParamType::Bool,
        "false",
        "With `recurse`: remove members of the directory that neither `source` nor another resource provides.",
    ),
    field(
        "keep_directories",
        ParamType::Bool,
        "false",
        "With `purge`: remove files and links at all levels, but no directory. With `state: absent` and a path without \
         a slash at the end: leave a directory there, with a warning.",
    ),
    FILE_CHECK,
    field("symlink", ParamType::Bool, "false", "Make a symbolic link to `source`."),
    field(
        "durable",
        ParamType::Bool,
        "true",
        "Wait until changes are on stable storage. If false, a power loss may undo a change or leave an empty file.",
    ),
];
