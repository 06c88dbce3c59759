//! Patterns for names: `*` matches any text, `?` one character.

use mgmt_base::host_name::normalize_hostname;

/// Whether a host name matches `pattern`.
pub(super) fn matches_host(pattern: &str, host: &str) -> bool {
    matches(&normalize_hostname(pattern), &normalize_hostname(host))
}

/// Whether the whole of `text` matches `pattern`. Case is ignored, as in host names.
pub fn matches(pattern: &str, text: &str) -> bool {
    if pattern.is_ascii() && text.is_ascii() {
        return matches_letters(pattern.as_bytes(), text.as_bytes(), |byte| byte.to_ascii_lowercase().into());
    }
    let lower = |text: &str| -> Vec<char> { text.chars().flat_map(char::to_lowercase).collect() };
    matches_letters(&lower(pattern), &lower(text), |letter| letter)
}

fn matches_letters<T: Copy>(pattern: &[T], text: &[T], lower: impl Fn(T) -> char) -> bool {
    let (mut p, mut t) = (0, 0);
    // Where to resume after a mismatch: the last star, matching one more character. Earlier stars never have to be
    // reconsidered, so the time is bounded by the product of both lengths.
    let mut star = None;
    while t < text.len() {
        match pattern.get(p).copied().map(&lower) {
            Some('*') => {
                star = Some((p, t));
                p += 1;
            }
            Some(c) if c == '?' || c == lower(text[t]) => {
                p += 1;
                t += 1;
            }
            _ => {
                let Some((star_at, text_at)) = star else { return false };
                star = Some((star_at, text_at + 1));
                p = star_at + 1;
                t = text_at + 1;
            }
        }
    }
    pattern[p..].iter().all(|c| lower(*c) == '*')
}

#[cfg(test)]
mod tests {
    use crate::assemble::glob::matches;

    #[test]
    fn patterns() {
        for (pattern, text, expected) in [
            ("web1", "web1", true),
            ("web1", "web10", false),
            ("web*", "web", true),
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("web?", "web1", true),
            ("web?", "web", false),
            ("*.example.org", "a.b.example.org", true),
            ("a*b*c", "aXbXbc", true),
            ("a*b*c", "aXbXbd", false),
            ("WEB*", "web1", true),
            ("Ä?*", "äö", true),
            ("??", "ä", false),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} against {text}");
        }
        assert!(!matches(&"*a".repeat(500), &"a".repeat(400)));
    }
}
