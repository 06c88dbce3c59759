//! Decodes the bytes of a file, and passes its text to the parser.

use std::borrow::Cow;

use mgmt_base::diagnostic::{GraphProblem, SourceLocation};
use mgmt_host::system::text;
use saphyr_parser::{Marker, Parser, ScanError};

use crate::document::builder::{DocumentBuilder, too_deep};
use crate::document::{Document, GRAPH_FILE_BYTES_MAX, SYNTAX_CHARS_MAX, read, syntax_help};

/// Reads a text file with the limits and encodings of a graph file. Its lines end as in Unix.
///
/// # Errors
/// It cannot be read, or it is no text.
pub fn read_text(path: &std::path::Path) -> Result<String, GraphProblem> {
    Ok(decode(&read::read(path)?)?.replace("\r\n", "\n"))
}

/// Parses a document.
///
/// # Errors
/// The first problem that makes the bytes an invalid YAML document or exceeds a limit. Further problems are not
/// reported, because positions after the first one are unreliable.
pub fn parse(bytes: &[u8]) -> Result<Document, GraphProblem> {
    parse_with_hint(bytes, "a graph file needs at least `resources:`")
}

/// Like [`parse`], with this hint for an empty file.
///
/// # Errors
/// As for [`parse`].
pub(crate) fn parse_with_hint(bytes: &[u8], hint_if_empty: &str) -> Result<Document, GraphProblem> {
    if bytes.len() > GRAPH_FILE_BYTES_MAX {
        return Err(read::too_large());
    }
    let text = &*decode(bytes)?;
    check_syntax_chars(text.as_bytes())?;
    let mut builder = DocumentBuilder::for_text(text);
    let mut parser = Parser::new_from_str(text);
    while let Some(event) = parser.next_event() {
        let (event, span) = event.map_err(|error| syntax_problem(text, &error))?;
        builder.handle_event(event, location_of(&span.start))?;
    }
    if builder.tree.entries.is_empty() {
        return Err(GraphProblem::error(None, "", "is empty").hint(hint_if_empty.to_owned()));
    }
    Ok(builder.tree.into_document(builder.unknown_tags))
}

/// The text of a file in UTF-8, or in UTF-16 with a byte-order mark, as some editors on Windows save it.
///
/// # Errors
/// It is in another encoding, or binary.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, GraphProblem> {
    let bytes = text::decode(bytes).map_err(|_| not_text(None, "is neither UTF-8 nor UTF-16 text"))?;
    let text = match bytes {
        Cow::Borrowed(bytes) => Cow::Borrowed(
            str::from_utf8(bytes)
                .map_err(|error| not_text(end_of(&bytes[..error.valid_up_to()]), "is not UTF-8 text"))?,
        ),
        Cow::Owned(bytes) => Cow::Owned(String::from_utf8(bytes).expect("only UTF-16 is converted, to UTF-8")),
    };
    match text.find('\0') {
        Some(index) => Err(not_text(end_of(&text.as_bytes()[..index]), "is binary, not text")),
        None => Ok(text),
    }
}

fn not_text(location: impl Into<Option<SourceLocation>>, message: &str) -> GraphProblem {
    GraphProblem::error(location.into(), "", message).hint("save the file as UTF-8".to_owned())
}

/// The position after the start of a text.
fn end_of(start: &[u8]) -> SourceLocation {
    let before = String::from_utf8_lossy(start);
    let line = 1 + before.bytes().filter(|byte| *byte == b'\n').count() as u32;
    let column = 1 + before.rsplit('\n').next().map_or(0, |last| last.chars().count()) as u32;
    SourceLocation::new(line, column)
}

/// Rejects files that would give far too many tokens. Inside brackets, each token needs at least one of these
/// characters.
fn check_syntax_chars(bytes: &[u8]) -> Result<(), GraphProblem> {
    if bytes.len() <= SYNTAX_CHARS_MAX {
        return Ok(());
    }
    let is_syntax_char =
        |byte: &u8| matches!(byte, b',' | b'[' | b']' | b'{' | b'}' | b'"' | b'\'' | b'&' | b'*' | b'!' | b':' | b'?');
    // Counted in pieces, so that a file with far too many is rejected early.
    let mut count = 0;
    if bytes.chunks(1 << 16).all(|chunk| {
        count += chunk.iter().map(|byte| usize::from(is_syntax_char(byte))).sum::<usize>();
        count <= SYNTAX_CHARS_MAX
    }) {
        return Ok(());
    }
    Err(GraphProblem::error(None, "", format!("has more than {SYNTAX_CHARS_MAX} brackets, commas, colons and quotes"))
        .hint(read::LARGE_FILE_HINT.to_owned()))
}

fn location_of(mark: &Marker) -> SourceLocation {
    SourceLocation::new(mark.line() as u32, mark.col() as u32 + 1)
}

fn syntax_problem(text: &str, error: &ScanError) -> GraphProblem {
    let location = location_of(error.marker());
    match error.info() {
        "recursion limit exceeded" => too_deep(location),
        info => syntax_help::explain(text, info, location),
    }
}
