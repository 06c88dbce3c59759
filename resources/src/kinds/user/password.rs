//! Reads the wanted password and the wanted end of an account. Pure. Messages never contain a password.

use mgmt_host::system::accounts::shadow::PasswordHash;

/// How to make a hash.
const REMEDY: &str = "give a hash, as `mkpasswd` or `openssl passwd -6` prints it, in single quotes";
/// Methods of crypt(5), and the length of the hash at the end; 0 if that varies.
const METHODS: [(&str, usize); 12] = [
    ("1", 22),
    ("2a", 53),
    ("2b", 53),
    ("2x", 53),
    ("2y", 53),
    ("5", 43),
    ("6", 86),
    ("7", 0),
    ("gy", 43),
    ("md5", 0),
    ("sha1", 28),
    ("y", 43),
];

/// Reads a password in crypt format.
///
/// # Errors
/// The text is a plain password, or a hash that was cut off.
pub(super) fn parse_password(text: &str) -> Result<PasswordHash, String> {
    let hash = text.trim_start_matches('!');
    if hash.is_empty() && text.is_empty() {
        return Err(format!("is empty, which would let the user in without a password: {REMEDY}, or '!' for none"));
    }
    if hash.is_empty() || hash == "*" {
        return Ok(PasswordHash::new(text));
    }
    let mut parts = hash.strip_prefix('$').unwrap_or_default().split('$');
    let method = parts.next().and_then(|name| METHODS.iter().find(|(method, _)| *method == name));
    let is_allowed = |c: char| c.is_ascii_graphic() && !matches!(c, ':' | '\\' | '*' | '!' | ';');
    let (Some((_, length)), true) = (method, hash.chars().all(is_allowed)) else {
        return Err(format!("is not in crypt format: {REMEDY}"));
    };
    let last = parts.next_back().unwrap_or_default();
    if last.is_empty() || (*length != 0 && last.len() != *length) {
        return Err(format!("is not a complete hash. A shell or double quotes may have changed it: {REMEDY}"));
    }
    Ok(PasswordHash::new(text))
}

/// Reads a date, and returns its day since 1970-01-01. `never` gives `None`.
///
/// # Errors
/// The text is neither.
pub(super) fn parse_expiry(text: &str) -> Result<Option<i64>, String> {
    if text == "never" {
        return Ok(None);
    }
    let parts: Vec<&str> = text.split('-').collect();
    let has_form = parts.iter().map(|part| part.len()).eq([4, 2, 2]);
    let numbers: Vec<i64> = parts.iter().filter_map(|part| part.parse().ok()).collect();
    match numbers.as_slice() {
        [year, month, day] if has_form && is_date(*year, *month, *day) => Ok(Some(day_number(*year, *month, *day))),
        _ => Err(format!("'{}' is not a date such as 2027-01-31, or never", text.escape_debug())),
    }
}

fn is_date(year: i64, month: i64, day: i64) -> bool {
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 => 28 + i64::from(is_leap),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    year >= 1970 && (1..=12).contains(&month) && (1..=days).contains(&day)
}

/// The number of a day since 1970-01-01. Years begin with March here, so that a leap day is the last day of its year.
fn day_number(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    // March to July, and August to December, have 153 days each.
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    let leap_days = year / 4 - year / 100 + year / 400;
    // 1970-01-01 is day 719,468 since 0000-03-01.
    365 * year + leap_days + day_of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_hashes_are_accepted() {
        let sha512 = format!("$6$rounds=5000$saltsalt${}", "a".repeat(86));
        let yescrypt = format!("$y$j9T$salt${}", "a".repeat(43));
        let bcrypt = format!("$2b$12${}", "a".repeat(53));
        for good in [&sha512, &yescrypt, &bcrypt, &format!("!{sha512}"), "!", "*", "!!", "!*"] {
            assert_eq!(parse_password(good).unwrap().reveal(), good);
        }
        for bad in ["hunter2", "Password12345", "$ecret$word", "$6$short", "$6$a$b", "", "$", "$6$", &sha512[2..], " "]
        {
            let problem = parse_password(bad).unwrap_err();
            assert!(problem.contains("mkpasswd") && (bad.len() < 2 || !problem.contains(bad)), "{problem}");
        }
        assert!(parse_password(&format!("{sha512}\nroot:x")).is_err());
    }

    #[test]
    fn dates_become_days() {
        for (date, day) in
            [("1970-01-01", 0), ("1970-03-01", 59), ("2000-02-29", 11016), ("2024-12-31", 20088), ("2027-01-31", 20849)]
        {
            assert_eq!(parse_expiry(date), Ok(Some(day)), "{date}");
        }
        assert_eq!(parse_expiry("never"), Ok(None));
        for bad in ["2027-02-29", "2027-1-31", "31.01.2027", "1969-12-31", "2027-13-01", "tomorrow", "-1"] {
            assert!(parse_expiry(bad).is_err(), "{bad}");
        }
    }
}
