//! `User` and `Group`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::puppet::catalog::item::CatalogItem;
use crate::puppet::catalog::parameters::{ParameterReader, Unsupported};
use crate::puppet::equivalence::{Refusals, prefer};

/// The parts that both have. An account that is removed needs nothing else.
fn account(reader: &mut ParameterReader<'_>, kind: &str, provider: &str) -> Result<(CatalogItem, bool), Unsupported> {
    let mut item = CatalogItem::new(kind, &reader.name("name")?);
    reader.only("provider", &[provider])?;
    reader.skip(&["forcelocal"]);
    item.equivalence.refusals = Refusals::Ask;
    let is_absent = reader.is_absent()?;
    if is_absent {
        item.set("state", "absent");
        reader.skip_all();
    } else if kind == "user" && reader.value("ensure").is_none() && !has_properties(reader) {
        // Puppet only makes sure that a declared account is not purged.
        return Ok((CatalogItem::new("noop", &reader.resource.reference()), true));
    }
    Ok((item, is_absent))
}

fn has_properties(reader: &ParameterReader<'_>) -> bool {
    let properties = ["uid", "gid", "groups", "home", "shell", "comment", "password", "expiry", "members"];
    properties.iter().any(|name| reader.resource.parameters.contains_key(*name))
}

pub(super) fn user(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let (mut item, is_complete) = account(reader, "user", "useradd")?;
    let manages_home = reader.is_set("managehome")?;
    reader.only("purge_ssh_keys", &["false"])?;
    if is_complete && manages_home && item.get("state").is_some() {
        return Err("no mgmt kind removes a user's home directory".to_owned());
    }
    if is_complete {
        return Ok(item);
    }
    item.set("uid", reader.number("uid")?);
    item.set("group", reader.text("gid")?);
    let is_exact = reader.choice("membership", &[("inclusive", true), ("minimum", false)])? == Some(true);
    let groups = reader.texts("groups")?;
    if !groups.is_empty() || (is_exact && reader.value("groups").is_some()) {
        item.set("groups", groups);
        item.flag("append", !is_exact);
    }
    let home = reader.text("home")?;
    item.set("create_home", (!manages_home || home.is_none()).then_some(manages_home));
    item.set("homedir", home.clone());
    let (name, shell) = (item.id.name.to_string(), reader.text("shell")?);
    item.equivalence.for_repair(move |state| {
        let present = state.host.accounts.local_user(&name).ok().flatten();
        let moves = present.zip(home.as_ref()).is_some_and(|(user, home)| manages_home && user.home != Path::new(home));
        prefer(!moves, "`managehome` moves the home directory")?;
        let is_program = |shell: &String| Path::new(shell).metadata().is_ok_and(|file| file.mode() & 0o111 != 0);
        prefer(shell.as_ref().is_none_or(is_program), "its shell is not an executable")
    });
    for name in ["shell", "comment", "password"] {
        item.set(name, reader.text(name)?);
    }
    item.set("expires", reader.text("expiry")?.map(|date| if date == "absent" { "never".to_owned() } else { date }));
    item.flag("system", reader.is_set("system")?);
    item.flag("allowduplicateuid", reader.is_set("allowdupe")?);
    Ok(item)
}

pub(super) fn group(reader: &mut ParameterReader<'_>) -> Result<CatalogItem, Unsupported> {
    let (mut item, is_complete) = account(reader, "group", "groupadd")?;
    if !is_complete {
        reader.only("allowdupe", &["false", "no"])?;
        item.set("gid", reader.number("gid")?);
        item.flag("system", reader.is_set("system")?);
    }
    Ok(item)
}
