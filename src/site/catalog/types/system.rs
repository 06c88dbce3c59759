//! `Package`, `Service`, `Mount`, `Sysctl`, `Cron` and `Notify`.

use crate::catalog::index::clean_path;
use crate::catalog::item::CatalogItem;
use crate::catalog::parameters::{ParameterReader, Unsupported, has_secret};
use crate::puppet::values::contains_type;

pub(super) fn package(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("pkg", &reader.name("name")?);
    reader.only("provider", &["apt", "aptitude", "dnf", "yum"])?;
    reader.only("configfiles", &["keep"])?;
    reader.skip(&["allow_virtual"]);
    if reader.texts("install_options")?.len() + reader.texts("uninstall_options")?.len() > 0 {
        return Err("no kind of mgmt has `install_options` or `uninstall_options`".to_owned());
    }
    let ensure = reader.text("ensure")?;
    let state = match ensure.as_deref() {
        None | Some("present" | "installed") => None,
        Some("latest") => Some("newest"),
        Some("absent") => Some("uninstalled"),
        Some(version) if version.starts_with(|c: char| c.is_ascii_digit()) && !version.contains([' ', '*']) => {
            Some(version)
        }
        Some(other) => return Err(format!("no kind of mgmt has `ensure => {other}`")),
    };
    item.set("state", state);
    Ok(item)
}

pub(super) fn service(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("svc", &reader.name("name")?);
    reader.only("provider", &["systemd"])?;
    reader.skip(&["hasstatus", "hasrestart", "pattern"]);
    let states = [("running", "running"), ("true", "running"), ("stopped", "stopped"), ("false", "stopped")];
    item.set("state", reader.choice("ensure", &states)?);
    item.set("startup", reader.choice("enable", &[("true", "enabled"), ("false", "disabled"), ("mask", "masked")])?);
    match reader.text("restart")? {
        Some(command) => item.set("refreshcmd", command),
        None => item.set("refresh", "restart"),
    }
    Ok(item)
}

pub(super) fn mount(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let path = clean_path(&reader.name("name")?);
    let mut item = CatalogItem::new("mount", &path);
    item.set_unless_named("path", &path);
    reader.only("target", &["/etc/fstab"])?;
    reader.only("remounts", &["true"])?;
    reader.only("provider", &["parsed"])?;
    reader.skip(&["atboot"]);
    let states = [
        ("mounted", None),
        ("absent", Some("absent")),
        ("present", Some("in_fstab")),
        ("defined", Some("in_fstab")),
        ("unmounted", Some("only_in_fstab")),
    ];
    let state = reader.choice("ensure", &states)?.unwrap_or(Some("in_fstab"));
    item.set("state", state);
    if state == Some("absent") {
        reader.skip_all();
        return Ok(item);
    }
    item.set("device", reader.text("device")?);
    item.set("fstype", reader.text("fstype")?);
    let options = reader.text("options")?.filter(|options| options != "defaults");
    item.set("options", options.map(|options| options.split(',').map(str::to_owned).collect::<Vec<_>>()));
    item.set("dump", reader.number("dump")?);
    item.set("pass", reader.number("pass")?);
    item.is_refreshable = state != Some("only_in_fstab");
    item.set("refresh", item.is_refreshable.then_some("remount"));
    Ok(item)
}

pub(super) fn sysctl(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("sysctl", &reader.name("name")?);
    reader.only("ensure", &["present"])?;
    reader.skip(&["comment", "target"]);
    let value = reader.text("value")?.or(reader.text("val")?);
    item.set("value", value.ok_or("it has no value")?);
    item.set("runtime", reader.boolean("apply")?.filter(|applies| !applies));
    item.set("persist", reader.boolean("persist")?.filter(|persists| !persists));
    Ok(item)
}

/// The entry is the one that Puppet writes, so a host that moves over does not run the job twice.
pub(super) fn cron(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let name = reader.name("name")?;
    let mut item = CatalogItem::new("cron", &name);
    reader.only("provider", &["crontab"])?;
    let user = reader.text("user")?;
    reader.only("target", &[user.as_deref().unwrap_or("root")])?;
    item.flag("crontab", true);
    item.set("marker", format!("# Puppet Name: {name}"));
    item.set("user", user.filter(|user| user != "root"));
    if reader.is_absent()? {
        item.set("state", "absent");
        reader.skip_all();
        return Ok(item);
    }
    let mut fields = Vec::new();
    for field in ["minute", "hour", "monthday", "month", "weekday"] {
        let values = reader.texts(field)?;
        if values.iter().any(|value| value != "absent" && value.contains(char::is_alphabetic)) {
            return Err(format!("`{field}` has a name, which Puppet writes as a number"));
        }
        // Puppet writes a number without leading zeros.
        let values = values.into_iter().map(|value| value.parse().map_or(value, |number: u32| number.to_string()));
        let values: Vec<_> = values.filter(|value| value != "absent").collect();
        fields.push(if values.is_empty() { "*".to_owned() } else { values.join(",") });
    }
    let special = reader.text("special")?.filter(|word| word != "absent");
    item.set("schedule", special.map_or_else(|| fields.join(" "), |word| format!("@{word}")));
    item.set("cmd", reader.text("command")?.ok_or("it has no command")?.trim());
    let variables: Vec<_> = reader.texts("environment")?.into_iter().filter(|line| line != "absent").collect();
    item.set("crontab_env", Some(variables).filter(|variables| !variables.is_empty()));
    Ok(item)
}

pub(super) fn notify(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let name = reader.name("name")?;
    let mut item = CatalogItem::new("msg", &reader.resource.title);
    reader.skip(&["withpath"]);
    let body = match reader.value("message") {
        Some(message) if contains_type(message, "Deferred") => return Err("`message` is deferred".to_owned()),
        // A message goes to the journal, where Puppet would not show a secret either.
        _ if has_secret(reader.resource) => "[redacted]".to_owned(),
        Some(message) => message.as_str().map_or_else(|| message.to_string(), str::to_owned),
        None => name,
    };
    item.set_unless_named("body", &body);
    Ok(item)
}
