//! Numbers with their nouns.

/// Formats `1 change` or `2 changes`.
pub fn counted(count: u64, noun: &str) -> String {
    match (count, noun.strip_suffix('y')) {
        (1, _) => format!("1 {noun}"),
        (_, Some(stem)) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{count} {stem}ies"),
        _ => format!("{count} {noun}s"),
    }
}

/// The first few names, and the number of the others.
pub fn some_of(names: impl IntoIterator<Item = impl ToString>) -> String {
    const NAMED_MAX: usize = 8;
    let mut names = names.into_iter().fuse();
    let named: Vec<_> = names.by_ref().take(NAMED_MAX).map(|name| name.to_string()).collect();
    match names.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 2].map(|count| counted(count, "change")), ["0 changes", "1 change", "2 changes"]);
        assert_eq!([counted(2, "entry"), counted(2, "key")], ["2 entries", "2 keys"]);
    }
}
