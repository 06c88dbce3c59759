//! What to do in place of the filters and functions of Ansible that do not exist here.

/// Names, and an expression that does their job.
const EQUIVALENTS: [(&str, &str); 5] = [
    ("truncate", "host[:8]"),
    ("wordcount", "host.split()|length"),
    ("human_to_bytes", "512 * 1024 ** 2"),
    ("has_key", "'a' in {'a': 1}"),
    ("to_uuid md5", "host|sha256"),
];

/// Names, and the advice for them.
const ADVICE: [(&str, &str); 4] = [
    (
        "lookup query q",
        "use file(PATH) to read a file on the host, {% include %} for a template, and `values` for everything else: \
         nothing runs on a control machine",
    ),
    ("now strftime to_datetime", "the result must be the same each time: put the date into a value"),
    ("password_hash", "generate the hash once, with `mkpasswd`, and put it into a secret"),
    (
        "ipaddr ipv4 ipv6 ipwrap ipmath ipsubnet",
        "there are no filters for addresses: use .split('/'), `':' in address`, or a value for each part",
    ),
];

/// The remedy for an unknown filter, function or method.
pub(super) fn equivalent(name: &str) -> Option<String> {
    let short_name = name.rsplit('.').next().unwrap_or(name);
    let find = |table: &[(&str, &'static str)]| {
        table.iter().find(|(names, _)| names.split(' ').any(|known| known == short_name)).map(|(_, text)| *text)
    };
    let of_collection =
        name.contains('.').then_some("filters from Ansible collections are not available: write a macro or a value");
    let expression = find(&EQUIVALENTS).map(|expression| format!("write it like this: {expression}"));
    expression.or_else(|| find(&ADVICE).or(of_collection).map(str::to_owned))
}
