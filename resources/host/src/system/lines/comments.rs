//! Tells comments from active lines in a file of unknown syntax. A line that could be either is active.

/// The words after a `#` that make a directive for sudo, AppArmor, Asterisk or the C preprocessor.
const DIRECTIVES: [&str; 5] = ["define", "exec", "include", "includedir", "tryinclude"];

/// Whether a line is a comment in the usual syntaxes.
pub fn is_comment(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let line = line.trim_start();
    if let Some(rest) = line.strip_prefix('#') {
        !is_directive(rest)
    } else if let Some(rest) = line.strip_prefix("//") {
        // `//server/share` starts a line of fstab.
        !first_word(rest).trim_start_matches('/').contains('/')
    } else {
        // `;;` ends a branch of a shell's `case`, and the next branch may follow it.
        line.starts_with(';') && !(line.starts_with(";;") && line.contains(')'))
    }
}

fn first_word(text: &str) -> &str {
    text.split(|sign: char| sign.is_whitespace() || "\"<".contains(sign)).next().unwrap_or_default()
}

/// `rest` follows a `#`.
fn is_directive(rest: &str) -> bool {
    let word = first_word(rest);
    let arguments = rest[word.len()..].trim_start();
    let is_interpreter = rest.strip_prefix('!').is_some_and(|program| program.trim_start().starts_with('/'));
    // sudoers may give a user by number, as in `#1000 ALL=ALL`.
    let is_sudo_rule =
        word.parse::<u32>().is_ok() && arguments.starts_with(char::is_alphabetic) && arguments.contains('=');
    DIRECTIVES.contains(&word) || is_interpreter || is_sudo_rule
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_marker_can_start_an_active_line() {
        for line in
            ["#Port 22", " # include /a", "#0 3 * * * A=1 a", ";a=1", ";;;;", "// a/b", "//Mail \"a/b\";", "///"]
        {
            assert!(is_comment(line.as_bytes()), "{line}");
        }
        for line in ["a # b", "#include </a>", "#includedir\t/a", "#! /a", "#0 ALL=ALL", ";; a) b", "//nas/a /a cifs"] {
            assert!(!is_comment(line.as_bytes()), "{line}");
        }
    }
}
