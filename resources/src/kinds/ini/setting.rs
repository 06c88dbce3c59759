//! Edits the text of an INI file so that one setting is right. Pure.

use mgmt_engine::resource::Fault;
use mgmt_host::system::lines::TextLines;
use mgmt_host::system::lines::change::TextChange;
use std::path::Path;

use crate::kinds::file::edited::sleep::PartScope;
use crate::kinds::file::edited::{EditedVersion, FileEdit};
use crate::kinds::ini::syntax::{comment_text, depth, ends_with_backslash, is_blank, section_name};
use crate::kinds::ini::touched::TouchedLines;
use crate::kinds::line::encoding::require_utf8;
use crate::kinds::line::text_file::{PartChange, edit_text};

/// The wanted setting. Section, key and value have no blanks around them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct IniSetting {
    /// `None` is the part before the first section.
    pub(super) section: Option<String>,
    pub(super) key: String,
    /// `None` accepts any value.
    pub(super) value: Option<String>,
    pub(super) separator: String,
    /// Whether a new line gets the separator that the other lines have.
    pub(super) follows_file: bool,
    pub(super) syntax: FileSyntax,
    /// The mark that starts a comment after a value.
    pub(super) comment_sign: Option<u8>,
    /// Whether a key with several different values gets the wanted one in all its lines.
    pub(super) sets_all: bool,
    pub(super) absent: bool,
    /// Whether a missing file is created.
    pub(super) create: bool,
}

/// Who reads the file, as far as its path tells.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum FileSyntax {
    #[default]
    Ini,
    /// A shell, which allows no blanks around `=`.
    Shell,
    /// `ssh` or `sshd`.
    Ssh,
}

impl FileSyntax {
    pub(super) fn of(path: &Path) -> Self {
        let mut names = path.iter().rev().take(2).map(|name| name.to_string_lossy());
        if ["/etc/default", "/etc/sysconfig", "/etc/environment", "/etc/locale.conf"]
            .iter()
            .any(|start| path.starts_with(start))
        {
            Self::Shell
        } else if names.any(|name| name.starts_with("ssh_config") || name.starts_with("sshd_config") || name == ".ssh")
        {
            Self::Ssh
        } else {
            Self::Ini
        }
    }

    pub(super) const fn usual_separator(self) -> &'static str {
        match self {
            Self::Ini => " = ",
            Self::Shell => "=",
            Self::Ssh => " ",
        }
    }
}

/// Many programs read a comment after a value as a part of it. So only the files of those that do not have a sign.
pub(super) fn comment_sign(path: &Path) -> Option<u8> {
    if path.extension().is_some_and(|it| it == "cnf")
        || path.starts_with("/etc/postgresql")
        || path.ends_with("postgresql.conf")
    {
        return Some(b'#');
    }
    (path.starts_with("/etc/php") || path.starts_with("/etc/php.d") || path.ends_with("php.ini")).then_some(b';')
}

/// The text before the first sign that follows a blank outside of quotes.
fn before_comment(text: &[u8], sign: u8) -> Option<&[u8]> {
    let (mut quote, mut bytes) = (None, text.iter().enumerate());
    while let Some((at, byte)) = bytes.next() {
        match (quote, byte) {
            (_, b'\\') => _ = bytes.next(),
            (None, b' ' | b'\t') if text.get(at + 1) == Some(&sign) => return Some(&text[..at]),
            (None, b'"' | b'\'') => quote = Some(*byte),
            (Some(open), _) if open == *byte => quote = None,
            _ => {}
        }
    }
    None
}

/// A line with the wanted key, in its parts.
struct KeyLine<'a> {
    /// Everything before the value.
    start: &'a [u8],
    value: &'a [u8],
    /// The blanks and the comment after the value.
    end: &'a [u8],
    has_separator: bool,
}

/// A line with its number.
type NumberedLine<'a> = (usize, &'a [u8]);

impl FileEdit for IniSetting {
    fn scope(&self) -> Option<&dyn PartScope> {
        Some(self)
    }

    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        let edited = |text: Option<&[u8]>| edit_text(text, self.absent, self.create, |lines| self.edit(lines));
        let Some(version) = edited(before)? else { return Ok(None) };
        if !self.absent && edited(Some(&version.after))?.is_some() {
            let why = "the new line would not be parsed as this setting. Use `line` or `file` for this file";
            return Err(Fault::new(why));
        }
        Ok(Some(version))
    }
}

impl PartScope for IniSetting {
    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool {
        let own_section = self.section.as_deref().map(str::as_bytes);
        let is_own = |line: &[u8]| {
            self.may_matter(line) && (self.parse(line).is_some() || self.check_spelling(0, line).is_err())
        };
        change.changed_lines().iter().any(|line| self.starts_block(line))
            || change
                .summary(TouchedLines::of)
                .0
                .iter()
                .any(|(section, line)| section.as_deref() == own_section && is_own(line))
    }
}

impl IniSetting {
    fn edit(&self, lines: &mut TextLines<'_>) -> Result<PartChange, Fault> {
        let written = self.value.iter().filter(|_| !self.absent);
        if ![&self.key, &self.separator].into_iter().chain(&self.section).chain(written).all(|text| text.is_ascii()) {
            require_utf8(lines.texts(0, lines.count()))?;
        }
        let similar = self.section_lines(lines, |line| self.may_matter(line));
        let found: Vec<_> = similar.iter().filter_map(|(number, line)| Some((*number, self.parse(line)?))).collect();
        similar.iter().try_for_each(|(number, line)| self.check_spelling(*number, line))?;
        if self.absent || self.value.is_some() {
            found.iter().try_for_each(|(number, line)| self.check_whole(lines, *number, line))?;
        }
        if let Some((first, first_line)) = found.first().filter(|_| self.value.is_some() && !self.sets_all)
            && let Some((other, _)) = found.iter().find(|(_, line)| line.value != first_line.value)
        {
            return Err(Fault::new(format!(
                "the key has different values in lines {} and {}, perhaps as a list. Manage one line with `line`, or all \
                 of them with `repeated: all`",
                first + 1,
                other + 1
            )));
        }
        if self.absent {
            let numbers: Vec<usize> = found.iter().map(|(number, _)| *number).collect();
            return Ok(lines.remove_at(&numbers).then_some(("present, wanted absent", "key removed")));
        }
        if found.is_empty() {
            let section = self.section_lines(lines, |_| true);
            let (above, line) = (self.line_above_new_key(&section, lines), self.new_line(&section, lines));
            // Otherwise an indented setting below it would continue its value.
            let next = lines
                .texts(above.map_or(lines.count(), |above| above + 1), lines.count())
                .find(|line| !is_blank(line) && comment_text(line).is_none());
            let indentation =
                next.filter(|line| split_setting(line).is_some()).map_or(&[][..], |line| &line[..depth(line)]);
            let line = format!("{}{line}", String::from_utf8_lossy(indentation));
            self.add(lines, above, &line);
            return Ok(Some(("key is missing", "key added")));
        }
        let Some(value) = self.value.as_deref() else { return Ok(None) };
        let differing = found.iter().filter(|(_, line)| line.value != value.as_bytes());
        let replacements: Vec<_> = differing.map(|(number, line)| (*number, self.with_value(line, value))).collect();
        lines.replace_each(replacements.iter().map(|(number, line)| (*number, line.as_slice())));
        Ok((!replacements.is_empty()).then_some(("value differs", "value set")))
    }

    /// Whether a line may set the key, or be a misspelled header. This rules out most lines by their first bytes.
    #[inline]
    fn may_matter(&self, line: &[u8]) -> bool {
        let (text, key) = (line.trim_ascii_start(), self.key.as_bytes());
        let is_same = |(wanted, byte): (&u8, &u8)| wanted.eq_ignore_ascii_case(byte);
        match (text, self.syntax) {
            ([b'[', ..], _) | ([b'e', b'x', b'p', ..], FileSyntax::Shell) => true,
            // From the end, because the keys of one file often begin alike.
            _ => text.len() >= key.len() && key.iter().zip(text).rev().all(is_same),
        }
    }

    /// Fails for a line of the section that its program may read differently than [`IniSetting::parse`] does.
    fn check_spelling(&self, number: usize, line: &[u8]) -> Result<(), Fault> {
        let (text, key) = (line.trim_ascii(), self.key.as_bytes());
        let has_other_case = |(name, _): (&[u8], &[u8])| name != key && name.eq_ignore_ascii_case(key);
        let has_only_blanks = text.strip_prefix(key).and_then(<[u8]>::first).is_some_and(u8::is_ascii_whitespace)
            && !text.contains(&b'=');
        let why = if self.syntax != FileSyntax::Ini || self.parse(line).is_some() {
            return Ok(());
        } else if text.starts_with(b"[") && text.windows(2).any(|pair| pair == b"] ") && section_name(line).is_none() {
            "has text after the section header. Move that text to its own line"
        } else if !self.sets_all && split_setting(line).is_some_and(has_other_case) {
            "has the key in a different letter case, which many programs treat as the same key. Spell the key as the \
             file does"
        } else if self.follows_file && has_only_blanks {
            "separates the key and value with whitespace only. Set `separator: ' '`"
        } else {
            return Ok(());
        };
        Err(Fault::new(format!("line {} {why}", number + 1)))
    }

    /// Fails if the line with this number is only a part of a setting. Programs differ in which lines they join, so a
    /// guess could remove another setting, or leave a part of this one behind.
    fn check_whole(&self, all: &TextLines<'_>, number: usize, line: &KeyLine<'_>) -> Result<(), Fault> {
        let follows = number.checked_sub(1).filter(|above| ends_with_backslash(all.text(*above)));
        let is_outer = |above: &usize| {
            depth(all.text(*above)) < depth(all.text(number))
                && !is_blank(all.text(*above))
                && comment_text(all.text(*above)).is_none()
        };
        let holds_it = |above: &usize| {
            all.text(*above).trim_ascii_end().ends_with(b"=") && self.last_line_of(all, *above, true) >= number
        };
        let outer = || (0..number).rev().take_while(|_| depth(all.text(number)) > 0).find(is_outer).filter(holds_it);
        let has_open_quote = self.syntax == FileSyntax::Shell && has_open_quote(line.value);
        match follows.or_else(outer).or(has_open_quote.then_some(number)).or_else(|| {
            self.last_line_of(all, number, line.value.is_empty() && line.has_separator).ne(&number).then_some(number)
        }) {
            None => Ok(()),
            Some(first) => Err(Fault::new(format!(
                "the value in line {} continues on the next line, which `ini` cannot edit. Join the lines, or manage the \
                 whole file with `file`",
                first + 1
            ))),
        }
    }

    /// The last line of the value that begins in the line with this number.
    fn last_line_of(&self, all: &TextLines<'_>, number: usize, is_empty: bool) -> usize {
        let is_indented = |line: &[u8]| {
            // Many files indent some of their keys.
            let is_setting = section_name(line).is_some() || (split_setting(line).is_some() && !is_empty);
            !self.has_blank_separator()
                && self.syntax == FileSyntax::Ini
                && depth(line) > depth(all.text(number))
                && !is_setting
        };
        let mut last = number;
        for (next, line) in (number + 1..).zip(all.texts(number + 1, all.count())) {
            let is_joined = ends_with_backslash(all.text(last));
            if comment_text(line).is_some() || (is_blank(line) && !is_joined) {
                continue;
            } else if is_blank(line) || !(is_joined || is_indented(line)) {
                break;
            }
            last = next;
        }
        last
    }

    fn has_blank_separator(&self) -> bool {
        self.separator.trim_ascii().is_empty()
    }

    /// The chosen lines of all sections with the wanted name, including their headers.
    fn section_lines<'a>(&self, lines: &'a TextLines<'_>, is_chosen: impl Fn(&[u8]) -> bool) -> Vec<NumberedLine<'a>> {
        let wanted = self.section.as_deref().map(str::as_bytes);
        let (mut chosen, mut is_inside) = (Vec::new(), wanted.is_none());
        for (number, line) in lines.numbered() {
            match line.trim_ascii_start() {
                [b'[', ..] => is_inside = section_name(line).map_or(is_inside, |name| Some(name) == wanted),
                [b'M' | b'm' | b'H' | b'h', ..] if self.starts_block(line) => break,
                _ => {}
            }
            if is_inside && is_chosen(line) {
                chosen.push((number, line));
            }
        }
        chosen
    }

    /// Whether the settings from this line on hold only for some users or hosts.
    fn starts_block(&self, line: &[u8]) -> bool {
        if self.syntax != FileSyntax::Ssh && !line.trim_ascii_start().starts_with(b"Match") {
            return false;
        }
        let word = line
            .trim_ascii_start()
            .split(|byte| byte.is_ascii_whitespace() || *byte == b'=')
            .next()
            .unwrap_or_default();
        match self.syntax {
            FileSyntax::Ssh => word.eq_ignore_ascii_case(b"Match") || word.eq_ignore_ascii_case(b"Host"),
            _ => word == b"Match" && self.has_blank_separator() && self.section.is_none() && self.key != "Match",
        }
    }

    /// Splits a line if it has the wanted key. No key starts like a comment or a header.
    fn parse<'a>(&self, line: &'a [u8]) -> Option<KeyLine<'a>> {
        let is_ssh = self.syntax == FileSyntax::Ssh;
        let text = line.trim_ascii_start();
        let exported = text.strip_prefix(b"export ").filter(|_| self.syntax == FileSyntax::Shell);
        let (key, after_key) = exported.map_or(text, <[u8]>::trim_ascii_start).split_at_checked(self.key.len())?;
        (key == self.key.as_bytes() || (is_ssh && key.eq_ignore_ascii_case(self.key.as_bytes()))).then_some(())?;
        let after_blanks = after_key.trim_ascii_start();
        if after_blanks.is_empty() {
            return Some(KeyLine { start: line.trim_ascii_end(), value: &[], end: &[], has_separator: false });
        }
        let after_gap = (after_blanks.len() < after_key.len()).then_some(after_blanks);
        let rest = match self.separator.trim_ascii() {
            _ if is_ssh => after_blanks.strip_prefix(b"=").or(after_gap)?,
            "" => after_gap?,
            // `fruit:model = x` is another key than `fruit`, and `url: a?b=c` is not.
            "=" | ":" if split_setting(line).is_some_and(|(name, _)| name == key) => &after_blanks[1..],
            symbol => after_blanks.strip_prefix(symbol.as_bytes())?,
        };
        let rest = rest.trim_ascii_start();
        let value = self.without_comment(rest).unwrap_or(rest).trim_ascii_end();
        Some(KeyLine { start: &line[..line.len() - rest.len()], value, end: &rest[value.len()..], has_separator: true })
    }

    /// The value before its comment, if that comment can also stand after the wanted value.
    fn without_comment<'a>(&self, text: &'a [u8]) -> Option<&'a [u8]> {
        let sign = self.comment_sign.filter(|_| !self.sets_all)?;
        let wanted = self.value.as_ref().filter(|value| !value.is_empty())?.as_bytes();
        let fits = before_comment(&[wanted, &[b' ', sign]].concat(), sign) == Some(wanted);
        before_comment(text, sign).filter(|_| fits)
    }

    /// The text of a line with another value.
    fn with_value(&self, line: &KeyLine<'_>, value: &str) -> Vec<u8> {
        let gap = match line.has_separator {
            false => self.separator.as_str(),
            // `key =` becomes `key = value`.
            true if line.value.is_empty()
                && line.start.ends_with(format!(" {}", self.separator.trim_ascii()).as_bytes()) =>
            {
                &self.separator[self.separator.trim_ascii_end().len()..]
            }
            true => "",
        };
        [line.start, gap.as_bytes(), value.as_bytes(), line.end].concat()
    }

    /// The commented-out form of the key.
    fn commented_form<'a>(&self, section: &[NumberedLine<'a>]) -> Option<(usize, KeyLine<'a>)> {
        let commented = section.iter().filter_map(|(number, line)| Some((*number, self.parse(comment_text(line)?)?)));
        // A comment with the key alone may be only a heading.
        commented.min_by_key(|(_, line)| !line.has_separator)
    }

    /// The commented-out form of the key, or else the last line of the section that is not empty. A line in the middle
    /// of a value gives way to the end of that value.
    fn line_above_new_key(&self, section: &[NumberedLine<'_>], all: &TextLines<'_>) -> Option<usize> {
        let last = || section.iter().rfind(|(_, line)| !is_blank(line)).map(|(number, _)| *number);
        let above = self.commented_form(section).map(|(number, _)| number).or_else(last)?;
        let mut end = None;
        for (number, line) in section.iter().take_while(|(number, _)| *number <= above) {
            if Some(*number) > end && split_setting(line).is_some() {
                end = Some(self.last_line_of(all, *number, line.trim_ascii_end().ends_with(b"=")));
            }
        }
        end.max(Some(above))
    }

    /// The line for a missing key.
    fn new_line(&self, section: &[NumberedLine<'_>], all: &TextLines<'_>) -> String {
        let mut separators = all.texts(0, all.count()).filter_map(split_setting).map(|(_, separator)| separator);
        let of_file = separators.next().filter(|first| first.len() <= 3 && separators.all(|other| other == *first));
        let of_file = of_file.filter(|_| self.follows_file && self.syntax == FileSyntax::Ini);
        let separator = of_file.map_or(self.separator.as_str().into(), String::from_utf8_lossy);
        let takes_value = self.syntax == FileSyntax::Shell
            || self.commented_form(section).is_some_and(|(_, line)| line.has_separator);
        match &self.value {
            // MariaDB reads `skip-name-resolve = ` as off.
            None if !takes_value => self.key.clone(),
            value => format!("{}{separator}{}", self.key, value.as_deref().unwrap_or_default()),
        }
    }

    /// Adds a line below the one with the number `above`. Without such a line, the section is missing or empty.
    fn add(&self, lines: &mut TextLines<'_>, above: Option<usize>, line: &str) {
        match (above, &self.section) {
            (Some(number), _) => lines.insert(number + 1, &[line]),
            (None, None) => lines.insert(0, &[line]),
            (None, Some(name)) => {
                let count = lines.count();
                let needs_gap = !lines.texts(count.saturating_sub(1), count).all(is_blank);
                lines.insert(count, &["", &format!("[{name}]"), line][usize::from(!needs_gap)..]);
            }
        }
    }
}

/// The key of a line that looks like a setting, and its separator with the blanks around it.
fn split_setting(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let line = line.trim_ascii_start();
    let equals = line.iter().position(|byte| *byte == b'=');
    let colon = line.iter().position(|byte| *byte == b':').filter(|at| equals.is_none_or(|equals| *at < equals));
    // A colon with text right after it belongs to an address, or to the name before an equals sign.
    let is_separator = |at: &usize| match line.get(at + 1) {
        Some(b'/') => false,
        next => {
            let (ends_word, is_one_word) =
                (next.is_none_or(u8::is_ascii_whitespace), !line[..*at].trim_ascii_end().contains(&b' '));
            if equals.is_none() { ends_word || is_one_word } else { ends_word && is_one_word }
        }
    };
    let at = colon.filter(is_separator).or(equals)?;
    let key = line[..at].trim_ascii_end();
    let is_name = !key.is_empty() && !key.contains(&b'/') && comment_text(key).is_none() && !key.starts_with(b"[");
    is_name.then(|| (key, &line[key.len()..line.len() - line[at + 1..].trim_ascii_start().len()]))
}

/// Whether a shell reads this value on into the next line.
fn has_open_quote(value: &[u8]) -> bool {
    let (mut quote, mut bytes) = (None, value.iter());
    while let Some(byte) = bytes.next() {
        match (quote, byte) {
            (None | Some(b'"'), b'\\') => _ = bytes.next(),
            (None, b' ' | b'\t') => break,
            (None, b'"' | b'\'') => quote = Some(*byte),
            (Some(open), _) if open == *byte => quote = None,
            _ => {}
        }
    }
    quote.is_some()
}
