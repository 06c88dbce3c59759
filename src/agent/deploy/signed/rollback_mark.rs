//! Tells the versions that `mgmt deploy rollback` made from others.

use super::manifest::DeployManifest;

/// Starts the part of a version's message that marks a rollback. Hosts reject a manifest with further fields, and earlier
/// releases wrote the same words, so do not reword it.
const ROLLBACK_MARK: &str = "the files of version ";

/// The message of a version that redeploys version `number`. `own` is the operator's message, and may be empty.
pub fn rollback_message(own: &str, number: u64, author: &str) -> String {
    let mark = format!("{ROLLBACK_MARK}{number}, by {author}");
    if own.is_empty() { mark } else { format!("{own} ({mark})") }
}

fn is_rollback(message: &str) -> bool {
    let mark = message.rsplit_once(&format!(" ({ROLLBACK_MARK}")).map(|(_, rest)| rest);
    let number = mark.or_else(|| message.strip_prefix(ROLLBACK_MARK)).and_then(|rest| rest.split_once(", by "));
    number.is_some_and(|(number, _)| number.parse::<u64>().is_ok())
}

impl DeployManifest {
    /// Whether the version redeploys an earlier one.
    pub fn is_rollback(&self) -> bool {
        is_rollback(&self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_is_recognized_with_any_message() {
        assert_eq!(rollback_message("", 2, "anna"), "the files of version 2, by anna");
        for own in ["", "outage", "a (b)"] {
            assert!(is_rollback(&rollback_message(own, 2, "anna and bert")), "{own}");
        }
        for message in ["", "fix the files of version 2, by hand", "the files of version two, by anna"] {
            assert!(!is_rollback(message), "{message}");
        }
    }
}
