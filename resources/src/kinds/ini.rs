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
use crate::kinds::file::edited::FileEdit as _;
use crate::kinds::line::text_file::{CREATE_FILE, build_resource, parse_path, part_things};
use crate::things::{Declaration, PruneRule, Sign, Thing};
use crate::traits::{Identity, KindTraits, MadePaths, Subject};
use std::path::Path;

use setting::{FileSyntax, IniSetting, comment_sign};
use syntax::section_name;

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "ini",
    traits: KindTraits {
        identity: Identity::Label,
        subject: Subject::FilePart,
        paths: MadePaths::At(&["path"]),
        foreign_fields: &["value"],
        ..KindTraits::RESTORED
    },
    summary: "manages one setting in an INI file",
    notes: "\
Manages one key in one section of a file, and leaves every other byte as it is. A section starts with a line such as
`[main]`. Lines that start with `#` or `;` are comments. Upper and lower case differ in sections and keys.

A line has the key whatever its indentation and the blanks around the separator, and with `=` or `:`. The line keeps
this layout when its value changes. The value is the rest of the line without the blanks around it, so quotes and a
comment at its end belong to it, as they do for systemd. Such a comment stays and is not compared where the program is
known to allow it: in `*.cnf` and the files of PostgreSQL and PHP, unless `repeated` is `all`. A key alone on its line has
an empty value.

The resource fails, and leaves the file alone, where one line is not the whole setting: if the value continues on the
next line, after a backslash or by indentation, and if the key is in the section several times with different values,
as in a list. With `repeated: all`, all lines of the key get the value. `state: absent` removes all of them; with a
`value`, it fails on a list too. Use `line` to remove one entry of a list. Sections
with the same name count as one. It also fails if a line has the key in another case (unless `repeated` is `all`), or
with only blanks after it while `separator` is not set.

A missing key is added below its commented-out form in the section, such as `;port = 80`. Without one, it is added at
the end of the section, above the empty lines there. A missing section is added at the end of the file. No section is
ever removed.

In `sshd_config`, `ssh_config`, their directories and `.ssh`, case does not matter in keys, and the settings end at
the first `Match` or `Host` line. The blocks below it are never changed. In /etc/default, /etc/sysconfig,
/etc/environment and /etc/locale.conf, a new line has no blanks around `=`, as a shell needs it, and `export` may
stand before a key.

Only this file is read. A setting that wins from an included file, or under another name, is not noticed: for sshd, test
the result with `sshd -T`.

The file is written as by `line`: it keeps its encoding, line ends, mode and owner, and a symbolic link is not followed.
Several resources can manage settings of the same file. `mgmt validate` refuses two resources for the same key.",
    watches: "Watches the file. While the part is right, only a change of the lines that it depends on leads to a check. \
              A refresh does nothing.",
    undo: "\
`mgmt undo PATH` brings back an earlier version of the whole file, unless a part of it is `sensitive` or the file
exceeds the limits of undo, by default 1 MiB. A deploy that goes back restores the whole file too.",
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
    fields: FIELDS,
    rare_fields: &["repeated"],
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
        "unchanged; a new key stands alone",
        "The value, in one line. `state: absent` removes the key with any value.",
    ),
    field(
        "separator",
        ParamType::Text,
        "as in the other lines, or ' = '",
        "The text between key and value in a new line. It may be only blanks, for lines such as `Port 22`.",
    ),
    field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the key exists."),
    field(
        "repeated",
        ParamType::Choice(&["refuse", "all"]),
        "refuse",
        "What happens to a key that has several different values.",
    ),
    CREATE_FILE,
    FILE_CHECK,
];

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let removal = Declaration::absent(
        INFO.name,
        context.name,
        params,
        &["path", "section", "key", "value", "separator", "check"],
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
    let thing = Thing::new(format!("the key {key}"), Sign::Line(path.clone()), PruneRule::IfMade).removed_by(removal);
    let things = part_things(thing.unwanted_if(setting.absent), setting.create && !setting.absent, context);
    let mut built = build_resource(&path, setting, params, context)?;
    built.relations.things = things;
    let remedy = "has blanks, so a shell that reads this file runs the rest as a command: put quotes into the value";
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
            problems.push(ParamProblem::new(field, "contains a line end or a NUL, but has to be one line"));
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
        ("separator", "is empty: give a text such as '=' or ' '")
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
