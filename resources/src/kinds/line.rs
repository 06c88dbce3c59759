//! The `line` kind: one line, or one marked block of lines, in a file that other programs also edit.
//!
//! All other bytes of the file stay as they are, and a new version is written atomically. Must not know what the lines
//! mean.

pub(super) mod encoding;
mod replace;
mod section;
mod text;
pub(super) mod text_file;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use mgmt_host::system::lines::pattern::LinePattern;
use mgmt_host::system::lines::pattern::substitution::{Substitution, SubstitutionError};

use crate::kind::{
    BuildContext, BuiltResource, FormerBlock, KindInfo, ParamInfo, ParamProblem, ParamType, ParamValue, Params, field,
};
use crate::kinds::common::check_command::FILE_CHECK;
use crate::kinds::file::UNSAFE_WRITES;
use crate::objects::{Declaration, Evidence, ManagedObject, PruneRule, Remedy, StoredValue, line_digest};
use crate::traits::{CreatedPaths, Identity, KindTraits, Subject};

use replace::ReplaceEdit;
use text::{InsertPosition, ManagedPart, PartEdit};
use text_file::{CREATE_FILE, build_resource, parse_path, part_objects};

/// The kind's table entry.
pub static INFO: KindInfo = KindInfo {
    name: "line",
    traits: KindTraits {
        identity: Identity::Label,
        subject: Subject::FilePart,
        paths: CreatedPaths::At(&["path"]),
        template_field: Some("block"),
        content_fields: &["line", "block", "replace"],
        foreign_fields: &["line", "block"],
        ..KindTraits::RESTORED
    },
    summary: "manages one line, or a marked block of lines, in a file",
    notes: "\
Manages one `line` or a `block` of lines, and leaves the rest of the file untouched. Use it where you would use
Ansible's `lineinfile`, `blockinfile` or `replace`.

## Adding or replacing a line

`line` is added unless the file already contains it. To replace an existing line, select it with a prefix (`starts:
'Port '`) or a regular expression (`match: '^#?Port '`). The first matching line is replaced, and other matching lines
are removed.

Comment lines (starting with `#` or `;`) are kept even if `match` selects them, except with `state: absent`. If only
comments match, one of them is replaced: `line: Port 2222` replaces `#Port 22`.

With `exact_match`, mgmt replaces every matching line, including comments, and removes none. However, if the file
already contains `line`, mgmt replaces none of the matching lines.

## Search and replace

`replace` substitutes every occurrence of `match`. If nothing matches, the resource is OK and changes nothing. `^` and
`$` match on each line, and a match may span lines. Regular expressions work on bytes, and do not support lookahead or
lookbehind. `(?i)` ignores the case of ASCII letters only. For other letters, write `(?iu)`.

`below` and `above` limit the search to the text between two lines. If the `below` line is not found, the resource
fails. If the `above` line is not found, the search continues to the end of the file. Without `above`, a `below` that is
a section header selects only that section.

The replacement must be idempotent. If a second pass would change the file again, as with `match: quiet` and `replace:
quiet splash`, the resource fails without writing.

## Blocks

A `block`, or the result of `template`, is written between two marker lines. If one marker is missing, duplicated or
out of order, the resource fails, reports the lines, and writes nothing until you fix or remove the markers.

## Where lines are inserted

A missing line or block is appended to the file. To insert it next to an existing line instead, set `below` or `above`.
If the `below` line is not found, the insertion fails. Existing lines are not moved. If one run adds several lines to a
file, mgmt inserts them one by one in the graph's order, so every host gets the same file. Each goes directly below its
`below` line, so the last of several ends up first. Use a `block` if their order matters.

`below` and `above` also limit where mgmt looks for existing lines. For example, `above: 'Match '` makes mgmt ignore the
`Match` sections of sshd_config. If `below` is a section header, such as `[mysqld]`, the search ends at the next header.
The resource fails if the same header occurs again, with a line that the resource would change.
`below_match` only chooses where to insert. A block is found by its markers, wherever they are.

## Writing the file

The file is replaced atomically. It keeps its mode, owner, ACL, extended attributes, CRLF line endings, byte-order
mark and UTF-16 encoding. If the path is a symlink, the resource fails. To edit a file that is bind-mounted into a
container, or is itself a mount point, set `unsafe_writes: true` on every resource that edits it.

Other files are edited as UTF-8. In a file that is not valid UTF-8, such as one in Latin-1, a resource works only if all
text that it looks for or writes is ASCII; otherwise it fails. It also fails if the file has NUL bytes, as UTF-16
without a byte-order mark does.

Several resources can edit one file. `mgmt validate` reports an error if one of them would remove or replace another's
line. Do not also manage the contents with `file`: the resources would undo each other's changes.

## Files that other programs write

If another program changes the file during an edit, mgmt starts over from the new contents. While a program has the
file open for writing, mgmt waits, and fails after a minute.

mgmt does not wait if the file has been unchanged for 30 seconds, or if mgmt was started by the program that has the
file open. In these cases, mgmt replaces the file while the program still has the old version open. Anything that the
program appends within 5 seconds of the edit is copied to the new file. Anything appended after those 5 seconds is lost,
and mgmt warns. The 5-second grace period and the warning require fanotify, which most containers lack.

## Overridden sshd settings

sshd uses the first value that it reads, and most distributions include `sshd_config.d/*.conf` at the top of
`sshd_config`. A drop-in such as cloud-init's `50-cloud-init.conf` therefore overrides the main file and later drop-ins.
Put your settings in an early drop-in, such as `00-logins.conf`.

If a `line`, `ini` or `file` resource under /etc/ssh manages a setting that an ordinary connection does not get, the
resource warns and reports the cause:

- Another line overrides the setting, also in a block such as `Match all`.
- The line was appended to a file that ends with a `Match` block. Set `above: 'Match '`. If you mean the line for that
  block, indent it or set `below`.
- sshd does not read the drop-in, for example because its name does not end in `.conf`.

The warning does not block dependent resources, and ends as soon as the cause is gone. mgmt ignores keywords that add
up, such as `Port` and `AllowUsers`, and a few whose precedence depends on the OpenSSH release, such as `MaxStartups`.

Similarly, mgmt warns if sudo skips a managed file in /etc/sudoers.d, for example because its name contains a dot, or if
a later rule overrides a user's or group's rule for all commands.

## Syntax errors in sshd and sudo files

Before it changes sshd_config, sudoers or their drop-ins, mgmt runs `sshd -t` or `visudo -c` on a copy that has all of
the graph's changes. If the test passes now and would fail afterwards, the resource with the mistake fails, and its file
stays unchanged. A plan reports the same error.

mgmt also refuses an owner or mode with which sudo would reject /etc/sudoers or /etc/sudoers.d, or sshd a host key.
It does not test files that are included from outside /etc/ssh or /etc/sudoers.d.

mgmt proceeds if the test cannot run. It never refuses `mgmt undo`, a rollback, or a change that only removes lines or
files. A resource's own `check` replaces this test.",
    watches: "\
Watches the file. While the resource is OK, edits to other lines do not trigger a check. Ignores notifications.",
    undo: "\
A rollback restores the whole file. `mgmt undo PATH` also restores the file, unless a `sensitive` resource edits it.",
    example: "\
resources:
  line:
  - name: no-root-login
    path: /etc/ssh/sshd_config.d/00-logins.conf
    create: true
    match: '^#?PermitRootLogin '
    line: PermitRootLogin no
  - name: https-mirrors
    path: /etc/apt/sources.list
    match: '^(deb|deb-src) http:'
    replace: '\\1 https:'
  - name: lab-hosts
    path: /etc/hosts
    block: |
      192.0.2.1 one.lab
      192.0.2.2 two.lab
",
    task_examples: include_str!("examples/line.yaml"),
    fields: FIELDS,
    rare_fields: &["unsafe_writes", "exact_match", "marker", "below_match", "after", "before", "append"],
    build,
};

static FIELDS: &[ParamInfo] = &[
    field("path", ParamType::Path, "", "Required. The file to edit."),
    field("line", ParamType::Text, "", "The desired line, without a line ending."),
    field(
        "starts",
        ParamType::Text,
        "",
        "Replace lines that start with this string. With `state: absent`, remove them; `line` is then optional.",
    ),
    field("match", ParamType::Text, "", "Like `starts`, but selects lines with a regular expression."),
    field(
        "exact_match",
        ParamType::Bool,
        "false",
        "With `match`: replace every matching line in place, including comments, unless the file already contains \
         `line`.",
    ),
    field(
        "replace",
        ParamType::Text,
        "",
        "With `match`, instead of `line`: the replacement string. `\\1` and `\\g<NAME>` are capture groups, `\\n` is \
         a newline, and `\\\\` a backslash. `$1` is literal. `''` deletes the matches.",
    ),
    field("block", ParamType::Text, "", "The lines to keep between the markers. Set either `line` or `block`."),
    field("marker", ParamType::Text, "# {} mgmt NAME", "The marker lines of the block. {} stands for BEGIN or END."),
    field(
        "below",
        ParamType::Text,
        "the end of the file",
        "Insert below the first line that equals this string or, failing that, starts with it.",
    ),
    field(
        "below_match",
        ParamType::Text,
        "",
        "Insert below the first line that matches this regular expression, or else at the end.",
    ),
    field(
        "above",
        ParamType::Text,
        "",
        "Insert above the first line that equals this string or, failing that, starts with it. If there is none, \
         insert at the end.",
    ),
    field(
        "after",
        ParamType::Text,
        "",
        "The old name for `below`, but only chooses where to insert. A value such as `pkg[sudo]` declares a \
         dependency instead, as for every kind.",
    ),
    field("before", ParamType::Text, "", "The old name for `above`, but only chooses where to insert."),
    field(
        "append",
        ParamType::Bool,
        "true",
        "Add the line or block if it is missing. If false, only change an existing block or matching line.",
    ),
    field("state", ParamType::Choice(&["exists", "absent"]), "exists", "Whether the line or block exists."),
    CREATE_FILE,
    FILE_CHECK,
    UNSAFE_WRITES,
];

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let is_anchored = |value: &ParamValue| matches!(value, ParamValue::Text(text) if text.starts_with('^'));
    let positions = params.iter().filter(|(field, _)| ["below", "above", "after", "before"].contains(field));
    let message = "is a literal string, not a regular expression: remove the leading ^";
    let anchored = positions.filter(|(_, value)| is_anchored(value));
    let warnings: Vec<_> = anchored.map(|(field, _)| ParamProblem::new(field, message)).collect();
    let mut built = build_edit(params, context)?;
    built.warnings.extend(warnings);
    Ok(built)
}

fn build_edit(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let identifying = ["path", "line", "marker", "below", "above", "check", "unsafe_writes"];
    let removal = Declaration::absent(INFO.name, context.name, params, &identifying);
    let setting = Declaration::absent(INFO.name, context.name, params, &["starts", "match", "below", "above"]).params;
    let path = parse_path(params, &mut problems);
    if let Some(replacement) = params.text("replace") {
        let edit = parse_replacement(params, &replacement, &mut problems);
        let (Some(path), Some(edit), true) = (path, edit, problems.is_empty()) else { return Err(problems) };
        let group = edit.substitution.group_after_dollar();
        let warning = group.map(|group| format!(r"has ${group}, which is written as it is: a group is \g<{group}>"));
        let mut built = build_resource(&path, edit, params, context)?;
        built.warnings.extend(warning.map(|text| ParamProblem::new("replace", text)));
        return Ok(built);
    }
    let absent = params.text("state").as_deref() == Some("absent");
    let part = parse_part(params, context.name, absent, &mut problems);
    let position = parse_position(params, &mut problems);
    let create = params.bool("create").unwrap_or(false);
    let append = params.bool("append").unwrap_or(true);
    if !append && !absent {
        problems.extend(part.as_ref().and_then(|part| problem_without_append(part, create)));
    }
    let (Some(path), Some(part), true) = (path, part, problems.is_empty()) else { return Err(problems) };
    let edits = Some(part.edited_lines(&path, absent, &position).into());
    let object = match &part {
        // No other value of it replaces this one.
        ManagedPart::Line { line: Some(line), versions: None } if context.sensitive => {
            let digest = line_digest(line.as_bytes());
            let name = format!("an earlier sensitive line in {}\0{digest}", path.display());
            ManagedObject::reported_only(name, Evidence::HiddenLine(path.clone(), digest), Remedy::EditFile)
        }
        _ => object(&part, &path, &setting, removal),
    };
    let objects = part_objects(object.unwanted_if(absent), create && !absent, context);
    let edit = PartEdit { part, absent, position, append, create, former: OnceLock::new() };
    let mut built = build_resource(&path, edit, params, context)?;
    (built.relations.edits, built.relations.objects) = (edits, objects);
    Ok(built)
}

/// `setting` has the parameters by which a line stays the same thing with another value.
fn object(
    part: &ManagedPart,
    path: &Path,
    setting: &BTreeMap<String, StoredValue>,
    removal: Declaration,
) -> ManagedObject {
    let words = setting.iter().filter_map(|(field, value)| match value {
        StoredValue::Text(text) => Some(format!("{field} '{text}'")),
        _ => None,
    });
    let name = match part {
        ManagedPart::Block { begin, .. } => {
            let rule = if removal.params.contains_key("marker") { PruneRule::IfCreated } else { PruneRule::Always };
            return ManagedObject::new(format!("the block '{begin}'"), Evidence::Block(path.into()), rule)
                .removed_by(removal.with_text("block", ""));
        }
        ManagedPart::Line { line: Some(line), versions: None } => format!("the line '{line}'"),
        ManagedPart::Line { .. } => format!("the line ({})", Vec::from_iter(words).join(", ")),
    };
    ManagedObject::new(name, Evidence::Line(path.into()), PruneRule::IfCreated).removed_by(removal)
}

fn default_marker(name: &str) -> String {
    format!("# {{}} mgmt {name}")
}

/// The markers of the block that this declaration removes.
pub(crate) fn former_block(removal: &Declaration, is_pruned: bool) -> Option<FormerBlock> {
    let marker = match removal.params.get("marker") {
        Some(StoredValue::Text(marker)) => marker.trim_end_matches('\n').to_owned(),
        _ => default_marker(&removal.name),
    };
    let ManagedPart::Block { begin, end, .. } = ManagedPart::block("", &marker).ok()? else { return None };
    Some(FormerBlock { begin, end, is_pruned })
}

fn parse_replacement(params: &mut Params, replacement: &str, problems: &mut Vec<ParamProblem>) -> Option<ReplaceEdit> {
    let (below, above) = (take_line(params, "below", problems), take_line(params, "above", problems));
    let expression = params.non_empty_text("match");
    for (field, _) in params.iter().filter(|(field, _)| ![FILE_CHECK.name, UNSAFE_WRITES.name].contains(field)) {
        problems.push(ParamProblem::new(field, "cannot be combined with replace, which takes match, below and above"));
    }
    problems.push(match expression.map(|expression| Substitution::new(&expression, replacement)) {
        Some(Ok(substitution)) => return Some(ReplaceEdit { substitution, below, above }),
        Some(Err(SubstitutionError::Expression(why))) => {
            ParamProblem::new("match", format!("is not a regular expression: {why}"))
        }
        Some(Err(SubstitutionError::Replacement(why))) => ParamProblem::new("replace", why),
        None => ParamProblem::new("replace", "needs match, which is not given"),
    });
    None
}

/// Why `append: false` makes no sense for a part that should exist.
fn problem_without_append(part: &ManagedPart, create: bool) -> Option<ParamProblem> {
    let message = match part {
        ManagedPart::Line { versions: None, .. } => {
            "can only be false with starts, match or block: otherwise no line would ever change"
        }
        _ if create => "false contradicts create: a new file would stay empty",
        _ => return None,
    };
    Some(ParamProblem::new("append", message))
}

/// Parses where a missing part is added.
fn parse_position(params: &mut Params, problems: &mut Vec<ParamProblem>) -> InsertPosition {
    let mut given = Vec::new();
    for (field, position) in [
        ("below", InsertPosition::Below as fn(String) -> InsertPosition),
        ("after", InsertPosition::After),
        ("above", InsertPosition::Above),
        ("before", InsertPosition::Before),
    ] {
        given.extend(take_line(params, field, problems).map(|text| (field, position(text))));
    }
    let expression = take_line(params, "below_match", problems);
    let pattern = expression.and_then(|text| parse_expression("below_match", &text, problems));
    given.extend(pattern.map(|pattern| ("below_match", InsertPosition::BelowMatch(pattern))));
    if let [(first, _), (field, _), ..] = given.as_slice() {
        problems.push(ParamProblem::new(field, format!("cannot be combined with {first}: give only one of them")));
    }
    given.pop().map_or(InsertPosition::End, |(_, position)| position)
}

fn parse_part(params: &mut Params, name: &str, absent: bool, problems: &mut Vec<ParamProblem>) -> Option<ManagedPart> {
    let problem_count = problems.len();
    let has_match = params.has("match");
    let (line, versions) = (take_line(params, "line", problems), parse_versions(params, problems));
    let has_reference =
        |line: &String| line.as_bytes().windows(2).any(|two| two[0] == b'\\' && (b'1'..=b'9').contains(&two[1]));
    if has_match && line.as_ref().is_some_and(has_reference) {
        problems.push(ParamProblem::new(
            "line",
            "contains a backreference such as \\1: only `replace` expands the groups of `match`",
        ));
    }
    let (block, marker) = (params.text("block"), take_line(params, "marker", problems));
    if problems.len() > problem_count {
        return None;
    }
    let problem = match (line, versions, block) {
        (Some(_), _, Some(_)) => ParamProblem::new("block", "cannot be combined with line: give only one of them"),
        (_, Some(_), Some(_)) => ParamProblem::new("block", "cannot be combined with starts or match"),
        (None, None, None) => ParamProblem::new("line", "is missing: give line or block"),
        (None, Some(_), None) if !absent => {
            ParamProblem::new("line", "is missing: starts or match alone is only for state absent")
        }
        (line, versions, None) => {
            if marker.is_some() {
                problems.push(ParamProblem::new("marker", "needs block, which is not given"));
            }
            return Some(ManagedPart::Line { line, versions });
        }
        (None, None, Some(block)) => {
            match ManagedPart::block(&block, &marker.unwrap_or_else(|| default_marker(name))) {
                Ok(part) => return Some(part),
                Err(problem) => problem,
            }
        }
    };
    problems.push(problem);
    None
}

/// Parses what the other versions of the line look like.
fn parse_versions(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Option<LinePattern> {
    let has_match = params.has("match");
    let (starts, expression) = (take_line(params, "starts", problems), take_line(params, "match", problems));
    let exact = params.bool("exact_match").unwrap_or(false);
    if exact && !has_match {
        problems.push(ParamProblem::new("exact_match", "needs match, which is not given"));
    }
    match (starts, expression) {
        (Some(_), Some(_)) => {
            problems.push(ParamProblem::new("match", "cannot be combined with starts: give only one of them"));
            None
        }
        (starts, None) => starts.map(LinePattern::Starts),
        (None, Some(expression)) => parse_expression("match", &expression, problems)
            .map(|pattern| if exact { pattern.exact() } else { pattern }),
    }
}

fn parse_expression(field: &'static str, text: &str, problems: &mut Vec<ParamProblem>) -> Option<LinePattern> {
    LinePattern::expression(text)
        .map_err(|why| problems.push(ParamProblem::new(field, format!("is not a regular expression: {why}"))))
        .ok()
}

/// Removes and returns a text of one line. A trailing line end, as YAML block texts have it, is removed.
fn take_line(params: &mut Params, field: &'static str, problems: &mut Vec<ParamProblem>) -> Option<String> {
    let text = params.text(field)?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    let message = match line {
        "" => "is empty".to_owned(),
        _ if line.contains('\n') => {
            format!("has {} lines, but has to be one line. Use block for several lines", line.split('\n').count())
        }
        _ if line.contains(['\r', '\0']) => "contains a carriage return or a NUL".to_owned(),
        _ => return Some(line.to_owned()),
    };
    problems.push(ParamProblem::new(field, message));
    None
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::bed::TestBed;

    #[test]
    fn invalid_parameters_are_refused_with_one_reason() {
        let bed = TestBed::new();
        let problems_of = |pairs: &[(&str, &str)]| {
            bed.build(&INFO, &build, &[&[("path", "f")], pairs].concat()).map(drop).unwrap_err()
        };
        for (pairs, message) in [
            (&[][..], "line: is missing: give line or block"),
            (&[("line", "a\nb")], "line: has 2 lines, but has to be one line. Use block for several lines"),
            (
                &[("line", "a\nb"), ("starts", "a")],
                "line: has 2 lines, but has to be one line. Use block for several lines",
            ),
            (&[("line", "")], "line: is empty"),
            (&[("line", "a"), ("exact_match", "true")], "exact_match: needs match, which is not given"),
            (&[("line", "a"), ("below_match", "(")], "below_match: is not a regular expression: unclosed group"),
            (
                &[("line", "a"), ("below_match", "x"), ("below", "y")],
                "below_match: cannot be combined with below: give only one of them",
            ),
            (
                &[("line", "a"), ("append", "false")],
                "append: can only be false with starts, match or block: otherwise no line would ever change",
            ),
            (
                &[("block", "a"), ("append", "false"), ("create", "true")],
                "append: false contradicts create: a new file would stay empty",
            ),
            (&[("line", "a"), ("match", "a(")], "match: is not a regular expression: unclosed group"),
            (
                &[("line", "a"), ("match", "a"), ("starts", "a")],
                "match: cannot be combined with starts: give only one of them",
            ),
            (&[("match", "a")], "line: is missing: starts or match alone is only for state absent"),
            (
                &[("line", "a"), ("before", "x"), ("after", "y")],
                "before: cannot be combined with after: give only one of them",
            ),
        ] {
            assert_eq!(problems_of(pairs), message);
        }
    }

    #[tokio::test]
    async fn every_match_is_replaced_unless_that_would_never_settle() {
        let bed = TestBed::new();
        let section = &[("below", "[b]"), ("above", "[")][..];
        for (expression, replacement, others, before, wanted) in [
            (r"^(\w+) old$", r"\1 new", &[][..], "a old\n#b old\nc old", Ok("a new\n#b old\nc new")),
            (r"(?P<k>k=)(x)?\d+", r"\g<k>\g<2>7", &[], "k=1 k=x22\n", Ok("k=7 k=x7\n")),
            ("a", r"$1\\\.\t", &[], "a", Ok("$1\\\\.\t")),
            (r"^a\nb.*$", r"c\nd", &[], "a\r\nb1\r\nz\r\n", Ok("c\r\nd\r\nz\r\n")),
            (r"^x\n", "", &[], "\u{feff}x\ny\nx\n", Ok("\u{feff}y\n")),
            ("k", "K", section, "[a]\nk\n[b]\nk\n[c]\nk\n", Ok("[a]\nk\n[b]\nK\n[c]\nk\n")),
            ("none", "x", &[], "a\n", Ok("a\n")),
            ("k", "K", section, "k\n", Err("does not contain the line")),
            ("quiet", "quiet splash", &[], "quiet\n", Err("not idempotent")),
            ("^.", "", &[], "data\n", Err("not idempotent")),
            (r"(\w) (\w)", r"\2 \1", &[], "a b\n", Err("not idempotent")),
            ("a.", "b", &[], "aä", Err("split a character")),
            ("(a)", r"\10", &[], "a", Err("names the group 10")),
            ("a", r"\d", &[], "a", Err("unknown escape")),
            ("a", "b", &[("line", "c")], "a", Err("line: cannot be combined with replace")),
        ] {
            std::fs::write(bed.path("f"), before).unwrap();
            let pairs = [&[("path", "f"), ("match", expression), ("replace", replacement)], others].concat();
            let second_check = async {
                let resource = bed.build(&INFO, &build, &pairs)?.resource;
                crate::bed::converge(&resource).await?;
                crate::bed::check_text(&resource).await
            };
            let result = second_check.await.unwrap_or_else(|reason| reason);
            assert!(result.contains(wanted.err().unwrap_or("right")), "{expression}: {result}");
            assert_eq!(bed.read("f").unwrap(), wanted.unwrap_or(before), "{expression}");
        }
    }

    #[test]
    fn pruning_removes_only_the_line_below_its_anchor() {
        let bed = TestBed::new();
        let built = bed.build(&INFO, &build, &[("path", "f"), ("line", "k=1"), ("below", "[b]")]).unwrap();
        let removal = crate::remnants::part_removal(&built.relations.objects.0.unwrap()[0], &bed.host).unwrap();
        assert_eq!(removal.edit(b"k=1\n[b]\nk=1\n").unwrap(), b"k=1\n[b]\n");
    }

    #[test]
    fn edits_of_one_file_can_be_compared() {
        let bed = TestBed::new();
        let edits = |pairs: &[(&str, &str)]| {
            let built = bed.build(&INFO, &build, &[&[("path", "f")], pairs].concat()).unwrap();
            built.relations.edits.unwrap()
        };
        let port = edits(&[("line", "Port 22"), ("match", "^#?Port ")]);
        assert_eq!(port.path, bed.path("f"));
        assert_eq!(port.contradicted_line(&edits(&[("line", "Port 2222")])), Some("Port 2222"));
        assert_eq!(port.contradicted_line(&edits(&[("block", "a\nPort 2222\n")])), Some("Port 2222"));
        assert_eq!(edits(&[("line", "Port 22"), ("state", "absent")]).contradicted_line(&port), Some("Port 22"));
        assert_eq!(port.contradicted_line(&edits(&[("line", "#Port 1")])), None, "a comment stays");
        let in_section = |header, line| edits(&[("below", header), ("starts", "a="), ("line", line)]);
        assert_eq!(in_section("[s]", "a=1").contradicted_line(&in_section("[t]", "a=2")), None);
        assert_eq!(in_section("[s]", "a=1").contradicted_line(&in_section("[s]", "a=2")), Some("a=2"));
        let exact = edits(&[("line", "Port 22"), ("match", "^#?Port "), ("exact_match", "true")]);
        assert_eq!(exact.contradicted_line(&edits(&[("line", "#Port 1")])), Some("#Port 1"));
    }

    #[tokio::test]
    async fn a_change_by_another_program_during_an_edit_is_kept() {
        let bed = TestBed::new();
        let line = bed.build(&INFO, &build, &[("path", "f"), ("line", "Root no"), ("starts", "Root ")]).unwrap();
        for _ in 0..10 {
            std::fs::write(bed.path("f"), "Root yes\n").unwrap();
            // The second future runs while the first one waits for the sync of its new version.
            let other_program = async { std::fs::write(bed.path("f"), bed.read("f").unwrap() + "Other x\n").unwrap() };
            let (result, ()) = tokio::join!(biased; crate::bed::converge(&line.resource), other_program);
            result.unwrap();
            assert_eq!(bed.read("f").unwrap(), "Root no\nOther x\n");
            assert_eq!(bed.names(), ["f"]);
        }
    }
}
