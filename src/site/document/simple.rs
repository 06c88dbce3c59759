//! Reads the part of YAML that most graph files use, five times faster than the full parser.
//!
//! That part is: maps and lists by indentation, brackets and scalars within one line, comments, and texts after `|`.
//! At anything else, and at any error, this reader gives up and the full parser reads the file. So it reports no
//! problems, and what it accepts must give the same tree and the same positions. Tests and a fuzz target compare both.

use std::borrow::Cow;

use mgmt_base::diagnostic::SourceLocation;

use crate::document::NodeKind;
use crate::document::build::DocumentBuilder;

/// YAML limits keys to 1,024 characters.
const KEY_BYTES_MAX: usize = 1000;

/// Passes the nodes of a text to the builder. `None`: the text needs the full parser, and the builder is useless.
pub(super) fn read(text: &str, builder: &mut DocumentBuilder) -> Option<()> {
    // A fold is compiled to vector instructions, `all` is not.
    let has_controls = text.bytes().fold(false, |found, byte| found | (byte != b'\n' && byte.is_ascii_control()));
    let is_ascii = text.is_ascii();
    let is_special =
        |char: char| matches!(char, '\u{80}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}'..='\u{ffff}');
    if has_controls || (!is_ascii && text.contains(is_special)) {
        return None;
    }
    let mut reader = SimpleReader { text, position: 0, line: 1, counted: (0, 0), is_ascii, indent: None, builder };
    reader.find_content();
    if reader.indent == Some(0) && reader.rest().starts_with(b"---") {
        reader.position += 3;
        reader.finish_line()?;
    }
    reader.block(reader.indent?)?;
    reader.indent.is_none().then_some(())
}

struct SimpleReader<'t, 'b> {
    text: &'t str,
    position: usize,
    line: u32,
    /// A position in the present line, and the number of characters before it.
    counted: (usize, usize),
    is_ascii: bool,
    /// The indentation of the present line; `None` at the end of the text.
    indent: Option<usize>,
    builder: &'b mut DocumentBuilder,
}

/// A scalar within one line.
struct Scalar<'t> {
    text: Cow<'t, str>,
    node_kind: NodeKind,
    location: SourceLocation,
}

impl<'t> SimpleReader<'t, '_> {
    fn rest(&self) -> &'t [u8] {
        &self.text.as_bytes()[self.position..]
    }

    /// The byte at this distance. The end of the text counts as the end of a line.
    fn peek(&self, distance: usize) -> u8 {
        self.text.as_bytes().get(self.position + distance).copied().unwrap_or(b'\n')
    }

    /// Whether this sign comes next, with a space or the end of the line after it.
    fn is_at(&self, sign: u8) -> bool {
        self.peek(0) == sign && matches!(self.peek(1), b' ' | b'\n')
    }

    fn location(&mut self) -> SourceLocation {
        let (from, before) = self.counted;
        let passed = if self.is_ascii { self.position - from } else { self.text[from..self.position].chars().count() };
        self.counted = (self.position, before + passed);
        SourceLocation::new(self.line, (before + passed) as u32 + 1)
    }

    fn skip_spaces(&mut self) -> usize {
        let count = self.rest().iter().take_while(|byte| **byte == b' ').count();
        self.position += count;
        count
    }

    /// Moves to the start of the next line, or to the end of the text.
    fn skip_line(&mut self) {
        let length = self.rest().iter().position(|byte| *byte == b'\n');
        self.position = length.map_or(self.text.len(), |length| self.position + length + 1);
        self.line += 1;
        self.counted = (self.position, 0);
    }

    /// From the start of a line, moves to the next character that is neither blank nor in a comment.
    fn find_content(&mut self) {
        while self.position < self.text.len() {
            self.indent = Some(self.skip_spaces());
            if !matches!(self.peek(0), b'\n' | b'#') {
                return;
            }
            self.skip_line();
        }
        self.indent = None;
    }

    /// Skips spaces, and tells whether only a comment or nothing is left of the line.
    fn is_at_line_end(&mut self) -> bool {
        self.skip_spaces();
        self.peek(0) == b'\n' || (self.peek(0) == b'#' && self.text[..self.position].ends_with(' '))
    }

    /// Moves on to the next content, if the line has no more.
    fn finish_line(&mut self) -> Option<()> {
        self.is_at_line_end().then_some(())?;
        self.skip_line();
        self.find_content();
        Some(())
    }

    /// Reads the list or map that starts a line.
    fn block(&mut self, indent: usize) -> Option<()> {
        if self.is_at(b'-') {
            let location = self.location();
            return self.list(indent, location);
        }
        let key = self.scalar(false)?;
        self.map(indent, key)
    }

    fn list(&mut self, indent: usize, location: SourceLocation) -> Option<()> {
        self.builder.start_plain(NodeKind::List, location).ok()?;
        while self.indent == Some(indent) && self.is_at(b'-') {
            self.position += 1;
            let item_indent = indent + 1 + self.skip_spaces();
            if self.is_at_line_end() {
                self.finish_line()?;
                self.block(self.indent.filter(|inner| *inner > indent)?)?;
            } else if matches!(self.peek(0), b'[' | b'{' | b'|') {
                self.line_value(indent)?;
            } else {
                let scalar = self.scalar(false)?;
                if self.is_at(b':') {
                    self.map(item_indent, scalar)?;
                } else {
                    self.add(&scalar)?;
                    self.finish_line()?;
                }
            }
        }
        self.end_block(indent)
    }

    /// Reads a map whose first key was read.
    fn map(&mut self, indent: usize, mut key: Scalar<'t>) -> Option<()> {
        self.builder.start_plain(NodeKind::Map, key.location).ok()?;
        loop {
            let colon = self.add_key(&key)?;
            if self.is_at_line_end() {
                self.finish_line()?;
                match self.indent {
                    Some(inner) if inner > indent => self.block(inner)?,
                    Some(inner) if inner == indent && self.is_at(b'-') => self.unindented_list(indent)?,
                    _ => self.builder.add_plain("", NodeKind::Plain, colon).ok()?,
                }
            } else {
                self.line_value(indent)?;
            }
            if self.indent != Some(indent) {
                return self.end_block(indent);
            }
            key = self.scalar(false)?;
        }
    }

    /// Reads a list whose dashes stand directly below its key. Its position is that of its first item.
    fn unindented_list(&mut self, indent: usize) -> Option<()> {
        let distance = 1 + self.rest()[1..].iter().take_while(|byte| **byte == b' ').count();
        (!matches!(self.peek(distance), b'\n' | b'#')).then_some(())?;
        self.list(indent, SourceLocation::new(self.line, (indent + distance) as u32 + 1))
    }

    fn end_block(&mut self, indent: usize) -> Option<()> {
        // A line that is indented more continues a scalar, or is a mistake.
        (self.indent <= Some(indent)).then_some(())?;
        self.builder.end_collection().ok()
    }

    /// Adds a key and passes its colon. Returns the position of the colon.
    fn add_key(&mut self, key: &Scalar<'_>) -> Option<SourceLocation> {
        let colon = self.location();
        (self.is_at(b':') && (colon.column - key.location.column) as usize <= KEY_BYTES_MAX).then_some(())?;
        self.position += 1;
        self.add(key).map(|()| colon)
    }

    fn add(&mut self, scalar: &Scalar<'_>) -> Option<()> {
        self.builder.add_plain(&scalar.text, scalar.node_kind, scalar.location).ok()
    }

    /// Reads a value that starts in the line of its key or dash.
    fn line_value(&mut self, indent: usize) -> Option<()> {
        if self.peek(0) == b'|' {
            return self.literal(indent);
        }
        self.inline_value(false)?;
        self.finish_line()
    }

    fn inline_value(&mut self, in_brackets: bool) -> Option<()> {
        let (node_kind, closing) = match self.peek(0) {
            b'[' => (NodeKind::List, b']'),
            b'{' => (NodeKind::Map, b'}'),
            _ => return self.scalar(in_brackets).and_then(|scalar| self.add(&scalar)),
        };
        let location = self.location();
        // The builder limits the nesting, and with it this recursion.
        self.builder.start_plain(node_kind, location).ok()?;
        self.position += 1;
        self.skip_spaces();
        let mut has_more = self.peek(0) != closing;
        while has_more {
            if node_kind == NodeKind::Map {
                let key = self.scalar(true)?;
                self.add_key(&key)?;
                self.skip_spaces();
            }
            self.inline_value(true)?;
            self.skip_spaces();
            has_more = self.peek(0) == b',';
            self.position += usize::from(has_more);
            self.skip_spaces();
        }
        (self.peek(0) == closing).then_some(())?;
        self.position += 1;
        self.builder.end_collection().ok()
    }

    /// Reads the lines after `|` or `|-`.
    fn literal(&mut self, parent_indent: usize) -> Option<()> {
        let keeps_newline = self.rest().starts_with(b"|\n");
        (keeps_newline || self.rest().starts_with(b"|-\n")).then_some(())?;
        self.skip_line();
        let indent = self.skip_spaces();
        (indent > parent_indent && self.peek(0) != b'\n').then_some(())?;
        let (location, mut text) = (self.location(), String::new());
        self.position -= indent;
        while self.position < self.text.len() {
            let line = &self.text[self.position..self.position + self.text[self.position..].find('\n')?];
            let spaces = line.bytes().take_while(|byte| *byte == b' ').count();
            if spaces < indent && spaces < line.len() {
                (spaces <= parent_indent).then_some(())?;
                break;
            }
            text.push_str(line.get(indent..).unwrap_or_default());
            text.push('\n');
            self.skip_line();
        }
        let length = text.trim_end_matches('\n').len() + usize::from(keeps_newline);
        self.builder.add_plain(&text[..length], NodeKind::Quoted, location).ok()?;
        self.find_content();
        Some(())
    }

    fn scalar(&mut self, in_brackets: bool) -> Option<Scalar<'t>> {
        let location = self.location();
        let (text, node_kind) = match self.peek(0) {
            quote @ (b'"' | b'\'') => (self.quoted(quote)?, NodeKind::Quoted),
            // These may be the marks around a document.
            b'-' | b'.' if location.column == 1 => return None,
            b'-' if !(self.peek(1).is_ascii_alphanumeric() || self.peek(1) == b'-') => return None,
            b'\n' | b'?' | b':' | b',' | b'[' | b']' | b'{' | b'}' | b'#' | b'&' | b'*' | b'!' | b'|' | b'>' | b'%'
            | b'@' | b'`' => return None,
            _ => (Cow::Borrowed(self.plain(in_brackets)?), NodeKind::Plain),
        };
        Some(Scalar { text, node_kind, location })
    }

    fn plain(&mut self, in_brackets: bool) -> Option<&'t str> {
        let (start, is_bracket_sign) = (self.position, |byte| matches!(byte, b',' | b'[' | b']' | b'{' | b'}'));
        loop {
            let may_end = |byte: &u8| matches!(byte, b'\n' | b':' | b'#') || (in_brackets && is_bracket_sign(*byte));
            self.position += self.rest().iter().position(may_end).unwrap_or(self.rest().len());
            match self.peek(0) {
                b':' if in_brackets && is_bracket_sign(self.peek(1)) => return None,
                b':' if !self.is_at(b':') => self.position += 1,
                b'#' if !self.text[..self.position].ends_with(' ') => self.position += 1,
                _ => break,
            }
        }
        let text = self.text[start..self.position].trim_end_matches(' ');
        // In brackets, the full parser takes a dash before a bracket or comma for a mistake.
        (!(in_brackets && text.ends_with('-'))).then_some(text)
    }

    fn quoted(&mut self, quote: u8) -> Option<Cow<'t, str>> {
        let mut text = String::new();
        self.position += 1;
        loop {
            let length = self.rest().iter().position(|byte| *byte == quote || matches!(byte, b'\n' | b'\\'))?;
            let part = &self.text[self.position..self.position + length];
            self.position += length;
            let (meaning, length) = match (quote, self.peek(0), self.peek(1)) {
                (b'\'', b'\'', b'\'') => ('\'', 2),
                (b'\'', b'\\', _) => ('\\', 1),
                (b'"', b'\\', b'n') => ('\n', 2),
                (b'"', b'\\', b't') => ('\t', 2),
                (b'"', b'\\', escaped @ (b'"' | b'\\')) => (char::from(escaped), 2),
                (_, b'\n' | b'\\', _) => return None,
                _ => {
                    self.position += 1;
                    return Some(if text.is_empty() { Cow::Borrowed(part) } else { Cow::Owned(text + part) });
                }
            };
            text.reserve(part.len() + 1);
            text.push_str(part);
            text.push(meaning);
            self.position += length;
        }
    }
}
