//! Writes values as YAML that reads back as the same text, and is never taken for an expression.

use std::fmt::Write as _;

use serde_json::Value;

use crate::document::TEXT_TAG;

/// Most characters of a list or map in one line.
const LINE_CHARS_MAX: usize = 90;

fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn tag(text: &str) -> String {
    if text.contains("{{") || text.contains("{%") { format!("{TEXT_TAG} ") } else { String::new() }
}

/// A text in one line. In brackets, more characters have a meaning.
pub(super) fn inline_text(text: &str, in_brackets: bool) -> String {
    let is_safe = |c: char| {
        c.is_ascii_alphanumeric() || " /._-+=@:".contains(c) || (!in_brackets && ",()$%*;&|<>'\"[]".contains(c))
    };
    let is_word = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"].contains(&&*text.to_lowercase());
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(is_safe)
        && !(is_word || text.ends_with([' ', ':', '-']) || text.contains(": "));
    if is_plain {
        return text.to_owned();
    }
    if !text.contains(needs_escape) && text.contains(['\\', '"']) {
        return format!("{}'{}'", tag(text), text.replace('\'', "''"));
    }
    let mut quoted = tag(text) + "\"";
    for c in text.chars() {
        match c {
            '"' | '\\' | '\n' | '\t' | '\r' => quoted.extend(c.escape_default()),
            c if needs_escape(c) => write!(quoted, "\\u{:04x}", u32::from(c)).expect("a text can grow"),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

fn inline(value: &Value, in_brackets: bool) -> String {
    let join = |parts: Vec<String>| parts.join(", ");
    match value {
        Value::String(text) => inline_text(text, in_brackets),
        Value::Array(items) => format!("[{}]", join(items.iter().map(|item| inline(item, true)).collect())),
        Value::Object(entries) => {
            let entry = |(key, value): (&String, _)| format!("{}: {}", inline_text(key, true), inline(value, true));
            format!("{{{}}}", join(entries.iter().map(entry).collect()))
        }
        other => other.to_string(),
    }
}

/// What follows the colon of a key that has this indentation, with the end of the line.
pub(super) fn after_key(value: &Value, indentation: &str) -> String {
    let line = inline(value, false);
    match value {
        Value::String(text) if is_block(text) => {
            let indent =
                |line: &str| if line.is_empty() { "\n".to_owned() } else { format!("{indentation}  {line}\n") };
            let ending = if text.ends_with('\n') { "" } else { "-" };
            format!(" {}|{ending}\n{}", tag(text), text.lines().map(indent).collect::<String>())
        }
        Value::Array(items) if line.len() > LINE_CHARS_MAX => {
            format!(
                "\n{}",
                items.iter().map(|item| format!("{indentation}- {}\n", inline(item, false))).collect::<String>()
            )
        }
        Value::Object(entries) if line.len() > LINE_CHARS_MAX => {
            let entry = |(key, value): (&String, _)| {
                format!("{indentation}  {}: {}\n", inline_text(key, true), inline(value, false))
            };
            format!("\n{}", entries.iter().map(entry).collect::<String>())
        }
        _ => format!(" {line}\n"),
    }
}

/// Whether a text has several lines, and needs no indicator of its indentation or of empty lines at its end.
fn is_block(text: &str) -> bool {
    text.trim_end().contains('\n')
        && !text.starts_with(char::is_whitespace)
        && !text.strip_suffix('\n').unwrap_or(text).ends_with(char::is_whitespace)
        && !text.contains(|c| c != '\n' && c != '\t' && needs_escape(c))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::document;

    #[test]
    fn a_final_dash_is_quoted() {
        assert_eq!(inline_text("a -", true), r#""a -""#);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(7), cases: 2000, ..ProptestConfig::default() })]
        #[test]
        fn every_text_reads_back(text in "[a/ \n\t\r#:,'\"\\\\{}%|>\\[\\]\u{85}\u{a0}\u{2028}é-]{0,12}") {
            let yaml = format!("a:{}b: [{}]\n", after_key(&text.clone().into(), ""), inline_text(&text, true));
            let document = document::parse(yaml.as_bytes()).unwrap();
            let texts: Vec<_> = document.texts().map(|(_, text)| text).collect();
            prop_assert_eq!(texts, ["a", &text, "b", &text], "{}", yaml);
        }
    }
}
