//! Tests of the `ini` kind: the edit of a text, its properties, and real files.

use mgmt_testkit::random::first_seed;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::bed::{self, TestBed};
use crate::kinds::file::edited::sleep::tests::{TestPart, assert_narrow_scope_is_caught, assert_no_change_is_missed};

/// `k = v` in the section `s`.
fn setting() -> IniSetting {
    let (section, value) = (Some("s".to_owned()), Some("v".to_owned()));
    IniSetting { section, key: "k".into(), value, separator: " = ".into(), ..IniSetting::default() }
}

/// The edited text, or `=` if nothing changes. Checks that a second edit changes nothing.
fn edited(setting: &IniSetting, before: &str) -> String {
    let Some(version) = setting.new_version(Some(before.as_bytes())).unwrap() else { return "=".to_owned() };
    assert_eq!(setting.new_version(Some(&version.after)), Ok(None), "a second time changes nothing");
    String::from_utf8(version.after).unwrap()
}

fn assert_edits(setting: &IniSetting, cases: &[(&str, &str)]) {
    for (before, after) in cases {
        assert_eq!(edited(setting, before), *after, "{before:?}");
    }
}

#[test]
fn a_line_keeps_its_spelling() {
    assert_edits(
        &IniSetting { sets_all: true, ..setting() },
        &[
            ("[s]\n\tk=v  \n", "="),
            (" [ s ] ; main\nk   =  v", "="),
            ("[s]\r\n  k\t=old \r\n", "[s]\r\n  k\t=v \r\n"),
            ("[s]\nk = v ; why\n", "[s]\nk = v\n"),
            ("[s]\nk =\nk=\nk = \nk\n", "[s]\nk = v\nk=v\nk = v\nk = v\n"),
            ("k=0\n[s]\nk=1\n[t]\nk=2\n[s]\nk=3\n", "k=0\n[s]\nk=v\n[t]\nk=2\n[s]\nk=v\n"),
            ("\u{feff}[s]\nk=1", "\u{feff}[s]\nk=v"),
        ],
    );
}

#[test]
fn a_missing_key_is_added_to_its_section() {
    assert_edits(
        &setting(),
        &[
            ("", "[s]\nk = v\n"),
            ("[S]\nk=v", "[S]\nk=v\n\n[s]\nk = v\n"),
            ("a=1\r\n\r\n", "a=1\r\n\r\n[s]\r\nk = v\r\n"),
            ("[s]\n\n[t]\n", "[s]\nk = v\n\n[t]\n"),
            ("[s]\nkk=1\nk 2=1\n \n\n[t]\n;k=1\n", "[s]\nkk=1\nk 2=1\nk = v\n \n\n[t]\n;k=1\n"),
            ("[s]\n# k\n ## k = 1\n;k=2\nz=1\n", "[s]\n# k\n ## k = 1\nk = v\n;k=2\nz=1\n"),
        ],
    );
    let outside = IniSetting { section: None, ..setting() };
    assert_edits(&outside, &[("[s]\nk=v\n", "k = v\n[s]\nk=v\n"), ("a=1\n\n[s]\n", "a=1\nk = v\n\n[s]\n")]);
}

#[test]
fn a_key_without_a_value_only_has_to_exist() {
    assert_edits(&IniSetting { value: None, ..setting() }, &[("[s]\nk=1\n", "="), ("[s]\n", "[s]\nk\n")]);
    assert_edits(&IniSetting { value: Some(String::new()), ..setting() }, &[("[s]\nk=1\n", "[s]\nk=\n")]);
}

#[test]
fn what_is_more_than_one_line_is_refused() {
    for (before, refusal) in [
        ("[s]\nk = a\n  b\n", "line 2 continues"),
        ("[s]\nk =\n  # first\n  b = c\n", "line 2 continues"),
        ("[s]\nk = a \\\nb\n", "line 2 continues"),
        ("[s]\nother = a \\\nk = b\n", "line 2 continues"),
        ("[s]\nopts =\n    k = 1\n    b\n", "line 2 continues"),
        ("[s]\nother = a\\", "line 2 continues"),
        ("[s]\nK = a\n", "line 2 has the key in a different letter case"),
        ("[s]\n[t] other = a\nk = a\n", "line 2 has text after the section header"),
        ("[s]\nk = a\nk = b\n", "different values in lines 2 and 3"),
    ] {
        let fault = setting().new_version(Some(before.as_bytes())).unwrap_err().to_string();
        assert!(fault.contains(refusal), "{before:?}: {fault}");
    }
    assert_edits(
        &setting(),
        &[
            ("[s]\nk = a\n  other = b\n", "[s]\nk = v\n  other = b\n"),
            ("[s]\no = a\n  b\n", "[s]\no = a\n  b\nk = v\n"),
        ],
    );
}

#[test]
fn the_syntax_of_the_file_counts() {
    let following = IniSetting { follows_file: true, ..setting() };
    assert_edits(
        &following,
        &[
            ("[s]\nk: a\n", "[s]\nk: v\n"),
            ("[s]\no: a\n", "[s]\no: a\nk: v\n"),
            ("[s]\nk:x = a\n", "[s]\nk:x = a\nk = v\n"),
        ],
    );
    assert_edits(
        &following,
        &[("[s]\n;k = 1\n  o = a\n", "[s]\n;k = 1\n  k = v\n  o = a\n"), ("[s]\nb 1 ::1\n", "[s]\nb 1 ::1\nk = v\n")],
    );
    let refusal =
        |setting: &IniSetting, text: &str| setting.new_version(Some(text.as_bytes())).unwrap_err().to_string();
    assert!(refusal(&following, "[s]\nk 6379\n").contains("separator: ' '"));
    let shell = IniSetting { section: None, separator: "=".into(), syntax: setting::FileSyntax::Shell, ..setting() };
    assert_edits(&shell, &[("export k=1\n", "export k=v\n"), ("k=\"a b\" # it's\n", "k=v\n")]);
    assert!(refusal(&shell, "k=\"a\nb\"\n").contains("continues"));
    let in_block = IniSetting { section: Some("Match User a".into()), syntax: setting::FileSyntax::Ssh, ..setting() };
    assert!(refusal(&in_block, "Port 22\nMatch User a\n k a\n").contains("would not be parsed"));
    let ssh = IniSetting { section: None, separator: " ".into(), syntax: setting::FileSyntax::Ssh, ..setting() };
    assert_edits(
        &ssh,
        &[
            ("K=a\nMatch User b\n  k a\n", "K=v\nMatch User b\n  k a\n"),
            ("o a\nmatch all\nk a\n", "o a\nk v\nmatch all\nk a\n"),
        ],
    );
}

#[test]
fn a_separator_may_be_blanks() {
    let blank = IniSetting { section: None, separator: " ".into(), ..setting() };
    assert_edits(&blank, &[("k\t v\n", "="), ("k\t1 2\n", "k\tv\n"), ("k\n", "k v\n"), ("kv\n", "kv\nk v\n")]);
}

#[test]
fn a_comment_after_a_value_stays_where_it_is_one() {
    let known = IniSetting { comment_sign: Some(b'#'), ..setting() };
    assert_edits(
        &known,
        &[("[s]\nk=v # c\n", "="), ("[s]\nk='a #b'  # c\n", "[s]\nk=v  # c\n"), ("[s]\nk=v#c\n", "[s]\nk=v\n")],
    );
    assert_edits(&IniSetting { value: Some("v # d".into()), ..known }, &[("[s]\nk=v # c\n", "[s]\nk=v # d\n")]);
    assert_edits(&setting(), &[("[s]\nk=v # c\n", "[s]\nk=v\n")]);
}

#[test]
fn a_file_in_latin1_is_edited_only_in_ascii() {
    let file = Some(&b"[s]\nk=1 # caf\xe9\n"[..]);
    let commented = IniSetting { comment_sign: Some(b'#'), ..setting() };
    assert_eq!(commented.new_version(file).unwrap().unwrap().after, b"[s]\nk=v # caf\xe9\n");
    for refused in [
        IniSetting { value: Some("é".into()), ..setting() },
        IniSetting { key: "é".into(), absent: true, ..setting() },
        IniSetting { section: Some("é".into()), absent: true, ..setting() },
    ] {
        assert!(refused.new_version(file).unwrap_err().to_string().contains("line 2 is not UTF-8"), "{refused:?}");
    }
}

#[test]
fn all_lines_of_a_key_are_removed() {
    let absent = IniSetting { absent: true, value: None, ..setting() };
    assert_edits(&absent, &[("k=1\n[s]\nk=1\n;k=2\nk\n", "k=1\n[s]\n;k=2\n"), ("[t]\nk=1\n", "=")]);
    assert_eq!(absent.new_version(None), Ok(None));
}

#[test]
fn invalid_parameters_are_refused() {
    let bed = TestBed::new();
    for (pairs, message) in [
        (&[("key", " ")][..], "key: is required: the name of the setting"),
        (&[("value", "a\n")], "value: contains a line break or a NUL, but has to be one line"),
        (&[("key", "a=b")], "key: contains the separator"),
        (&[("key", "a b"), ("separator", "\t")], "key: contains the separator"),
        (&[("key", ";a")], "key: starts with #, ; or [, so its line would be a comment or a section"),
        (&[("section", "[s]")], "section: has to be a name without brackets"),
        (&[("section", "s] #")], "section: has to be a name without brackets"),
        (&[("separator", "")], "separator: is empty: give a string such as '=' or ' '"),
    ] {
        assert_eq!(bed.build(&INFO, &build, &[&[("path", "f"), ("key", "k")], pairs].concat()).unwrap_err(), message);
    }
}

#[tokio::test]
async fn settings_of_one_file_are_written_together() {
    let bed = TestBed::new();
    let built = |pairs: &[_]| bed.build(&INFO, &build, &[&[("path", "f"), ("key", "k")], pairs].concat()).unwrap();
    let (first, second) = (built(&[("value", " 1 ")]), built(&[("section", "s"), ("value", "2"), ("create", "true")]));
    assert_eq!(bed.without_dir(first.relations.exclusive_name.unwrap()), "the key k in f");
    assert_eq!(bed.without_dir(second.relations.exclusive_name.unwrap()), "the key k in [s] of f");
    assert_eq!(first.relations.edited_file.unwrap().path, bed.path("f"));
    assert_eq!(bed::converge(&first.resource).await.unwrap_err(), "the file does not exist");
    assert_eq!(bed::converge(&second.resource).await.unwrap(), "key added");
    std::fs::write(bed.path("f"), "[s]\nk=0\n").unwrap();
    let results = tokio::join!(bed::converge(&first.resource), bed::converge(&second.resource));
    assert_eq!(results, (Ok("key added".to_owned()), Ok("value set".to_owned())));
    let checked = built(&[("value", "3"), ("check", "grep -q never %")]);
    assert!(bed::converge(&checked.resource).await.unwrap_err().contains("the check failed"));
    assert_eq!(bed.read("f").unwrap(), "k=1\n[s]\nk=2\n");
}

/// The lines that no edit of `k` in `s` may change, read without the parser of the kind.
fn other_lines(text: &str) -> Vec<&str> {
    let mut is_inside = false;
    let is_other = |line: &&str| {
        is_inside = if line.starts_with('[') { *line == "[s]" } else { is_inside };
        let has_key = line.split(['=', ' ', '\t']).find(|word| !word.is_empty()) == Some("k");
        !(line.is_empty() || is_inside && (has_key || *line == "[s]"))
    };
    text.lines().filter(is_other).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::default() })]

    #[test]
    fn an_edit_is_idempotent_and_keeps_other_lines(
        before in r"((\[[st]\]|[ \t]?[#;]?(k|kk|é)( ?= ?[v=\]é]{0,2} ?)?|)\r?\n){0,12}(k=1|z)?",
        value in proptest::option::of("([v=#é]( ?v)?)?"),
        separator in " ?= ?| |\t",
        absent in any::<bool>(),
    ) {
        let setting = IniSetting { value, separator, absent, sets_all: true, ..setting() };
        if let Err(refusal) = setting.new_version(Some(before.as_bytes())) {
            prop_assert!(refusal.to_string().contains("continues") && (before.contains("\n ") || before.contains("\n\t")));
            return Ok(());
        }
        let after = edited(&setting, &before);
        if after != "=" {
            prop_assert_eq!(other_lines(&after), other_lines(&before));
        }
    }

    #[test]
    fn no_bytes_cause_a_panic(
        mark in proptest::sample::select(vec![&b""[..], b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf", b"[main]\nkey"]),
        bytes in proptest::collection::vec(any::<u8>(), 0..40),
        text in r"(\[main\]|\[|\]|key|[ =#é😀\r\n]){0,20}",
    ) {
        drop(examine(&[mark, &bytes].concat()));
        drop(examine(&[text.as_bytes(), &bytes].concat()));
        drop(examine(&format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()));
    }
}

#[test]
fn a_sleeping_part_misses_no_change() {
    let sections =
        ["[s]", "[t]", "[s] x", "k = v", "k = w", "K = v", "k v", "export k=v", "k=\"", "Match x", "host y", "o = 1"];
    let joined = [
        " [s]", "k = v", "  k = v", "k =", "k = v \\", "o =", " o =", "o = \\", "  o = 1", "   more", "o = 1", "; c",
        "",
    ];
    let mut parts = Vec::new();
    for syntax in [FileSyntax::Ini, FileSyntax::Ini, FileSyntax::Shell, FileSyntax::Ssh] {
        for section in [None, setting().section] {
            let plain = || IniSetting { syntax, section: section.clone(), ..setting() };
            let settings = [
                IniSetting { follows_file: true, ..plain() },
                IniSetting { sets_all: true, ..plain() },
                IniSetting { separator: " ".into(), ..plain() },
                IniSetting { value: Some(String::new()), ..plain() },
                IniSetting { value: None, ..plain() },
                IniSetting { value: None, absent: true, ..plain() },
            ];
            parts.extend(settings.map(TestPart::of));
        }
    }
    assert_no_change_is_missed(&parts, &sections);
    assert_no_change_is_missed(&parts, &joined);
    assert_narrow_scope_is_caught(TestPart::of(setting()), "kKs", &sections);
    assert_narrow_scope_is_caught(TestPart::of(setting()), "k[\\m", &joined);
}
