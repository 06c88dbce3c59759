//! Reads what one module defines, imports and names.

use std::collections::BTreeSet;

use crate::layers::tokens::{Word, closing, is_name, words};

/// A path in the code, such as `crate::mesh_support::Mesh`.
#[derive(Debug, Clone)]
pub(crate) struct Path {
    pub(crate) segments: Vec<String>,
    pub(crate) line: usize,
}

/// One name that a `use` brings into the module. The name of a glob is `*`.
#[derive(Debug)]
pub(crate) struct Use {
    pub(crate) name: String,
    pub(crate) path: Path,
    pub(crate) is_public: bool,
}

/// The content of a module, without comments, strings and tests.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// Names of the items that it defines, without modules.
    pub(crate) items: BTreeSet<String>,
    /// All names in the code outside of `use`.
    pub(crate) names: BTreeSet<String>,
    pub(crate) uses: Vec<Use>,
    /// Paths in the code outside of `use`.
    pub(crate) paths: Vec<Path>,
    /// Modules that have files of their own.
    pub(crate) files: Vec<String>,
    /// Modules whose content stands here, in braces.
    pub(crate) nested: Vec<(String, Source)>,
}

impl Source {
    pub(crate) fn read(text: &str) -> Self {
        Self::read_words(&words(text))
    }

    fn read_words(words: &[Word<'_>]) -> Self {
        let mut source = Self::default();
        let (mut at, mut depth) = (0, 0_usize);
        while at < words.len() {
            let text = |ahead: usize| words.get(at + ahead).map_or("", |word| word.text);
            let is_method = at > 0 && words[at - 1].text == ".";
            if is_name(text(0)) && !is_method && !source.names.contains(text(0)) {
                source.names.insert(text(0).to_owned());
            }
            match [text(0), text(1), text(2)] {
                ["use", next, _] if next != "<" => {
                    let first = source.uses.len();
                    let is_public = at > 0 && matches!(words[at - 1].text, "pub" | ")");
                    at += 1 + read_use(&words[at + 1..], &[], &mut source.uses);
                    source.uses[first..].iter_mut().for_each(|used| used.is_public = is_public);
                }
                ["mod", name, ";"] if depth == 0 => {
                    source.files.push(name.to_owned());
                    at += 1;
                }
                ["mod", name, "{"] if depth == 0 => {
                    let end = closing(words, at + 2);
                    source.nested.push((name.to_owned(), Self::read_words(&words[at + 3..end])));
                    at = end;
                }
                ["macro_rules", "!", name] => _ = source.items.insert(name.to_owned()),
                [name, "!", "{" | "("] if depth == 0 && is_name(name) => {
                    source.items.extend(defined_by_macro(&words[at + 3..closing(words, at + 2)]));
                }
                ["fn" | "struct" | "enum" | "trait" | "type" | "const" | "static", name, _]
                    if depth == 0 && is_name(name) =>
                {
                    source.items.insert(name.to_owned());
                }
                [name, "::", _] if is_name(name) => {
                    let path = read_path(&words[at..]);
                    at += 2 * (path.segments.len() - 1);
                    source.paths.push(path);
                }
                ["{" | "(" | "[", ..] => depth += 1,
                ["}" | ")" | "]", ..] => depth -= 1,
                _ => {}
            }
            at += 1;
        }
        source
    }

    /// Whether a path starts with this name, as all paths into another crate do.
    pub(crate) fn names(&self, start: &str) -> bool {
        let paths = self.uses.iter().map(|used| &used.path).chain(&self.paths);
        paths.into_iter().any(|path| path.segments[0] == start)
            || self.nested.iter().any(|(_, inner)| inner.names(start))
    }

    /// Whether a path has this name in any place.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        let paths = self.uses.iter().map(|used| &used.path).chain(&self.paths);
        paths.into_iter().any(|path| path.segments.iter().any(|segment| *segment == name))
            || self.nested.iter().any(|(_, inner)| inner.mentions(name))
    }
}

/// The names that a macro call such as `random_id! { PeerId }` may define: those with a capital letter.
fn defined_by_macro(words: &[Word<'_>]) -> Vec<String> {
    let (mut names, mut at) = (Vec::new(), 0);
    while at < words.len() {
        match words[at].text {
            "{" | "(" | "[" => at = closing(words, at),
            text if text.starts_with(char::is_uppercase) => names.push(text.to_owned()),
            _ => {}
        }
        at += 1;
    }
    names
}

fn read_path(words: &[Word<'_>]) -> Path {
    let mut segments = vec![words[0].text.to_owned()];
    for pair in words[1..].as_chunks::<2>().0 {
        if pair[0].text != "::" || !is_name(pair[1].text) {
            break;
        }
        segments.push(pair[1].text.to_owned());
    }
    Path { segments, line: words[0].line }
}

/// Reads one branch of a `use` tree, and returns the number of its words.
fn read_use(words: &[Word<'_>], prefix: &[String], uses: &mut Vec<Use>) -> usize {
    let (mut segments, mut at) = (prefix.to_vec(), 0);
    loop {
        match words[at].text {
            "::" => {}
            "{" => {
                at += 1;
                while words[at].text != "}" {
                    at += if words[at].text == "," { 1 } else { read_use(&words[at..], &segments, uses) };
                }
                return at + 1;
            }
            end @ ("," | "}" | ";" | "as") => {
                if segments.len() > 1 {
                    segments.pop_if(|last| last == "self");
                }
                let renamed = end == "as";
                let name = if renamed { words[at + 1].text.to_owned() } else { segments[segments.len() - 1].clone() };
                uses.push(Use { name, path: Path { segments, line: words[0].line }, is_public: false });
                return if renamed { at + 2 } else { at };
            }
            name => segments.push(name.to_owned()),
        }
        at += 1;
    }
}
