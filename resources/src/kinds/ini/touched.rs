//! The lines of an INI file that may mean something else after a change. Pure. Must not know which setting is wanted:
//! all settings of a file share the result.

use mgmt_host::system::lines::change::{LineFate, TextChange};

use super::syntax::{comment_text, depth, ends_with_backslash, is_blank, section_name};

/// Each line with the name of its section.
pub(super) struct TouchedLines(pub(super) Vec<(Option<Vec<u8>>, Vec<u8>)>);

impl TouchedLines {
    /// The changed lines, those that are in another section now, and all that may belong to a value of several lines.
    pub(super) fn of(change: &TextChange<'_>) -> Self {
        let mut touched = Self(Vec::new());
        let (mut old_section, mut new_section) = (None, None);
        change.for_each_line(|fate, line| {
            let (was_there, is_there, name) = (fate != LineFate::Added, fate != LineFate::Removed, section_name(line));
            old_section = name.filter(|_| was_there).or(old_section);
            new_section = name.filter(|_| is_there).or(new_section);
            let differs = fate != LineFate::Kept || old_section != new_section;
            touched.add_if(differs && was_there, old_section, line);
            touched.add_if(differs && is_there, new_section, line);
        });
        touched.add_joined_lines(change);
        touched
    }

    fn add_joined_lines(&mut self, change: &TextChange<'_>) {
        let mut lines = change.new_lines().filter(|line| !is_blank(line) && comment_text(line).is_none()).peekable();
        // `open_depth` is that of the outermost key whose value may be the deeper lines below it.
        let (mut section, mut follows_backslash, mut open_depth) = (None, false, None);
        while let Some(line) = lines.next() {
            let (own_depth, has_backslash) = (depth(line), ends_with_backslash(line));
            let name = section_name(line);
            section = name.or(section);
            open_depth = open_depth.filter(|outer| *outer < own_depth);
            let goes_on = has_backslash || lines.peek().is_some_and(|next| depth(next) > own_depth);
            self.add_if(name.is_none() && (goes_on || follows_backslash || open_depth.is_some()), section, line);
            follows_backslash = has_backslash;
            open_depth = open_depth.or(line.trim_ascii_end().ends_with(b"=").then_some(own_depth));
        }
    }

    fn add_if(&mut self, is_touched: bool, section: Option<&[u8]>, line: &[u8]) {
        if is_touched {
            self.0.push((section.map(<[u8]>::to_vec), line.to_vec()));
        }
    }
}
