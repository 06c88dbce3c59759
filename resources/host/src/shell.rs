//! Writes words for a POSIX shell. Units and files on hosts contain the results, so their bytes must not change.

/// The word in single quotes.
pub fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// The word, in quotes unless all its characters are plain.
pub fn quoted_if_needed(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+:,@".contains(c));
    if is_plain { word.to_owned() } else { quoted(word) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn words_are_quoted_for_a_shell() {
        let words = ["app/x", "it's", "", "a=b"].map(super::quoted_if_needed);
        assert_eq!(words, ["app/x", r"'it'\''s'", "''", "'a=b'"]);
    }
}
