//! Tests of valid and invalid documents.

use std::path::Path;

use expect_test::{Expect, expect};
use proptest::prelude::*;

use super::*;

/// Renders the tree on one line. Texts that were quoted are in quotes.
fn show(node: YamlNode<'_>) -> String {
    match node.value() {
        YamlValue::Scalar(scalar) if scalar.plain => scalar.text.to_owned(),
        YamlValue::Scalar(scalar) => format!("{:?}", scalar.text),
        YamlValue::List(items) => format!("[{}]", items.map(show).collect::<Vec<_>>().join(", ")),
        YamlValue::Map(pairs) => {
            let pairs: Vec<_> = pairs.map(|pair| format!("{}: {}", pair.key, show(pair.value))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
    }
}

fn check(text: impl AsRef<[u8]>, expected: Expect) {
    expected.assert_eq(&match parse(text.as_ref()) {
        Ok(document) => show(document.root()),
        Err(problem) => problem.line("g").to_string(),
    });
}

/// Like [`check`] for a document that must be rejected. The bench row `invalid` measures how fast.
fn check_rejected(text: impl AsRef<[u8]>, expected: Expect) {
    let problem = parse(text.as_ref()).expect_err("it must be refused");
    expected.assert_eq(&problem.line("g").to_string());
}

#[test]
fn scalars_keep_their_text() {
    check(
        "a: 0741\nb: '0741'\nc: yes\nd: \"x\\ny\"\ne:\nf: ~\ng: |\n  hello\nh: !!str 5",
        expect![[r#"{a: 0741, b: "0741", c: yes, d: "x\ny", e: , f: ~, g: "hello\n", h: "5"}"#]],
    );
    check("- a\n- - b\n  - []\n- {}\n", expect!["[a, [b, []], {}]"]);
    check("{\"json\": [1, true, null]}", expect!["{json: [1, true, null]}"]);
    check("\u{feff}a: b", expect!["{a: b}"]);
    check("a: b\r\nc: d\r\n", expect!["{a: b, c: d}"]);
    check("--- \na: !foo b\n...\n", expect!["{a: b}"]);
}

/// Sites may rely on these, although YAML 1.2 forbids them or reads them differently.
#[test]
fn lenient_syntax_keeps_its_meaning() {
    check("a: |\n  \x1b[1mbold\n", expect![[r#"{a: "\u{1b}[1mbold\n"}"#]]);
    check("a: {version: >=1.2}", expect!["{a: {version: >=1.2}}"]);
    check("a:\n  - 'one\n  two'\n", expect![[r#"{a: ["one two"]}"#]]);
    check("a: |\n  x\n  ", expect![[r#"{a: "x\n\n"}"#]]);
}

#[test]
fn locations_start_at_one() {
    let document = parse("---\na: b\nlist:\n- x: 'é' # é\n".as_bytes()).expect("a document");
    let YamlValue::Map(pairs) = document.root().value() else { panic!("a map") };
    let list = pairs.last().expect("two pairs");
    assert_eq!((list.location.line, list.location.column), (3, 1));
    let YamlValue::List(mut items) = list.value.value() else { panic!("a list") };
    let item = items.next().expect("an item");
    assert_eq!((item.place().line, item.place().column), (4, 3));
}

#[test]
fn aliases_and_merge_keys_work() {
    check("a: &x {b: c}\nd: *x\ne: [*x, *x]", expect!["{a: {b: c}, d: {b: c}, e: [{b: c}, {b: c}]}"]);
    check("a: &x {b: 1, c: 2}\nd:\n  <<: *x\n  b: 3", expect!["{a: {b: 1, c: 2}, d: {b: 3, c: 2}}"]);
    check(
        "a: &x {b: 1}\ny: &y {b: 2, c: 3}\nd: {<<: [*x, *y], e: 4}",
        expect!["{a: {b: 1}, y: {b: 2, c: 3}, d: {e: 4, b: 1, c: 3}}"],
    );
    check("a: &x {b: 1}\nc: &c {<<: *x, d: 2}\ne: {<<: *c}", expect!["{a: {b: 1}, c: {d: 2, b: 1}, e: {d: 2, b: 1}}"]);
    check("a: &k key\n*k : v", expect!["{a: key, key: v}"]);
    check("'<<': 1", expect!["{<<: 1}"]);
    check("<<: 1", expect!["g:1:5: `<<` needs a map or a list of maps"]);
    check("a: &x [*x]", expect!["g:1:8: an alias refers to a node that contains it"]);
    check(
        "a: *x",
        expect![
            "g:1:4: not YAML: a string that begins with * needs quotes (such as '*/5 * * * *'; without quotes, YAML reads it as an alias of an undefined anchor)"
        ],
    );
}

#[test]
fn invalid_documents_are_rejected() {
    check("", expect!["g: is empty (a graph file needs at least `resources:`)"]);
    check("# only\n# comments\n", expect!["g: is empty (a graph file needs at least `resources:`)"]);
    check(b"a: b\nc: \xff\xfe", expect!["g:2:4: is not UTF-8 text (save the file as UTF-8)"]);
    check(b"\x7fELF\0\0", expect!["g:1:5: is binary, not text (save the file as UTF-8)"]);
    check("a: b\n---\nc: d", expect!["g:2:1: a graph file must be a single YAML document"]);
    check("a: 1\nb: 2\na: 3", expect!["g:3:1: duplicate key 'a' (also at 1:1; remove one of them)"]);
    check(
        "a: \"unfinished",
        expect![
            "g:1:4: not YAML: a quoted string does not end where it should (close it, and write ' inside '…' twice: 'it''s')"
        ],
    );
    check(
        "a: [1, 2",
        expect![[
            r#"g:2:1: not YAML: the list in [ ] is not closed, or a string in it needs quotes (inside [ ], a string with brackets or commas needs quotes: ["file[motd]"])"#
        ]],
    );
    check(
        "a: b\n  c: d",
        expect![
            "g:2:4: not YAML: a second colon, or incorrect indentation (a string that contains a colon and a space needs quotes)"
        ],
    );
    check("? [a]\n: b", expect!["g:1:3: a key must be a string, not a list or a map"]);
    check("a: !!binary aGVsbG8=", expect!["g:1:4: `!!binary` is not supported (refer to a file with `source`)"]);
    check(
        "after: [file[motd]]",
        expect![[
            r#"g:1:13: not YAML: the list in [ ] is not closed, or a string in it needs quotes (inside [ ], a string with brackets or commas needs quotes: ["file[motd]"])"#
        ]],
    );
    check("a:\n\t- b", expect!["g:2:1: not YAML: a tab in the indentation (indent with spaces)"]);
}

#[test]
fn limits_are_enforced() {
    let mut nested_aliases = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x]\n");
    for n in 1..40 {
        let alias = format!("*a{}", n - 1);
        nested_aliases += &format!("a{n}: &a{n} [{}]\n", vec![alias; 9].join(", "));
    }
    check_rejected(nested_aliases, expect!["g:6:10: aliases expand to more than 100000 nodes"]);
    let long = format!("a: &a '{}'\nb: [{}]", "x".repeat(1 << 20), vec!["*a"; 40].join(", "));
    check_rejected(long, expect!["g:2:69: aliases expand to more than 16 MiB of text"]);
    let merges: String = (1..30).map(|n| format!("m{n}: &m{n} {{<<: *m{}, k{n}: 1}}\n", n - 1)).collect();
    assert!(parse(format!("m0: &m0 {{}}\n{merges}").as_bytes()).is_ok());
    assert!(parse(format!("{}{}", "[".repeat(64), "]".repeat(64)).as_bytes()).is_ok());
    check_rejected(format!("{}{}", "[".repeat(65), "]".repeat(65)), expect!["g:1:65: nested deeper than 64"]);
    check_rejected("[".repeat(1 << 20), expect!["g:1:256: nested deeper than 64"]);
    check_rejected("- ".repeat(65), expect!["g:1:129: nested deeper than 64"]);
    check_rejected("- ".repeat(1 << 20), expect!["g:1:129: nested deeper than 64"]);
    check_rejected(
        format!("- [{}]", "x,".repeat(SYNTAX_CHARS_MAX)),
        expect![
            "g: has more than 2000000 brackets, commas, colons and quotes (put long contents into a separate file, and refer to it with `source`)"
        ],
    );
    check_rejected(
        vec![b' '; GRAPH_FILE_BYTES_MAX + 1],
        expect!["g: is larger than 16 MiB (put long contents into a separate file, and refer to it with `source`)"],
    );
}

#[test]
fn files_are_read_without_waiting() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name);
    let error_of = |name: &str| read(&path(name)).expect_err("it must be refused").line("g").to_string();
    std::fs::write(path("good"), "graph: a").expect("written");
    assert_eq!(read(&path("good")).expect("it is read"), b"graph: a");
    assert_eq!(error_of("missing"), "g: there is no such file");
    assert_eq!(error_of("."), "g: is a directory, not a graph file");
    assert_eq!(error_of("good/x"), "g: a part of its path is not a directory");
    let big = std::fs::File::create(path("big")).expect("created");
    big.set_len(1 << 30).expect("sparse");
    assert!(error_of("big").starts_with("g: is larger than 16 MiB"));
    rustix::fs::mknodat(rustix::fs::CWD, path("pipe"), rustix::fs::FileType::Fifo, 0o600.into(), 0).expect("a pipe");
    assert_eq!(error_of("pipe"), "g: is not a regular file");
    let zero = read(Path::new("/dev/zero")).expect_err("it must be refused");
    assert_eq!(zero.message, "is not a regular file");
}

/// Visits and counts all nodes.
fn walk(node: YamlNode<'_>) -> usize {
    match node.value() {
        YamlValue::Scalar(_) => 1,
        YamlValue::List(items) => 1 + items.map(walk).sum::<usize>(),
        YamlValue::Map(pairs) => 1 + pairs.map(|pair| walk(pair.value)).sum::<usize>(),
    }
}

proptest! {
    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        if let Ok(document) = parse(&bytes) {
            walk(document.root());
        }
    }

    #[test]
    fn no_text_of_yaml_characters_panics(text in "[-a&*!|>'\"%@`{}\\[\\]:,?#~<. \\n\\t]{0,200}") {
        if let Ok(document) = parse(text.as_bytes()) {
            walk(document.root());
        }
    }
}
