//! Finds the paths that a text or a link refers to. Never keeps any of the text.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use mgmt_host::system::lines::comments::is_comment;
use mgmt_host::system::paths::{RealPaths, normalize_path, paths_in_text, remote_mounts};
use mgmt_host::system::text::{TextEncoding, decode_lossy};

/// The start of a file that tells whether the file is binary.
pub(super) const HEAD_BYTES: usize = 1024;

/// How fstab, shells and systemd write a space in a path.
const ESCAPED_SPACES: [&str; 3] = ["\\040", "\\ ", "\\x20"];

/// The paths that a line of a file names, also one right after a flag, as in `EnvironmentFile=-/a` or `-f/a`.
pub(super) fn paths_in_line<'t>(line: &'t str, directory: Option<&'t Path>) -> impl Iterator<Item = PathBuf> + 't {
    let words = line.split(|evidence: char| evidence.is_whitespace() || "='\":".contains(evidence));
    let flagged = words.filter(|word| word.starts_with(['-', '+', '!', '@']) || word.starts_with("#!"));
    let flagged = flagged.filter_map(|word| word.get(word.find('/')?..));
    paths_in_text(line, directory).chain(flagged.flat_map(|path| paths_in_text(path, None)))
}

/// Whether a file is a program, an archive or a database. NULs alone prove nothing: UTF-16 has them, and a crash can
/// leave some in a text file.
pub(super) fn is_binary(contents: &[u8]) -> bool {
    let head = &contents[..contents.len().min(HEAD_BYTES)];
    let is_control = |byte: &u8| matches!(byte, 0x01..=0x06 | 0x0e..=0x1a | 0x1c..=0x1f);
    head.contains(&0)
        && !TextEncoding::of(head).is_utf16()
        && (head.iter().any(is_control) || head.iter().all(|byte| *byte == 0))
}

/// The lines of a managed file or of a remnant, without `#` comments. A binary file has none.
pub(super) fn managed_lines(contents: &[u8]) -> Vec<String> {
    let text = if is_binary(contents) { "".into() } else { decode_lossy(contents) };
    let is_hash_comment = |line: &str| line.trim_start().starts_with('#') && is_comment(line.as_bytes());
    text.lines().filter(|line| !is_hash_comment(line)).map(str::to_owned).collect()
}

/// The lines that may be in effect, without their comments. Whatever could be either is in effect.
fn active_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.split(['\n', '\r', '\0']).map(str::trim);
    let mut is_continued = false;
    lines.filter(|line| !line.is_empty()).filter_map(move |line| {
        let lacks_space = line.strip_prefix("//").is_some_and(|rest| !rest.starts_with(char::is_whitespace));
        let is_active = is_continued || lacks_space || !is_comment(line.as_bytes());
        is_continued = is_active && line.ends_with('\\');
        is_active.then(|| without_trailing_comment(line))
    })
}

/// A trailing comment starts with a `#` that stands alone and outside of quotes, unlike that of `-u #1000` or `"a # b"`.
fn without_trailing_comment(line: &str) -> &str {
    let (bytes, mut quote) = (line.as_bytes(), None);
    for (position, byte) in bytes.iter().enumerate() {
        let is_blank = |position: usize| bytes.get(position).is_some_and(u8::is_ascii_whitespace);
        match (byte, quote) {
            (b'"' | b'\'', _) if bytes[..position].ends_with(b"\\") => {}
            (b'"' | b'\'', None) => quote = Some(byte),
            (_, Some(open)) if open == byte => quote = None,
            (b'#', None) if position > 0 && is_blank(position - 1) && is_blank(position + 1) => {
                return &line[..position];
            }
            _ => {}
        }
    }
    line
}

/// Whether a link only switches its target on. Tools make and remove such links for as long as the target exists.
fn is_enablement_link(link: &Path, target: &Path) -> bool {
    let directory = link.parent().unwrap_or(link);
    let is_unit_directory = |path: &Path| path.ends_with("systemd/system") || path.ends_with("systemd/user");
    directory.extension().is_some_and(|ending| ["wants", "requires", "upholds"].iter().any(|it| ending == *it))
        || (is_unit_directory(directory) && target.parent().is_some_and(is_unit_directory))
        || target.parent().is_some_and(|scripts| scripts.ends_with("init.d"))
        || (directory.ends_with("ssl/certs") && target.starts_with("/usr/local/share/ca-certificates"))
}

/// The paths that are searched for. Their directories have no links.
pub(super) struct Targets<'p> {
    paths: &'p BTreeSet<&'p Path>,
    /// Their last parts, which rule out most other paths quickly.
    names: foldhash::HashSet<&'p OsStr>,
    /// Those that are more than one word.
    with_separators: Vec<&'p Path>,
    real: RealPaths,
}

/// Each path that was found, and whether it was named itself, and not only something below it.
pub(super) type Found = BTreeMap<PathBuf, bool>;

impl<'p> Targets<'p> {
    pub(super) fn new(paths: &'p BTreeSet<&'p Path>) -> Self {
        let is_one_word = |path: &Path| paths_in_text(&path.to_string_lossy(), None).eq([path.to_owned()]);
        Self {
            paths,
            names: paths.iter().filter_map(|path| path.file_name()).collect(),
            with_separators: paths.iter().copied().filter(|path| !is_one_word(path)).collect(),
            real: RealPaths::default(),
        }
    }

    fn add(&mut self, word: &Path, found: &mut Found) {
        for above in word.ancestors().filter(|it| it.file_name().is_some_and(|name| self.names.contains(name))) {
            let real = self.real.of_entry(above);
            if self.paths.contains(&*real) {
                *found.entry(real).or_default() |= above == word;
            }
        }
    }

    /// Adds what a path leads to, and each link on the way there.
    fn add_behind_links(&mut self, path: &Path, found: &mut Found) {
        let entry = self.real.of_entry(path);
        if entry == path && (remote_mounts::is_remote(path) || !path.is_symlink()) {
            return;
        }
        let mut route = RealPaths::default();
        let last = route.of_target(path);
        for step in route.followed().iter().chain([&last]).filter(|step| *step != path) {
            self.add(step, found);
        }
    }

    pub(super) fn in_text(&mut self, contents: &[u8]) -> Found {
        let mut found = Found::new();
        for line in active_lines(&decode_lossy(contents)).filter(|line| line.contains('/')) {
            // What follows a variable is not an absolute path.
            let words = line.replace("}/", "$/").replace(['[', ']', '{', '}', '\\'], " ");
            for word in paths_in_line(&words, None) {
                self.add(&word, &mut found);
                self.add_behind_links(&word, &mut found);
            }
            if !self.with_separators.is_empty() {
                let line = ESCAPED_SPACES.iter().fold(line.to_owned(), |line, space| line.replace(space, " "));
                let spelled_out = self.with_separators.iter().filter(|path| line.contains(&*path.to_string_lossy()));
                found.extend(spelled_out.map(|path| (path.to_path_buf(), true)));
            }
        }
        found
    }

    /// `link` has no links in its directories, and leads to `last`.
    pub(super) fn in_link(&mut self, link: &Path, last: &Path) -> Found {
        let mut found = Found::new();
        let Ok(target) = link.read_link() else { return found };
        let target = normalize_path(&link.with_file_name("").join(target));
        if !is_enablement_link(link, &target) && !is_enablement_link(link, last) {
            self.add_behind_links(link, &mut found);
        }
        found
    }
}

/// For fuzzing: whether the text of a configuration file refers to this path.
pub fn refers_to(text: &[u8], path: &Path) -> bool {
    !Targets::new(&BTreeSet::from([path])).in_text(text).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_absolute_paths_outside_of_comments_count() {
        let paths = BTreeSet::from([Path::new("/nowhere/a b"), Path::new("/nowhere/run")]);
        let count = |text: &str| Targets::new(&paths).in_text(text.as_bytes()).len();
        for text in [
            "0 3 * * * root /nowhere/run>/dev/null",
            "\u{feff}include \"/nowhere/run\";\r\n",
            "ExecStartPre=-/nowhere/run",
            "X=${X:-/nowhere/run}",
            "scripts: [/nowhere//run]",
            "root /nowhere/run/below;",
            "path = '/nowhere/a b'",
            "a /mnt cifs credentials=/nowhere/a\\040b",
            "//nas/share /mnt cifs credentials=/nowhere/run 0 0",
            "//nowhere/run",
            "#include /nowhere/run",
            "#include\t/nowhere/run",
            "#include\"/nowhere/run\"",
            "#tryinclude /nowhere/run",
            "#define PROGRAM /nowhere/run",
            "#!/nowhere/run",
            "#1000 ALL=/nowhere/run",
            ";; stop) /nowhere/run",
            "ExecStart=true \\\r\n  ; /nowhere/run",
            "sudo -u #1000 /nowhere/run",
            "logger 'job # 1'; /nowhere/run",
            "logger \"a \\\" # b\"; /nowhere/run",
            "# old line ends\r/nowhere/run",
            "a\0\0\n/nowhere/run",
        ] {
            assert_eq!(count(text), 1, "{text}");
        }
        for text in [
            "/nowhere/run.sh /nowhere/run2 /nowhere /old/nowhere/run nowhere/run ${ROOT}/nowhere/run",
            "  # /nowhere/run",
            "#EnvironmentFile=/nowhere/run",
            "#include_dir = '/nowhere/run'",
            "#0 3 * * * root A=1 /nowhere/run",
            "# a \\\n# /nowhere/run",
            "; /nowhere/run",
            "// /nowhere/run",
            "true 'a' # /nowhere/run",
        ] {
            assert_eq!(count(text), 0, "{text}");
        }
    }

    #[test]
    fn text_in_other_encodings_is_not_binary() {
        let units = "\u{feff}\u{101} /nowhere/run".encode_utf16();
        let little_endian = Vec::from_iter(units.clone().flat_map(u16::to_le_bytes));
        let big_endian = Vec::from_iter(units.flat_map(u16::to_be_bytes));
        for text in [&little_endian[..], &big_endian, b"caf\xe9 /nowhere/run", b"\0\0/nowhere/run"] {
            assert!(!is_binary(text) && refers_to(text, Path::new("/nowhere/run")), "{text:?}");
            assert!(managed_lines(text)[0].ends_with("/nowhere/run"), "{text:?}");
        }
        assert!(is_binary(b"\x7fELF\x02\x01\x01\0/nowhere/run") && is_binary(&[0; 2000]));
    }
}
