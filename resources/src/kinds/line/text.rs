//! Edits the text of a file so that one part is as declared. Pure. The meaning of the other lines does not matter.

use std::ops::Range;
use std::path::Path;
use std::sync::OnceLock;

use mgmt_engine::resource::Fault;
use mgmt_host::system::lines::TextLines;
use mgmt_host::system::lines::change::TextChange;
use mgmt_host::system::lines::pattern::{EditedLines, LinePattern};

use crate::kind::{FormerBlock, ParamProblem};
use crate::kinds::file::edited::sleep::PartScope;
use crate::kinds::file::edited::{EditedVersion, FileEdit};
use crate::kinds::line::encoding::require_utf8;
use crate::kinds::line::section::{is_header, refuse_repeated_section, section_end};
use crate::kinds::line::text_file::{PartChange, edit_text};

/// The wanted part of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PartEdit {
    pub(super) part: ManagedPart,
    pub(super) absent: bool,
    /// Where a missing part is added.
    pub(super) position: InsertPosition,
    /// Whether a missing part is added.
    pub(super) append: bool,
    /// Whether a missing file is created.
    pub(super) create: bool,
    /// The same block under its previous name. A missing block takes its position.
    pub(super) former: OnceLock<FormerBlock>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ManagedPart {
    /// A line, and what its other versions look like. One of them is given; without `line`, the part can only be removed.
    Line { line: Option<String>, versions: Option<LinePattern> },
    /// Lines between two marker lines.
    Block { lines: Vec<String>, begin: String, end: String },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum InsertPosition {
    End,
    /// Below the first line that is equal to this text, or else starts with it. Only lines below it count, and
    /// below a section header only those of that section.
    Below(String),
    /// Like `Below`, but all lines of the file count.
    After(String),
    /// Below the first line that matches, or else at the end. All lines of the file count.
    BelowMatch(LinePattern),
    /// Above a line as for `Below`. Lines below that line are left alone. In a file without such a line: at the end.
    Above(String),
    /// Like `Above`, but all lines of the file count.
    Before(String),
}

impl InsertPosition {
    fn is_ascii(&self) -> bool {
        match self {
            Self::End => true,
            Self::Below(text) | Self::After(text) | Self::Above(text) | Self::Before(text) => text.is_ascii(),
            Self::BelowMatch(pattern) => pattern.is_ascii(),
        }
    }
}

impl ManagedPart {
    /// A block, with marker lines made from `marker`.
    pub(super) fn block(text: &str, marker: &str) -> Result<Self, ParamProblem> {
        // Ansible writes {mark}. Its blocks are found again with the same marker.
        let marker = marker.replace("{mark}", "{}");
        if marker.matches("{}").count() != 1 {
            return Err(ParamProblem::new("marker", "has to contain {} once, which stands for BEGIN or END"));
        }
        let (begin, end) = (marker.replacen("{}", "BEGIN", 1), marker.replacen("{}", "END", 1));
        if text.contains(['\r', '\0']) {
            return Err(ParamProblem::new("block", "contains a carriage return or a NUL"));
        }
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        if lines.iter().any(|line| *line == begin || *line == end) {
            return Err(ParamProblem::new("block", "contains one of its own marker lines"));
        }
        Ok(Self::Block { lines, begin, end })
    }

    /// The lines that this part keeps in the file and those that it removes, to compare it with others.
    pub(super) fn edited_lines(&self, path: &Path, absent: bool, position: &InsertPosition) -> EditedLines {
        let (wanted, unwanted, block_marker) = match self {
            Self::Line { line, versions } if absent => {
                let line = line.clone().map(LinePattern::Equal);
                (Vec::new(), line.into_iter().chain(versions.clone()).collect(), None)
            }
            Self::Line { line, versions } => (line.iter().cloned().collect(), versions.iter().cloned().collect(), None),
            Self::Block { .. } if absent => (Vec::new(), Vec::new(), None),
            Self::Block { lines, begin, end } => {
                (lines.iter().chain([begin, end]).cloned().collect(), Vec::new(), Some(begin.clone()))
            }
        };
        let section = match position {
            InsertPosition::Below(anchor) if is_header(anchor.as_bytes()) => Some(anchor.trim().to_owned()),
            _ => None,
        };
        EditedLines { path: path.to_path_buf(), wanted, unwanted, block_marker, section }
    }
}

impl FileEdit for PartEdit {
    fn scope(&self) -> Option<&dyn PartScope> {
        Some(self)
    }

    fn new_version(&self, before: Option<&[u8]>) -> Result<Option<EditedVersion>, Fault> {
        edit_text(before, self.absent, self.create, |lines| {
            if !self.is_ascii() {
                require_utf8(lines.texts(0, lines.count()))?;
            }
            match &self.part {
                ManagedPart::Line { line, versions } => {
                    self.require_single_section(lines, line.as_deref(), versions.as_ref())?;
                    let region = self.region(lines);
                    self.edit_line(lines, region, line.as_deref(), versions.as_ref())
                }
                ManagedPart::Block { lines: wanted, begin, end } => self.edit_block(lines, wanted, begin, end),
            }
        })
    }

    fn has_anchor(&self) -> bool {
        self.position != InsertPosition::End
    }

    fn take_place_of(&self, former: &FormerBlock, contents: &[u8]) -> bool {
        let ManagedPart::Block { lines: wanted, begin, .. } = &self.part else { return false };
        let mut is_renamed = false;
        let compared = edit_text(Some(contents), false, false, |lines| {
            let is_missing = lines.find(|body| body == begin.as_bytes()).is_none();
            is_renamed = is_missing
                && find_former(lines, former).is_some_and(|(first, last)| {
                    lines.texts(first + 1, last).eq(wanted.iter().map(String::as_bytes))
                        || name_in_module(begin).is_some_and(|name| name_in_module(&former.begin) == Some(name))
                });
            Ok(None)
        });
        compared.is_ok() && is_renamed && !self.absent && self.append && self.former.set(former.clone()).is_ok()
    }
}

/// The positions of both markers.
fn find_former(lines: &TextLines<'_>, former: &FormerBlock) -> Option<(usize, usize)> {
    let positions = [&former.begin, &former.end].map(|marker| lines.positions(|body| body == marker.as_bytes()));
    match (&positions[0][..], &positions[1][..]) {
        ([first], [last]) if first < last => Some((*first, *last)),
        _ => None,
    }
}

/// The name in a default marker, without the modules that the resource is in.
fn name_in_module(begin: &str) -> Option<&str> {
    begin.strip_prefix("# BEGIN mgmt ")?.rsplit('/').next()
}

impl PartScope for PartEdit {
    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool {
        let mut changed = change.changed_lines().iter();
        match &self.part {
            ManagedPart::Line { line, versions } => {
                // The other positions only tell where a missing line goes.
                let limit = match &self.position {
                    InsertPosition::Below(text) | InsertPosition::Above(text) => Some(text.as_bytes()),
                    _ => None,
                };
                changed.any(|changed| {
                    line.as_ref().is_some_and(|line| changed == line.as_bytes())
                        || versions.as_ref().is_some_and(|versions| versions.matches(changed))
                        || limit.is_some_and(|limit| changed.starts_with(limit) || is_header(changed))
                })
            }
            ManagedPart::Block { lines, begin, end } => {
                change.touches_block(|line| line == begin.as_bytes(), lines.len() + 1)
                    || changed.any(|line| line == end.as_bytes())
            }
        }
    }
}

impl PartEdit {
    /// Whether all text that the edit looks for or writes is ASCII.
    fn is_ascii(&self) -> bool {
        self.position.is_ascii()
            && match &self.part {
                ManagedPart::Line { line, versions } => {
                    line.as_deref().is_none_or(str::is_ascii) && versions.as_ref().is_none_or(LinePattern::is_ascii)
                }
                ManagedPart::Block { lines, begin, .. } => {
                    begin.is_ascii() && (self.absent || lines.iter().all(|line| line.is_ascii()))
                }
            }
    }

    fn require_single_section(
        &self,
        lines: &TextLines<'_>,
        line: Option<&str>,
        versions: Option<&LinePattern>,
    ) -> Result<(), Fault> {
        let InsertPosition::Below(text) = &self.position else { return Ok(()) };
        let Some(anchor) = self.find_place(lines, text) else { return Ok(()) };
        refuse_repeated_section(lines, anchor, text, |body| match line {
            Some(line) if body == line.as_bytes() => self.absent,
            _ if self.absent => versions.is_some_and(|versions| versions.matches(body)),
            _ => versions.is_some_and(|versions| versions.matches_active(body)),
        })
    }

    /// The numbers of the lines that count.
    fn region(&self, lines: &TextLines<'_>) -> Range<usize> {
        // A header is in no section.
        let is_about_header =
            matches!(&self.part, ManagedPart::Line { line: Some(line), .. } if is_header(line.as_bytes()));
        match &self.position {
            InsertPosition::Below(text) => match self.find_place(lines, text) {
                Some(anchor) if is_about_header => anchor + 1..lines.count(),
                Some(anchor) => anchor + 1..section_end(lines, anchor).unwrap_or(lines.count()),
                None if is_header(text.as_bytes()) => 0..0,
                None => 0..lines.count(),
            },
            InsertPosition::Above(text) => 0..self.find_place(lines, text).unwrap_or(lines.count()),
            _ => 0..lines.count(),
        }
    }

    fn edit_line(
        &self,
        lines: &mut TextLines<'_>,
        Range { start, end }: Range<usize>,
        line: Option<&str>,
        versions: Option<&LinePattern>,
    ) -> Result<PartChange, Fault> {
        let is_wanted = |body: &[u8]| line.is_some_and(|line| body == line.as_bytes());
        let is_other_version = |body: &[u8]| versions.is_some_and(|versions| versions.matches(body));
        let is_active_version = |body: &[u8]| versions.is_some_and(|versions| versions.matches_active(body));
        if self.absent {
            return Ok(lines
                .remove(|number, body| (start..end).contains(&number) && (is_wanted(body) || is_other_version(body)))
                .then_some(("present, wanted absent", "line removed")));
        }
        let Some(line) = line else { unreachable!("a part that should exist has a line") };
        let find = |matches: &dyn Fn(&[u8]) -> bool| {
            lines.texts(start, end.max(start)).position(matches).map(|number| start + number)
        };
        let position = find(&is_wanted).or_else(|| find(&is_active_version)).or_else(|| find(&is_other_version));
        let Some(position) = position else {
            if !self.append {
                return Ok(None);
            }
            let index = self.insert_index(lines)?;
            lines.insert(index, &[line]);
            return Ok(Some(("line is missing", "line added")));
        };
        if matches!(versions, Some(LinePattern::ExactMatch(..))) {
            if find(&is_wanted).is_some() {
                return Ok(None);
            }
            let numbers = lines.positions(is_other_version).into_iter().filter(|number| (start..end).contains(number));
            lines.replace_each(numbers.map(|number| (number, line.as_bytes())));
            return Ok(Some(("line differs", "line set")));
        }
        let replaced = lines.replace(position, line);
        // Other versions would contradict the wanted line.
        let removed = lines
            .remove(|number, body| number != position && (start..end).contains(&number) && is_active_version(body));
        Ok(match (replaced, removed) {
            (false, false) => None,
            (true, false) => Some(("line differs", "line set")),
            (false, true) => Some(("other lines also match", "other matching lines removed")),
            (true, true) => {
                Some(("line differs, and other lines also match", "line set, other matching lines removed"))
            }
        })
    }

    fn edit_block(
        &self,
        lines: &mut TextLines<'_>,
        wanted: &[String],
        begin: &str,
        end: &str,
    ) -> Result<PartChange, Fault> {
        let positions_of = |marker: &str| lines.positions(|body| body == marker.as_bytes());
        let (begins, ends) = (positions_of(begin), positions_of(end));
        let (first, last) = match (begins.as_slice(), ends.as_slice()) {
            ([], []) if self.absent || !self.append => return Ok(None),
            ([], []) => {
                let block: Vec<&str> =
                    std::iter::once(begin).chain(wanted.iter().map(String::as_str)).chain([end]).collect();
                return self.add_block(lines, &block);
            }
            ([first], [last]) if first < last => (*first, *last),
            _ => return Err(damaged_markers(&begins, &ends)),
        };
        if self.absent {
            lines.remove(|number, _| (first..=last).contains(&number));
            return Ok(Some(("present, wanted absent", "block removed")));
        }
        let same = lines.texts(first + 1, last).eq(wanted.iter().map(String::as_bytes));
        if same {
            return Ok(None);
        }
        lines.remove(|number, _| number > first && number < last);
        lines.insert(first + 1, &wanted.iter().map(String::as_str).collect::<Vec<_>>());
        Ok(Some(("block differs", "block replaced")))
    }

    fn add_block(&self, lines: &mut TextLines<'_>, block: &[&str]) -> Result<PartChange, Fault> {
        let former = self.former.get().and_then(|former| Some((find_former(lines, former)?, former.is_pruned)));
        let index = match former {
            Some(((first, last), true)) => {
                lines.remove(|number, _| (first..=last).contains(&number));
                lines.insert(first, block);
                return Ok(Some(("block has its previous name", "block renamed")));
            }
            Some(((first, _), false)) => first,
            None => self.insert_index(lines)?,
        };
        lines.insert(index, block);
        Ok(Some(("block is missing", "block added")))
    }

    /// The number of the line before which a missing part is inserted.
    fn insert_index(&self, lines: &TextLines<'_>) -> Result<usize, Fault> {
        match &self.position {
            InsertPosition::End => Ok(lines.count()),
            InsertPosition::BelowMatch(pattern) => {
                Ok(lines.find(|body| pattern.matches(body)).map_or(lines.count(), |number| number + 1))
            }
            InsertPosition::Above(text) | InsertPosition::Before(text) => {
                Ok(self.find_place(lines, text).unwrap_or(lines.count()))
            }
            InsertPosition::Below(text) | InsertPosition::After(text) => {
                // The file may be private, so the message does not quote the line.
                let missing = || Fault::new("cannot add the text: the file does not contain the line given in `below`");
                self.find_place(lines, text).map(|number| number + 1).ok_or_else(missing)
            }
        }
    }

    /// The first line that is equal to this text, or else starts with it. The wanted line itself is no place for it.
    fn find_place(&self, lines: &TextLines<'_>, text: &str) -> Option<usize> {
        let wanted = match &self.part {
            ManagedPart::Line { line, .. } => line.as_deref(),
            ManagedPart::Block { .. } => None,
        };
        let is_other = |body: &[u8]| wanted.is_none_or(|wanted| body != wanted.as_bytes());
        let equal = lines.find(|body| body == text.as_bytes() && is_other(body));
        equal.or_else(|| lines.find(|body| body.starts_with(text.as_bytes()) && is_other(body)))
    }
}

fn damaged_markers(begins: &[usize], ends: &[usize]) -> Fault {
    let describe = |numbers: &[usize]| match numbers {
        [] => "nowhere".to_owned(),
        [number] => format!("in line {}", number + 1),
        numbers => {
            format!("in lines {}", numbers.iter().map(|number| (number + 1).to_string()).collect::<Vec<_>>().join(", "))
        }
    };
    let (begins, ends) = (describe(begins), describe(ends));
    Fault::new(format!("the markers of the block are damaged: BEGIN is {begins}, END {ends}. Repair or remove them"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::file::edited::sleep::tests::{
        TestPart, assert_narrow_scope_is_caught, assert_no_change_is_missed,
    };

    fn text(part: ManagedPart) -> PartEdit {
        PartEdit {
            part,
            absent: false,
            position: InsertPosition::End,
            append: true,
            create: true,
            former: OnceLock::new(),
        }
    }

    fn line(line: &str) -> PartEdit {
        text(ManagedPart::Line { line: Some(line.to_owned()), versions: None })
    }

    fn version(line: &str, starts: &str) -> PartEdit {
        let versions = Some(LinePattern::Starts(starts.to_owned()));
        text(ManagedPart::Line { line: Some(line.to_owned()), versions })
    }

    fn matched(line: &str, expression: &str) -> PartEdit {
        let versions = Some(LinePattern::expression(expression).unwrap());
        text(ManagedPart::Line { line: Some(line.to_owned()), versions })
    }

    fn block(lines: &str) -> PartEdit {
        text(ManagedPart::block(lines, "# {} x").unwrap())
    }

    /// The edited text, `=` if nothing changes, or the failure. Checks that a second edit changes nothing.
    fn edited(edit: &PartEdit, before: &str) -> String {
        match edit.new_version(Some(before.as_bytes())) {
            Ok(None) => "=".to_owned(),
            Ok(Some(version)) => {
                assert_eq!(edit.new_version(Some(&version.after)), Ok(None), "a second time changes nothing");
                String::from_utf8(version.after).unwrap()
            }
            Err(fault) => fault.to_string(),
        }
    }

    #[test]
    fn a_missing_line_is_added() {
        assert_eq!(edited(&line("b"), ""), "b\n");
        assert_eq!(edited(&line("b"), "a\n"), "a\nb\n");
        assert_eq!(edited(&line("b"), "a"), "a\nb\n");
        assert_eq!(edited(&line("b"), "a\nb"), "=");
        assert_eq!(edited(&line("b"), "b\nbb\nb\n"), "=");
        assert_eq!(edited(&line("b"), "a\r\nc\r\n"), "a\r\nc\r\nb\r\n");
        assert_eq!(edited(&line("b"), "a\r\nb\r\n"), "=");
    }

    #[test]
    fn other_versions_of_a_line_are_replaced() {
        assert_eq!(edited(&version("k yes", "k "), "a\nk no\nz\nk maybe\n"), "a\nk yes\nz\n");
        assert_eq!(edited(&version("k yes", "k "), "k no\nk yes\nk yes\n"), "k yes\n");
        assert_eq!(edited(&version("k yes", "#k "), "#k no\r\nz"), "k yes\r\nz");
        assert_eq!(edited(&version("k yes", "k "), "k no"), "k yes");
        assert_eq!(edited(&version("k yes", "k "), "k yes\n"), "=");
    }

    #[test]
    fn a_contradicting_line_in_a_repeated_section_is_refused() {
        let wanted = PartEdit { position: InsertPosition::Below("[s]".to_owned()), ..version("k=1", "k=") };
        let absent = PartEdit { absent: true, ..wanted.clone() };
        for edit in [&wanted, &absent] {
            let refusal = edited(edit, "[s]\nk=1\n[t]\nk=2\n[s] # again\nk=3\n");
            assert!(refusal.contains("more than once, and line 6 matches"), "{refusal}");
        }
        assert_eq!(edited(&wanted, "[s]\nk=1\n[s]\nk=1\nj=2\n[t]\nk=2\n"), "=");
        assert!(edited(&absent, "[s]\n[s]\nk=1\n").contains("more than once"));
        let named = PartEdit { position: InsertPosition::Below("[s] # a".to_owned()), ..wanted };
        assert_eq!(edited(&named, "[s] # a\nk=2\n[s] # b\nk=3\n"), "[s] # a\nk=1\n[s] # b\nk=3\n");
    }

    #[test]
    fn a_line_that_is_commented_out_is_replaced() {
        let port = matched("Port 2222", "^#? ?Port ");
        assert_eq!(edited(&port, "a\n#Port 22\nz\n"), "a\nPort 2222\nz\n");
        let text = "# Port 22 is the usual one\nPort 22\n#Port 80\nPort 8022\n";
        assert_eq!(edited(&port, text), "# Port 22 is the usual one\nPort 2222\n#Port 80\n", "comments stay");
        assert_eq!(edited(&port, "#Port 22\nPort 2222\n"), "=");
        assert_eq!(edited(&port, "x\n"), "x\nPort 2222\n");
        let absent = PartEdit { absent: true, ..port };
        assert_eq!(edited(&absent, "#Port 22\nPort 2222\nx\n"), "x\n");
        assert_eq!(edited(&matched("#a b", "^#a"), "#a\n#a c\n"), "#a b\n#a c\n", "a comment can be wanted");
    }

    #[test]
    fn lines_in_a_section_below_are_left_alone() {
        let root =
            PartEdit { position: InsertPosition::Above("Match ".into()), ..matched("Root no", r"^\s*#?\s*Root ") };
        let section = "Match all\n  Root yes\n";
        assert_eq!(edited(&root, &format!("#Root x\n{section}")), format!("Root no\n{section}"));
        assert_eq!(edited(&root, section), format!("Root no\n{section}"));
        let all = PartEdit { position: InsertPosition::Above("Match ".into()), ..line("Match all") };
        assert_eq!(edited(&all, "Match x\n"), "Match all\nMatch x\n");
    }

    #[test]
    fn files_of_windows_keep_their_encoding() {
        let port = version("port=8080", "port=");
        let after = |before: &[u8]| port.new_version(Some(before)).unwrap().unwrap().after;
        assert_eq!(after(b"\xef\xbb\xbfport=80\nx"), b"\xef\xbb\xbfport=8080\nx");
        let utf16 = |text: &str| {
            [&[0xff, 0xfe][..], &text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()].concat()
        };
        assert_eq!(after(&utf16("a\r\nport=80\r\n")), utf16("a\r\nport=8080\r\n"));
        assert_eq!(port.new_version(Some(&utf16("port=8080"))), Ok(None));
    }

    #[test]
    fn a_file_in_latin1_is_edited_only_in_ascii() {
        let file = Some(&b"a\ncaf\xe9=1\nname=Ren\xe9\n"[..]);
        let at = |position| PartEdit { position, ..line("x=1") };
        for edit in [
            PartEdit { absent: true, ..line("café=1") },
            line("é"),
            version("name=René", "name="),
            matched("x=2", "^café="),
            at(InsertPosition::Above("café=".into())),
            at(InsertPosition::BelowMatch(LinePattern::expression("café").unwrap())),
            text(ManagedPart::block("x", "# {} café").unwrap()),
            block("é"),
        ] {
            assert!(edit.new_version(file).unwrap_err().to_string().contains("line 2 is not UTF-8"), "{edit:?}");
        }
        assert_eq!(
            version("name=Rene", "name=").new_version(file).unwrap().unwrap().after,
            b"a\ncaf\xe9=1\nname=Rene\n"
        );
        assert_eq!(PartEdit { absent: true, ..block("é") }.new_version(file), Ok(None));
    }

    #[test]
    fn a_line_is_added_at_the_requested_position() {
        let after = |anchor: &str| PartEdit { position: InsertPosition::Below(anchor.to_owned()), ..line("b") };
        let before = |anchor: &str| PartEdit { position: InsertPosition::Above(anchor.to_owned()), ..line("b") };
        assert_eq!(edited(&after("[s]"), "[s]\nz\n[s]\n"), "[s]\nb\nz\n[s]\n");
        assert_eq!(edited(&after("z"), "[s]\nz"), "[s]\nz\nb\n");
        assert_eq!(edited(&before("z"), "[s]\nz"), "[s]\nb\nz");
        assert_eq!(edited(&before("Match "), "a\nMatch all\nz\n"), "a\nb\nMatch all\nz\n");
        assert_eq!(edited(&before("Match "), "a\n"), "a\nb\n", "nothing has to be below it");
        assert_eq!(edited(&before("z"), "z\nb\n"), "b\nz\nb\n", "only lines above it count");
        let former = PartEdit { position: InsertPosition::Before("z".to_owned()), ..line("b") };
        assert_eq!((edited(&former, "z\nb\n"), edited(&former, "a\nz\n")), ("=".into(), "a\nb\nz\n".into()));
        assert_eq!(edited(&after("[s]"), "[s] x\n[s]\n"), "[s] x\n[s]\nb\n", "an equal line comes first");
        assert_eq!(edited(&after("z"), "z\na\nb\n"), "=", "an existing line is not moved");
        let fault = edited(&after("y"), "z\n");
        assert_eq!(fault, "cannot add the text: the file does not contain the line given in `below`");
    }

    #[test]
    fn a_line_is_removed() {
        let absent = |edit: PartEdit| PartEdit { absent: true, ..edit };
        assert_eq!(edited(&absent(line("b")), "a\nb\nbb\nb"), "a\nbb\n");
        assert_eq!(edited(&absent(version("b", "c")), "a\nb\ncc\n"), "a\n");
        assert_eq!(edited(&absent(line("b")), "a\n"), "=");
        assert_eq!(absent(line("b")).new_version(None), Ok(None));
    }

    #[test]
    fn a_block_is_replaced_between_its_markers() {
        let marked = "a\n# BEGIN x\n1\n2\n# END x\n";
        assert_eq!(edited(&block("1\n2\n"), "a"), marked);
        assert_eq!(edited(&text(ManagedPart::block("1\n2", "# {mark} x").unwrap()), marked), "=");
        assert_eq!(edited(&block("1\n2"), marked), "=");
        assert_eq!(edited(&block("3\n"), &format!("{marked}z")), "a\n# BEGIN x\n3\n# END x\nz");
        assert_eq!(edited(&block(""), marked), "a\n# BEGIN x\n# END x\n");
        assert_eq!(edited(&PartEdit { absent: true, ..block("") }, &format!("{marked}z\n")), "a\nz\n");
        assert_eq!(edited(&block("1"), "a\r\n"), "a\r\n# BEGIN x\r\n1\r\n# END x\r\n");
    }

    #[test]
    fn damaged_markers_are_reported_and_not_changed() {
        let fault = |text: &str| edited(&block("1"), text);
        let message =
            |positions: &str| format!("the markers of the block are damaged: {positions}. Repair or remove them");
        assert_eq!(fault("a\n# BEGIN x\n1\n"), message("BEGIN is in line 2, END nowhere"));
        assert_eq!(fault("# END x\n# BEGIN x\n"), message("BEGIN is in line 2, END in line 1"));
        assert_eq!(fault("# BEGIN x\n# END x\n# BEGIN x\n"), message("BEGIN is in lines 1, 3, END in line 2"));
    }

    #[test]
    fn a_missing_file_is_created_only_with_create() {
        let fault = PartEdit { create: false, ..line("b") }.new_version(None).unwrap_err();
        assert_eq!(fault.to_string(), "the file does not exist");
        assert_eq!(line("b").new_version(None).unwrap().unwrap().after, b"b\n");
    }

    #[test]
    fn invalid_markers_and_blocks_are_refused() {
        assert_eq!(ManagedPart::block("1", "# x").unwrap_err().field, "marker");
        assert_eq!(ManagedPart::block("1\n# END x\n", "# {} x").unwrap_err().field, "block");
    }

    #[test]
    fn with_below_only_lines_below_that_place_count() {
        let port = |position: InsertPosition| PartEdit { position, ..matched("port=3307", "^port=") };
        let file = "[client]\nport=3306\n[mysqld]\nport=3306\n";
        let below = port(InsertPosition::Below("[mysqld]".into()));
        assert_eq!(edited(&below, file), "[client]\nport=3306\n[mysqld]\nport=3307\n");
        assert_eq!(edited(&below, "port=3307\n[mysqld]\n"), "port=3307\n[mysqld]\nport=3307\n");
        let after = port(InsertPosition::After("[mysqld]".into()));
        assert_eq!(edited(&after, file), "[client]\nport=3307\n[mysqld]\n");
    }

    #[test]
    fn below_also_limits_the_search_for_a_plain_line() {
        let below = PartEdit { position: InsertPosition::Below("[s]".into()), ..line("b") };
        assert_eq!(edited(&below, "b\n[s]\n"), "b\n[s]\nb\n");
        let header = PartEdit { position: InsertPosition::Below("[s]".into()), ..line("[t]") };
        assert_eq!(edited(&header, "[s]\n[t]\n"), "=");
        let missing_section = edited(&below, "[t]\nb\n");
        assert!(missing_section.contains("does not contain the line given in `below`"), "{missing_section}");
        let below_text = PartEdit { position: InsertPosition::Below("# s".into()), ..line("b") };
        assert_eq!(edited(&below_text, "b\n"), "=", "without an anchor that is no header, all lines count");
        let absent = PartEdit { absent: true, ..below };
        assert_eq!(edited(&absent, "b\n[s]\nb\n"), "b\n[s]\n");
        // Puppet's `after` and Ansible's `insertafter` only choose where to insert.
        let pattern = LinePattern::expression("s").unwrap();
        for position in [InsertPosition::BelowMatch(pattern), InsertPosition::After("[s]".into())] {
            assert_eq!(edited(&PartEdit { position, ..line("b") }, "b\n[s]\n"), "=");
        }
    }

    #[test]
    fn with_below_match_all_lines_count() {
        let position = InsertPosition::BelowMatch(LinePattern::expression(r"^#?\[s").unwrap());
        let below = PartEdit { position, ..version("k=1", "k=") };
        assert_eq!(edited(&below, "a\n#[s1]\n[s2]\n"), "a\n#[s1]\nk=1\n[s2]\n");
        assert_eq!(edited(&below, "a\nz"), "a\nz\nk=1\n");
        assert_eq!(edited(&below, "k=0\n[s]\n"), "k=1\n[s]\n");
    }

    #[test]
    fn an_exact_match_replaces_every_version_in_place() {
        let versions = Some(LinePattern::expression("^[#;]?k=").unwrap().exact());
        let exact = text(ManagedPart::Line { line: Some("k=1".to_owned()), versions });
        assert_eq!(edited(&exact, "#k=0\na\nk=2\r\n;k=3"), "k=1\na\nk=1\r\nk=1");
        assert_eq!(edited(&exact, "k=0\nk=1\nk=2\n"), "=");
        assert_eq!(edited(&exact, "a\n"), "a\nk=1\n");
        let above = PartEdit { position: InsertPosition::Above("z".into()), ..exact };
        assert_eq!(edited(&above, "k=0\nz\nk=0\nk=1\n"), "k=1\nz\nk=0\nk=1\n");
    }

    #[test]
    fn without_append_only_existing_parts_change() {
        let (line, block) =
            (PartEdit { append: false, ..version("k=1", "k=") }, PartEdit { append: false, ..block("1") });
        assert_eq!((edited(&line, "a\n"), edited(&block, "a\n")), ("=".into(), "=".into()));
        assert_eq!(edited(&line, "k=0\n"), "k=1\n");
        assert_eq!(edited(&block, "# BEGIN x\n# END x\n"), "# BEGIN x\n1\n# END x\n");
    }

    #[test]
    fn a_sleeping_part_misses_no_change() {
        use InsertPosition::{Above, After, Before, Below, BelowMatch, End};
        let lines = ["k=1", "k=2", "#k=1", "[s]", "[s] x", "# BEGIN x", "# END x", "1", "2", "", "z"];
        let versions = Some(LinePattern::expression("k=").unwrap().exact());
        let exact = text(ManagedPart::Line { line: Some("k=1".to_owned()), versions });
        let mut parts = Vec::new();
        for edit in [
            line("k=1"),
            line("é"),
            line("[s] x"),
            version("k=1", "k="),
            matched("k=2", "^#?k"),
            exact,
            block("1\n2"),
            block(""),
        ] {
            let named = [Above, After, Before, Below].map(|position| position("[s]".to_owned()));
            for position in named.into_iter().chain([End, BelowMatch(LinePattern::expression("s").unwrap())]) {
                for (absent, append) in [(false, true), (false, false), (true, true)] {
                    parts.push(TestPart::of(PartEdit { absent, append, position: position.clone(), ..edit.clone() }));
                }
            }
        }
        assert_no_change_is_missed(&parts, &lines);
        assert_narrow_scope_is_caught(TestPart::of(version("k=1", "k=")), "1", &lines);
        assert_narrow_scope_is_caught(
            TestPart::of(PartEdit { position: Above("[s]".into()), ..line("k=1") }),
            "k",
            &lines,
        );
        assert_narrow_scope_is_caught(TestPart::of(block("1\n2")), "#12", &lines);
    }
}
