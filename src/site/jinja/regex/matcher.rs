//! Runs a compiled pattern, with backtracking.

use std::ops::Range;

use super::program::{Assertion, Instruction, Program, RegexError, cases, is_word, spend};

/// Most choices that may be open at once. `.*` opens one for each character.
const CHOICES_MAX: usize = 8 << 20;
const UNSET: u32 = u32::MAX;

/// Where a match has to be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::jinja) enum Anchoring {
    /// Anywhere. Right after an empty match, the next one may not be empty at the same place.
    Search {
        may_be_empty: bool,
    },
    Start,
    Whole,
}

/// The whole match, and each group.
pub(in crate::jinja) struct Captures(Vec<Option<Range<usize>>>);

impl Captures {
    pub(in crate::jinja) fn range(&self, group: usize) -> Option<Range<usize>> {
        self.0.get(group)?.clone()
    }
}

/// What to do when a path fails. Texts are below 4 GiB.
enum Backtrack {
    Continue { instruction: u32, position: u32 },
    Restore { slot: u32, position: u32 },
}

struct Matcher<'a> {
    program: &'a Program,
    text: &'a str,
    steps: &'a mut u64,
    slots: Vec<u32>,
    stack: Vec<Backtrack>,
    /// The positions at which the match may end.
    ends: std::ops::RangeInclusive<usize>,
}

/// The first match at or after `start`.
pub(in crate::jinja) fn find(
    program: &Program,
    text: &str,
    start: usize,
    anchoring: Anchoring,
    steps: &mut u64,
) -> Result<Option<Captures>, RegexError> {
    spend(steps, program.slots)?;
    let first_end = match anchoring {
        Anchoring::Whole => text.len(),
        Anchoring::Search { may_be_empty: false } => start + 1,
        _ => 0,
    };
    let (slots, ends) = (vec![UNSET; program.slots], first_end..=text.len());
    let mut matcher = Matcher { program, text, steps, slots, stack: Vec::new(), ends };
    let last = if matches!(anchoring, Anchoring::Search { .. }) { text.len() } else { start };
    for start in (start..=last).filter(|start| text.is_char_boundary(*start)) {
        if let Some(end) = matcher.run(0, start)? {
            let groups = program.group_slots.iter().map(|slot| matcher.range(*slot));
            return Ok(Some(Captures(std::iter::once(Some(start..end)).chain(groups).collect())));
        }
    }
    Ok(None)
}

impl Matcher<'_> {
    fn range(&self, slot: usize) -> Option<Range<usize>> {
        let (start, end) = (self.slots[slot], self.slots[slot + 1]);
        (start <= end && end != UNSET).then_some(start as usize..end as usize)
    }

    /// Where a match from here ends. Afterwards none of its choices is open, and its groups can still be taken back.
    fn run(&mut self, mut next: usize, mut position: usize) -> Result<Option<usize>, RegexError> {
        let base = self.stack.len();
        loop {
            spend(self.steps, 1)?;
            if self.stack.len() > CHOICES_MAX {
                return Err(RegexError::TooManySteps);
            }
            let instruction = self.program.instructions[next];
            if matches!(instruction, Instruction::Return)
                || (matches!(instruction, Instruction::Match) && self.ends.contains(&position))
            {
                spend(self.steps, self.stack.len() - base)?;
                let own = self.stack.split_off(base);
                self.stack.extend(own.into_iter().filter(|entry| matches!(entry, Backtrack::Restore { .. })));
                return Ok(Some(position));
            }
            let Some(step) = self.step(instruction, next, position)?.or_else(|| self.go_back(base)) else {
                return Ok(None);
            };
            (next, position) = step;
        }
    }

    /// The last open choice above `base`.
    fn go_back(&mut self, base: usize) -> Option<(usize, usize)> {
        while self.stack.len() > base {
            match self.stack.pop()? {
                Backtrack::Continue { instruction, position } => {
                    return Some((instruction as usize, position as usize));
                }
                Backtrack::Restore { slot, position } => self.slots[slot as usize] = position,
            }
        }
        None
    }

    /// The next instruction and position, unless this path fails.
    fn step(
        &mut self,
        instruction: Instruction,
        at: usize,
        position: usize,
    ) -> Result<Option<(usize, usize)>, RegexError> {
        let jump = |distance: isize| Some((at.wrapping_add_signed(distance), position));
        Ok(match instruction {
            Instruction::Set(number) => {
                let set = &self.program.sets[number];
                spend(self.steps, set.members.len() / 8)?;
                let c = self.text[position..].chars().next();
                c.filter(|c| set.contains(*c)).map(|c| (at + 1, position + c.len_utf8()))
            }
            Instruction::Assert(assertion) => jump(1).filter(|_| self.holds(assertion, position)),
            Instruction::Split(first, second) => {
                let instruction = at.wrapping_add_signed(second) as u32;
                self.stack.push(Backtrack::Continue { instruction, position: position as u32 });
                jump(first)
            }
            Instruction::Jump(distance) => jump(distance),
            Instruction::Save(slot) => {
                let before = std::mem::replace(&mut self.slots[slot], position as u32);
                self.stack.push(Backtrack::Restore { slot: slot as u32, position: before });
                jump(1)
            }
            Instruction::JumpIfEmpty(slot, distance) => {
                jump(if self.slots[slot] as usize == position { distance } else { 1 })
            }
            Instruction::SameAs(slot, flags) => {
                let Some(range) = self.range(slot) else { return Ok(None) };
                spend(self.steps, range.len())?;
                let mut rest = self.text[position..].chars();
                let is_same =
                    self.text[range].chars().all(|c| rest.next().is_some_and(|other| cases(c, flags).contains(&other)));
                is_same.then(|| (at + 1, self.text.len() - rest.as_str().len()))
            }
            Instruction::Look { behind, is_wanted, length } => {
                spend(self.steps, behind)?;
                let earlier = self.text[..position].char_indices().rev().map(|(offset, _)| offset);
                let start = std::iter::once(position).chain(earlier).nth(behind);
                let is_found = start.map(|start| self.run(at + 1, start)).transpose()?.flatten().is_some();
                (is_found == is_wanted).then_some((at + 1 + length, position))
            }
            Instruction::Atomic { length } => self.run(at + 1, position)?.map(|end| (at + 1 + length, end)),
            Instruction::Return | Instruction::Match => None,
        })
    }

    fn holds(&self, assertion: Assertion, position: usize) -> bool {
        let (before, after) = self.text.split_at(position);
        match assertion {
            Assertion::Start => before.is_empty(),
            Assertion::End => after.is_empty(),
            Assertion::EndOrLastNewline => matches!(after, "" | "\n"),
            Assertion::LineStart => before.is_empty() || before.ends_with('\n'),
            Assertion::LineEnd => after.is_empty() || after.starts_with('\n'),
            Assertion::WordBoundary { is_wanted, is_ascii } => {
                let is_word = |c: char| is_word(c) && (c.is_ascii() || !is_ascii);
                (before.ends_with(is_word) != after.starts_with(is_word)) == is_wanted && !self.text.is_empty()
            }
        }
    }
}
