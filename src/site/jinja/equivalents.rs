//! What to write for the filters of Ansible and the methods of Python that do not exist here.

/// Formats a number or pads a text.
pub(super) const FORMAT: &str = "'%03d %-8s'|format(7, 'a')";

/// Names, and an expression that does their job.
const EQUIVALENTS: [(&str, &str); 11] = [
    ("to_nice_json", "[1]|json"),
    ("to_yaml to_nice_yaml", "[1]|yaml"),
    ("ternary", "'a' if true else 'b'"),
    ("random", "(host|sha256)[:8]|int(base=16) % 60"),
    ("hash checksum", "'a'|sha256"),
    ("difference", "[1, 2]|reject('in', [1])|list"),
    ("intersect", "[1, 2]|select('in', [1])|list"),
    ("union", "([1] + [2])|unique|list"),
    ("dict2items", "dict(a=1)|items|list"),
    ("regex_search", "'abc' is search('b+')"),
    ("ljust rjust zfill", FORMAT),
];

/// The remedy for an unknown filter or method.
pub(super) fn equivalent(name: &str) -> Option<String> {
    let (_, expression) = EQUIVALENTS.iter().find(|(names, _)| names.split(' ').any(|known| known == name))?;
    Some(format!("write it like this: {expression}"))
}
