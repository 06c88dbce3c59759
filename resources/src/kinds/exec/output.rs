//! The output of a command: written to the log line by line, with the last lines kept for the error message.
//!
//! Memory and log stay bounded, whatever the command prints. Output above the limits is counted and discarded.

use std::collections::VecDeque;

use mgmt_engine::redaction::blank_secrets;
use mgmt_host::system::process::{OutputStream, push_tail};

/// The longest line in the log. A longer line is split.
const LINE_BYTES_MAX: usize = 4 * 1024;
/// The most lines that are logged for one run.
const LOGGED_LINES_MAX: u64 = 1_000;
/// The most bytes that are logged for one run.
const LOGGED_BYTES_MAX: usize = 256 * 1024;
/// How much of each stream is kept for the error message.
const TAIL_BYTES_MAX: usize = 64 * 1024;
/// How many of the last lines an error message shows, and how much of each.
const SHOWN_LINES_MAX: usize = 3;
const SHOWN_CHARS_MAX: usize = 200;
/// Of this many lines before those, the first one with such a word is shown too. Without one, the very first line is
/// shown, if only a few are left out.
const SEARCHED_LINES_MAX: usize = 50;
const ERROR_WORDS: [&str; 6] = ["error", "fatal", "failed", "cannot", "denied", "not found"];
const SHORT_OUTPUT_LINES_MAX: usize = 8;

/// The log level of output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputLevel {
    /// For commands that the user asked to run.
    Info,
    /// For guards.
    Debug,
    /// For sensitive resources, whose output is not logged.
    Hidden,
}

#[derive(Debug, Default)]
struct StreamState {
    /// The line that is not complete yet, at most [`LINE_BYTES_MAX`] long.
    partial: Vec<u8>,
    tail: VecDeque<u8>,
}

/// The output of one run, and how much of it may still be logged.
#[derive(Debug)]
pub(super) struct CommandOutput<L: FnMut(OutputStream, &str)> {
    log: L,
    streams: [StreamState; 2],
    lines_left: u64,
    bytes_left: usize,
    lines_omitted: u64,
}

/// Output that is logged under `id`.
pub(super) fn logged_output(
    id: &str,
    level: OutputLevel,
) -> CommandOutput<impl FnMut(OutputStream, &str) + Send + use<>> {
    let id = id.to_owned();
    CommandOutput::new(move |stream, line| match level {
        OutputLevel::Info => tracing::info!(target: "exec", id, stream = stream.name(), "{line}"),
        OutputLevel::Debug => tracing::debug!(target: "exec", id, stream = stream.name(), "{line}"),
        OutputLevel::Hidden => {}
    })
}

impl<L: FnMut(OutputStream, &str)> CommandOutput<L> {
    fn new(log: L) -> Self {
        let streams = [StreamState::default(), StreamState::default()];
        Self { log, streams, lines_left: LOGGED_LINES_MAX, bytes_left: LOGGED_BYTES_MAX, lines_omitted: 0 }
    }

    /// Handles what a stream has printed.
    pub(super) fn push(&mut self, stream: OutputStream, bytes: &[u8]) {
        push_tail(&mut self.streams[stream as usize].tail, bytes, TAIL_BYTES_MAX);
        let mut rest = bytes;
        while !rest.is_empty() {
            if self.lines_left == 0 || self.bytes_left == 0 {
                self.lines_omitted += count_newlines(rest);
                return;
            }
            rest = self.push_line(stream, rest);
        }
    }

    /// Handles bytes up to the end of a line or to the longest length of a line. Returns the rest.
    fn push_line<'b>(&mut self, stream: OutputStream, bytes: &'b [u8]) -> &'b [u8] {
        let partial = &mut self.streams[stream as usize].partial;
        let window = &bytes[..bytes.len().min(LINE_BYTES_MAX - partial.len())];
        match window.iter().position(|byte| *byte == b'\n') {
            Some(end) => {
                partial.extend_from_slice(&window[..end]);
                self.end_line(stream);
                &bytes[end + 1..]
            }
            None => {
                partial.extend_from_slice(window);
                // The newline after a line of exactly the longest length ends that line, and makes no empty one.
                if partial.len() == LINE_BYTES_MAX && bytes.get(window.len()) != Some(&b'\n') {
                    self.end_line(stream);
                } else if partial.len() == LINE_BYTES_MAX {
                    self.end_line(stream);
                    return &bytes[window.len() + 1..];
                }
                &bytes[window.len()..]
            }
        }
    }

    fn end_line(&mut self, stream: OutputStream) {
        let line = std::mem::take(&mut self.streams[stream as usize].partial);
        self.lines_left = self.lines_left.saturating_sub(1);
        self.bytes_left = self.bytes_left.saturating_sub(line.len());
        (self.log)(stream, &printable(line.strip_suffix(b"\r").unwrap_or(&line)));
    }

    /// Logs an unfinished last line, and how many lines were left out.
    pub(super) fn finish(&mut self) {
        for stream in [OutputStream::Stdout, OutputStream::Stderr] {
            if !self.streams[stream as usize].partial.is_empty() {
                self.end_line(stream);
            }
        }
        if self.lines_left == 0 || self.bytes_left == 0 {
            let note = format!("… the log ends here; {} more lines were left out", self.lines_omitted);
            (self.log)(OutputStream::Stdout, &note);
        }
    }

    /// The last lines of stderr, or of stdout if stderr is empty, for an error message. Starts with `: ` unless empty.
    pub(super) fn last_lines(&mut self) -> String {
        let [out, err] = &mut self.streams;
        let lines = [err, out].into_iter().map(|stream| last_lines(&mut stream.tail)).find(|lines| !lines.is_empty());
        lines.map(|lines| format!(": {}", lines.join(" | "))).unwrap_or_default()
    }
}

/// Counts newlines. The compiler vectorises this loop, so a gigabyte takes a fraction of a second.
fn count_newlines(bytes: &[u8]) -> u64 {
    bytes.chunks(255).map(|chunk| u64::from(chunk.iter().map(|byte| u8::from(*byte == b'\n')).sum::<u8>())).sum()
}

fn last_lines(tail: &mut VecDeque<u8>) -> Vec<String> {
    let bytes = tail.make_contiguous();
    let mut lines = bytes.rsplit(|byte| *byte == b'\n').map(|line| line.trim_ascii()).filter(|line| !line.is_empty());
    let mut shown: Vec<String> = lines.by_ref().take(SHOWN_LINES_MAX).map(shorten).collect();
    let earlier: Vec<String> = lines.take(SEARCHED_LINES_MAX).map(shorten).collect();
    let names_error = |line: &String| ERROR_WORDS.iter().any(|word| line.to_lowercase().contains(word));
    let is_short = (1..=SHORT_OUTPUT_LINES_MAX).contains(&earlier.len());
    // Many programs name the cause first, and then give advice.
    if let Some(cause) = earlier.iter().rposition(names_error).or_else(|| is_short.then(|| earlier.len() - 1)) {
        shown.extend((cause > 0).then(|| "…".to_owned()));
        shown.push(earlier[cause].clone());
    }
    shown.reverse();
    shown
}

/// Keeps the start of a line, where programs usually say what is wrong.
fn shorten(line: &[u8]) -> String {
    let text = printable(&line[..line.len().min(LINE_BYTES_MAX)]);
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Turns any bytes into text that is safe in a log and on a terminal.
fn printable(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let text = blank_secrets(&text);
    if !text.chars().any(|c| c.is_control() && c != '\t') {
        return text.into_owned();
    }
    let mut out = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if c.is_control() && c != '\t' { out.extend(c.escape_default()) } else { out.push(c) }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(pieces: &[(OutputStream, &[u8])]) -> (Vec<String>, String) {
        let mut lines = Vec::new();
        let mut output = CommandOutput::new(|_, line: &str| lines.push(line.to_owned()));
        pieces.iter().for_each(|(stream, bytes)| output.push(*stream, bytes));
        output.finish();
        let last = output.last_lines();
        drop(output);
        (lines, last)
    }

    #[test]
    fn lines_are_put_together_from_pieces_of_two_streams() {
        let (lines, last) = run(&[
            (OutputStream::Stdout, b"on"),
            (OutputStream::Stderr, b"bad\r\n"),
            (OutputStream::Stdout, b"e\ntwo\n\nthr"),
            (OutputStream::Stdout, b"ee"),
        ]);
        assert_eq!(lines, ["bad", "one", "two", "", "three"]);
        assert_eq!(last, ": bad");
    }

    #[test]
    fn bytes_that_are_not_text_are_made_printable() {
        let (lines, last) = run(&[(OutputStream::Stdout, b"a\xff\x1b[1mb\0\tc\n")]);
        assert_eq!(lines, ["a\u{fffd}\\u{1b}[1mb\\u{0}\tc"]);
        assert_eq!(last, ": a\u{fffd}\\u{1b}[1mb\\u{0}\tc");
    }

    #[test]
    fn long_lines_are_split() {
        let long = vec![b'x'; 2 * LINE_BYTES_MAX];
        let (lines, last) = run(&[(OutputStream::Stdout, &long), (OutputStream::Stdout, b"y\n")]);
        assert_eq!(lines.iter().map(String::len).collect::<Vec<_>>(), [LINE_BYTES_MAX, LINE_BYTES_MAX, 1]);
        assert_eq!(last.chars().count(), 2 + SHOWN_CHARS_MAX + 1);
        let mut exact = vec![b'x'; LINE_BYTES_MAX];
        exact.extend_from_slice(b"\nz\n");
        assert_eq!(run(&[(OutputStream::Stdout, &exact)]).0.len(), 2);
    }

    #[test]
    fn logged_lines_are_limited_and_the_rest_is_counted() {
        let many = b"line\n".repeat(2_500);
        let (lines, last) = run(&[(OutputStream::Stdout, &many)]);
        assert_eq!(lines.len(), 1_001);
        assert_eq!(lines[1_000], "… the log ends here; 1500 more lines were left out");
        assert_eq!(last, ": line | line | line");
    }

    #[test]
    fn logged_bytes_are_limited() {
        let many = vec![b'x'; 4 * LOGGED_BYTES_MAX];
        let (lines, _) = run(&[(OutputStream::Stdout, &many)]);
        assert_eq!(lines.len(), LOGGED_BYTES_MAX / LINE_BYTES_MAX + 1);
    }

    #[test]
    fn the_tail_is_bounded() {
        let mut tail = VecDeque::new();
        for piece in [TAIL_BYTES_MAX - 1, 3, 5 * TAIL_BYTES_MAX, 7] {
            push_tail(&mut tail, &vec![b'x'; piece], TAIL_BYTES_MAX);
            assert!(tail.len() <= TAIL_BYTES_MAX);
        }
    }
}
