//! Every verb, option and key of a resource that the last release offered is still accepted.

use clap::{Command, CommandFactory as _};
use mgmt::cli::args::CliArgs;
use mgmt_testkit::directory::ProgramDirectory;
use serde_json::Value;

/// Lines of `verb WORD…`, `option WORD… --NAME` and `key KIND NAME`, from the help and the schema of 0.4.0.
const OFFERED: &str = include_str!("../golden/interface-v6.txt");
/// The names that its manual or its help gives besides those.
const OTHER_NAMES: [&str; 6] = [
    "verb deploy back",
    "option run --converged-exit",
    "option run --yaml",
    "option run --seed",
    "option join --seed",
    "option events --tail",
];

/// The parser and the schema of the program. Hidden names and aliases count, because scripts that use them still work.
struct Interface {
    parser: Command,
    schema: Value,
}

impl Interface {
    fn of_program() -> Self {
        let mut parser = CliArgs::command();
        parser.build();
        let schema = ProgramDirectory::new().mgmt(["schema"]).expect_code(0).out;
        Self { parser, schema: serde_json::from_str(&schema).unwrap() }
    }

    fn accepts(&self, line: &str) -> bool {
        match line.split(' ').collect::<Vec<_>>().as_slice() {
            ["verb", words @ ..] => self.verb(words).is_some(),
            ["option", words @ .., option] => self.verb(words).is_some_and(|verb| has_option(verb, option)),
            ["key", kind, key] => self.has_key(&self.schema["definitions"]["resources"]["properties"][kind], key),
            _ => panic!("'{line}' is no verb, option or key"),
        }
    }

    fn verb(&self, words: &[&str]) -> Option<&Command> {
        words.iter().try_fold(&self.parser, |verb, word| verb.find_subcommand(word))
    }

    /// Whether any alternative of this part of the schema, or its items, has the key.
    fn has_key(&self, node: &Value, key: &str) -> bool {
        if let Some(reference) = node["$ref"].as_str() {
            return self.has_key(self.schema.pointer(reference.trim_start_matches('#')).unwrap(), key);
        }
        let single = ["items", "then", "else"].into_iter().filter_map(|name| node.get(name));
        let listed = ["anyOf", "oneOf", "allOf"].into_iter().filter_map(|name| node[name].as_array()).flatten();
        node["properties"].get(key).is_some() || single.chain(listed).any(|inner| self.has_key(inner, key))
    }
}

fn has_option(verb: &Command, option: &str) -> bool {
    let names = |argument: &clap::Arg| {
        let mut names = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
        names.any(|name| option.strip_prefix("--") == Some(name))
    };
    verb.get_arguments().any(names)
}

#[test]
fn all_verbs_options_and_keys_of_the_last_release_are_accepted() {
    let interface = Interface::of_program();
    let lost: Vec<_> = OFFERED.lines().chain(OTHER_NAMES).filter(|line| !interface.accepts(line)).collect();
    assert!(lost.is_empty(), "the program does not accept: {lost:#?}");
    assert_eq!(OFFERED.lines().count(), 2283, "the list of a release never changes");
}

#[test]
fn a_name_counts_only_in_its_own_place() {
    let interface = Interface::of_program();
    for line in ["verb get", "verb kv run", "option kv get --noop", "option nothing --noop", "key svc content"] {
        assert!(!interface.accepts(line), "{line}");
    }
}
