//! Turns the name of a resource into the name of a unit.

/// The unit types that can be managed (systemd.unit(5)).
const UNIT_TYPES: [&str; 9] = ["service", "socket", "target", "mount", "automount", "swap", "timer", "path", "slice"];
/// The unit types that only appear and disappear by themselves.
const UNMANAGED_TYPES: [&str; 2] = ["device", "scope"];
/// The longest unit name, `UNIT_NAME_MAX` in systemd.
const BYTES_MAX: usize = 255;

/// What identifies a unit among the resources of a graph, whichever way they spell its name.
pub fn exclusive_name(unit: &str, session: bool) -> String {
    format!("{} {unit}", if session { "the session's unit" } else { "the unit" })
}

/// Returns the full name of the unit, or why the name is invalid.
pub fn unit_name(name: &str) -> Result<String, String> {
    let unit = match name.rsplit_once('.') {
        Some((_, suffix)) if UNIT_TYPES.contains(&suffix) || UNMANAGED_TYPES.contains(&suffix) => name.to_owned(),
        _ => format!("{name}.service"),
    };
    let (prefix, suffix) = unit.rsplit_once('.').expect("the name has a suffix by now");
    if prefix.is_empty() || unit.len() > BYTES_MAX {
        return Err(format!("a unit name must have 1 to {BYTES_MAX} bytes, including its type"));
    }
    if let Some(invalid) = prefix.chars().find(|c| !c.is_ascii_alphanumeric() && !":-_.\\@".contains(*c)) {
        return Err(format!(
            "a unit name cannot contain {invalid:?}, only letters, digits and ':-_.\\@'; for a path use systemd-escape"
        ));
    }
    if UNMANAGED_TYPES.contains(&suffix) {
        return Err(format!("a unit of type {suffix} can be neither started nor enabled"));
    }
    if prefix.starts_with('@') {
        return Err("a unit name cannot start with '@'".to_owned());
    }
    if prefix.ends_with('@') {
        return Err(format!("{unit} is a template; name an instance of it, such as {prefix}INSTANCE.{suffix}"));
    }
    Ok(unit)
}

/// The template of an instance: `getty@.service` for `getty@tty1.service`.
pub(super) fn template_name(unit: &str) -> Option<String> {
    let (prefix, rest) = unit.split_once('@')?;
    let (_, suffix) = rest.rsplit_once('.')?;
    Some(format!("{prefix}@.{suffix}"))
}

/// The instance of `template` with the same instance text as `instance`. `None` if one of them is something else.
pub(super) fn instance_name(template: &str, instance: &str) -> Option<String> {
    let (prefix, suffix) = template.split_once("@.")?;
    let (_, rest) = instance.split_once('@')?;
    let (text, _) = rest.rsplit_once('.')?;
    Some(format!("{prefix}@{text}.{suffix}"))
}

/// The service that a socket, timer or path unit starts unless its file names another one.
pub(super) fn triggered_service(unit: &str) -> Option<String> {
    let (prefix, suffix) = unit.rsplit_once('.')?;
    ["socket", "timer", "path"].contains(&suffix).then(|| format!("{prefix}.service"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_type_is_a_service() {
        for (name, unit) in [
            ("nginx", "nginx.service"),
            ("nginx.service", "nginx.service"),
            ("fstrim.timer", "fstrim.timer"),
            ("php8.2-fpm", "php8.2-fpm.service"),
            ("getty@tty1", "getty@tty1.service"),
            ("srv-data\\x2dnew.mount", "srv-data\\x2dnew.mount"),
        ] {
            assert_eq!(unit_name(name).as_deref(), Ok(unit));
        }
    }

    #[test]
    fn invalid_unit_names_are_refused_with_a_reason() {
        for (name, why) in [
            ("", "1 to 255 bytes"),
            (".service", "1 to 255 bytes"),
            ("/srv/data", "cannot contain '/'"),
            ("a b", "cannot contain ' '"),
            ("getty@", "is a template; name an instance of it, such as getty@INSTANCE.service"),
            ("getty@.service", "is a template"),
            ("@x", "cannot start"),
            ("sda.device", "type device"),
            ("run-1.scope", "type scope"),
        ] {
            let message = unit_name(name).unwrap_err();
            assert!(message.contains(why), "{name}: {message}");
        }
        assert!(unit_name(&"x".repeat(250)).is_err());
    }

    #[test]
    fn an_instance_has_a_template() {
        assert_eq!(template_name("getty@tty1.service").as_deref(), Some("getty@.service"));
        assert_eq!(template_name("a@b.c.timer").as_deref(), Some("a@.timer"));
        assert_eq!(template_name("nginx.service"), None);
        assert_eq!(instance_name("b@.service", "a@x.y.service").as_deref(), Some("b@x.y.service"));
        assert_eq!(instance_name("b.service", "a@x.service"), None);
        assert_eq!(triggered_service("a.socket").as_deref(), Some("a.service"));
        assert_eq!(triggered_service("a.mount"), None);
    }
}
