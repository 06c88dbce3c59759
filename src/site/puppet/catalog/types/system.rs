//! `Package`, `Service`, `Mount`, `Sysctl`, `Cron` and `Notify`.

use mgmt_host::Machine;

use crate::puppet::catalog::index::clean_path;
use crate::puppet::catalog::item::CatalogItem;
use crate::puppet::catalog::parameters::{ParameterReader, Unsupported, has_secret};
use crate::puppet::equivalence::{Refusals, Verdict, demand, prefer, read_text};
use crate::puppet::values::contains_type;

pub(super) fn package(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("pkg", &reader.name("name")?);
    reader.only("provider", &["apt", "aptitude", "dnf", "yum"])?;
    reader.only("configfiles", &["keep"])?;
    if reader.texts("install_options")?.len() + reader.texts("uninstall_options")?.len() > 0 {
        return Err("no mgmt kind supports `install_options` or `uninstall_options`".to_owned());
    }
    let ensure = reader.text("ensure")?;
    let state = match ensure.as_deref() {
        None | Some("present" | "installed") => None,
        Some("latest") => Some("newest"),
        Some("absent") => Some("uninstalled"),
        Some(version) if version.starts_with(|c: char| c.is_ascii_digit()) && !version.contains([' ', '*']) => {
            Some(version)
        }
        Some(other) => return Err(format!("no mgmt kind supports `ensure => {other}`")),
    };
    if reader.is_set("allow_virtual")? && state == Some("uninstalled") {
        return Err("`allow_virtual` removes the package that provides it".to_owned());
    }
    item.set("state", state);
    // Such as a virtual package, or a held one.
    item.equivalence.refusals = Refusals::AskAlsoAfterRepair;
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
    // Such as a masked unit.
    item.equivalence.refusals = Refusals::Ask;
    if item.get("startup").is_some_and(|startup| *startup == "masked") {
        item.equivalence.for_repair(|_| prefer(false, "Puppet disables a unit before it masks it"));
    }
    let unit = format!("{}.service", item.id.name.trim_end_matches(".service"));
    item.equivalence.started_unit = item.get("state").filter(|state| *state == "running").map(|_| unit);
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
    let state = reader.choice("ensure", &states)?.ok_or("without `ensure`, it only changes an entry that exists")?;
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
    item.set("refresh", (state != Some("only_in_fstab")).then_some("remount"));
    let (has_type, has_options) = (item.get("fstype").is_some(), reader.value("options").is_some());
    item.equivalence.refusals = Refusals::Ask;
    item.equivalence.for_repair(move |_| {
        let table = read_text(Machine::of_process().fstab()).unwrap_or_default();
        let mut entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
        let is_own = |line: &&str| {
            line.split_whitespace().nth(1).is_some_and(|point| clean_path(&point.replace("\\040", " ")) == path)
        };
        let Some(entry) = entries.find(is_own) else {
            return prefer(has_type, "it has no `fstype`");
        };
        let is_default = |field, default| entry.split_whitespace().nth(field).is_none_or(|text| text == default);
        demand(has_type || is_default(2, "auto"), "its entry has a type, and `fstype` is not given")?;
        demand(has_options || is_default(3, "defaults"), "its entry has options, and `options` is not given")?;
        prefer(state != Some("in_fstab"), "Puppet remounts a file system whose entry changes")
    });
    Ok(item)
}

pub(super) fn sysctl(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let mut item = CatalogItem::new("sysctl", &reader.name("name")?);
    reader.only("ensure", &["present"])?;
    reader.skip(&["comment"]);
    // Such as a later line in /etc/sysctl.conf, which Puppet edits.
    item.equivalence.refusals = Refusals::Ask;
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
    item.equivalence.refusals = Refusals::Ask;
    let owner = user.clone().unwrap_or_else(|| "root".to_owned());
    let name_of_owner = owner.clone();
    item.equivalence
        .always(move |state| prefer(state.host.accounts.uid(&name_of_owner).is_ok(), "its user does not exist"));
    item.set("user", user.filter(|user| user != "root"));
    if reader.is_absent()? {
        item.set("state", "absent");
        if let Some(command) = reader.text("command")? {
            item.equivalence.always(move |_| {
                let is_twin = |(user, text): &(String, String)| *user == owner && has_unnamed_job(text, command.trim());
                prefer(!crontabs().iter().any(is_twin), "the crontab has its command without a name")
            });
        }
        reader.skip_all();
        return Ok(item);
    }
    let mut fields = Vec::new();
    for field in TIME_FIELDS {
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
    let job = CronJob {
        marker: format!("# Puppet Name: {name}"),
        owner,
        command: reader.text("command")?.unwrap_or_default().trim().to_owned(),
        given_times: TIME_FIELDS.map(|field| reader.value(field).is_some()),
        has_special: reader.value("special").is_some(),
        has_environment: reader.value("environment").is_some(),
    };
    item.equivalence.for_repair(move |_| job.compare(&crontabs()));
    Ok(item)
}

const TIME_FIELDS: [&str; 5] = ["minute", "hour", "monthday", "month", "weekday"];

/// The crontabs that can be read, each with its user.
fn crontabs() -> Vec<(String, String)> {
    let entries = ["/var/spool/cron/crontabs", "/var/spool/cron"].into_iter().flat_map(std::fs::read_dir).flatten();
    let read = |entry: std::fs::DirEntry| Some((entry.file_name().into_string().ok()?, read_text(entry.path())?));
    entries.flatten().filter_map(read).collect()
}

/// Puppet takes such a line for the job.
fn has_unnamed_job(crontab: &str, command: &str) -> bool {
    let lines = crontab.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_twin = |(before, line): (&str, &str)| {
        !line.starts_with('#') && line.ends_with(command) && !before.starts_with("# Puppet Name: ")
    };
    std::iter::once("").chain(lines.clone()).zip(lines).any(is_twin)
}

/// The parts of its entry that a `Cron` gives.
struct CronJob {
    marker: String,
    owner: String,
    command: String,
    given_times: [bool; 5],
    has_special: bool,
    has_environment: bool,
}

impl CronJob {
    /// Our kind writes the whole entry, while Puppet keeps the parts that the manifest omits. So the entry must have none.
    fn compare(&self, crontabs: &[(String, String)]) -> Verdict {
        let is_elsewhere =
            |(user, text): &(String, String)| *user != self.owner && text.lines().any(|line| line == self.marker);
        demand(!crontabs.iter().any(is_elsewhere), "it is in another user's crontab")?;
        let own = crontabs.iter().find(|(user, _)| *user == self.owner).map_or("", |(_, text)| text);
        let is_text = |line: &&str| !line.is_empty() && !line.starts_with('#');
        let mut entry = own.lines().map(str::trim).skip_while(|line| *line != self.marker).filter(is_text).peekable();
        let is_variable = |line: &&str| !line.starts_with(|c: char| c.is_ascii_digit() || "*@".contains(c));
        let variables = std::iter::from_fn(|| entry.next_if(is_variable)).count();
        let Some(line) = entry.next() else {
            return demand(!has_unnamed_job(own, &self.command), "the crontab has its command without a name");
        };
        demand(self.has_environment || variables == 0, "its entry has variables, and `environment` is not given")?;
        let keeps_times = line.split_whitespace().zip(self.given_times).all(|(time, is_given)| is_given || time == "*");
        demand(self.has_special || (keeps_times && !line.starts_with('@')), "its entry has a time that is not given")?;
        prefer(!line.contains('\t') && !line.contains("  "), "its entry has different spacing")
    }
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
