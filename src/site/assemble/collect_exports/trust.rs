//! Decides what an export of another host may bring to this host. No other module decides this.
//!
//! The author of the collecting graph file chooses which hosts to trust. By default, a file may bring its name,
//! contents, state and plain permission bits into the directory of the item's pattern. Messages and noops bring all
//! their parameters, other kinds are refused. No value is ever expanded as a template or interpreted.

use mgmt_resources::kind::{ParamValue, Params};
use mgmt_resources::traits::{Sharing, Subject};

use crate::assemble::collect::{CollectItem, SETUID};

/// File parameters that are always accepted. ACLs, capabilities and labels give rights, as an owner does, and need `allow`.
const ACCEPTED_PARAMETERS: [&str; 9] =
    ["path", "dirname", "basename", "content", "encoding", "state", "mode", "replace", "keep_directories"];
/// File parameters that cannot be dropped without changing the meaning of the file. It is skipped if one is not
/// allowed.
const ESSENTIAL_PARAMETERS: [&str; 4] = ["symlink", "source", "fragments", "any_type"];
/// Permission bits that are always accepted.
const PERMISSION_BITS: u32 = 0o777;

/// The accepted parameters of another host's export, and the dropped ones. Kind, name and host already match the item.
///
/// # Errors
/// The reason why the export is not collected at all.
pub(super) fn filter_parameters(item: &CollectItem, params: &Params) -> Result<(Params, Vec<String>), String> {
    let kind = item.info.name;
    if params.has("check") && !item.allow.contains("check") {
        return Err("it has a `check` command, which this `collect` item does not allow".to_owned());
    }
    if item.info.traits.subject != Subject::File {
        if item.hosts.is_empty() && item.info.traits.sharing != Sharing::AnyHost {
            return Err(format!("{kind} resources from other hosts are collected only by an item with `hosts`"));
        }
        return Ok((params.clone(), Vec::new()));
    }
    if item.pattern.is_none() && item.hosts.is_empty() {
        return Err("without a pattern, files from other hosts are collected only by an item with `hosts`".into());
    }
    filter_file_parameters(item, params)
}

fn filter_file_parameters(item: &CollectItem, params: &Params) -> Result<(Params, Vec<String>), String> {
    let allowed = |field: &str| item.allow.contains(field);
    let (mut accepted, mut dropped) = (Params::default(), Vec::new());
    // A link brings its target in `source`. Otherwise, `source` would name a file of this host.
    let is_link = params.iter().any(|(field, value)| field == "symlink" && *value == ParamValue::Bool(true));
    for (field, value) in params.iter() {
        match value {
            ParamValue::Text(text) if field == "mode" && !allowed(SETUID) => match classify_mode(text) {
                ModeBits::Plain => accepted.set(field, value.clone()),
                ModeBits::Masked(bits) => {
                    dropped.push(format!("mode {text} is reduced to {bits:04o}"));
                    accepted.set(field, ParamValue::Text(format!("{bits:04o}")));
                }
                ModeBits::Special => dropped.push(format!("mode {text} is not allowed")),
            },
            ParamValue::Text(text)
                if field == "directory_mode" && !allowed(SETUID) && !matches!(classify_mode(text), ModeBits::Plain) =>
            {
                dropped.push(format!("directory_mode {text} is not allowed"));
            }
            value
                if ACCEPTED_PARAMETERS.contains(&field)
                    || allowed(field)
                    || (field == "source" && is_link && allowed("symlink")) =>
            {
                accepted.set(field, value.clone());
            }
            // The same as a missing parameter.
            ParamValue::Bool(false) => {}
            _ if ESSENTIAL_PARAMETERS.contains(&field) => {
                // The parameter to allow is `symlink`, because the target comes with it.
                let field = if is_link && field == "source" { "symlink" } else { field };
                return Err(format!("it has {field}, which this `collect` item does not allow"));
            }
            _ => dropped.push(format!("{field} is not allowed")),
        }
    }
    Ok((accepted, dropped))
}

/// What a mode contains.
enum ModeBits {
    /// Only permission bits.
    Plain,
    /// Further bits; these are its permission bits.
    Masked(u32),
    /// Further bits in symbolic form, or an invalid mode.
    Special,
}

fn classify_mode(text: &str) -> ModeBits {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        let digits = text.strip_prefix("0o").unwrap_or(text);
        return match u32::from_str_radix(digits, 8) {
            Ok(bits) if bits & !PERMISSION_BITS == 0 => ModeBits::Plain,
            Ok(bits) => ModeBits::Masked(bits & PERMISSION_BITS),
            Err(_) => ModeBits::Special,
        };
    }
    if text.contains(['s', 't']) { ModeBits::Special } else { ModeBits::Plain }
}
