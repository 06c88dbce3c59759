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

fn rollback_target(message: &str) -> Option<u64> {
    let mark = message.rsplit_once(&format!(" ({ROLLBACK_MARK}")).map(|(_, rest)| rest);
    mark.or_else(|| message.strip_prefix(ROLLBACK_MARK))?.split_once(", by ")?.0.parse().ok()
}

impl DeployManifest {
    /// The earlier version that this one redeploys.
    pub fn rollback_target(&self) -> Option<u64> {
        rollback_target(&self.message)
    }

    pub fn is_rollback(&self) -> bool {
        self.rollback_target().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_is_recognized_with_any_message() {
        assert_eq!(rollback_message("", 2, "anna"), "the files of version 2, by anna");
        for own in ["", "outage", "a (b)"] {
            assert_eq!(rollback_target(&rollback_message(own, 2, "anna and bert")), Some(2), "{own}");
        }
        for message in ["", "fix the files of version 2, by hand", "the files of version two, by anna"] {
            assert_eq!(rollback_target(message), None, "{message}");
        }
    }
}
