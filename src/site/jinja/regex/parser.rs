//! Reads a pattern, and compiles it on the way.

use super::program::{
    Assertion, CharacterSet, CharacterTest, Instruction, Program, RegexError, RegexFlags, SetMember, is_word, spend,
};

const GROUP_DEPTH_MAX: usize = 100;
/// A count such as `{1,9000}` repeats the instructions of its part.
const INSTRUCTIONS_MAX: usize = 1 << 20;

/// The classes of POSIX, as in `[[:alpha:]]`. Python lacks them, and earlier releases had them.
const POSIX_CLASSES: [(&str, CharacterTest); 11] = [
    ("[:alpha:]", |c| c.is_ascii_alphabetic()),
    ("[:digit:]", |c| c.is_ascii_digit()),
    ("[:alnum:]", |c| c.is_ascii_alphanumeric()),
    ("[:lower:]", |c| c.is_ascii_lowercase()),
    ("[:upper:]", |c| c.is_ascii_uppercase()),
    ("[:punct:]", |c| c.is_ascii_punctuation()),
    ("[:xdigit:]", |c| c.is_ascii_hexdigit()),
    ("[:cntrl:]", |c| c.is_ascii_control()),
    ("[:print:]", |c| c.is_ascii_graphic() || c == ' '),
    ("[:space:]", |c| c.is_ascii() && c.is_whitespace()),
    ("[:blank:]", |c| c == ' ' || c == '\t'),
];

/// The instructions of a part of a pattern.
struct Part {
    code: Vec<Instruction>,
    /// The number of characters that it matches, if that is always the same.
    width: Option<usize>,
}

impl Part {
    fn new(code: impl Into<Vec<Instruction>>, width: Option<usize>) -> Self {
        Self { code: code.into(), width }
    }

    fn enclosed(self, first: impl FnOnce(usize) -> Instruction, last: Instruction) -> Self {
        Self::new([&[first(self.code.len() + 1)], &self.code[..], &[last]].concat(), self.width)
    }
}

struct Parser<'a> {
    pattern: &'a str,
    rest: &'a str,
    flags: RegexFlags,
    program: Program,
    steps: &'a mut u64,
}

/// Compiles a pattern, and subtracts the work from `steps`.
pub(in crate::jinja) fn compile(pattern: &str, flags: RegexFlags, steps: &mut u64) -> Result<Program, RegexError> {
    spend(steps, pattern.len().saturating_mul(32))?;
    let mut parser = Parser { pattern, rest: pattern, flags, program: Program::default(), steps };
    let mut instructions = parser.alternatives(0)?.code;
    if !parser.rest.is_empty() {
        return parser.wrong("unmatched )");
    }
    instructions.push(Instruction::Match);
    Ok(Program { instructions, ..parser.program })
}

impl Parser<'_> {
    fn wrong<T>(&self, reason: &'static str) -> Result<T, RegexError> {
        let position = self.pattern[..self.pattern.len() - self.rest.len()].chars().count().saturating_sub(1);
        Err(RegexError::Syntax { position, reason })
    }

    fn skip(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start).map(|rest| self.rest = rest).is_some()
    }

    fn next_or(&mut self, reason: &'static str) -> Result<char, RegexError> {
        let Some(c) = self.rest.chars().next() else { return self.wrong(reason) };
        self.rest = &self.rest[c.len_utf8()..];
        Ok(c)
    }

    fn until(&mut self, end: char) -> Result<String, RegexError> {
        let Some((text, rest)) = self.rest.split_once(end) else { return self.wrong("a bracket is not closed") };
        self.rest = rest;
        Ok(text.to_owned())
    }

    /// Counts instructions before they are made.
    fn reserve(&mut self, instructions: usize) -> Result<(), RegexError> {
        if instructions > INSTRUCTIONS_MAX {
            self.wrong("too many repetitions")
        } else {
            spend(self.steps, instructions)
        }
    }

    fn alternatives(&mut self, depth: usize) -> Result<Part, RegexError> {
        let (mut all, mut jumps) = (self.sequence(depth)?, Vec::new());
        let mut start = 0;
        while self.skip("|") {
            let length = all.code.len() - start;
            all.code.insert(start, Instruction::Split(1, length as isize + 2));
            jumps.push(all.code.len());
            all.code.push(Instruction::Jump(0));
            let next = self.sequence(depth)?;
            start = all.code.len();
            all.width = all.width.filter(|width| next.width == Some(*width));
            all.code.extend(next.code);
            if all.code.len() > INSTRUCTIONS_MAX {
                return self.wrong("too many repetitions");
            }
        }
        for jump in jumps {
            all.code[jump] = Instruction::Jump((all.code.len() - jump) as isize);
        }
        Ok(all)
    }

    fn skip_blanks(&mut self) {
        while self.flags.is_verbose && self.rest.starts_with(|c: char| c.is_ascii_whitespace() || c == '#') {
            self.rest = match self.rest.strip_prefix('#') {
                Some(comment) => comment.split_once('\n').map_or("", |(_, rest)| rest),
                None => &self.rest[1..],
            };
        }
    }

    fn sequence(&mut self, depth: usize) -> Result<Part, RegexError> {
        let mut all = Part::new([], Some(0));
        self.skip_blanks();
        while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
            let mut part = self.atom(depth)?;
            self.skip_blanks();
            if let Some((least, most)) = self.count() {
                part = self.repeat(&part, least, most)?;
                self.skip_blanks();
            }
            self.reserve(part.code.len())?;
            all.width = all.width.zip(part.width).map(|(a, b)| a.saturating_add(b));
            all.code.extend(part.code);
            if all.code.len() > INSTRUCTIONS_MAX {
                return self.wrong("too many repetitions");
            }
        }
        Ok(all)
    }

    /// Reads `*`, `+`, `?` or `{2,5}`. Any other `{` is a character.
    fn count(&mut self) -> Option<(usize, Option<usize>)> {
        let (count, length) = match self.rest.chars().next()? {
            '*' => ((0, None), 1),
            '+' => ((1, None), 1),
            '?' => ((0, Some(1)), 1),
            '{' => {
                let length = self.rest[1..].find(|c: char| !c.is_ascii_digit() && c != ',')?;
                let inner = Some(&self.rest[1..=length])
                    .filter(|inner| !inner.is_empty() && self.rest[1 + length..].starts_with('}'))?;
                let (least, most) = inner.split_once(',').unwrap_or((inner, inner));
                let number = |text: &str| if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) };
                ((number(least)?.unwrap_or(0), number(most)?), length + 2)
            }
            _ => return None,
        };
        self.rest = &self.rest[length..];
        Some(count)
    }

    fn repeat(&mut self, part: &Part, least: usize, most: Option<usize>) -> Result<Part, RegexError> {
        let is_lazy = self.skip("?");
        let is_possessive = !is_lazy && self.skip("+");
        let Some(optional) = most.map_or(Some(1), |most| most.checked_sub(least)) else {
            return self.wrong("the minimum count is greater than the maximum");
        };
        self.reserve(least.saturating_add(optional).saturating_mul(part.code.len() + 4))?;
        let (mut code, may_be_empty) = (part.code.repeat(least), part.width.is_none_or(|width| width == 0));
        let slot = self.program.slots;
        self.program.slots += usize::from(may_be_empty);
        let round = 1 + part.code.len() + 2 * usize::from(may_be_empty) + usize::from(most.is_none());
        let end = code.len() + optional * round;
        for _ in 0..optional {
            let to_end = |code: &Vec<Instruction>| (end - code.len()) as isize;
            code.push(if is_lazy {
                Instruction::Split(to_end(&code), 1)
            } else {
                Instruction::Split(1, to_end(&code))
            });
            code.extend(may_be_empty.then_some(Instruction::Save(slot)));
            code.extend(&part.code);
            code.extend(may_be_empty.then_some(Instruction::JumpIfEmpty(slot, to_end(&code))));
            code.extend(most.is_none().then_some(Instruction::Jump(1 - round as isize)));
        }
        let all = Part::new(code, part.width.filter(|_| most == Some(least)).map(|width| width.saturating_mul(least)));
        Ok(if is_possessive { all.enclosed(|length| Instruction::Atomic { length }, Instruction::Return) } else { all })
    }

    fn set(&mut self, members: Vec<SetMember>, is_negated: bool) -> Part {
        self.program.sets.push(CharacterSet { members, is_negated, flags: self.flags });
        Part::new([Instruction::Set(self.program.sets.len() - 1)], Some(1))
    }

    fn atom(&mut self, depth: usize) -> Result<Part, RegexError> {
        if self.count().is_some() {
            return self.wrong("there is nothing to repeat");
        }
        let flags = self.flags;
        let assertion = match self.next_or("unexpected end of pattern")? {
            '(' => return self.group(depth + 1),
            '[' => return self.brackets(),
            '.' if flags.dot_matches_newline => return Ok(self.set(Vec::new(), true)),
            '.' => return Ok(self.set(vec![SetMember::Range('\n'..='\n')], true)),
            '^' if flags.is_multiline => Assertion::LineStart,
            '^' => Assertion::Start,
            '$' if flags.is_multiline => Assertion::LineEnd,
            '$' => Assertion::EndOrLastNewline,
            '\\' if self.skip("A") => Assertion::Start,
            '\\' if self.skip("Z") || self.skip("z") => Assertion::End,
            '\\' if self.skip("b") => Assertion::WordBoundary { is_wanted: true, is_ascii: flags.is_ascii },
            '\\' if self.skip("B") => Assertion::WordBoundary { is_wanted: false, is_ascii: flags.is_ascii },
            '\\' if self.rest.starts_with(|c| ('1'..='9').contains(&c)) => {
                let (digits, rest) =
                    self.rest.split_at(self.rest.bytes().take(2).take_while(u8::is_ascii_digit).count());
                self.rest = rest;
                return self.reference(digits);
            }
            '\\' => return self.escape().map(|member| self.set(vec![member], false)),
            c => return Ok(self.set(vec![SetMember::Range(c..=c)], false)),
        };
        Ok(Part::new([Instruction::Assert(assertion)], Some(0)))
    }

    fn reference(&self, name: &str) -> Result<Part, RegexError> {
        match self.program.group_number(name).and_then(|number| self.program.group_slots.get(number.checked_sub(1)?)) {
            Some(slot) => Ok(Part::new([Instruction::SameAs(*slot, self.flags)], None)),
            None => self.wrong("there is no such group"),
        }
    }

    /// What follows a backslash, if it matches one character.
    fn escape(&mut self) -> Result<SetMember, RegexError> {
        let letter = self.next_or("it ends with a backslash")?;
        let class = |test: CharacterTest| Ok(SetMember::Class(test, letter.is_lowercase()));
        let (radix, length) = match letter {
            'd' | 'D' => return class(|c| c.is_ascii_digit()),
            'w' | 'W' => return class(is_word),
            's' | 'S' => return class(char::is_whitespace),
            'x' => (16, 2),
            'u' => (16, 4),
            'U' => (16, 8),
            '0' => (8, self.rest.bytes().take(2).take_while(|byte| (b'0'..b'8').contains(byte)).count()),
            _ => {
                let c = match "abfnrtv".find(letter) {
                    Some(number) => char::from(b"\x07\x08\x0c\n\r\t\x0b"[number]),
                    None if letter.is_ascii_alphanumeric() => {
                        return self.wrong("unknown escape sequence");
                    }
                    None => letter,
                };
                return Ok(SetMember::Range(c..=c));
            }
        };
        let code = self
            .rest
            .get(..length)
            .and_then(|digits| digits.chars().try_fold(0, |code, c| Some(code * radix + c.to_digit(radix)?)));
        let Some(c) = code.and_then(char::from_u32) else { return self.wrong("expected a character code") };
        self.rest = &self.rest[length..];
        Ok(SetMember::Range(c..=c))
    }

    fn set_member(&mut self) -> Result<SetMember, RegexError> {
        if let Some((_, test)) = POSIX_CLASSES.iter().find(|(name, _)| self.skip(name)) {
            return Ok(SetMember::Class(*test, true));
        }
        match self.next_or("a [ is not closed")? {
            '\\' => self.escape(),
            c => Ok(SetMember::Range(c..=c)),
        }
    }

    fn brackets(&mut self) -> Result<Part, RegexError> {
        let (is_negated, mut members) = (self.skip("^"), Vec::new());
        while members.is_empty() || !self.skip("]") {
            let first = self.set_member()?;
            if self.rest.starts_with("-]") || !self.skip("-") {
                members.push(first);
                continue;
            }
            match (first, self.set_member()?) {
                (SetMember::Range(first), SetMember::Range(last)) if first.start() <= last.end() => {
                    members.push(SetMember::Range(*first.start()..=*last.end()))
                }
                _ => return self.wrong("a range needs two characters, the lower one first"),
            }
        }
        Ok(self.set(members, is_negated))
    }

    /// The alternatives of a group, and its `)`.
    fn inside(&mut self, depth: usize) -> Result<Part, RegexError> {
        if depth > GROUP_DEPTH_MAX {
            return self.wrong("groups are nested too deeply");
        }
        let flags = self.flags;
        let part = self.alternatives(depth)?;
        self.flags = flags;
        if self.skip(")") { Ok(part) } else { self.wrong("a ( is not closed") }
    }

    fn group(&mut self, depth: usize) -> Result<Part, RegexError> {
        if let Some(start) = ["?=", "?!", "?<=", "?<!"].into_iter().find(|start| self.skip(start)) {
            let part = self.inside(depth)?;
            let Some(behind) = (if start.contains('<') { part.width } else { Some(0) }) else {
                return self.wrong("a look-behind needs a fixed number of characters");
            };
            let look = |length| Instruction::Look { behind, is_wanted: start.ends_with('='), length };
            return Ok(Part::new(part.enclosed(look, Instruction::Return).code, Some(0)));
        } else if self.skip("?>") {
            return Ok(self.inside(depth)?.enclosed(|length| Instruction::Atomic { length }, Instruction::Return));
        } else if self.skip("?#") {
            return self.until(')').map(|_| Part::new([], Some(0)));
        } else if self.skip("?P=") {
            return self.until(')').and_then(|name| self.reference(&name));
        }
        let name = (self.skip("?P<") || self.skip("?<")).then(|| self.until('>')).transpose()?;
        if name.is_none() && self.skip("?") {
            return self.flag_group(depth);
        }
        let slot = self.program.slots;
        self.program.slots += 2;
        self.program.group_names.push(name);
        self.program.group_slots.push(slot);
        Ok(self.inside(depth)?.enclosed(|_| Instruction::Save(slot), Instruction::Save(slot + 1)))
    }

    /// `(?i)`, `(?i:…)` and `(?:…)`.
    fn flag_group(&mut self, depth: usize) -> Result<Part, RegexError> {
        let (outer, mut is_on) = (self.flags, true);
        loop {
            match self.next_or("a ( is not closed")? {
                'i' => self.flags.ignores_case = is_on,
                'm' => self.flags.is_multiline = is_on,
                's' => self.flags.dot_matches_newline = is_on,
                'x' => self.flags.is_verbose = is_on,
                'a' => self.flags.is_ascii = is_on,
                'u' => self.flags.is_ascii = !is_on,
                '-' => is_on = false,
                ')' => return Ok(Part::new([], Some(0))),
                ':' => return self.inside(depth).inspect(|_| self.flags = outer),
                _ => return self.wrong("unknown flag: use i, m, s, x or a"),
            }
        }
    }
}
