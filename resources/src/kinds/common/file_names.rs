//! Names the files that a repair would lose.

/// More would not be read in one line of a plan.
pub(crate) const NAMES_SHOWN_MAX: usize = 8;

/// `None` if there are none. Other users choose these names, so control characters are escaped.
pub(crate) fn list_names(names: &[String]) -> Option<String> {
    let shown: Vec<_> = names.iter().take(NAMES_SHOWN_MAX).map(|name| name.escape_debug().to_string()).collect();
    match names.len() - shown.len() {
        0 => (!shown.is_empty()).then(|| shown.join(", ")),
        more => Some(format!("{} and {more} more", shown.join(", "))),
    }
}
