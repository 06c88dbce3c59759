//! The topics of `mgmt explain`, for its argument and for shell completions.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use clap::{Arg, Command};

use mgmt_agent::kinds::KINDS;
use mgmt_resources::kinds::script::LIBRARY;

/// Topics besides the kinds, with a summary of each.
pub const TOPICS: [(&str, &str); 19] = [
    ("meta", "meta parameters: how any resource is treated"),
    ("graph", "the graph file: its keys, edges, and the keys that every resource has"),
    ("edges", "automatic edges: which resources wait for which others"),
    ("values", "values, their types, `entries`, and {{ expressions }}"),
    ("layers", "other values for some hosts"),
    ("loops", "`for`, `when` and `hosts`: how often and where an item is made"),
    ("templates", "Jinja files, with their filters and functions"),
    ("modules", "`use`: graph files with parameters, and directories of files"),
    ("kinds", "kinds of your own: a manifest and a script"),
    ("facts", "what expressions know about the host"),
    ("collect", "what other hosts announce and export"),
    ("waiting", "values that are not there yet; `check` and `once`"),
    ("secrets", "encrypted value files"),
    ("tests", "expectations that a site or module keeps, for `mgmt test`"),
    ("upgrade", "what an upgraded host holds, because earlier releases read its graph differently"),
    ("deploy", "how `mgmt deploy` tries a version"),
    ("etcd", "let programs that need an etcd use the mesh"),
    ("settings", "the settings of the service, in /etc/mgmt/agent.yaml"),
    ("exit-codes", "what each exit code means, and what to do"),
];

/// Accepts any topic, and offers the known ones to shell completions.
#[derive(Debug, Clone, Copy)]
pub struct TopicParser;

impl TypedValueParser for TopicParser {
    type Value = String;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<String, clap::Error> {
        StringValueParser::new().parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let topics = KINDS
            .iter()
            .map(|info| info.name)
            .chain(LIBRARY.iter().map(|kind| kind.name))
            .chain(TOPICS.iter().map(|(name, _)| *name));
        Some(Box::new(topics.map(PossibleValue::new)))
    }
}
