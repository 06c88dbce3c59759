//! The words and units that all kinds share. The reader of graphs translates them, so a kind sees only its own.

use std::time::Duration;

/// The unit of a time that is written as a bare number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum TimeUnit {
    /// Only in `meta`.
    Milliseconds,
    /// The usual one.
    Seconds,
    /// For keys with `days` in their name.
    Days,
}

impl TimeUnit {
    /// `None` unless the time is a whole number of this unit.
    pub fn count_in(self, time: Duration) -> Option<u64> {
        let unit = match self {
            Self::Milliseconds => Duration::from_millis(1),
            Self::Seconds => Duration::from_secs(1),
            Self::Days => Duration::from_hours(24),
        };
        let (time, unit) = (time.as_nanos(), unit.as_nanos());
        u64::try_from(time / unit).ok().filter(|_| time.is_multiple_of(unit))
    }

    /// Its name in the plural.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Milliseconds => "milliseconds",
            Self::Seconds => "seconds",
            Self::Days => "days",
        }
    }
}

/// The words for states that every kind understands, if they can mean only one of its own.
pub const COMMON_STATES: [&str; 3] = ["present", "exists", "absent"];
/// A package has these besides its versions.
pub const PACKAGE_STATES: [&str; 2] = ["installed", "uninstalled"];

/// The one of `words` that `text` means.
pub fn own_word<'w>(text: &str, words: &[&'w str]) -> Option<&'w str> {
    let first_of = |wanted: &[&str]| wanted.iter().find_map(|word| words.iter().copied().find(|own| own == word));
    first_of(&[text]).or_else(|| match (text, words) {
        ("present" | "exists", ["absent", other] | [other, "absent"]) => Some(*other),
        ("present" | "exists", _) => first_of(&["present", "exists", "installed", "loaded"]),
        ("absent", _) => first_of(&["uninstalled"]),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_common_word_counts_where_it_has_one_meaning() {
        let cases: [(&[&str], _); 6] = [
            (&["exists", "absent"], "exists exists absent"),
            (&["active", "absent"], "active active absent"),
            (&["loaded", "blocked", "absent"], "loaded loaded absent"),
            (&PACKAGE_STATES, "installed installed uninstalled"),
            (&["running", "stopped", "absent"], "- - absent"),
            (&["enabled", "disabled"], "- - -"),
        ];
        for (words, expected) in cases {
            assert_eq!(COMMON_STATES.map(|text| own_word(text, words).unwrap_or("-")).join(" "), expected);
        }
    }
}
