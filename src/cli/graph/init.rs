//! `mgmt init`: writes a first graph, which works on any machine and needs no privileges.
//!
//! Writes the graph, and its schema for editors. It never overwrites a graph.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::Path;

use mgmt_base::failure::{Exit, Failure};
use mgmt_consensus::platform::random_u64;
use mgmt_host::shell::{quoted, quoted_if_needed};
use mgmt_host::system::files::{Durability, replace_file};
use mgmt_site::site_files::USUAL_GRAPH_FILE;

use crate::cli::{args, print};

/// The first graph.
const GRAPH: &str = include_str!("init/graph.yaml");
/// The word in it that the name of the site replaces.
const NAME_MARK: &str = "UNIQUE-NAME";
/// The most characters that this name takes from its directory.
const STEM_CHARS_MAX: usize = 32;

/// The file that the first line of the graph names.
const SCHEMA_FILE: &str = ".mgmt.schema.json";

/// Writes the graph, and creates its directory if it is missing.
///
/// # Errors
/// There already is a graph, or the file cannot be written.
pub fn run(args: &args::InitArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let directory = &args.directory;
    let failure = |operation: &str, error: std::io::Error| {
        Failure::new(Exit::CannotCreate, format!("cannot {operation} {}: {error}", directory.display()))
    };
    fs::create_dir_all(directory).map_err(|error| failure("create", error))?;
    let path = directory.join(USUAL_GRAPH_FILE);
    // `create_new` checks and creates in one step, so that no existing file can be lost.
    let mut file = match OpenOptions::new().write(true).create_new(true).open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let message =
                format!("{} already exists and was not overwritten: choose another directory", path.display());
            return Err(Failure::new(Exit::CannotCreate, message));
        }
        Err(error) => return Err(failure("write into", error)),
    };
    if let Err(error) = file.write_all(GRAPH.replace(NAME_MARK, &unique_name(directory)).as_bytes()) {
        // A partial graph would block the next attempt.
        drop(fs::remove_file(&path));
        return Err(Failure::new(Exit::Disk, format!("cannot write {}: {error}", path.display())));
    }
    let schema = crate::cli::help::schema::schema(&mgmt_site::assemble::shipped_kinds(mgmt_agent::kinds::KINDS));
    replace_file(&directory.join(SCHEMA_FILE), 0o644, Durability::Atomic, |file| writeln!(file, "{schema}"))
        .map_err(|error| failure("write into", error))?;
    print::text(&next_steps(directory, &path), out)?;
    Ok(Exit::Done)
}

/// The name for `prune`. It begins with a letter, so that YAML reads it as a text.
fn unique_name(directory: &Path) -> String {
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let allowed = name.chars().filter(|it| it.is_ascii_alphanumeric() || "-_.".contains(*it));
    let stem: String = allowed.skip_while(|it| !it.is_ascii_alphabetic()).take(STEM_CHARS_MAX).collect();
    format!("{}-{:08x}", if stem.is_empty() { "site" } else { &stem }, random_u64() as u32)
}

/// Suggests what to try next.
fn next_steps(directory: &Path, path: &Path) -> String {
    let (graph, files) = (shell_quoted(directory), shell_quoted(&directory.join("files")));
    format!(
        "Wrote {}.\nIt declares a directory, three files, a file that must be absent, and a command.\n\n\
        Try next:\n  \
        mgmt plan {graph}      # show what would change, change nothing\n  \
        mgmt apply {graph}     # apply the graph once\n  \
        mgmt run {graph}       # apply it and keep repairing drift; ^C stops\n\n\
        While `mgmt run` is running, in another terminal:\n  \
        cd {files}\n  \
        rm f2; sleep 1; cat f2           # f2 is recreated\n  \
        echo oops > f2; sleep 1; cat f2  # the contents are restored\n  \
        touch f4; sleep 1; ls            # f4 is removed again\n\n\
        To have the agent enforce the graph permanently, run this now and after each edit:\n  \
        sudo mgmt apply {graph} --agent\n",
        path.display(),
    )
}

/// A path, quoted for a shell.
fn shell_quoted(path: &Path) -> String {
    let text = path.display().to_string();
    // A leading dash would be read as an option.
    if text.starts_with('-') { quoted(&format!("./{text}")) } else { quoted_if_needed(&text) }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::cli::args;

    fn init(directory: &Path) -> (Result<Exit, Failure>, String) {
        let mut out = Vec::new();
        let result = run(&args::InitArgs { directory: directory.to_owned() }, &mut out);
        (result, String::from_utf8(out).expect("advice is text"))
    }

    #[test]
    fn one_graph_is_written_with_next_steps() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let directory = root.path().join("a/b");
        let (result, output) = init(&directory);
        assert_eq!(result, Ok(Exit::Done));
        assert!(output.contains(&format!("mgmt run {} ", directory.display())), "{output}");
        assert!(fs::read_to_string(directory.join(USUAL_GRAPH_FILE)).expect("it is there").contains("\nprune: b-"));
        assert!(directory.join(".mgmt.schema.json").is_file());
        assert_eq!(fs::read_dir(&directory).expect("it is there").count(), 2);
    }

    #[test]
    fn each_site_gets_a_name_of_its_own() {
        for (directory, stem) in
            [("/none/my: site.d", "mysite.d"), ("/none/-1e", "e"), ("/none/äö", "site"), ("/", "site")]
        {
            let name = unique_name(Path::new(directory));
            assert_eq!(name.rsplit_once('-').map(|(stem, digits)| (stem, digits.len())), Some((stem, 8)));
            assert_ne!(name, unique_name(Path::new(directory)));
        }
    }

    #[test]
    fn existing_files_are_not_overwritten() {
        let root = tempfile::tempdir().expect("a temporary directory");
        fs::write(root.path().join(USUAL_GRAPH_FILE), "mine").expect("a file");
        let (result, output) = init(root.path());
        let failure = result.expect_err("there is a graph");
        assert_eq!(failure.exit, Exit::CannotCreate);
        assert!(failure.to_string().contains("not overwritten"), "{failure:?}");
        assert_eq!(output, "");
        assert_eq!(fs::read_to_string(root.path().join(USUAL_GRAPH_FILE)).expect("it is there"), "mine");
        let (result, _) = init(&root.path().join(USUAL_GRAPH_FILE));
        assert_eq!(result.expect_err("a file is in the way").exit, Exit::CannotCreate);
    }

    #[test]
    fn the_graph_is_a_document() {
        let document = mgmt_site::document::parse(GRAPH.as_bytes()).expect("it parses");
        assert_matches!(document.root().value(), mgmt_site::document::YamlValue::Map(_));
    }

    #[test]
    fn paths_are_quoted_for_a_shell() {
        for (path, quoted) in [("a/b.yaml", "a/b.yaml"), ("a b", "'a b'"), ("it's", r"'it'\''s'"), ("-x", "'./-x'")] {
            assert_eq!(shell_quoted(Path::new(path)), quoted);
        }
    }
}
