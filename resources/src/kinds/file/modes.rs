//! Permission bits as users write them: octal (`0644`) or symbolic (`u+rwx,go-w`). Pure: text and bits in, bits out.

use mgmt_host::system::files::privacy::OTHERS_READ;

/// All permission bits.
const PERMISSION_MASK: u32 = 0o7777;
const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;
pub(super) const STICKY: u32 = 0o1000;
/// The longest symbolic mode. Testing whether it is stable takes one try for each set of bits, and the mode may come
/// from another host.
const SYMBOLIC_BYTES_MAX: usize = 64;

/// The desired permission bits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FileMode {
    /// Exactly these bits.
    Exact(u32),
    /// The present bits, changed by each clause in turn.
    Symbolic(Vec<ModeClause>),
}

/// One operation of a symbolic mode, such as `go-w`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ModeClause {
    /// The classes, as the number of positions by which their bits are shifted: 6 for user, 3 for group, 0 for others.
    classes: Vec<u32>,
    operation: Operation,
    bits: Bits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Add,
    Remove,
    Set,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Bits {
    /// Letters from `rwxXst`.
    Letters(String),
    /// The bits of the class with this shift.
    CopyOf(u32),
}

impl FileMode {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with(|first: char| first.is_ascii_digit()) {
            let digits = text.strip_prefix("0o").unwrap_or(text);
            let bits = u32::from_str_radix(digits, 8).ok().filter(|bits| *bits <= PERMISSION_MASK);
            return bits.map(Self::Exact).ok_or_else(|| format!("{text} is not an octal mode such as 0644"));
        }
        if text.len() > SYMBOLIC_BYTES_MAX {
            return Err(format!(
                "a symbolic mode has at most {SYMBOLIC_BYTES_MAX} bytes, and this one has {}",
                text.len()
            ));
        }
        let mut clauses = Vec::new();
        for part in text.split(',') {
            clauses
                .extend(parse_clauses(part).ok_or_else(|| format!("{text} is not a mode such as 0644 or u+rwx,go-w"))?);
        }
        // A mode that does not depend on the present bits changes nothing when it is applied again.
        let depends_on_present = |clause: &ModeClause| match &clause.bits {
            Bits::CopyOf(_) => true,
            Bits::Letters(letters) => letters.contains('X'),
        };
        let constant = !clauses.iter().any(depends_on_present);
        let mode = Self::Symbolic(clauses);
        // A check tests whether applying the mode changes anything. A mode that changes its own result would never
        // converge.
        let is_stable = |bits, is_directory| {
            mode.bits(mode.bits(bits, is_directory), is_directory) == mode.bits(bits, is_directory)
        };
        // Special bits are never copied, so they need no test.
        match constant || (0..=0o777).all(|bits| is_stable(bits, false) && is_stable(bits, true)) {
            true => Ok(mode),
            false => Err(format!("{text} gives a different result each time it is applied; use an octal mode")),
        }
    }

    /// The desired bits of a member of a directory that has this mode with `recurse`. A symbolic mode does what
    /// `chmod -R` does. An octal one is meant for directories: it makes no file executable, does not open a member to a
    /// group or to others who have no access to it, and lets neither of them write what they could not write before.
    pub(super) fn member_bits(&self, present: u32, is_directory: bool) -> u32 {
        let Self::Exact(bits) = self else { return self.bits(present, is_directory) };
        let wanted = match is_directory {
            true => bits | (bits & 0o444) >> 2,
            false if present & 0o111 != 0 => (bits & 0o777) | (present & !0o777),
            false => (bits & 0o666) | (present & !0o777),
        };
        let wanted = if is_directory { wanted } else { wanted & !(0o022 & !present) };
        [0o070, 0o007].iter().filter(|class| present & **class == 0).fold(wanted, |bits, class| bits & !class)
    }

    /// Whether it says if all users may read a file. `u+x` does not.
    pub(super) fn decides_readers(&self) -> bool {
        (self.bits(0o600, false) ^ self.bits(0o644, false)) & OTHERS_READ == 0
    }

    /// The desired bits of an entry that now has the bits `present`.
    pub(super) fn bits(&self, present: u32, is_directory: bool) -> u32 {
        match self {
            Self::Exact(bits) => *bits,
            Self::Symbolic(clauses) => {
                clauses.iter().fold(present & PERMISSION_MASK, |bits, clause| clause.apply(bits, is_directory))
            }
        }
    }
}

impl ModeClause {
    fn apply(&self, present: u32, is_directory: bool) -> u32 {
        let all_classes = self.classes.len() == 3;
        let (mut bits, mut mask) = (0, 0);
        for shift in &self.classes {
            mask |= 0o7 << shift;
            bits |= match &self.bits {
                Bits::CopyOf(other) => ((present >> other) & 0o7) << shift,
                Bits::Letters(letters) => {
                    letters.chars().fold(0, |bits, letter| bits | letter_bits(letter, *shift, present, is_directory))
                }
            };
            // As in chmod for files, `=` also sets the class's special bit.
            mask |= [0, 0, 0, SET_GID, 0, 0, SET_UID][*shift as usize];
        }
        if all_classes {
            mask |= STICKY;
        }
        match self.operation {
            Operation::Add => present | bits,
            Operation::Remove => present & !bits,
            Operation::Set => (present & !mask) | bits,
        }
    }
}

fn letter_bits(letter: char, shift: u32, present: u32, is_directory: bool) -> u32 {
    match letter {
        'r' => 0o4 << shift,
        'w' => 0o2 << shift,
        'x' => 0o1 << shift,
        'X' if is_directory || present & 0o111 != 0 => 0o1 << shift,
        's' if shift == 6 => SET_UID,
        's' if shift == 3 => SET_GID,
        't' => STICKY,
        _ => 0,
    }
}

/// Parses `[ugoa]*([-+=]([rwxXst]*|[ugo]))+`. Without a class it applies to all of them, whatever the umask of mgmt.
fn parse_clauses(part: &str) -> Option<Vec<ModeClause>> {
    let start = part.find(['+', '-', '='])?;
    let (class_letters, mut rest) = part.split_at(start);
    let mut classes: Vec<u32> = Vec::new();
    for letter in if class_letters.is_empty() { "a" } else { class_letters }.chars() {
        match letter {
            'a' => classes.extend([6, 3, 0]),
            other => classes.push(class_shift(other)?),
        }
    }
    classes.sort_unstable();
    classes.dedup();
    let mut clauses = Vec::new();
    while let Some(sign) = rest.chars().next() {
        let operation = match sign {
            '+' => Operation::Add,
            '-' => Operation::Remove,
            _ => Operation::Set,
        };
        let end = rest[1..].find(['+', '-', '=']).map_or(rest.len(), |position| position + 1);
        let permissions = &rest[1..end];
        let mut letters = permissions.chars();
        let bits = match (letters.next().and_then(class_shift), letters.next()) {
            (Some(other), None) => Bits::CopyOf(other),
            _ if permissions.chars().all(|letter| "rwxXst".contains(letter)) => Bits::Letters(permissions.to_owned()),
            _ => return None,
        };
        clauses.push(ModeClause { classes: classes.clone(), operation, bits });
        rest = &rest[end..];
    }
    Some(clauses)
}

fn class_shift(letter: char) -> Option<u32> {
    match letter {
        'u' => Some(6),
        'g' => Some(3),
        'o' => Some(0),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_do_what_chmod_does() {
        let cases = [
            ("0644", 0o777, 0o644),
            ("644", 0o4755, 0o644),
            ("0o755", 0, 0o755),
            ("4755", 0, 0o4755),
            ("0", 0o777, 0),
            ("u+rwx,go-w", 0o066, 0o744),
            ("a=r", 0o7777, 0o444),
            ("+x", 0o644, 0o755),
            ("u=rw,g=r,o=", 0o777, 0o640),
            ("u=rwx,g=u", 0o000, 0o770),
            ("u+s", 0o755, 0o4755),
            ("g+s,o+t", 0o755, 0o3755),
            ("u-s", 0o4755, 0o755),
            ("a+X", 0o644, 0o644),
            ("a+X", 0o744, 0o755),
            ("u+r-w", 0o222, 0o422),
            ("go=", 0o2777, 0o700),
            ("a=", 0o1777, 0),
            ("o=g", 0o750, 0o755),
        ];
        for (text, present, wanted) in cases {
            let mode = FileMode::parse(text).unwrap();
            assert_eq!(mode.bits(present, false), wanted, "{text} on {present:o}");
        }
        assert_eq!(FileMode::parse("a+X").unwrap().bits(0o644, true), 0o755, "a directory may always be entered");
    }

    #[test]
    fn members_are_not_opened_or_made_executable_by_an_octal_mode() {
        let cases = [
            ("0755", 0o644, false, 0o644),
            ("0755", 0o664, false, 0o644),
            ("0750", 0o744, false, 0o750),
            ("0755", 0o600, false, 0o600),
            ("0755", 0o640, false, 0o640),
            ("0700", 0o644, false, 0o600),
            ("2775", 0o755, true, 0o2775),
            ("2775", 0o644, false, 0o644),
            ("1777", 0o664, false, 0o664),
            ("0644", 0o755, true, 0o755),
            ("0755", 0o700, true, 0o700),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u=rwX,go=rX", 0o700, true, 0o755),
        ];
        for (text, present, is_directory, wanted) in cases {
            let mode = FileMode::parse(text).unwrap();
            let bits = mode.member_bits(present, is_directory);
            assert_eq!(bits, wanted, "{text} on {present:o}");
            assert_eq!(mode.member_bits(bits, is_directory), bits, "{text} on {present:o} changes its own result");
        }
    }

    #[test]
    fn invalid_modes_are_refused() {
        for text in ["", "8", "0o", "10000", "rw", "u", "u+q", "z+r", "u+rw g-w", "u+r,", "u=go", "-1", "0x1ff"] {
            assert!(FileMode::parse(text).is_err(), "{text}");
        }
        // Testing each clause with each set of bits would take too long.
        let long = vec!["u+r"; 60_000].join(",");
        assert!(FileMode::parse(&long).unwrap_err().contains("at most 64 bytes"));
        assert!(FileMode::parse("u=g,g=o").unwrap_err().contains("a different result each time"));
    }
}
