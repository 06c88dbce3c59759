//! The line protocol of `mgmt kv pipe`: parses requests and prints answers.
//!
//! ```text
//! ID PUT KEY VALUE | ID GET KEY | ID LOCAL KEY | ID CAS KEY OLD NEW | ID DELETE KEY
//! ID LIST PREFIX | ID WATCH PREFIX [REVISION] | ID FOLLOW PREFIX [REVISION] | ID UNWATCH ID2 | ID LEADER | ID AGE
//! ID OK [VALUE] | ID ERR WORD TEXT | ID EV KEY VALUE | ID ODD KEY | ID DEL KEY | ID MARK REVISION | ID CUT REVISION
//! ```

use mgmt_store::model::limits::{KEY_BYTES_MAX, LevelLimits};

/// The longest id of a request.
pub const ID_BYTES_MAX: usize = 32;
/// The longest line: an id, a verb, a key and a value of maximum size. The two values of `CAS` share that room.
pub const LINE_BYTES_MAX: usize = ID_BYTES_MAX + 16 + KEY_BYTES_MAX + LevelLimits::LATEST.value_bytes;

/// The first word after `ERR`, for programs. The rest of the line is for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PipeErrorCode {
    /// The line is invalid.
    Usage,
    /// There is no such key.
    Missing,
    /// The value differs from the expected one.
    ValueDiffers,
    /// The request was rejected. A retry does not help.
    Refused,
    /// The request was not executed, because no leader was reached in time. Try again.
    Unavailable,
    /// The request may have been executed, at most once.
    Unknown,
    /// The watch cannot continue: the next changes are no longer stored.
    Compacted,
    /// The value cannot be written in a line.
    Unprintable,
}

impl PipeErrorCode {
    /// The word as it is sent.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Usage => "usage",
            Self::Missing => "missing",
            Self::ValueDiffers => "other",
            Self::Refused => "refused",
            Self::Unavailable => "unavailable",
            Self::Unknown => "unknown",
            Self::Compacted => "compacted",
            Self::Unprintable => "odd",
        }
    }
}

/// A request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PipeRequest<'a> {
    /// Writes a key.
    Put { key: &'a str, value: &'a [u8] },
    /// Linearizable read.
    Get { key: &'a str },
    /// Reads the local state of this host.
    Local { key: &'a str },
    /// Writes a key if its value is `old`; `None` means that the key must not exist.
    Swap { key: &'a str, old: Option<&'a [u8]>, new: &'a [u8] },
    /// Deletes a key.
    Delete { key: &'a str },
    /// Linearizable read of all keys with a prefix.
    List { prefix: &'a str },
    /// Watches changes after a revision, or from now on. With marks, it also reports revisions and a lost majority.
    Watch { prefix: &'a str, after: Option<u64>, has_marks: bool },
    /// Asks for the revision and the age of the local state.
    Age,
    /// Ends a watch.
    Unwatch { id: &'a str },
    /// Asks for the index of the leader.
    Leader,
}

/// The id of a request, with the request or the reason why it is invalid.
pub type ParsedPipeLine<'a> = (&'a str, Result<PipeRequest<'a>, &'static str>);

/// Parses a line without its line break.
pub fn parse_line(line: &[u8]) -> ParsedPipeLine<'_> {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let mut words = line.split(|byte| *byte == b' ');
    let id = words.next().unwrap_or_default();
    let is_valid = !id.is_empty() && id.len() <= ID_BYTES_MAX && id.iter().all(u8::is_ascii_graphic);
    let Some(id) = std::str::from_utf8(id).ok().filter(|_| is_valid) else {
        return ("?", Err("a line begins with an id of 1 to 32 characters"));
    };
    (id, parse_request(&mut words))
}

fn parse_request<'a>(words: &mut dyn Iterator<Item = &'a [u8]>) -> Result<PipeRequest<'a>, &'static str> {
    let verb = words.next().unwrap_or_default();
    let mut next_word = |what| words.next().filter(|word| !word.is_empty()).ok_or(what);
    let request = match verb {
        b"PUT" => {
            let usage = "use PUT KEY VALUE; a value has no spaces";
            PipeRequest::Put { key: parse_key(next_word(usage)?)?, value: check_value(next_word(usage)?)? }
        }
        b"GET" => PipeRequest::Get { key: parse_key(next_word("use GET KEY")?)? },
        b"LOCAL" => PipeRequest::Local { key: parse_key(next_word("use LOCAL KEY")?)? },
        b"CAS" => {
            let usage = "use CAS KEY OLD NEW; - as OLD means that the key must not exist";
            let (key, old, new) =
                (parse_key(next_word(usage)?)?, check_value(next_word(usage)?)?, check_value(next_word(usage)?)?);
            PipeRequest::Swap { key, old: (old != b"-").then_some(old), new }
        }
        b"DELETE" => PipeRequest::Delete { key: parse_key(next_word("use DELETE KEY")?)? },
        b"LIST" => PipeRequest::List { prefix: parse_key(words.next().unwrap_or_default())? },
        b"WATCH" | b"FOLLOW" => {
            // An empty prefix selects all keys, so this word may be empty or missing.
            let prefix = parse_key(words.next().unwrap_or_default())?;
            let revision = |word: &[u8]| std::str::from_utf8(word).ok()?.parse().ok();
            let after = words.next().map(|word| revision(word).ok_or("the revision must be a number"));
            PipeRequest::Watch { prefix, after: after.transpose()?, has_marks: verb == b"FOLLOW" }
        }
        b"UNWATCH" => PipeRequest::Unwatch { id: parse_key(next_word("use UNWATCH ID")?)? },
        b"LEADER" => PipeRequest::Leader,
        b"AGE" => PipeRequest::Age,
        _ => return Err("use PUT, GET, LOCAL, CAS, DELETE, LIST, WATCH, FOLLOW, UNWATCH, LEADER or AGE, in capitals"),
    };
    match words.next() {
        None => Ok(request),
        Some(_) => Err("the line has too many words; keys and values have no spaces"),
    }
}

fn parse_key(word: &[u8]) -> Result<&str, &'static str> {
    std::str::from_utf8(word).map_err(|_| "a key must be UTF-8")
}

/// Accepts only values that can also be printed in a line.
fn check_value(word: &[u8]) -> Result<&[u8], &'static str> {
    if is_printable(word) {
        Ok(word)
    } else {
        Err("a value is UTF-8 without control characters; use `mgmt kv put` for others")
    }
}

/// Whether a value can be printed in a line.
pub fn is_printable(value: &[u8]) -> bool {
    std::str::from_utf8(value).is_ok_and(|text| !text.chars().any(char::is_control))
}

/// An answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PipeAnswer<'a> {
    /// Done.
    Done,
    /// Done, at this revision.
    At(u64),
    /// This value.
    Value(&'a [u8]),
    /// The index of the leader in the list of members; -1 without a leader.
    LeaderIndex(i64),
    /// Not done.
    Failed(PipeErrorCode, &'a str),
    /// A key was written.
    Put { key: &'a str, value: &'a [u8] },
    /// A key was deleted.
    Deleted { key: &'a str },
    /// All changes up to this revision were reported.
    Mark(u64),
    /// The same, and this host has lost the majority.
    CutOff(u64),
    /// The revision of the local state, and how old it may be.
    Age { revision: u64, age_ms: Option<u64> },
}

/// Appends an answer as a line.
pub fn print_answer(output: &mut Vec<u8>, id: &str, answer: PipeAnswer<'_>) {
    let mut write_line = |parts: &[&[u8]]| {
        output.extend_from_slice(id.as_bytes());
        for part in parts {
            output.push(b' ');
            output.extend_from_slice(part);
        }
        output.push(b'\n');
    };
    match answer {
        PipeAnswer::Done => write_line(&[b"OK"]),
        PipeAnswer::At(revision) => write_line(&[b"OK", revision.to_string().as_bytes()]),
        PipeAnswer::LeaderIndex(index) => write_line(&[b"OK", index.to_string().as_bytes()]),
        PipeAnswer::Value(b"") => write_line(&[b"OK"]),
        PipeAnswer::Value(value) if is_printable(value) => write_line(&[b"OK", value]),
        PipeAnswer::Value(_) => write_line(&[
            b"ERR",
            PipeErrorCode::Unprintable.text().as_bytes(),
            b"the value cannot be written in a line: use kv get",
        ]),
        PipeAnswer::Failed(code, text) => write_line(&[b"ERR", code.text().as_bytes(), text.as_bytes()]),
        PipeAnswer::Mark(revision) => write_line(&[b"MARK", revision.to_string().as_bytes()]),
        PipeAnswer::CutOff(revision) => write_line(&[b"CUT", revision.to_string().as_bytes()]),
        PipeAnswer::Age { revision, age_ms } => {
            let age = age_ms.map_or_else(|| "-1".to_owned(), |age_ms| age_ms.to_string());
            write_line(&[b"OK", revision.to_string().as_bytes(), age.as_bytes()]);
        }
        PipeAnswer::Put { key, value } if is_printable(value) && !key.contains(' ') => {
            write_line(&[b"EV", key.as_bytes(), value])
        }
        PipeAnswer::Put { key, .. } => write_line(&[b"ODD", key.as_bytes()]),
        PipeAnswer::Deleted { key } => write_line(&[b"DEL", key.as_bytes()]),
    }
}

/// Splits the input into lines, and skips lines that are too long.
#[derive(Debug, Default)]
pub struct LineSplitter {
    bytes: Vec<u8>,
    /// Lines were returned up to here.
    consumed: usize,
    /// There is no further line break up to here.
    searched: usize,
    /// The rest of a line that is too long is being skipped.
    skipping: bool,
}

/// One line of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputLine<'a> {
    /// A line.
    Line(&'a [u8]),
    /// The beginning of a line that is too long.
    TooLong(&'a [u8]),
}

impl LineSplitter {
    /// The buffer for the next read, with at least this much free space after the existing input.
    pub fn read_buffer(&mut self, bytes: usize) -> &mut Vec<u8> {
        self.bytes.drain(..self.consumed);
        self.searched -= self.consumed;
        self.consumed = 0;
        if self.bytes.is_empty() {
            // Do not keep the memory that a single long line needed.
            self.bytes.shrink_to(4 * bytes);
        }
        self.bytes.reserve(bytes);
        &mut self.bytes
    }

    /// The next complete line.
    pub fn next_line(&mut self) -> Option<InputLine<'_>> {
        loop {
            let end =
                self.bytes[self.searched..].iter().position(|byte| *byte == b'\n').map(|offset| self.searched + offset);
            let (from, to) = (self.consumed, end.unwrap_or(self.bytes.len()));
            self.searched = to;
            let is_too_long = to - from > LINE_BYTES_MAX;
            if let Some(end) = end {
                (self.consumed, self.searched) = (end + 1, end + 1);
                if std::mem::take(&mut self.skipping) {
                    continue;
                }
            } else if self.skipping {
                self.consumed = to;
                return None;
            } else if is_too_long {
                self.skipping = true;
                self.consumed = to;
            } else {
                return None;
            }
            let line = &self.bytes[from..to];
            return Some(if is_too_long { InputLine::TooLong(line) } else { InputLine::Line(line) });
        }
    }

    /// Whether the input ends with an incomplete line.
    pub fn has_partial_line(&self) -> bool {
        self.consumed < self.bytes.len() || self.skipping
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use proptest::prelude::*;

    use super::*;

    fn shown(line: &str) -> String {
        let (id, request) = parse_line(line.as_bytes());
        let request = match request {
            Ok(request) => format!("{request:?}").replace(", 118]", "").replace("[118]", "v"),
            Err(why) => why.to_owned(),
        };
        format!("{id}: {request}\n")
    }

    #[test]
    fn lines_are_requests_or_errors() {
        let lines = [
            "1 PUT a/b v",
            "1 PUT a",
            "1 PUT a b c",
            "1 PUT  v",
            "1 GET a",
            "1 GET",
            "x LOCAL a\r",
            "1 CAS a - v",
            "1 CAS a v v",
            "1 CAS a v",
            "1 DELETE a",
            "1 WATCH a 7",
            "1 WATCH",
            "1 WATCH ",
            "1 WATCH a b",
            "1 UNWATCH 9",
            "1 LEADER",
            "1 LEADER x",
            "1 get a",
            "1",
            "",
            " PUT a v",
            "1 PUT a \u{7}",
            "1 PUT a v\u{85}",
            "123456789012345678901234567890123 GET a",
            "ä GET a",
        ];
        expect![[r#"
            1: Put { key: "a/b", value: v }
            1: use PUT KEY VALUE; a value has no spaces
            1: the line has too many words; keys and values have no spaces
            1: use PUT KEY VALUE; a value has no spaces
            1: Get { key: "a" }
            1: use GET KEY
            x: Local { key: "a" }
            1: Swap { key: "a", old: None, new: v }
            1: Swap { key: "a", old: Some(v), new: v }
            1: use CAS KEY OLD NEW; - as OLD means that the key must not exist
            1: Delete { key: "a" }
            1: Watch { prefix: "a", after: Some(7), has_marks: false }
            1: Watch { prefix: "", after: None, has_marks: false }
            1: Watch { prefix: "", after: None, has_marks: false }
            1: the revision must be a number
            1: Unwatch { id: "9" }
            1: Leader
            1: the line has too many words; keys and values have no spaces
            1: use PUT, GET, LOCAL, CAS, DELETE, LIST, WATCH, FOLLOW, UNWATCH, LEADER or AGE, in capitals
            1: use PUT, GET, LOCAL, CAS, DELETE, LIST, WATCH, FOLLOW, UNWATCH, LEADER or AGE, in capitals
            ?: a line begins with an id of 1 to 32 characters
            ?: a line begins with an id of 1 to 32 characters
            1: a value is UTF-8 without control characters; use `mgmt kv put` for others
            1: a value is UTF-8 without control characters; use `mgmt kv put` for others
            ?: a line begins with an id of 1 to 32 characters
            ?: a line begins with an id of 1 to 32 characters
        "#]]
        .assert_eq(&lines.map(shown).concat());
    }

    #[test]
    fn answers_are_lines() {
        let mut out = Vec::new();
        for answer in [
            PipeAnswer::Done,
            PipeAnswer::At(7),
            PipeAnswer::Value(b"a b"),
            PipeAnswer::Value(b""),
            PipeAnswer::Value(b"a\nb"),
            PipeAnswer::Value(b"\xff"),
            PipeAnswer::LeaderIndex(-1),
            PipeAnswer::Failed(PipeErrorCode::Unknown, "it may have been done"),
            PipeAnswer::Put { key: "a", value: b"v" },
            PipeAnswer::Put { key: "a", value: b"\n1 OK" },
            PipeAnswer::Deleted { key: "a" },
        ] {
            print_answer(&mut out, "1", answer);
        }
        expect![[r#"
            1 OK
            1 OK 7
            1 OK a b
            1 OK
            1 ERR odd the value cannot be written in a line: use kv get
            1 ERR odd the value cannot be written in a line: use kv get
            1 OK -1
            1 ERR unknown it may have been done
            1 EV a v
            1 ODD a
            1 DEL a
        "#]]
        .assert_eq(std::str::from_utf8(&out).unwrap());
    }

    #[test]
    fn a_line_that_is_too_long_is_reported_once_and_skipped() {
        let mut lines = LineSplitter::default();
        let long = vec![b'x'; LINE_BYTES_MAX + 1];
        lines.read_buffer(16).extend_from_slice(b"1 GET a\n");
        lines.read_buffer(16).extend_from_slice(&long);
        assert_eq!(lines.next_line(), Some(InputLine::Line(b"1 GET a")));
        assert_eq!(lines.next_line(), Some(InputLine::TooLong(&long)));
        for _ in 0..3 {
            lines.read_buffer(16).extend_from_slice(&long);
            assert_eq!(lines.next_line(), None);
            assert!(lines.read_buffer(16).is_empty(), "skipped input must not be kept");
        }
        assert!(lines.has_partial_line());
        lines.read_buffer(16).extend_from_slice(b"xx\n2 GET b\n3");
        assert_eq!(lines.next_line(), Some(InputLine::Line(b"2 GET b")));
        assert_eq!(lines.next_line(), None);
        assert!(lines.has_partial_line());
    }

    proptest! {
        #[test]
        fn lines_are_complete_however_the_input_is_split(pieces in prop::collection::vec("[a\n]{0,6}", 0..20)) {
            let mut lines = LineSplitter::default();
            let mut lines_read = Vec::new();
            for piece in &pieces {
                lines.read_buffer(16).extend_from_slice(piece.as_bytes());
                while let Some(InputLine::Line(line)) = lines.next_line() {
                    lines_read.push(String::from_utf8(line.to_vec()).unwrap());
                }
            }
            let input = pieces.concat();
            let mut expected: Vec<_> = input.split('\n').map(str::to_owned).collect();
            prop_assert_eq!(expected.pop().unwrap().is_empty(), !lines.has_partial_line());
            prop_assert_eq!(lines_read, expected);
        }

        #[test]
        fn any_bytes_are_answered(line in prop::collection::vec(any::<u8>(), 0..40)) {
            let (id, request) = parse_line(&line);
            prop_assert!(!id.is_empty());
            if let Ok(PipeRequest::Put { value, .. }) = request {
                prop_assert!(is_printable(value));
            }
        }
    }
}
