//! Reads a command as a crontab does: a percent sign with a backslash is a percent sign, and one without starts the
//! standard input. Pure.
//!
//! A command without any `\%` was not written for a crontab. There, as in a script, a percent sign is only itself.

/// The line that ends the standard input in the shell's text.
pub(super) const INPUT_END: &str = "END_OF_MGMT_INPUT";

/// A command for the shell, and its standard input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CronCommand {
    pub(crate) shell_text: String,
    pub(crate) input: Option<String>,
}

impl CronCommand {
    /// Parses `cmd`; `input` is the text for the standard input that was given separately.
    pub(super) fn parse(cmd: &str, input: Option<String>) -> Result<Self, &'static str> {
        if cmd.contains('\0') || input.as_ref().is_some_and(|input| input.contains('\0')) {
            return Err("contains a NUL byte");
        }
        if input.is_some() || !cmd.contains("\\%") {
            return Self { shell_text: cmd.to_owned(), input }.checked();
        }
        let (mut shell_text, mut input) = (String::new(), None::<String>);
        let mut chars = cmd.chars().peekable();
        while let Some(c) = chars.next() {
            let c = match c {
                '\\' if chars.next_if_eq(&'%').is_some() => '%',
                '%' if input.is_none() => {
                    input = Some(String::new());
                    continue;
                }
                '%' => '\n',
                c => c,
            };
            input.as_mut().unwrap_or(&mut shell_text).push(c);
        }
        Self { shell_text, input }.checked()
    }

    fn checked(self) -> Result<Self, &'static str> {
        let ends_early = self.input.as_ref().is_some_and(|input| input.lines().any(|line| line == INPUT_END));
        if ends_early { Err("contains the line that mgmt uses to mark the end of standard input") } else { Ok(self) }
    }
}

/// Whether a command looks as if a percent sign should start its standard input, although it has no `\%`: the sign
/// stands outside of quotes and expansions, between a word and a letter, as in `mail root%Hello`.
pub(super) fn may_expect_input(cmd: &str) -> bool {
    if cmd.contains("\\%") {
        return false;
    }
    let (mut quote, mut depth, mut word) = (None, 0_u32, String::new());
    let mut chars = cmd.chars().peekable();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some('\''), c) if c != '\'' => continue,
            (_, '\\') => _ = chars.next(),
            (Some(open), c) if c == open => quote = None,
            (Some(_), _) => continue,
            (None, '\'' | '"' | '`') => quote = Some(c),
            (None, '(' | '{') => depth += 1,
            (None, ')' | '}') => depth = depth.saturating_sub(1),
            (None, c) if c.is_whitespace() => {
                word.clear();
                continue;
            }
            (None, '%') if depth == 0 => {
                let follows_word = word.ends_with(|c: char| c.is_ascii_alphanumeric()) && !word.contains("://");
                if follows_word && chars.peek().is_some_and(|next| next.is_alphabetic()) {
                    return true;
                }
            }
            _ => {}
        }
        word.push(c);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_signs_mean_what_they_mean_in_a_crontab() {
        for (cmd, shell_text, input) in [
            (r"date +\%F", "date +%F", None),
            (r"echo \%a%one%two\%%", "echo %a", Some("one\ntwo%\n")),
            (r"mail -s 50\% root%", "mail -s 50% root", Some("")),
            ("date +%F", "date +%F", None),
            (r"printf '%s\n' a", r"printf '%s\n' a", None),
        ] {
            let wanted = CronCommand { shell_text: shell_text.into(), input: input.map(str::to_owned) };
            assert_eq!(CronCommand::parse(cmd, None), Ok(wanted), "{cmd}");
        }
        let separate = CronCommand::parse(r"echo \%", Some("a%b".into())).unwrap();
        assert_eq!((separate.shell_text.as_str(), separate.input.as_deref()), (r"echo \%", Some("a%b")));
        assert!(CronCommand::parse("a\0", None).is_err());
        assert!(CronCommand::parse(&format!("\\%%{INPUT_END}%"), None).is_err());
    }

    #[test]
    fn commands_that_may_expect_input_are_noticed() {
        for cmd in ["mail root%Hello%World", "cat >/tmp/x%hello", "wall \"it's 10\"; cat%x"] {
            assert!(may_expect_input(cmd), "{cmd}");
        }
        for cmd in [
            "date +%F",
            "tar cf $(date +x%F).tar x",
            "echo ${f%.gz} ${f%x}",
            "curl http://h/a%C3%B6",
            "printf '%s' 'a%s'",
            "echo \"a%s\"",
            "echo 100%",
            "find -printf %p",
            "lvs -o a,%b",
            r"echo a\%b",
        ] {
            assert!(!may_expect_input(cmd), "{cmd}");
        }
    }
}
