//! Values as JSON and YAML see them, and how they are written as YAML.

use minijinja::value::ValueKind;
use minijinja::{Error, State};

use super::arguments::charge_bytes;
use crate::jinja::data::{Datum, fingerprint, invalid};
use crate::jinja::words::{self, needs_quotes_in_yaml};

/// Which words become booleans.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// `True` and `False`. A program that reads `no` may want that very word.
    Own,
    /// Also `yes`, `no`, `on` and `off`.
    Ansible,
}

pub(super) enum PlainData {
    /// Null, a boolean or a number, as JSON writes it.
    Literal(String),
    /// A text that had no quotes, and needs none.
    Word(String),
    Text(String),
    List(Vec<Self>),
    Map(Vec<(Self, Self)>),
}

impl PlainData {
    pub(super) fn of(datum: &Datum, dialect: Dialect) -> Self {
        if let Some(items) = datum.items() {
            return Self::List(items.iter().map(|item| Self::of(item, dialect)).collect());
        } else if let Some(entries) = datum.entries() {
            let key = |key: &Datum| match (Self::of(key, dialect), dialect) {
                (Self::Literal(_), Dialect::Own) => Self::Word(key.text().unwrap_or_default().into_owned()),
                (key, _) => key,
            };
            return Self::Map(entries.iter().map(|entry| (key(&entry.key), Self::of(&entry.datum, dialect))).collect());
        }
        let (value, text) = (&datum.value, datum.text().map_or_else(|| "null".to_owned(), Into::into));
        let is_boolean = text.len() > if dialect == Dialect::Own { 3 } else { 1 };
        match (words::truth(value).filter(|_| is_boolean), words::as_word(value)) {
            (Some(truth), _) => Self::Literal(truth.to_string()),
            _ if value.kind() != ValueKind::String || words::exact_number(value).is_some() => Self::Literal(text),
            // As a number, the version 1.10 would be read as 1.1.
            _ if let Some(number) =
                words::number(value).filter(|_| dialect == Dialect::Ansible || text.contains(['e', 'E'])) =>
            {
                Self::Literal(number.to_string())
            }
            (_, Some(word)) if dialect == Dialect::Own || word != "NO" => Self::Word(text),
            _ => Self::Text(text),
        }
    }

    pub(super) fn scalar(&self) -> Option<&str> {
        if let Self::Literal(text) | Self::Word(text) | Self::Text(text) = self { Some(text) } else { None }
    }

    /// Keys that are numbers are ordered by their value if `by_value`, and else as texts.
    pub(super) fn sort_keys(&mut self, by_value: bool) {
        match self {
            Self::List(items) => items.iter_mut().for_each(|item| item.sort_keys(by_value)),
            Self::Map(pairs) => {
                let number = |key: &Self| match key {
                    Self::Literal(text) if by_value => text.parse::<i64>().ok(),
                    _ => None,
                };
                pairs.sort_by(|(a, _), (b, _)| (number(a), a.scalar()).cmp(&(number(b), b.scalar())));
                pairs.iter_mut().for_each(|(_, value)| value.sort_keys(by_value));
            }
            _ => {}
        }
    }

    /// `|yaml`. The library writes YAML 1.2, and has no option to quote a text. A first `@` forces quotes.
    pub(super) fn own_yaml(&self) -> Result<String, Error> {
        let marker = format!("@{:016x}", fingerprint("quote"));
        Ok(serde_yaml::to_string(&self.marked(&marker)).map_err(invalid)?.replace(&marker, ""))
    }

    fn marked(&self, marker: &str) -> serde_yaml::Value {
        match self {
            Self::Literal(text) => serde_yaml::from_str(text).unwrap_or_else(|_| text.as_str().into()),
            Self::Text(text) if needs_quotes_in_yaml(text) => format!("{marker}{text}").into(),
            Self::Word(text) | Self::Text(text) => text.as_str().into(),
            Self::List(items) => items.iter().map(|item| item.marked(marker)).collect(),
            Self::Map(pairs) => serde_yaml::Value::Mapping(
                pairs.iter().map(|(key, value)| (key.marked(marker), value.marked(marker))).collect(),
            ),
        }
    }
}

/// The options of `to_yaml`.
pub(super) struct YamlStyle {
    pub(super) indent: usize,
    /// A line is folded at the first chance after this column.
    pub(super) width: usize,
    /// Whether lists and maps are written in brackets. `None`: those that have only scalars.
    pub(super) flow: Option<bool>,
    pub(super) has_start: bool,
}

impl YamlStyle {
    pub(super) fn text(mut self, state: &State<'_, '_>, data: &PlainData) -> Result<String, Error> {
        self.indent = if (2..10).contains(&self.indent) { self.indent } else { 2 };
        self.width = if self.width > 2 * self.indent { self.width } else { 80 };
        let mut writer = YamlWriter { state, style: &self, yaml: String::new(), column: 0, has_only_indentation: true };
        if self.has_start {
            writer.push("---");
        }
        writer.node(data, None, Position::Item)?;
        Ok(writer.yaml + "\n")
    }
}

/// Where a node stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Item,
    Key,
    Value,
    InBrackets,
    KeyInBrackets,
}

struct YamlWriter<'a, 'e> {
    state: &'a State<'a, 'e>,
    style: &'a YamlStyle,
    yaml: String,
    column: usize,
    /// Whether the line has only blanks and the dashes of lists.
    has_only_indentation: bool,
}

fn is_printable(c: char) -> bool {
    matches!(c, '\n' | ' '..='~' | '\u{a0}'..='\u{fffd}') && !matches!(c, '\u{feff}' | '\u{2028}' | '\u{2029}')
}

fn can_be_plain(text: &str, is_in_brackets: bool) -> bool {
    let has_indicator = text.starts_with(|c| "#,[]{}&*!|>'\"%@`".contains(c))
        || ["---", "...", "- ", "? "].iter().any(|start| text.starts_with(start))
        || matches!(text, "-" | "?")
        || text.ends_with(':')
        || text.contains(": ")
        || text.contains(" #")
        || (is_in_brackets && text.contains([',', '?', '[', ']', '{', '}', ':']));
    !has_indicator
        && !text.starts_with(' ')
        && !text.ends_with(' ')
        && !text.contains('\n')
        && text.chars().all(is_printable)
}

impl YamlWriter<'_, '_> {
    fn push(&mut self, text: &str) {
        self.yaml += text;
        self.column += text.chars().count();
        self.has_only_indentation = false;
    }

    fn separate(&mut self) {
        if self.column > 0 && !self.yaml.ends_with([' ', '[', '{']) {
            self.push(" ");
        }
    }

    fn break_line(&mut self) {
        self.yaml.push('\n');
        (self.column, self.has_only_indentation) = (0, true);
    }

    /// Goes to a column, on a new line unless this one has room for it.
    fn indent_to(&mut self, indent: usize) -> Result<(), Error> {
        if !self.has_only_indentation || self.column > indent || (self.column == indent && self.yaml.ends_with('-')) {
            self.break_line();
        }
        self.yaml += &" ".repeat(indent - self.column);
        self.column = indent;
        charge_bytes(self.state, indent + 32)
    }

    fn node(&mut self, data: &PlainData, outer: Option<usize>, position: Position) -> Result<(), Error> {
        let inner = outer.map_or(self.style.indent, |outer| outer + self.style.indent);
        let members: Vec<_> = match data {
            PlainData::List(items) => items.iter().map(|item| (None, item)).collect(),
            PlainData::Map(pairs) => pairs.iter().map(|(key, value)| (Some(key), value)).collect(),
            scalar => return self.scalar(scalar, inner, position),
        };
        let (is_list, has_only_scalars) =
            (matches!(data, PlainData::List(_)), members.iter().all(|(_, value)| value.scalar().is_some()));
        if members.is_empty() || position == Position::InBrackets || self.style.flow.unwrap_or(has_only_scalars) {
            return self.in_brackets(&members, if is_list { ["[", "]"] } else { ["{", "}"] }, inner);
        }
        // The dashes of a list stand right below its key.
        let indent = outer.map_or(0, |outer| if is_list && position == Position::Value { outer } else { inner });
        for (key, value) in members {
            self.indent_to(indent)?;
            match key {
                Some(key) => self.node(key, Some(indent), Position::Key).map(|()| self.push(":"))?,
                None => self.push("-"),
            }
            self.has_only_indentation = key.is_none();
            self.node(value, Some(indent), if key.is_some() { Position::Value } else { Position::Item })?;
        }
        Ok(())
    }

    fn in_brackets(
        &mut self,
        members: &[(Option<&PlainData>, &PlainData)],
        brackets: [&str; 2],
        indent: usize,
    ) -> Result<(), Error> {
        self.separate();
        self.push(brackets[0]);
        for (number, (key, value)) in members.iter().enumerate() {
            self.push(if number > 0 { "," } else { "" });
            if self.column > self.style.width {
                self.indent_to(indent)?;
            }
            if let Some(key) = key {
                self.node(key, Some(indent), Position::KeyInBrackets)?;
                self.push(":");
            }
            self.node(value, Some(indent), Position::InBrackets)?;
        }
        self.push(brackets[1]);
        Ok(())
    }

    fn scalar(&mut self, data: &PlainData, indent: usize, position: Position) -> Result<(), Error> {
        let (text, is_key) =
            (data.scalar().unwrap_or_default(), matches!(position, Position::Key | Position::KeyInBrackets));
        // YAML 1.1 has `y` and `n` too, but the readers that are in use do not.
        let is_ambiguous =
            matches!(data, PlainData::Text(_)) && needs_quotes_in_yaml(text) && !["y", "n", "Y", "N"].contains(&text);
        let is_in_brackets = matches!(position, Position::InBrackets | Position::KeyInBrackets);
        let width = if is_key { usize::MAX } else { self.style.width };
        self.separate();
        if !is_ambiguous && can_be_plain(text, is_in_brackets) {
            return self.folded(text, "", indent, width);
        } else if text.chars().all(is_printable)
            && !(text.contains(" \n") || text.contains("\n ") || (is_key && text.contains('\n')))
        {
            return self.folded(&text.replace('\'', "''"), "'", indent, width);
        }
        let escape = |c: char| match (c, "\0\x07\x08\t\n\x0b\x0c\r\x1b\"\\".find(c)) {
            (_, Some(number)) => format!("\\{}", &"0abtnvfre\"\\"[number..=number]),
            _ if is_printable(c) => c.to_string(),
            ('\0'..='\u{ff}', _) => format!("\\x{:02X}", u32::from(c)),
            ('\0'..='\u{ffff}', _) => format!("\\u{:04X}", u32::from(c)),
            _ => format!("\\U{:08X}", u32::from(c)),
        };
        self.folded(&text.chars().map(escape).collect::<String>(), "\"", indent, width)
    }

    /// Writes a text between quotes. Past the width, a blank becomes a line break, which readers turn back.
    fn folded(&mut self, text: &str, quote: &str, indent: usize, width: usize) -> Result<(), Error> {
        self.push(quote);
        let mut previous = None;
        for (offset, c) in text.char_indices() {
            let next = text[offset + c.len_utf8()..].chars().next();
            let may_fold = previous.is_some_and(|c| c != ' ') && next.is_some_and(|c| c != ' ' || quote == "\"");
            match c {
                ' ' if may_fold && self.column > width => {
                    self.indent_to(indent)?;
                    self.push(if next == Some(' ') { "\\" } else { "" });
                }
                '\n' => {
                    // A single line break would be read as a blank.
                    (0..if previous == Some('\n') { 1 } else { 2 }).for_each(|_| self.break_line());
                    if next != Some('\n') {
                        self.indent_to(indent)?;
                    }
                }
                _ => self.push(c.encode_utf8(&mut [0; 4])),
            }
            previous = Some(c);
        }
        self.push(quote);
        Ok(())
    }
}
