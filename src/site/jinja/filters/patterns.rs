//! Filters and tests with regular expressions.

use minijinja::{Error, State, Value};

use super::arguments::{Argument, Filter, bind, charge_bytes, text};
use crate::jinja::data::invalid;
use crate::jinja::regex::{self, Anchoring, Captures, Program, RegexError, RegexFlags};

/// How many steps of a search count as one step of a template.
const SEARCH_STEPS_PER_STEP: u64 = 32;

pub(super) const FILTERS: &[(&str, Filter)] = &[
    ("regex_replace", replace),
    ("regex_search", search),
    ("regex_findall", find_all),
    ("regex_escape", |_, value, args| {
        let special = match &*bind(args, ["re_type"])?[0].text_or("python")? {
            "python" => "()[]{}?*+-|^$\\.&~# \t\n\r\x0b\x0c",
            "posix_basic" => "].[^$*\\",
            _ => return Err(invalid("re_type is python or posix_basic")),
        };
        Ok(text(value)?
            .chars()
            .flat_map(|c| special.contains(c).then_some('\\').into_iter().chain([c]))
            .collect::<String>()
            .into())
    }),
];

pub(super) const TESTS: &[(&str, Filter)] = &[
    ("match", |state, value, args| test(state, value, args, "match")),
    ("search regex", |state, value, args| test(state, value, args, "search")),
];

/// Runs a part of the work with the steps that the template has left.
fn counted<T>(state: &State<'_, '_>, work: impl FnOnce(&mut u64) -> Result<T, RegexError>) -> Result<T, Error> {
    let available = state.fuel_levels().map_or(u64::MAX, |(_, remaining)| remaining * SEARCH_STEPS_PER_STEP);
    let mut steps = available;
    let result = work(&mut steps);
    state.consume_fuel(1 + (available - steps) / SEARCH_STEPS_PER_STEP)?;
    result.map_err(invalid)
}

fn compile(
    state: &State<'_, '_>,
    pattern: &str,
    ignores_case: &Argument,
    is_multiline: &Argument,
) -> Result<Program, Error> {
    let flags = RegexFlags {
        ignores_case: ignores_case.flag_or(false),
        is_multiline: is_multiline.flag_or(false),
        ..RegexFlags::default()
    };
    // In Ansible's value files, a backslash in an expression needs no second one. Here `\b` has become a backspace.
    counted(state, |steps| regex::compile(&pattern.replace('\x08', r"\b"), flags, steps))
}

/// Calls `found` for each match, until it returns false.
fn each_match(
    state: &State<'_, '_>,
    regex: &Program,
    text: &str,
    mut found: impl FnMut(Captures) -> Result<bool, Error>,
) -> Result<(), Error> {
    let (mut start, mut may_be_empty) = (0, true);
    while let Some(captures) =
        counted(state, |steps| regex::find(regex, text, start, Anchoring::Search { may_be_empty }, steps))?
    {
        let range = captures.range(0).unwrap_or_default();
        (start, may_be_empty) = (range.end, !range.is_empty());
        if !found(captures)? {
            break;
        }
    }
    Ok(())
}

fn test(state: &State<'_, '_>, value: &Value, args: &[Value], usual_type: &str) -> Result<Value, Error> {
    let [pattern, ignores_case, is_multiline, match_type] =
        bind(args, ["pattern", "ignorecase", "multiline", "match_type"])?;
    let anchoring = match &*match_type.text_or(usual_type)? {
        "search" => Anchoring::Search { may_be_empty: true },
        "match" => Anchoring::Start,
        "fullmatch" => Anchoring::Whole,
        _ => return Err(invalid("match_type is search, match or fullmatch")),
    };
    let (regex, text) = (compile(state, &pattern.text()?, &ignores_case, &is_multiline)?, text(value)?);
    Ok(counted(state, |steps| regex::find(&regex, &text, 0, anchoring, steps))?.is_some().into())
}

/// A part of a replacement.
enum Piece {
    Character(char),
    Group(usize),
}

/// Reads a replacement as Python does.
fn pieces(replacement: &str, regex: &Program) -> Result<Vec<Piece>, Error> {
    let group = |name: &str| {
        regex.group_number(name).map(Piece::Group).ok_or_else(|| invalid(format!("the pattern has no group {name}")))
    };
    let (mut pieces, mut rest) = (Vec::new(), replacement);
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        let digits = rest.bytes().take(2).take_while(u8::is_ascii_digit).count();
        let (piece, length) = match (c, rest.chars().next()) {
            // `\1` with a single backslash has become this character.
            ('\x01'..='\x07', _) => (group(&u32::from(c).to_string())?, 0),
            ('\\', Some('0')) => (Piece::Character('\0'), 1),
            ('\\', Some('1'..='9')) => (group(&rest[..digits])?, digits),
            ('\\', Some('g')) => {
                let name = rest.strip_prefix("g<").and_then(|rest| rest.split_once('>'));
                let (name, _) = name.ok_or_else(|| invalid(r"\g in the replacement needs a group: \g<1>"))?;
                (group(name)?, name.len() + "g<>".len())
            }
            ('\\', Some(letter)) if letter.is_ascii_alphabetic() || letter == '\\' => {
                let number = r"abfnrtv\".find(letter);
                let number = number.ok_or_else(|| invalid(format!(r"\{letter} means nothing in a replacement")))?;
                (Piece::Character(char::from(b"\x07\x08\x0c\n\r\t\x0b\\"[number])), 1)
            }
            ('\\', None) => return Err(invalid("the replacement ends with a backslash")),
            _ => (Piece::Character(c), 0),
        };
        pieces.push(piece);
        rest = &rest[length..];
    }
    Ok(pieces)
}

fn replace(state: &mut State<'_, '_>, value: &Value, args: &[Value]) -> Result<Value, Error> {
    let [pattern, replacement, ignores_case, is_multiline, most, needed] =
        bind(args, ["pattern", "replacement", "ignorecase", "multiline", "count", "mandatory_count"])?;
    let (regex, text) = (compile(state, &pattern.text()?, &ignores_case, &is_multiline)?, text(value)?);
    let (pieces, most) = (pieces(&replacement.text_or("")?, &regex)?, most.count_or(0)?);
    let (mut result, mut copied, mut count) = (String::new(), 0, 0);
    each_match(state, &regex, &text, |captures| {
        let range = captures.range(0).unwrap_or_default();
        result += &text[copied..range.start];
        charge_bytes(state, pieces.len() * 4)?;
        for piece in &pieces {
            match piece {
                Piece::Character(c) => result.push(*c),
                Piece::Group(number) => {
                    let group = &text[captures.range(*number).unwrap_or_default()];
                    charge_bytes(state, group.len() + 32)?;
                    result += group;
                }
            }
        }
        (copied, count) = (range.end, count + 1);
        Ok(count != most)
    })?;
    match needed.count_or(0)? {
        needed if needed > 0 && needed != count => {
            Err(invalid(format!("the pattern must match {needed} times, not {count}")))
        }
        _ => Ok(Value::from(result + &text[copied..])),
    }
}

/// The first match, or a list of the groups that further arguments name. Nothing if there is no match.
fn search(state: &mut State<'_, '_>, value: &Value, args: &[Value]) -> Result<Value, Error> {
    let (positional, options) = args.split_at(args.len() - usize::from(args.last().is_some_and(Value::is_kwargs)));
    let [ignores_case, is_multiline] = bind(options, ["ignorecase", "multiline"])?;
    let regex = compile(state, &Argument(positional.first().cloned()).text()?, &ignores_case, &is_multiline)?;
    let own = text(value)?;
    let found = counted(state, |steps| regex::find(&regex, &own, 0, Anchoring::Search { may_be_empty: true }, steps))?;
    let Some(captures) = found else { return Ok(().into()) };
    let group = |number| {
        let range = captures.range(number);
        charge_bytes(state, range.clone().unwrap_or_default().len())
            .map(|()| Value::from(range.map(|range| &own[range])))
    };
    let named = |reference: &Value| match pieces(&text(reference)?, &regex)?[..] {
        [Piece::Group(number)] => group(number),
        _ => Err(invalid(r"name a group as \\1 or \\g<name>")),
    };
    if positional.len() == 1 { group(0) } else { positional[1..].iter().map(named).collect() }
}

/// All matches. With one group, its texts; with more, a list of them for each match.
fn find_all(state: &mut State<'_, '_>, value: &Value, args: &[Value]) -> Result<Value, Error> {
    let [pattern, is_multiline, ignores_case] = bind(args, ["regex", "multiline", "ignorecase"])?;
    let (regex, text, mut all) =
        (compile(state, &pattern.text()?, &ignores_case, &is_multiline)?, text(value)?, Vec::new());
    each_match(state, &regex, &text, |captures| {
        let group = |number| {
            let group = &text[captures.range(number).unwrap_or_default()];
            charge_bytes(state, group.len() + 64).map(|()| Value::from(group))
        };
        all.push(match regex.groups() {
            last @ (0 | 1) => group(last)?,
            last => (1..=last).map(group).collect::<Result<_, _>>()?,
        });
        Ok(true)
    })?;
    Ok(all.into())
}
