//! `Exec`.

use serde_json::{Map, Value};

use crate::catalog::item::{CatalogItem, POLL_SECONDS};
use crate::catalog::parameters::{ParameterReader, Unsupported, quote};

const SHELL: &str = "/bin/sh";
const DEFAULT_TIMEOUT_SECONDS: &str = "300";

pub(super) fn translate(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("exec", &reader.resource.title);
    reader.only("provider", &["posix", "shell"])?;
    reader.skip(&["logoutput"]);
    let command = reader.value("command").map(|value| command_line("command", value)).transpose()?;
    item.set("cmd", command.unwrap_or_else(|| reader.resource.title.clone()));
    item.set("refreshcmd", reader.value("refresh").map(|value| command_line("refresh", value)).transpose()?);
    item.set("shell", SHELL);
    item.set("env", Some(environment(reader)?).filter(|variables| !variables.is_empty()));
    for name in ["cwd", "user", "group", "umask"] {
        item.set(name, reader.text(name)?);
    }
    item.set("returns", Some(reader.texts("returns")?).filter(|codes| !codes.is_empty() && *codes != ["0"]));
    let timeout = reader.texts("timeout")?.into_iter().next().unwrap_or_else(|| DEFAULT_TIMEOUT_SECONDS.to_owned());
    let timeout = seconds("timeout", &timeout)?.ceil() as u64;
    item.set("timeout", Some(timeout).filter(|timeout| *timeout > 0));
    let refresh_only = reader.is_set("refreshonly")?;
    item.flag("refreshonly", refresh_only);
    // Guards raise no event.
    if set_guards(reader, &mut item)? && !refresh_only {
        item.meta.insert("poll".to_owned(), POLL_SECONDS.into());
    }
    let try_sleep = reader.text("try_sleep")?.map(|text| seconds("try_sleep", &text)).transpose()?;
    if let Some(tries @ 2..) = reader.number("tries")? {
        item.meta.insert("retry".to_owned(), (tries - 1).into());
        let delay = try_sleep.map(|try_sleep| (try_sleep * 1000.0) as u64).filter(|delay| *delay > 0);
        item.meta.extend(delay.map(|delay| ("delay".to_owned(), delay.into())));
    }
    Ok(item)
}

fn seconds(name: &str, text: &str) -> Result<f64, Unsupported> {
    text.parse().ok().filter(|seconds: &f64| seconds.is_finite()).ok_or_else(|| format!("`{name}` is no number"))
}

/// A command as a line for the shell. A list is a program with its arguments.
fn command_line(name: &str, value: &Value) -> Result<String, Unsupported> {
    let word = |value: &Value| value.as_str().map(quote);
    let line = match value {
        Value::String(line) => Some(line.clone()),
        Value::Array(words) => words.iter().map(word).collect::<Option<Vec<_>>>().map(|words| words.join(" ")),
        _ => None,
    };
    line.ok_or_else(|| format!("`{name}` is no plain text"))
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

/// Returns whether there is a guard.
fn set_guards(reader: &mut ParameterReader<'_>, item: &mut CatalogItem) -> Result<bool, Unsupported> {
    let mut commands = |name| match reader.value(name) {
        Some(Value::Array(commands)) => commands.iter().map(|command| command_line(name, command)).collect(),
        single => single.iter().map(|command| command_line(name, command)).collect::<Result<Vec<_>, _>>(),
    };
    let (all_of, mut none_of) = (commands("onlyif")?, commands("unless")?);
    let created = reader.texts("creates")?;
    item.set("creates", created.first().cloned());
    none_of.splice(..0, created.iter().skip(1).map(|path| format!("test -e {}", quote(path))));
    for (commands, operator, [command, shell]) in
        [(&all_of, " && ", ["ifcmd", "ifshell"]), (&none_of, " || ", ["nifcmd", "nifshell"])]
    {
        // A comment at the end of a command would swallow the bracket.
        let enclose =
            |line: &String| if line.contains(['#', '\n']) { format!("( {line}\n)") } else { format!("( {line} )") };
        let line = match &commands[..] {
            [] => continue,
            [single] => single.clone(),
            several => several.iter().map(enclose).collect::<Vec<_>>().join(operator),
        };
        item.set(command, line);
        item.set(shell, SHELL);
    }
    Ok(!(created.is_empty() && all_of.is_empty() && none_of.is_empty()))
}
