//! Compares two versions of a text by lines. Pure.
//!
//! The kept lines are in both versions, in the same order. There may be a way to keep more: the comparison takes linear
//! time, and only promises to miss no change.

use std::any::Any;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use super::TextLines;
use crate::system::text::TextEncoding;

/// How far a common line is searched after a difference. Without one, all that was searched counts as changed.
const SEARCHED_LINES_MAX: usize = 256;

/// The difference of two texts. It hands out lines without their endings, but another ending is a change too.
pub struct TextChange<'a> {
    texts: [&'a [u8]; 2],
    before: TextLines<'a>,
    after: TextLines<'a>,
    hunks: Vec<Hunk>,
    /// The lines of all hunks, at hand because each part of a file asks for them.
    changed: Vec<Vec<u8>>,
    summaries: RefCell<Vec<Rc<dyn Any>>>,
}

/// Lines of the old text, and the lines of the new one that take their place.
struct Hunk {
    removed: Range<usize>,
    added: Range<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineFate {
    Kept,
    Removed,
    Added,
}

impl<'a> TextChange<'a> {
    /// `None` if an edit may see other lines than the bytes have, or refuse the whole file: with a byte-order mark or a
    /// NUL, without line feeds, or if only one text is UTF-8.
    pub fn between(before: &'a [u8], after: &'a [u8]) -> Option<Self> {
        let is_plain = |text: &[u8]| {
            TextEncoding::of(text) == TextEncoding::Unmarked
                && text.contains(&b'\n')
                && memchr::memchr(0, text).is_none()
        };
        let are_alike = str::from_utf8(before).is_ok() == str::from_utf8(after).is_ok();
        let texts = (is_plain(before) && is_plain(after) && are_alike).then_some([before, after])?;
        let [before, after] = texts.map(TextLines::parse);
        let hunks = find_hunks(&before, &after);
        let changed = hunks.iter().flat_map(|Hunk { removed, added }| {
            before.texts(removed.start, removed.end).chain(after.texts(added.start, added.end))
        });
        let changed = changed.map(<[u8]>::to_vec).collect();
        Some(Self { texts, before, after, hunks, changed, summaries: RefCell::default() })
    }

    /// The old and the new text.
    pub const fn texts(&self) -> [&[u8]; 2] {
        self.texts
    }

    pub fn new_lines(&self) -> impl Iterator<Item = &[u8]> {
        self.after.texts(0, self.after.count())
    }

    /// The removed and the added lines. Of two lines that have changed places, at least one is among them.
    pub fn changed_lines(&self) -> &[Vec<u8>] {
        &self.changed
    }

    /// Visits the lines of both texts, in the order of a diff.
    pub fn for_each_line<'c>(&'c self, mut visit: impl FnMut(LineFate, &'c [u8])) {
        let mut next = 0;
        for Hunk { removed, added } in &self.hunks {
            self.before.texts(next, removed.start).for_each(|line| visit(LineFate::Kept, line));
            self.before.texts(removed.start, removed.end).for_each(|line| visit(LineFate::Removed, line));
            self.after.texts(added.start, added.end).for_each(|line| visit(LineFate::Added, line));
            next = removed.end;
        }
        self.before.texts(next, self.before.count()).for_each(|line| visit(LineFate::Kept, line));
    }

    /// Whether a marker has changed, or one of the `count` lines below a marker.
    pub fn touches_block(&self, is_marker: impl Fn(&[u8]) -> bool, count: usize) -> bool {
        let has_marker_above = |start: usize| self.before.texts(start.saturating_sub(count), start).any(&is_marker);
        self.changed.iter().any(|line| is_marker(line))
            || self.hunks.iter().any(|hunk| has_marker_above(hunk.removed.start))
    }

    /// What many readers have to know about this change. It is made once for each type.
    pub fn summary<T: Any>(&self, make: fn(&Self) -> T) -> Rc<T> {
        let known = self.summaries.borrow().iter().find_map(|summary| Rc::clone(summary).downcast().ok());
        known.unwrap_or_else(|| {
            let summary = Rc::new(make(self));
            self.summaries.borrow_mut().push(Rc::<T>::clone(&summary));
            summary
        })
    }
}

fn find_hunks(before: &TextLines<'_>, after: &TextLines<'_>) -> Vec<Hunk> {
    let [before, after] = [before, after].map(|lines| Vec::from_iter(lines.whole_lines()));
    let common_end = before.iter().rev().zip(after.iter().rev()).take_while(|(old, new)| old == new).count();
    let (before, after) = (&before[..before.len() - common_end], &after[..after.len() - common_end]);
    let (mut hunks, mut old, mut new) = (Vec::new(), 0, 0);
    while old < before.len() || new < after.len() {
        if before.get(old) == after.get(new) {
            (old, new) = (old + 1, new + 1);
            continue;
        }
        let (removed, added) = next_common_line(&before[old..], &after[new..]);
        hunks.push(Hunk { removed: old..old + removed, added: new..new + added });
        (old, new) = (old + removed, new + added);
    }
    hunks
}

/// How many lines of each text come before the nearest place where they agree again.
fn next_common_line(before: &[&[u8]], after: &[&[u8]]) -> (usize, usize) {
    let searched = (before.len().min(SEARCHED_LINES_MAX), after.len().min(SEARCHED_LINES_MAX));
    // Empty lines are everywhere, and would pair paragraphs that have nothing to do with each other.
    let agree = |&(old, new): &(usize, usize)| {
        before.get(old).is_some_and(|line| after.get(new) == Some(line) && !line.trim_ascii().is_empty())
    };
    let distances = 1..(searched.0 + searched.1).min(SEARCHED_LINES_MAX);
    distances.flat_map(|distance| (0..=distance).map(move |old| (old, distance - old))).find(agree).unwrap_or(searched)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(before: &str, after: &str) -> Option<String> {
        String::from_utf8(TextChange::between(before.as_bytes(), after.as_bytes())?.changed_lines().join(&b' ')).ok()
    }

    #[test]
    fn lines_between_two_changes_are_kept() {
        for (before, after, wanted) in [
            ("a\nb\nc\nd\n", "A\nb\nc\nD\n", Some("a A d D")),
            ("a\nb\nc\nd\n", "b\nc\nd\na\n", Some("a a")),
            ("a\n\nb\n\nc\n", "b\n\nc\nd\n", Some("a  d")),
            ("a\na\n", "a\na\na\n", Some("a")),
            ("a\nb\n", "a\r\nb", Some("a b a b")),
            ("a\nb\n", "\u{feff}a\nb\n", None),
        ] {
            assert_eq!(changed(before, after).as_deref(), wanted, "{after:?}");
        }
    }

    #[test]
    fn a_change_that_is_longer_than_the_search_is_complete() {
        let [before, after] = ["a\n", "b\n"].map(|line| line.repeat(3 * SEARCHED_LINES_MAX));
        assert_eq!(changed(&before, &after).unwrap().split(' ').count(), 6 * SEARCHED_LINES_MAX);
    }
}
