//! The parameters of `file`, as `mgmt explain` lists them.

use crate::kind::{ParamInfo, ParamType, field};
use crate::kinds::common::check_command::FILE_CHECK;

pub(super) static FIELDS: &[ParamInfo] = &[
    field(
        "path",
        ParamType::Path,
        "`name`, if an absolute path",
        "The path to manage. A trailing slash means a directory.",
    ),
    field("dirname", ParamType::Path, "", "The parent directory. Use with `basename` instead of `path`."),
    field("basename", ParamType::Text, "", "The name within `dirname`. A trailing slash means a directory."),
    field(
        "state",
        ParamType::Choice(&["exists", "absent"]),
        "depends on `create`",
        "Whether the path exists. Removing a non-empty directory requires `recurse` and `force`.",
    ),
    field(
        "create",
        ParamType::Bool,
        "true if contents are given; false in the legacy format (`graph: NAME`)",
        "Without `state`: whether a missing file is created. With `false`, only an existing file is corrected.",
    ),
    field(
        "content",
        ParamType::Text,
        "contents are not managed",
        "The file's contents. An empty string makes an empty file.",
    ),
    field(
        "encoding",
        ParamType::Choice(&["text", "base64"]),
        "text",
        "The encoding of `content`. Use `base64` for binary data; whitespace is then ignored.",
    ),
    field(
        "source",
        ParamType::Path,
        "",
        "The file to copy or, with `recurse`, the directory. With `symlink`, the link's target: a relative target \
         starts at the link's directory, not the graph file's.",
    ),
    field(
        "fragments",
        ParamType::Paths,
        "",
        "Files to concatenate, in order. A directory expands to its regular files, sorted by name, each starting on a \
         new line.",
    ),
    field(
        "replace",
        ParamType::Bool,
        "true",
        "If false, never overwrite. An existing path or directory entry keeps its contents, type and link target, but \
         gets `owner`, `group` and `mode`.",
    ),
    field(
        "any_type",
        ParamType::Bool,
        "false",
        "For a path without a trailing slash: also accept a directory, symlink or special file, and manage only its \
         attributes. `state: exists` creates a missing path as a file.",
    ),
    field(
        "mode",
        ParamType::Text,
        "unchanged; see Permissions for new paths",
        "Permissions: octal (`0644`), or symbolic (`u+rwx,go-w`) to modify the current mode.",
    ),
    field(
        "directory_mode",
        ParamType::Text,
        "`mode`",
        "Permissions for the directory and, with `recurse`, its subdirectories. If this is set, regular files get \
         exactly `mode`, including its execute bits.",
    ),
    field(
        "owner",
        ParamType::Text,
        "unchanged",
        "The owner, by name or UID. With `symlink`, applies to the link itself.",
    ),
    field(
        "group",
        ParamType::Text,
        "unchanged",
        "The group, by name or GID. With `symlink`, applies to the link itself.",
    ),
    field(
        "acl",
        ParamType::Texts,
        "unchanged",
        "Access control list (ACL) entries, such as `user:anna:rw` and `group:web:rX`. Unlisted entries are removed; \
         `[]` removes all.",
    ),
    field(
        "default_acl",
        ParamType::Texts,
        "unchanged",
        "The ACL that a directory's new entries inherit, written like `acl`. May include `user::`, `group::` and \
         `other::`. If you omit those entries, they keep their values or, in a new default ACL, get the directory's \
         permissions.",
    ),
    field(
        "capabilities",
        ParamType::Texts,
        "not managed",
        "All of the file's Linux capabilities, such as `cap_net_bind_service=ep`. A bare name means `=ep`; `[]` \
         removes all.",
    ),
    field(
        "selinux",
        ParamType::Text,
        "new paths: the policy's label; otherwise unchanged",
        "The SELinux label: a type such as `httpd_sys_content_t`, `USER:ROLE:TYPE:LEVEL`, or `policy` for the type \
         that `restorecon` would set. Ignored for unlabelled files, as on hosts without SELinux.",
    ),
    field(
        "parents",
        ParamType::Bool,
        "false",
        "Create missing parent directories, with mode 0755 and owned by the agent's user. Existing directories are \
         not changed.",
    ),
    field(
        "recurse",
        ParamType::Bool,
        "false",
        "For a directory: create missing parents, copy the contents of `source`, and apply `owner`, `group` and \
         `mode` recursively. With `force` and `state: absent`: delete recursively.",
    ),
    field(
        "depth",
        ParamType::Count,
        "no limit",
        "With `recurse`: how many levels to manage. 0 means only the directory, and 1 includes its direct entries.",
    ),
    field(
        "ignore",
        ParamType::Texts,
        "",
        "With `recurse`: entries to exclude from copying, purging, changes and recursion. Each item is an exact \
         absolute path, or a glob (`*`, `?`, `[a-z]`) for names at any level. `*` also matches a leading dot.",
    ),
    field(
        "skip_managed",
        ParamType::Bool,
        "false",
        "With `recurse`: copy nothing into subdirectories that have their own resource, and change nothing in them.",
    ),
    field(
        "all_entries",
        ParamType::Bool,
        "true with `purge`, or without `source`",
        "With `recurse`: apply `owner`, `group` and `mode` to the whole destination, and not only to the copies.",
    ),
    field(
        "source_modes",
        ParamType::Bool,
        "true",
        "If false, ignore the permissions of `source`: unless you set `mode`, new files get 0644, new directories get \
         0755, and existing entries are unchanged.",
    ),
    field(
        "force",
        ParamType::Bool,
        "false",
        "Allow replacing a directory and its contents with a file, or a file with a directory.",
    ),
    field(
        "purge",
        ParamType::Bool,
        "false",
        "With `recurse`: delete entries that neither `source` nor another resource provides.",
    ),
    field(
        "keep_directories",
        ParamType::Bool,
        "false",
        "With `purge`: delete files and links at all levels, but keep directories. With `state: absent` and no \
         trailing slash: if the path is a directory, keep it and warn.",
    ),
    FILE_CHECK,
    UNSAFE_WRITES,
    field("symlink", ParamType::Bool, "false", "Create a symbolic link to `source`."),
    field(
        "durable",
        ParamType::Bool,
        "true",
        "Sync changes to disk. If false, a power loss may undo a change or leave an empty file.",
    ),
];

/// The parameter for `file`, `line` and `ini`.
pub(crate) const UNSAFE_WRITES: ParamInfo = field(
    "unsafe_writes",
    ParamType::Bool,
    "false",
    "Overwrite the existing file in place instead of replacing it, for a file that is bind-mounted into a container. \
     A reader may see a partly written file.",
);
