//! Splits Rust source into names and signs. Comments, strings and lifetimes are left out.

/// A name or a sign, such as `struct`, `Peer`, `::` or `{`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Word<'a> {
    pub(crate) text: &'a str,
    pub(crate) line: usize,
}

const TEST_MARK: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
/// Words that open an item. An item ends with its block or with `;`; a field, variant or match arm ends with a comma.
const ITEM_WORDS: [&str; 11] =
    ["fn", "impl", "mod", "use", "struct", "enum", "trait", "type", "const", "static", "macro_rules"];

/// All words of a source, without the items below `#[cfg(test)]`.
pub(crate) fn words(source: &str) -> Vec<Word<'_>> {
    let (mut found, mut rest, mut line) = (Vec::new(), source, 1);
    while let Some(first) = rest.chars().next() {
        let (length, is_word) = next_piece(rest, first);
        let (text, after) = rest.split_at(length);
        if is_word {
            found.push(Word { text, line });
        } else {
            line += text.bytes().filter(|byte| *byte == b'\n').count();
        }
        rest = after;
    }
    without_tests(&found)
}

/// The position of the bracket that closes the one at `open`.
pub(crate) fn closing(words: &[Word<'_>], open: usize) -> usize {
    let mut depth = 0_usize;
    for (at, word) in words.iter().enumerate().skip(open) {
        match word.text {
            "{" | "(" | "[" => depth += 1,
            "}" | ")" | "]" => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return at;
        }
    }
    panic!("line {}: this bracket is never closed", words[open].line)
}

pub(crate) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_alphabetic() || first == '_')
}

/// The length of the next piece, and whether it is a word. Spaces, comments, strings and lifetimes are not.
fn next_piece(rest: &str, first: char) -> (usize, bool) {
    match first {
        _ if first.is_whitespace() => (rest.len() - rest.trim_start().len(), false),
        _ if rest.starts_with("//") => (rest.find('\n').unwrap_or(rest.len()), false),
        _ if rest.starts_with("/*") => (comment_length(rest), false),
        _ if rest.starts_with("::") => (2, true),
        '"' => (string_length(rest), false),
        '\'' => (quote_length(rest), false),
        _ if first.is_alphanumeric() || first == '_' => {
            let length = name_length(rest);
            let (name, after) = rest.split_at(length);
            match name {
                "r" | "br" | "cr" if after.trim_start_matches('#').starts_with('"') => {
                    (length + raw_string_length(after), false)
                }
                "b" | "c" if after.starts_with('"') => (length + string_length(after), false),
                "b" if after.starts_with('\'') => (length + quote_length(after), false),
                _ => (length, true),
            }
        }
        _ => (first.len_utf8(), true),
    }
}

fn name_length(rest: &str) -> usize {
    rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len())
}

fn comment_length(rest: &str) -> usize {
    let (mut depth, mut at) = (0_usize, 0);
    while at < rest.len() {
        match rest.as_bytes()[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

fn string_length(rest: &str) -> usize {
    let mut escaped = false;
    for (at, byte) in rest.bytes().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return at + 1,
            _ => {}
        }
    }
    rest.len()
}

fn raw_string_length(rest: &str) -> usize {
    let hashes = rest.len() - rest.trim_start_matches('#').len();
    let end = format!("\"{}", "#".repeat(hashes));
    rest[hashes + 1..].find(&end).map_or(rest.len(), |at| hashes + 1 + at + end.len())
}

/// The length of a character such as `'x'` or `'\n'`, or of a lifetime such as `'static`.
fn quote_length(rest: &str) -> usize {
    let content = &rest[1..];
    if content.starts_with('\\') {
        // The character after the backslash may be a quote.
        return rest[3..].find('\'').map_or(rest.len(), |end| 3 + end + 1);
    }
    let character = content.chars().next().map_or(0, char::len_utf8);
    if content[character..].starts_with('\'') { 1 + character + 1 } else { 1 + name_length(content) }
}

fn without_tests<'a>(words: &[Word<'a>]) -> Vec<Word<'a>> {
    let (mut kept, mut at) = (Vec::new(), 0);
    while at < words.len() {
        let is_test = words[at].text == "#" && words[at..].iter().map(|word| word.text).take(7).eq(TEST_MARK);
        if is_test {
            at = end_of_item(words, at + TEST_MARK.len());
        } else {
            kept.push(words[at]);
            at += 1;
        }
    }
    kept
}

/// The position after the item, field, variant or match arm that starts at `start`.
fn end_of_item(words: &[Word<'_>], start: usize) -> usize {
    let (mut at, mut is_item) = (start, false);
    while at < words.len() {
        match words[at].text {
            ";" => return at + 1,
            "," if !is_item => return at + 1,
            "}" | ")" | "]" => return at,
            "{" | "(" | "[" => {
                let end = closing(words, at);
                let ends_here = words[at].text == "{" && words.get(end + 1).is_none_or(|next| next.text != ";");
                if is_item && ends_here {
                    return end + 1;
                }
                at = end;
            }
            text => is_item |= ITEM_WORDS.contains(&text),
        }
        at += 1;
    }
    at
}
