//! Turns the words of events and states into text for people.
//!
//! JSON, the metrics and the stored history keep the words as they were recorded, because programs read them.

mod drift;
mod events;

pub use drift::RecordedDrift;
pub use events::{EventCause, EventKind};

/// The name of a state for people, from its word in JSON.
pub fn state_label(word: &str) -> &str {
    match word {
        "held back" => "blocked",
        "clean" => "ok",
        _ => word,
    }
}

/// Replaces a word by `*`, but not a part of a longer one.
pub fn without_word(text: &str, word: &str) -> String {
    let is_apart = |neighbour: Option<char>| neighbour.is_none_or(|letter| !letter.is_alphanumeric());
    let (mut result, mut end) = (String::new(), 0);
    for (start, _) in text.match_indices(word) {
        if is_apart(text[..start].chars().next_back()) && is_apart(text[start + word.len()..].chars().next()) {
            result.extend([&text[end..start], "*"]);
            end = start + word.len();
        }
    }
    result + &text[end..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_shown_by_their_usual_names() {
        assert_eq!(["clean", "held back", "held"].map(state_label), ["ok", "blocked", "held"]);
    }
}
