//! Edits single lines of a text. All other lines stay the same, byte for byte. This module must not know what a line
//! means.

pub mod change;
pub mod comments;
pub mod pattern;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Range;

/// Two versions of a file without most of the lines that they share at their start and at their end. Far quicker than
/// splitting them into lines.
pub fn without_common_lines<'a>(one: &'a [u8], other: &'a [u8]) -> (&'a [u8], &'a [u8]) {
    const STEP: usize = 64;
    let same =
        one.as_chunks::<STEP>().0.iter().zip(other.as_chunks::<STEP>().0).take_while(|(a, b)| a == b).count() * STEP;
    let start = memchr::memrchr(b'\n', &one[..same]).map_or(0, |at| at + 1);
    let (one, other) = (&one[start..], &other[start..]);
    let same = one.rchunks_exact(STEP).zip(other.rchunks_exact(STEP)).take_while(|(a, b)| a == b).count() * STEP;
    let end = memchr::memchr(b'\n', &one[one.len() - same..]).map_or(0, |at| same - at - 1);
    (&one[..one.len() - end], &other[..other.len() - end])
}

/// The position after each line. Each of a thousand parts of one file needs them, so this looks at eight bytes at once.
/// For short lines, that is three times as quick as a search for each.
fn line_ends(text: &[u8]) -> Vec<usize> {
    const FEEDS: u64 = u64::from_ne_bytes([b'\n'; 8]);
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    let mut ends = Vec::with_capacity(memchr::memchr_iter(b'\n', text).count() + 1);
    let (words, rest) = text.as_chunks::<8>();
    for (number, word) in words.iter().enumerate() {
        let differences = u64::from_le_bytes(*word) ^ FEEDS;
        // The high bit of each byte that is a line feed.
        let mut feeds = !(((differences & LOW_BITS) + LOW_BITS) | differences | LOW_BITS);
        while feeds != 0 {
            ends.push(number * 8 + feeds.trailing_zeros() as usize / 8 + 1);
            feeds &= feeds - 1;
        }
    }
    ends.extend((text.len() - rest.len() + 1..=text.len()).filter(|end| text[end - 1] == b'\n'));
    if text.last().is_some_and(|byte| *byte != b'\n') {
        ends.push(text.len());
    }
    ends
}

#[inline]
const fn without_ending(line: &[u8]) -> &[u8] {
    match line {
        [text @ .., b'\r', b'\n'] | [text @ .., b'\r' | b'\n'] | text => text,
    }
}

/// The lines of a file, each with its line ending; only the last one may have none. Each edit copies the text.
pub struct TextLines<'a> {
    text: Cow<'a, [u8]>,
    /// Found at the first use, because the result of most edits is not searched again.
    ends: OnceCell<Vec<usize>>,
}

impl<'a> TextLines<'a> {
    /// Splits a text into lines.
    pub const fn parse(text: &'a [u8]) -> Self {
        Self { text: Cow::Borrowed(text), ends: OnceCell::new() }
    }

    #[inline]
    fn ends(&self) -> &[usize] {
        self.ends.get_or_init(|| line_ends(&self.text))
    }

    /// The position of the line with this number, or of the end.
    #[inline]
    fn start(&self, number: usize) -> usize {
        number.checked_sub(1).map_or(0, |above| self.ends()[above])
    }

    /// All lines with their line endings.
    fn whole_lines(&self) -> impl Iterator<Item = &[u8]> {
        let (text, mut start) = (&*self.text, 0);
        self.ends().iter().map(move |end| &text[std::mem::replace(&mut start, *end)..*end])
    }

    /// The number of the first line that matches.
    pub fn find(&self, matches: impl Fn(&[u8]) -> bool) -> Option<usize> {
        self.texts(0, self.count()).position(matches)
    }

    /// The numbers of all lines that match.
    pub fn positions(&self, matches: impl Fn(&[u8]) -> bool) -> Vec<usize> {
        self.numbered().filter(|(_, line)| matches(line)).map(|(number, _)| number).collect()
    }

    /// The lines `from..to`, without their line endings.
    #[inline]
    pub fn texts(&self, from: usize, to: usize) -> impl Iterator<Item = &[u8]> {
        let (text, mut start) = (&*self.text, self.start(from));
        self.ends()[from..to].iter().map(move |end| without_ending(&text[std::mem::replace(&mut start, *end)..*end]))
    }

    /// All lines with their numbers, and without their line endings.
    #[inline]
    pub fn numbered(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.texts(0, self.count()).enumerate()
    }

    /// The line with this number, without its line ending.
    pub fn text(&self, number: usize) -> &[u8] {
        without_ending(&self.text[self.start(number)..self.ends()[number]])
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.ends().len()
    }

    /// The line ending of this text, by its first line.
    fn ending(&self) -> &'static str {
        if self.whole_lines().next().is_some_and(|line| line.ends_with(b"\r\n")) { "\r\n" } else { "\n" }
    }

    /// Puts other bytes in the place of these ranges, which are in order. Returns whether there were any.
    fn splice(&mut self, changes: &[(Range<usize>, &[u8])]) -> bool {
        if changes.is_empty() {
            return false;
        }
        let added: usize = changes.iter().map(|(_, bytes)| bytes.len()).sum();
        let (mut text, mut copied) = (Vec::with_capacity(self.text.len() + added), 0);
        for (range, bytes) in changes {
            text.extend_from_slice(&self.text[copied..range.start]);
            text.extend_from_slice(bytes);
            copied = range.end;
        }
        text.extend_from_slice(&self.text[copied..]);
        *self = Self { text: text.into(), ends: OnceCell::new() };
        true
    }

    /// Removes the lines that match. Returns whether there were any.
    pub fn remove(&mut self, matches: impl Fn(usize, &[u8]) -> bool) -> bool {
        let going = self.numbered().filter(|(number, line)| matches(*number, line));
        let numbers = Vec::from_iter(going.map(|(number, _)| number));
        self.remove_at(&numbers)
    }

    /// Removes the lines with these numbers, which are in order. Returns whether there were any.
    pub fn remove_at(&mut self, numbers: &[usize]) -> bool {
        let changes = numbers.iter().map(|number| (self.start(*number)..self.start(number + 1), &[][..]));
        self.splice(&Vec::from_iter(changes))
    }

    /// Replaces a line and keeps its line ending. Returns whether the text changed.
    pub fn replace(&mut self, number: usize, line: &str) -> bool {
        self.replace_each([(number, line.as_bytes())])
    }

    /// The same for several lines, which are in order.
    pub fn replace_each<'l>(&mut self, lines: impl IntoIterator<Item = (usize, &'l [u8])>) -> bool {
        let change = |(number, line): (usize, &'l [u8])| {
            let (start, old) = (self.start(number), self.text(number));
            (old != line).then(|| (start..start + old.len(), line))
        };
        self.splice(&Vec::from_iter(lines.into_iter().filter_map(change)))
    }

    /// Inserts lines before line number `at`, or at the end.
    pub fn insert(&mut self, at: usize, lines: &[&str]) {
        let (ending, position) = (self.ending(), self.start(at));
        // Only the last line may lack a line ending, and it is no longer the last one.
        let is_open = self.text[..position].last().is_some_and(|byte| *byte != b'\n');
        let mut new = String::from(if is_open { ending } else { "" });
        lines.iter().for_each(|line| new.extend([line, ending]));
        self.splice(&[(position..position, new.as_bytes())]);
    }

    /// The whole text.
    pub fn into_bytes(self) -> Vec<u8> {
        self.text.into_owned()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn whole_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
        text.split_inclusive(|byte| *byte == b'\n')
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(mgmt_testkit::random::first_seed()),
            ..ProptestConfig::default()
        })]

        #[test]
        fn lines_end_after_line_feeds_and_nowhere_else(
            text in prop::collection::vec(prop::sample::select(&b"\n\n\r\x0b\x8a\x00\xff"[..]), 0..40),
        ) {
            prop_assert!(TextLines::parse(&text).whole_lines().eq(whole_lines(&text)));
        }

        #[test]
        fn only_whole_common_lines_are_left_out(
            [start, end] in prop::array::uniform2("[a\n]{0,200}"),
            middles in prop::array::uniform2("[ab\n]{0,5}"),
        ) {
            let [one, other] = middles.map(|middle| format!("{start}{middle}{end}").into_bytes());
            let (rest_of_one, rest_of_other) = without_common_lines(&one, &other);
            let sorted_lines = |texts: [&[u8]; 2]| {
                let mut lines = Vec::from_iter(texts.into_iter().flat_map(whole_lines).map(<[u8]>::to_vec));
                lines.sort();
                lines
            };
            prop_assert_eq!(sorted_lines([&one, rest_of_other]), sorted_lines([&other, rest_of_one]));
        }
    }

    #[test]
    fn little_of_two_long_texts_is_left() {
        let [one, other] = ["old\n", ""].map(|line| format!("{0}{line}{0}", "same\n".repeat(1000)));
        let (rest_of_one, rest_of_other) = without_common_lines(one.as_bytes(), other.as_bytes());
        assert!(rest_of_one.len() < 200 && rest_of_one.len() == rest_of_other.len() + 4);
    }
}
