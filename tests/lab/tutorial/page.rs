//! Reads the steps of a page of the documentation, and compares real output with the output that the page shows.
//!
//! | in the page | step |
//! | --- | --- |
//! | a `console` block | commands after a prompt such as `web1#` or `$`, each followed by its output |
//! | `echo $?` in such a block | the exit code of the command before it, which otherwise must be 0 |
//! | an `sh` block | none: it shows an alternative |
//! | any other block | a file. Its first line is `# PATH` or `# PATH on HOST` |
//!
//! In output, `…` is any lines if it is alone on its line, any words if it is alone between spaces, and else any part of
//! a word. A later command that has such a word, like `mgmt1_…`, gets the real one.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;

const GAP: &str = "…";

/// Colours and the parts of output that differ between two runs, with the text that replaces them on both sides.
static VARYING: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let parts = [
        (r"\x1b\[[0-9;]*m", ""),
        (r"[0-9]{4}-[0-9]{2}-[0-9]{2}([T ][0-9:.]+Z?)?", "TIME"),
        // Only a busy machine shows these three.
        (r"(?m)^still running: .*", ""),
        (r"(?m)^TIME waiting for .*", ""),
        (r"(?m)^  [a-z0-9]+ +rolling back$", ""),
        (r"(?-u:\b)[0-9.]+ (ms|s|min|h|d)( [0-9]+ (s|min|h))?(?-u:\b)", "DURATION"),
        // The reader has no terminal and no login, and a quick command may exit unseen. `origins` tests these.
        (r"(?m)^mgmt: .* is managed, .*\n +To .*", ""),
        (r"(?m)(\(drift[^)]*\)) (by|while) .*", "$1"),
        (r"process [0-9]+", "process ID"),
        (r"mgmt [0-9]+\.[0-9]+\.[0-9]+", "mgmt VERSION"),
        (r"master, leads", "master"),
    ];
    parts.into_iter().map(|(pattern, name)| (Regex::new(pattern).unwrap(), name)).collect()
});

/// One thing that a page asks its reader to do. An empty `host` means the first host.
#[derive(Debug, PartialEq)]
pub(super) enum PageStep {
    Heading(String),
    File { host: String, path: String, text: String },
    Command(PageCommand),
}

/// A command with the result that the page shows.
#[derive(Debug, PartialEq)]
pub(super) struct PageCommand {
    pub(super) host: String,
    pub(super) line: String,
    pub(super) output: String,
    pub(super) code: i32,
}

/// The steps of a page, in order.
pub(super) fn steps(page: &str) -> Vec<PageStep> {
    let mut steps = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(heading) = line.strip_prefix("## ") {
            steps.push(PageStep::Heading(heading.to_owned()));
        } else if let Some(language) = line.trim_start().strip_prefix("```") {
            let block: Vec<_> = lines.by_ref().take_while(|line| line.trim_start() != "```").collect();
            match language {
                "console" => steps.extend(commands(&block).into_iter().map(PageStep::Command)),
                "sh" => {}
                _ => steps.push(file(&block)),
            }
        }
    }
    steps
}

fn file(block: &[&str]) -> PageStep {
    let place = block[0].strip_prefix("# ").unwrap_or_else(|| panic!("this block names no file: {block:?}"));
    let (path, host) = place.split_once(" on ").unwrap_or((place, ""));
    PageStep::File { host: host.to_owned(), path: path.to_owned(), text: block.join("\n") + "\n" }
}

fn commands(block: &[&str]) -> Vec<PageCommand> {
    let prompt = Regex::new("^([a-z0-9]*)[#$] (.*)").unwrap();
    let mut commands: Vec<PageCommand> = Vec::new();
    let mut lines = block.iter();
    while let Some(line) = lines.next() {
        match prompt.captures(line).map(|parts| parts.extract().1) {
            Some([_, "echo $?"]) => commands.last_mut().unwrap().code = lines.next().unwrap().parse().unwrap(),
            Some([host, line]) => {
                commands.push(PageCommand { host: host.into(), line: line.into(), output: String::new(), code: 0 });
            }
            None => commands.last_mut().expect("a block begins with a command").output.extend([*line, "\n"]),
        }
    }
    commands
}

/// The lines of a text without the parts that vary, and with single spaces, because the width of a column varies too.
fn comparable_lines(text: &str) -> Vec<String> {
    let text = VARYING.iter().fold(text.to_owned(), |text, (part, name)| part.replace_all(&text, *name).into_owned());
    let lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    lines.filter(|line| !line.is_empty()).collect()
}

/// The real words behind those that a page has shortened.
#[derive(Default)]
pub(super) struct ShortenedWords(BTreeMap<String, String>);

impl ShortenedWords {
    /// Whether the real output is the shown one. If so, its shortened words are remembered.
    pub(super) fn match_output(&mut self, shown: &str, real: &str) -> bool {
        let mut pattern = String::new();
        let mut shortened = Vec::new();
        for line in comparable_lines(shown) {
            if line == GAP {
                pattern += "(?:.*\n)*?";
                continue;
            }
            let words = line.split(' ').map(|word| match word {
                GAP => ".*".to_owned(),
                _ if word.contains(GAP) => {
                    shortened.push(word.to_owned());
                    format!("({})", regex::escape(word).replace(GAP, "[^ \n]+"))
                }
                _ => regex::escape(word),
            });
            pattern += &(Vec::from_iter(words).join(" ") + "\n");
        }
        let real: String = comparable_lines(real).into_iter().map(|line| line + "\n").collect();
        let Some(found) = Regex::new(&format!("^{pattern}$")).unwrap().captures(&real) else { return false };
        self.0.extend(shortened.into_iter().zip(found.iter().skip(1).map(|word| word.unwrap().as_str().to_owned())));
        true
    }

    /// A command with the real words in place of the shortened ones.
    pub(super) fn complete(&self, line: &str) -> String {
        let words = line.split(' ').map(|word| match word.contains(GAP) {
            true => self.0.get(word).unwrap_or_else(|| panic!("no output before `{line}` shows {word}")).as_str(),
            false => word,
        });
        Vec::from_iter(words).join(" ")
    }
}

#[test]
fn output_may_differ_only_in_gaps_and_in_the_parts_that_vary() {
    let cases = [
        ("2026-01-02T03:04:05.678Z took 1.2 ms", "2027-11-12T13:14:15.000Z   took 3 s", true),
        ("1 changed", "2 changed", false),
        ("", "a warning", false),
        ("plan", "2026-01-02T03:04:05.678Z waiting for web2\nplan", true),
        ("first", "first\nsecond", false),
        ("…\nlast", "first\nsecond\nlast", true),
        ("…\nlast", "last\nmore", false),
        ("a … d", "a b c d", true),
        ("a … d", "a b\nc d", false),
        ("id:…", "id:1 more", false),
    ];
    for (shown, real, is_equal) in cases {
        assert_eq!(ShortenedWords::default().match_output(shown, real), is_equal, "{shown:?} and {real:?}");
    }
}

#[test]
fn a_page_becomes_files_and_commands_with_their_results() {
    let page = "## One\n```yaml\n# a.yaml on db1\nkey:\n```\ntext\n```console\ndb1# false\nno\ndb1# echo $?\n1\n```\n";
    let file = PageStep::File { host: "db1".into(), path: "a.yaml".into(), text: "# a.yaml on db1\nkey:\n".into() };
    let command = PageCommand { host: "db1".into(), line: "false".into(), output: "no\n".into(), code: 1 };
    assert_eq!(steps(page), [PageStep::Heading("One".into()), file, PageStep::Command(command)]);
}
