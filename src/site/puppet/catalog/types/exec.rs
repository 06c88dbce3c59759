//! `Exec`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::{Map, Value};

use mgmt_host::shell::quoted_if_needed;

use crate::puppet::catalog::item::{CatalogItem, POLL_SECONDS};
use crate::puppet::catalog::parameters::{ParameterReader, Unsupported};
use crate::puppet::equivalence::{Refusals, demand, entry_type, prefer};

const SHELL: &str = "/bin/sh";
const DEFAULT_TIMEOUT_SECONDS: &str = "300";
/// Ruby starts a shell only for a line with one of these.
const SHELL_CHARACTERS: &str = "*?{}[]<>()~&|\\$;'`\"\n#";
/// Programs that the shell would replace with its own, which behave differently.
const BUILTINS: [&str; 5] = ["test", "echo", "printf", "kill", "pwd"];

/// A command as a line for the shell.
struct ShellLine {
    text: String,
    /// The program that Puppet looks for before it runs the line.
    program: Option<String>,
}

pub(super) fn translate(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("exec", &reader.resource.title);
    let has_shell = reader.choice("provider", &[("posix", false), ("shell", true)])? == Some(true);
    let logged =
        reader.choice("logoutput", &[("true", None), ("false", Some("never")), ("on_failure", Some("on_failure"))])?;
    let title = Value::from(reader.resource.title.clone());
    let command = command_line("command", reader.value("command").unwrap_or(&title), has_shell)?;
    let refresh = reader.value("refresh").map(|value| command_line("refresh", value, has_shell)).transpose()?;
    item.set("cmd", command.text);
    item.set("refreshcmd", refresh.map(|line| line.text));
    item.set("shell", SHELL);
    item.set("env", Some(environment(reader)?).filter(|variables| !variables.is_empty()));
    for name in ["cwd", "user", "group", "umask"] {
        item.set(name, reader.text(name)?);
    }
    item.set("returns", Some(reader.texts("returns")?).filter(|codes| !codes.is_empty() && *codes != ["0"]));
    let timeout = reader.texts("timeout")?.into_iter().next().unwrap_or_else(|| DEFAULT_TIMEOUT_SECONDS.to_owned());
    let timeout = seconds("timeout", &timeout)?.ceil() as u64;
    item.set("timeout", Some(timeout).filter(|timeout| *timeout > 0));
    item.set("log_output", logged.unwrap_or(Some("on_failure")));
    let refresh_only = reader.is_set("refreshonly")?;
    item.flag("refreshonly", refresh_only);
    // Guards raise no event.
    let guards = set_guards(reader, &mut item, has_shell)?;
    if (item.get("creates").is_some() || !guards.is_empty()) && !refresh_only {
        item.meta.insert("poll".to_owned(), POLL_SECONDS.into());
    }
    if !guards.is_empty() {
        item.flag("strict_guards", true);
        item.set("guard_timeout", item.get("timeout").cloned());
    }
    let guards = guards.into_iter().filter_map(|line| line.program).collect();
    add_conditions(reader, &mut item, (command.program, guards))?;
    let try_sleep = reader.text("try_sleep")?.map(|text| seconds("try_sleep", &text)).transpose()?;
    if let Some(tries @ 2..) = reader.number("tries")? {
        item.set("tries", tries);
        item.set("try_sleep", try_sleep.filter(|seconds| *seconds > 0.0));
    }
    Ok(item)
}

fn seconds(name: &str, text: &str) -> Result<f64, Unsupported> {
    text.parse().ok().filter(|seconds: &f64| seconds.is_finite()).ok_or_else(|| format!("`{name}` is not a number"))
}

/// Puppet fails if a program is missing. In a pipe, the shell would continue with the next one.
fn add_conditions(
    reader: &mut ParameterReader<'_>,
    item: &mut CatalogItem,
    (command, guards): (Option<String>, Vec<String>),
) -> Result<(), Unsupported> {
    let (search_path, created) = (reader.texts("path")?.join(":"), reader.texts("creates")?);
    let is_found = move |program: &String| {
        let is_program =
            |path: &Path| path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
        // Without `path`, Puppet refuses a relative one when it reads the catalog.
        (search_path.is_empty() && !program.starts_with('/'))
            || search_path.split(':').any(|directory| is_program(&Path::new(directory).join(program)))
    };
    let refresh_only = item.get("refreshonly").is_some();
    item.equivalence.refusals = Refusals::AskIfMissing;
    item.equivalence.always(move |state| {
        let is_idle = refresh_only && !state.refresh_pending;
        if is_idle || state.is_import || created.iter().any(|path| Path::new(path).exists()) {
            return Ok(());
        }
        demand(guards.iter().all(&is_found), "the program of a guard is missing")?;
        prefer(!state.needs_repair || command.iter().all(&is_found), "its program is missing")?;
        prefer(created.iter().all(|path| entry_type(path).is_none()), "`creates` refers to a dangling link")
    });
    Ok(())
}

/// A list is a program with its arguments. With `has_shell`, Puppet gives each line to a shell.
fn command_line(name: &str, value: &Value, has_shell: bool) -> Result<ShellLine, Unsupported> {
    let words: Option<Vec<_>> = match value {
        Value::Array(words) => words.iter().map(Value::as_str).collect(),
        single => single.as_str().map(|line| vec![line]),
    };
    let (text, program, is_direct) = match words.as_deref() {
        Some([line]) if has_shell => return Ok(ShellLine { text: (*line).to_owned(), program: None }),
        Some([line]) => {
            let quoted = ['"', '\''].into_iter().find_map(|quote| Some(line.strip_prefix(quote)?.split_once(quote)?.0));
            let program = quoted.or_else(|| line.split([' ', '\t', '\n']).find(|word| !word.is_empty()));
            ((*line).to_owned(), program.unwrap_or_default(), !line.contains(|c| SHELL_CHARACTERS.contains(c)))
        }
        Some(words @ [program, ..]) if !has_shell => {
            (words.iter().map(|word| quoted_if_needed(word)).collect::<Vec<_>>().join(" "), *program, true)
        }
        _ => return Err(format!("`{name}` is not a plain string")),
    };
    let text = if is_direct && BUILTINS.contains(&program) { format!("exec {text}") } else { text };
    Ok(ShellLine { text, program: Some(program.to_owned()) })
}

fn environment(reader: &mut ParameterReader<'_>) -> Result<Map<String, Value>, Unsupported> {
    let (path, mut variables) = (reader.texts("path")?, Map::new());
    if !path.is_empty() {
        variables.insert("PATH".to_owned(), path.join(":").into());
    }
    for assignment in reader.texts("environment")? {
        let (name, value) = assignment.split_once('=').ok_or("an item of `environment` has no =")?;
        variables.insert(name.to_owned(), value.into());
    }
    Ok(variables)
}

/// Returns the guards that are commands.
fn set_guards(
    reader: &mut ParameterReader<'_>,
    item: &mut CatalogItem,
    has_shell: bool,
) -> Result<Vec<ShellLine>, Unsupported> {
    let mut commands = |name| match reader.value(name) {
        Some(Value::Array(commands)) => commands.iter().map(|command| command_line(name, command, has_shell)).collect(),
        single => single.iter().map(|command| command_line(name, command, has_shell)).collect::<Result<Vec<_>, _>>(),
    };
    let (all_of, mut none_of) = (commands("onlyif")?, commands("unless")?);
    let created = reader.texts("creates")?;
    item.set("creates", created.first().cloned());
    let exists = |path: &String| ShellLine { text: format!("test -e {}", quoted_if_needed(path)), program: None };
    none_of.splice(..0, created.iter().skip(1).map(exists));
    // A guard whose program is missing ends the list.
    let or_else = " || case $? in 127) exit 127 ;; *) false ;; esac || ";
    for (commands, operator, [command, shell]) in
        [(&all_of, " && ", ["ifcmd", "ifshell"]), (&none_of, or_else, ["nifcmd", "nifshell"])]
    {
        // A comment at the end of a command would swallow the bracket.
        let enclose = |ShellLine { text, .. }: &ShellLine| {
            if text.contains(['#', '\n']) { format!("( {text}\n)") } else { format!("( {text} )") }
        };
        let line = match &commands[..] {
            [] => continue,
            [single] => single.text.clone(),
            several => several.iter().map(enclose).collect::<Vec<_>>().join(operator),
        };
        item.set(command, line);
        item.set(shell, SHELL);
    }
    Ok(all_of.into_iter().chain(none_of).collect())
}
