//! Edits single lines of a text. All other lines stay the same, byte for byte. This module must not know what a line
//! means.

pub mod change;
pub mod pattern;

use std::borrow::Cow;

/// The lines with their endings. Four times as quick as `split_inclusive`, which a thousand parts of one file would each
/// pay for.
#[inline]
pub fn split_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (ends, mut start) = (memchr::memchr_iter(b'\n', text).map(|at| at + 1).chain([text.len()]), 0);
    ends.map(move |end| &text[std::mem::replace(&mut start, end)..end]).filter(|line| !line.is_empty())
}

/// The lines of a text, each with its line ending; only the last one may have none.
pub struct TextLines<'a>(Vec<Cow<'a, [u8]>>);

impl<'a> TextLines<'a> {
    /// Splits a text into lines.
    pub fn parse(text: &'a [u8]) -> Self {
        let mut lines = Vec::with_capacity(memchr::memchr_iter(b'\n', text).count() + 1);
        split_lines(text).for_each(|line| lines.push(Cow::Borrowed(line)));
        Self(lines)
    }

    /// A line without its line ending.
    #[inline]
    const fn without_ending(line: &[u8]) -> &[u8] {
        match line {
            [text @ .., b'\r', b'\n'] | [text @ .., b'\r' | b'\n'] | text => text,
        }
    }

    /// The number of the first line that matches.
    pub fn find(&self, matches: impl Fn(&[u8]) -> bool) -> Option<usize> {
        self.0.iter().position(|line| matches(Self::without_ending(line)))
    }

    /// The numbers of all lines that match.
    pub fn positions(&self, matches: impl Fn(&[u8]) -> bool) -> Vec<usize> {
        self.0
            .iter()
            .enumerate()
            .filter(|(_, line)| matches(Self::without_ending(line)))
            .map(|(number, _)| number)
            .collect()
    }

    /// The lines `from..to`, without their line endings.
    pub fn texts(&self, from: usize, to: usize) -> impl Iterator<Item = &[u8]> {
        self.0[from..to].iter().map(|line| Self::without_ending(line))
    }

    /// The line with this number, without its line ending.
    pub fn text(&self, number: usize) -> &[u8] {
        Self::without_ending(&self.0[number])
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The line ending of this text, by its first line.
    fn ending(&self) -> &'static str {
        if self.0.first().is_some_and(|line| line.ends_with(b"\r\n")) { "\r\n" } else { "\n" }
    }

    /// Removes the lines that match. Returns whether there were any.
    pub fn remove(&mut self, matches: impl Fn(usize, &[u8]) -> bool) -> bool {
        let count = self.0.len();
        let mut number = 0;
        self.0.retain(|line| {
            number += 1;
            !matches(number - 1, Self::without_ending(line))
        });
        self.0.len() != count
    }

    /// Replaces a line and keeps its line ending. Returns whether the text changed.
    pub fn replace(&mut self, number: usize, line: &str) -> bool {
        let old = &self.0[number];
        let content = Self::without_ending(old);
        if content == line.as_bytes() {
            return false;
        }
        let new = [line.as_bytes(), &old[content.len()..]].concat();
        self.0[number] = new.into();
        true
    }

    /// Inserts lines before line number `at`, or at the end.
    pub fn insert(&mut self, at: usize, lines: &[&str]) {
        let ending = self.ending();
        // Only the last line may lack a line ending, and it is no longer the last one.
        if at == self.0.len()
            && let Some(last) = self.0.last_mut()
            && !last.ends_with(b"\n")
        {
            last.to_mut().extend_from_slice(ending.as_bytes());
        }
        let new = lines.iter().map(|line| [line.as_bytes(), ending.as_bytes()].concat().into());
        self.0.splice(at..at, new);
    }

    /// The whole text.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.concat()
    }
}
