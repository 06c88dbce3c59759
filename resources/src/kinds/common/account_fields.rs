//! Fields that the kinds `user` and `group` read alike.

use mgmt_host::system::accounts::editing::NAME_BYTES_MAX;

use crate::kind::{ParamProblem, Params};

/// Removes and returns the number of a user or group.
pub(crate) fn take_account_number(
    params: &mut Params,
    field: &'static str,
    problems: &mut Vec<ParamProblem>,
) -> Option<u32> {
    let value = params.count(field)?;
    // chown takes the largest number as "unchanged", so no account can have it.
    let number = u32::try_from(value).ok().filter(|number| *number != u32::MAX);
    if number.is_none() {
        problems.push(ParamProblem::new(field, format!("has to be less than {}", u32::MAX)));
    }
    number
}

/// Why a text cannot be the name of a user or group; `None` if it can. The programs of each distribution have stricter
/// rules. This check finds only names that no account file can hold, or that would be mistaken for something else.
#[must_use]
pub(crate) fn account_name_problem(name: &str) -> Option<String> {
    let only_digits = name.bytes().all(|byte| byte.is_ascii_digit());
    let is_invalid = |c: char| c.is_whitespace() || c.is_control() || matches!(c, ':' | ',' | '/');
    let why = match name {
        "" => "is empty".to_owned(),
        _ if only_digits => "contains only digits, so it would be mistaken for a numeric ID".to_owned(),
        _ if name.starts_with(['-', '+', '~']) => format!("'{name}' starts with '{}'", &name[..1]),
        _ if name.contains(is_invalid) => format!("'{}' has a space, a colon, a comma or a slash", name.escape_debug()),
        _ if name.len() > NAME_BYTES_MAX => format!("'{name}' is longer than {NAME_BYTES_MAX} bytes"),
        _ => return None,
    };
    Some(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_account_names_are_rejected() {
        for valid in ["web", "_apt", "www-data", "Debian-exim", "samba$", "a.b", "7zip"] {
            assert_eq!(account_name_problem(valid), None, "{valid}");
        }
        for invalid in ["", "42", "-x", "a:b", "a b", "a,b", "a/b", "a\nb", &"x".repeat(33)] {
            assert!(account_name_problem(invalid).is_some(), "{invalid:?}");
        }
    }
}
