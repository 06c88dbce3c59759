//! Keeps comments, messages and docs in plain English: finds phrases that are hard to read, and names a remedy.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Phrases, and what to write instead. `a|b` is either word, `^` is punctuation, `…` is one to [`GAP_WORDS`] words.
const PHRASES: [(&str, &str); 63] = [
    ("he|his|him|himself", "write `it` for a host or a program"),
    ("whoever|whom", "name the subject: `a host that`, `a user who`"),
    ("those who", "name the subject: `hosts that`, `users who`"),
    (
        "^|and|or|to|by|of|for who is|was|has|asks|asked|waits|wait|leads|holds|wants",
        "name the subject: `the leader`, `the holder`",
    ),
    ("somebody|somebody's|anybody|anybody's", "name the subject: `another program`, `a user`"),
    ("nobody|nobody's", "name the subject: `no host`, `no program`"),
    ("everybody|everybody's", "name the subject: `all hosts`, `all users`"),
    ("what is|was … is|was|has|goes|comes|stands", "start with a noun"),
    ("what stands|lies|came|became|goes|went", "name the thing: `the contents`, `the result`"),
    ("all that is|was|has|can", "write `everything that`, or name the things"),
    ("stands|stand|stood there|here|at|so", "write `is`, or `contains`"),
    ("stands|stand|stood in the|a|its|their|this", "write `is in`, or `contains`"),
    ("it|things stands|stand", "write `it is`, or `the state`"),
    ("lies|lie in|below|under|there|here", "write `is`"),
    ("became|become|becomes of", "write `the result of`"),
    ("is|are|was|were|be|been told", "write `gets`, `is notified`, or name the sender"),
    ("is|are|was|were|be|been|has|have said", "write `is reported`, or name the message"),
    ("say|says of", "write `reports`, or `contains`"),
    ("hear|hears of", "write `gets`, `learns of`"),
    ("is|are|was|were|be|been|not believed", "write `accepted`, `trusted`"),
    ("believe|believes", "write `accept`, `trust`"),
    ("is|are|was|were|be|been wished", "write `requested`, `desired`"),
    ("wished for|of", "write `requested`, `desired`"),
    ("is|are|was|were|be|been judged", "write `checked`, `decided`"),
    ("looked|looks at", "write `checked`, `read`"),
    ("two|each|every|next|last|one look", "write `check`"),
    ("can|cannot|could|to|not be had", "write `available`"),
    ("let|lets in", "write `admit`, `allow to join`"),
    ("goes|go|went on", "write `continue`"),
    ("on its|his|their way", "write `in progress`, `in transit`"),
    ("begin|begins|began|begun so", "write `start with this`"),
    ("has|have come ^", "write `has arrived`, `is ready`"),
    ("is|are|be whole", "write `complete`"),
    ("is|are none of", "write `is not`"),
    ("so is|are none", "write a sentence of its own"),
    ("no use", "write `useless`, `no effect`"),
    ("anew", "write `again`"),
    ("shall", "write `must`, `will`, or the present tense"),
    ("so long as", "write `while`"),
    ("for so long", "write `for this long`"),
    ("so many|much|often", "write `this many`, or the number"),
    ("for ever", "write `forever`"),
    ("else than", "write `other than`"),
    ("to where", "write `to the path`, `to the address`"),
    ("from where|whom", "name the source"),
    ("of ours", "write `our`, or name the owner"),
    ("over restarts", "write `across restarts`"),
    ("with all that", "write `with everything that`, or name the things"),
    ("one|another|next|former|last life", "write `run`, `incarnation`"),
    ("papers", "write `credentials`"),
    ("porter", "write `join server`"),
    ("visitor|visitors", "write `client`, `joining host`"),
    ("the|this desk|house", "write the common term, as in docs/reference/glossary.md"),
    // Order, held, trial and pause have one meaning each.
    ("signed|operator's|leader's order|orders", "write `signed command`, or `instruction`; order is a sequence"),
    ("give|gives|gave|take|takes orders", "write `signed commands`, or `instructions`; order is a sequence"),
    ("held|hold|holds|holding back", "write `blocked`, or `delayed`; only a removal is held"),
    ("hold|holds|holding it|this|them back", "write `blocks`, or `delays`; only a removal is held"),
    ("deploy|version is|was held", "write `halted`; only a removal is held"),
    ("held deploy|deploys", "write `halted`; only a removal is held"),
    ("trial expansion|run|pass", "write `dry run`; a trial is that of a new version on a host"),
    ("pause|pauses between", "write `delay`, or `interval`; a pause is what `mgmt pause` sets"),
    ("growing|shortest pause|pauses", "write `delay`; a pause is what `mgmt pause` sets"),
    ("brake|brakes", "write `pause`"),
];
/// The most words that `…` stands for.
const GAP_WORDS: usize = 5;

/// Lines that may contain such a phrase, and why.
const EXCEPTIONS: [(&str, &str); 2] = [
    ("\"held back\"", "it is the word of a state in JSON"),
    ("# Who this peer is. Written by mgmt;", "its bytes are part of a file format"),
];

/// Extensions of the files that are checked. In files other than Rust code, all text counts.
const EXTENSIONS: [&str; 4] = ["rs", "md", "toml", "yaml"];
/// Folders and files without production code or docs.
const SKIPPED: [&str; 6] = [".git", "target", "tests", "tests.rs", "benches", "corpus"];

/// A word in lower case and its line. Punctuation is the word `^`.
struct Word {
    line: usize,
    text: String,
}

/// The files below a folder, in alphabetical order, without those that are skipped.
fn files(folder: &Path, skipped: &[&str]) -> Vec<PathBuf> {
    let (mut found, mut left) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            match path.extension() {
                _ if skipped.iter().any(|name| path.ends_with(name)) => {}
                _ if path.is_dir() => left.push(path),
                Some(extension) if EXTENSIONS.iter().any(|checked| *checked == extension) => found.push(path),
                _ => {}
            }
        }
    }
    found.sort();
    found
}

/// The comments and strings of Rust code without its unit tests, each with its first line. Comments on successive lines
/// are one text, because a phrase may continue on the next line. Strings without a space are left out: names and keys.
fn texts(code: &str) -> Vec<(usize, String)> {
    let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut found: Vec<(usize, String)> = Vec::new();
    let (mut at, mut line, mut line_after_comment) = (0, 1, 0);
    while at < code.len() {
        let rest = &code[at..];
        let token = &rest[..token_length(&code[..at], rest)];
        if token.starts_with("//") {
            let text = token.trim_start_matches(['/', '!']);
            match found.last_mut() {
                Some((_, before)) if line == line_after_comment => before.extend(["\n", text]),
                _ => found.push((line, text.to_owned())),
            }
            line_after_comment = line + 1;
        } else if token.starts_with('"') && token.contains(' ') {
            found.push((line, token.to_owned()));
            line_after_comment = 0;
        }
        line += token.matches('\n').count();
        at += token.len();
    }
    found
}

/// The length of the comment, string or character literal at the start of `rest`, or else of one character.
fn token_length(before: &str, rest: &str) -> usize {
    let first = rest.chars().next().unwrap().len_utf8();
    let until = |end: &str| rest[first..].find(end).map_or(rest.len(), |length| first + length + end.len());
    if rest.starts_with("//") {
        return rest.find('\n').unwrap_or(rest.len());
    }
    if rest.starts_with('"') {
        let unhashed = before.trim_end_matches('#');
        if unhashed.ends_with('r') {
            return until(&format!("\"{}", &before[unhashed.len()..]));
        }
        let mut escaped = false;
        let end = rest[first..].find(|c| {
            let ends = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            ends
        });
        return end.map_or(rest.len(), |length| length + 2);
    }
    // Other character literals need no care, because they contain no quote.
    ["'\"'", "'\\\"'", "'\\''"].into_iter().find(|literal| rest.starts_with(literal)).map_or(first, str::len)
}

/// Splits a text into words. Code in backticks and placeholders in braces are the word `…`, up to the end of the line.
fn words(first_line: usize, text: &str) -> Vec<Word> {
    let mut words = vec![Word { line: first_line, text: "^".to_owned() }];
    let (mut line, mut in_word) = (first_line, false);
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let continues = in_word;
        in_word = c.is_alphanumeric() || matches!(c, '\'' | '-' | '_');
        let text = match c {
            _ if in_word && continues => {
                words.last_mut().unwrap().text.extend(c.to_lowercase());
                continue;
            }
            _ if in_word => c.to_lowercase().to_string(),
            '`' | '{' => {
                let end = if c == '{' { '}' } else { c };
                while chars.next_if(|c| *c != end && *c != '\n').is_some() {}
                chars.next_if_eq(&end);
                "…".to_owned()
            }
            '\n' => {
                line += 1;
                if chars.peek() != Some(&'\n') {
                    continue;
                }
                "^".to_owned()
            }
            '\\' if chars.next_if(|c| *c != '\n').is_none() => continue,
            _ if c.is_whitespace() => continue,
            _ => "^".to_owned(),
        };
        words.push(Word { line, text });
    }
    words
}

/// How many words the phrase covers at the start of `words`, if it is there.
fn covers(phrase: &[&str], words: &[Word]) -> Option<usize> {
    let Some((first, others)) = phrase.split_first() else { return Some(0) };
    if *first == "…" {
        let clause = words.iter().take_while(|word| word.text != "^").count();
        return (1..=clause.min(GAP_WORDS)).find_map(|gap| Some(gap + covers(others, &words[gap..])?));
    }
    let same = words.first().is_some_and(|word| first.split('|').any(|choice| choice == word.text));
    if same { Some(1 + covers(others, &words[1..])?) } else { None }
}

/// The phrases of [`PHRASES`] in words, with their remedies, by each word that they may start with.
fn phrases() -> BTreeMap<&'static str, Vec<(Vec<&'static str>, &'static str)>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (phrase, remedy) in PHRASES {
        let words: Vec<_> = phrase.split(' ').collect();
        for start in words[0].split('|') {
            found.entry(start).or_default().push((words.clone(), remedy));
        }
    }
    found
}

/// The phrases to replace in a file: the line of each, and a message with the remedy.
fn findings(is_code: bool, source: &str) -> Vec<(usize, String)> {
    let phrases = phrases();
    let mut found = Vec::new();
    for (first_line, text) in if is_code { texts(source) } else { vec![(1, source.to_owned())] } {
        let words = words(first_line, &text);
        for (at, word) in words.iter().enumerate() {
            for (phrase, remedy) in phrases.get(word.text.as_str()).into_iter().flatten() {
                if let Some(length) = covers(phrase, &words[at..]) {
                    let matched: Vec<_> = words[at..at + length].iter().map(|word| word.text.as_str()).collect();
                    found.push((word.line, format!("\"{}\": {remedy}", matched.join(" "))));
                }
            }
        }
    }
    found
}

#[test]
fn comments_messages_and_docs_are_plain_english() {
    let home = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut found, mut unused) = (Vec::new(), EXCEPTIONS.to_vec());
    for path in files(home, &SKIPPED) {
        let source = fs::read_to_string(&path).unwrap();
        for (line, finding) in findings(path.extension().unwrap() == "rs", &source) {
            let text = source.lines().nth(line - 1).unwrap();
            if EXCEPTIONS.iter().any(|(part, _)| text.contains(part)) {
                unused.retain(|(part, _)| !text.contains(part));
            } else {
                found.push(format!("{}:{line}: {finding}", path.strip_prefix(home).unwrap().display()));
            }
        }
    }
    assert!(found.is_empty(), "{} phrases are hard to read:\n{}", found.len(), found.join("\n"));
    assert!(unused.is_empty(), "remove these exceptions, because nothing needs them: {unused:?}");
}

/// The names of code such as `some_name` in comments that are not marked as code. Most are accidents of a replacement.
fn unmarked_names(code: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut is_marked = false;
    for (at, line) in code.lines().enumerate() {
        let Some(comment) = line.trim_start().strip_prefix("//") else {
            is_marked = false;
            continue;
        };
        for (part, text) in comment.split('`').enumerate() {
            is_marked ^= part > 0;
            let names = text.split_whitespace().map(|word| word.trim_matches(['.', ',', ':', ';', '(', ')']));
            let is_name =
                |word: &&str| word.contains('_') && word.bytes().all(|byte| byte == b'_' || byte.is_ascii_lowercase());
            if !is_marked {
                found.extend(names.filter(is_name).map(|name| (at + 1, name)));
            }
        }
    }
    found
}

#[test]
fn names_in_comments_are_marked_as_code() {
    assert_eq!(
        unmarked_names("// a `b_c\n// d_e` f_g, ```\n// h_i\n// ```\nlet j_k;\n/// (l_m)"),
        [(2, "f_g"), (6, "l_m")]
    );
    let home = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut found, mut read) = (Vec::new(), 0);
    for path in files(home, &[".git", "target"]).iter().filter(|path| path.extension().unwrap() == "rs") {
        let source = fs::read_to_string(path).unwrap();
        found.extend(unmarked_names(&source).iter().map(|(line, name)| format!("{}:{line}: {name}", path.display())));
        read += 1;
    }
    assert!(read > 500, "only {read} files were found");
    assert!(found.is_empty(), "write these names in backticks, or as words:\n{}", found.join("\n"));
}

/// The only constants that are about what `mgmt pause` sets.
const PAUSE_CONSTANTS: [&str; 5] =
    ["PAUSES_FORMAT", "PAUSES_MAX", "PAUSE_TIME_MAX", "REMOTE_PAUSE_MS_MAX", "UNDO_PAUSE"];

/// The names in code that use a word in a meaning that it must not have.
fn misleading_names(code: &str) -> Vec<&str> {
    let names = code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let is_other_wait = |name: &str| name.contains("PAUSE") && !PAUSE_CONSTANTS.contains(&name);
    let parts = ["Brake", "HeldBack", "JoinOrder", "OperatorOrder", "FeederOrders"];
    names.filter(|name| is_other_wait(name) || parts.iter().any(|part| name.contains(part))).collect()
}

#[test]
fn names_use_order_held_and_pause_in_one_meaning() {
    assert_eq!(misleading_names("RETRY_PAUSE, PAUSES_MAX, FeederOrders, ByteOrder"), ["RETRY_PAUSE", "FeederOrders"]);
    let mut found = Vec::new();
    for path in files(Path::new(env!("CARGO_MANIFEST_DIR")), &SKIPPED) {
        let source = fs::read_to_string(&path).unwrap();
        found.extend(misleading_names(&source).iter().map(|name| format!("{}: {name}", path.display())));
    }
    assert!(found.is_empty(), "see the glossary; a wait is a `DELAY` or an `INTERVAL`:\n{}", found.join("\n"));
}

/// The phrases in a piece of Rust code, each with its line.
fn in_code(code: &str) -> Vec<String> {
    let found = findings(true, code).into_iter();
    found.map(|(line, finding)| format!("{line} {}", finding.split('"').nth(1).unwrap())).collect()
}

#[test]
fn phrases_are_found_in_comments_and_strings() {
    assert_eq!(
        in_code("/// Whoever asks,\n/// is\n/// told.\nfn f() {} // anew"),
        ["1 whoever", "2 is told", "4 anew"]
    );
    assert_eq!(in_code("let a = '\"'; let b = \"\\\"a\\\" is so \\\n  many\";"), ["1 so many"]);
    assert_eq!(in_code("f(r#\"a \"file\" for him\"#, \"x\\ny, of\\nours\")"), ["1 him"]);
}

#[test]
fn a_gap_stays_within_its_clause() {
    assert_eq!(in_code("// What is in `a.b` is kept."), ["1 what is in … is"]);
    assert_eq!(in_code("// What is this? It is a file."), [""; 0]);
    assert_eq!(in_code("// What is one two three four five six is too far away."), [""; 0]);
}

#[test]
fn names_code_and_unit_tests_are_ignored() {
    assert_eq!(in_code("let whom = (\"nobody\", \"a {nobody} b\", 'a'); // `his` file"), [""; 0]);
    assert_eq!(in_code("fn f() {}\n#[cfg(test)]\nmod tests {\n    // He is told.\n}"), [""; 0]);
}
