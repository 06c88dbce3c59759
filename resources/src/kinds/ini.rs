//! The `ini` kind: one setting in an INI file that other programs also edit.
//!
//! All other bytes of the file stay as they are, and a new version is written atomically. Must not know what the
//! settings mean.

mod setting;
mod syntax;
#[cfg(test)]
mod tests;
mod touched;

use crate::kind::{BuildContext, BuiltResource, KindInfo, ParamInfo, ParamProblem, ParamType, Params, field};
use crate::kinds::common::check_command::FILE_CHECK;
use crate::kinds::file::UNSAFE_WRITES;
use crate::kinds::file::edited::FileEdit as _;
use crate::kinds::line::text_file::{CREATE_FILE, build_resource, parse_path, part_objects};
use crate::objects::{Declaration, Evidence, ManagedObject, PruneRule};
use crate::traits::{CreatedPaths, Identity, KindTraits, Subject};
use std::path::Path;

use setting::{FileSyntax, IniSetting, comment_sign};
use syntax::section_name;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "ini",
    traits: KindTraits {
        identity: Identity::Label,
        subject: Subject::FilePart,
        paths: CreatedPaths::At(&["path"]),
        content_fields: &["section", "key", "value"],
        foreign_fields: &["value"],
        ..KindTraits::RESTORED
    },
    summary: "manages one setting in an INI file",
    notes: "\
Manages one key in one section, such as `[main]`, and leaves the rest of the file untouched. Sections and keys are
case-sensitive, and a section that appears twice is treated as one section. Lines starting with `#` or `;` are comments.

A missing key is added below its commented-out form, such as `;port = 80`, or else after the section's last non-empty
line. A missing section is appended to the file. Sections are never removed.

The edited file keeps its encoding, line endings, mode and owner. As with `line`, the resource fails if the file has NUL
bytes, or if the setting is not ASCII and the file is neither UTF-8 nor UTF-16 with a byte-order mark. mgmt does not follow symlinks. Several resources can
edit one file, but `mgmt validate` rejects two resources for the same key.

## Whitespace, quotes and comments

mgmt recognizes a key followed by `=` or `:`, with any indentation or spacing, and preserves that layout. A key alone
on its line has an empty value.

As in systemd, the value is the rest of the line, trimmed, including quotes and any trailing comment. In `*.cnf`,
PostgreSQL and PHP files, a trailing comment is not part of the value, so mgmt keeps it when changing the value. With
`repeated: all`, changing a value always removes its trailing comment.

## Repeated keys and multi-line values

If a key appears several times with different values, as in a list, the resource fails without editing the file.
With `repeated: all`, mgmt sets every occurrence to `value`. `state: absent` removes every occurrence. If you combine
`state: absent` with `value`, and the occurrences have different values, the resource fails. To remove a single list
entry, use `line`.

The resource fails if the key's existing value continues on the next line, by backslash or indentation. The resource
also fails if the file spells the key in a different case (`Port` instead of `port`), unless you set `repeated: all`. If
only a space separates key and value, as in `Port 22`, set `separator: ' '`. SSH configuration files do not need this.

## SSH and shell configuration files

In `sshd_config`, `ssh_config`, their `.d` directories and `.ssh`, keys are case-insensitive, and nothing below the
first `Match` or `Host` line is changed. In /etc/default, /etc/sysconfig, /etc/environment and /etc/locale.conf, new
lines have no spaces around `=`, and `export` may precede a key.

mgmt checks only this key in this file, so it does not notice when an included file or another key overrides your value.
The exception is sshd, for which mgmt warns: see `mgmt explain line`.",
    watches: "\
Watches the file. While the resource is OK, edits to other lines do not trigger a check. Ignores notifications.",
    undo: "\
A rollback restores the whole file. `mgmt undo PATH` also restores the file, unless a `sensitive` resource edits it.",
    example: "\
resources:
  ini:
  - name: journal-size
    path: /etc/systemd/journald.conf
    section: Journal
    key: SystemMaxUse
    value: 500M
    separator: '='
",
    task_examples: "",
    fields: FIELDS,
    rare_fields: &["unsafe_writes", "repeated"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("path", ParamType::Path, "", "Required. The file to edit."),
    field(
        "section",
        ParamType::Text,
        "the part before the first section",
        "The name of the section, without brackets.",
    ),
    field("key", ParamType::Text, "", "Required. The name of the setting."),
    field(
        "value",
        ParamType::Text,
        "unchanged; a new key has no value",
        "A single-line value. `state: absent` removes the key regardless of its value.",
    ),
    field(
        "separator",
        ParamType::Text,
        "as in the other lines, or ' = '",
        "The string between key and value in new lines. Use `' '` for lines such as `Port 22`.",
    ),
    field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the key exists."),
    field(
        "repeated",
        ParamType::Choice(&["refuse", "all"]),
        "refuse",
        "If the key appears several times with different values: `refuse` fails, and `all` sets every occurrence.",
    ),
    CREATE_FILE,
    FILE_CHECK,
    UNSAFE_WRITES,
];

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let removal = Declaration::absent(
        INFO.name,
        context.name,
        params,
        &["path", "section", "key", "value", "separator", "check", "unsafe_writes"],
    );
    let path = parse_path(params, &mut problems);
    let setting = parse_setting(params, path.as_deref(), &mut problems);
    let (Some(path), true) = (path, problems.is_empty()) else { return Err(problems) };
    let section = setting.section.as_ref().map(|name| format!("[{name}] of ")).unwrap_or_default();
    let name = format!("the key {} in {section}{}", setting.key, path.display());
    let is_split = |value: &String| value.contains([' ', '\t']) && !value.contains(['"', '\'', '\\', '#', '(']);
    let needs_quotes = setting.syntax == FileSyntax::Shell && setting.value.as_ref().is_some_and(is_split);
    let has_idle_value = setting.absent && setting.value.is_some() && !setting.sets_all;
    let key =
        setting.section.as_ref().map_or_else(|| setting.key.clone(), |name| format!("{} of [{name}]", setting.key));
    let object = ManagedObject::new(format!("the key {key}"), Evidence::Line(path.clone()), PruneRule::IfCreated)
        .removed_by(removal);
    let objects = part_objects(object.unwanted_if(setting.absent), setting.create && !setting.absent, context);
    let mut built = build_resource(&path, setting, params, context)?;
    built.relations.objects = objects;
    let remedy =
        "contains spaces, so a shell that reads this file runs the rest as a command: put quotes into the value";
    built.warnings.extend(needs_quotes.then(|| ParamProblem::new("value", remedy)));
    let remedy = "ignored: `state: absent` removes the key with any value. To remove one entry of a list, use `line`";
    built.warnings.extend(has_idle_value.then(|| ParamProblem::new("value", remedy)));
    built.relations.exclusive_name = Some(name);
    Ok(built)
}

fn parse_setting(params: &mut Params, path: Option<&Path>, problems: &mut Vec<ParamProblem>) -> IniSetting {
    let mut one_line = |field| {
        let text = params.text(field)?;
        if text.contains(['\n', '\r', '\0']) {
            problems.push(ParamProblem::new(field, "contains a line break or a NUL, but has to be one line"));
        }
        Some(text)
    };
    let trimmed = |text: String| text.trim_ascii().to_owned();
    let (separator, syntax) = (one_line("separator"), path.map_or(FileSyntax::Ini, FileSyntax::of));
    let setting = IniSetting {
        section: one_line("section").map(trimmed).filter(|name| !name.is_empty()),
        key: one_line("key").map(trimmed).unwrap_or_default(),
        value: one_line("value").map(trimmed),
        follows_file: separator.is_none(),
        separator: separator.unwrap_or_else(|| syntax.usual_separator().to_owned()),
        syntax,
        comment_sign: path.and_then(comment_sign),
        sets_all: params.text("repeated").as_deref() == Some("all"),
        absent: params.text("state").as_deref() == Some("absent"),
        create: params.bool("create").unwrap_or(false),
    };
    problems.extend(syntax_problem(&setting));
    setting
}

/// Finds a name that would be read as something else in the file.
fn syntax_problem(IniSetting { section, key, separator, .. }: &IniSetting) -> Option<ParamProblem> {
    let is_readable =
        |name: &String| !name.starts_with('[') && section_name(format!("[{name}]").as_bytes()) == Some(name.as_bytes());
    let has_separator = match separator.trim_ascii() {
        "" => key.contains(|c: char| c.is_ascii_whitespace()),
        symbol => key.contains(symbol),
    };
    let (field, message) = if separator.is_empty() {
        ("separator", "is empty: give a string such as '=' or ' '")
    } else if key.is_empty() {
        ("key", "is required: the name of the setting")
    } else if key.starts_with(['#', ';', '[']) {
        ("key", "starts with #, ; or [, so its line would be a comment or a section")
    } else if has_separator {
        ("key", "contains the separator")
    } else if !section.as_ref().is_none_or(is_readable) {
        ("section", "has to be a name without brackets")
    } else {
        return None;
    };
    Some(ParamProblem::new(field, message))
}

/// For fuzzing: sets and removes `key` in `[main]` and outside of sections, in a file with these contents. Returns the
/// new versions of the file.
#[must_use]
pub fn examine(contents: &[u8]) -> Vec<Vec<u8>> {
    let edits = [(Some("main"), " = ", false), (None, " ", false), (Some("main"), "=", true)];
    let new_version = |(section, separator, absent): (Option<&str>, &str, bool)| {
        let (section, separator) = (section.map(str::to_owned), separator.to_owned());
        let (key, value) = ("key".to_owned(), Some("value".to_owned()));
        let setting = IniSetting { section, key, value, separator, absent, sets_all: true, ..IniSetting::default() };
        Some(setting.new_version(Some(contents)).ok()??.after)
    };
    edits.into_iter().filter_map(new_version).collect()
}
