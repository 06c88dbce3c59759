//! The topics of `mgmt explain`, for its argument and for shell completions.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use clap::{Arg, Command};

use mgmt_agent::kinds::KINDS;
use mgmt_resources::kinds::script::LIBRARY;

/// Topics besides the kinds, with a summary of each.
pub const TOPICS: [(&str, &str); 20] = [
    ("meta", "retries, timeouts and other meta parameters"),
    ("graph", "the graph file format and common resource keys"),
    ("edges", "dependencies that mgmt adds automatically"),
    ("notify", "handlers: reload a service after a change"),
    ("values", "variables, `entries` and {{ expressions }}"),
    ("layers", "value overrides for selected hosts"),
    ("loops", "loops and conditions: `for`, `when`, `hosts`"),
    ("templates", "Jinja templates, filters and functions"),
    ("modules", "reusable graph files, included with `use`"),
    ("kinds", "custom resource kinds, written as scripts"),
    ("facts", "host information for use in expressions"),
    ("collect", "sharing values and resources between hosts"),
    ("waiting", "values not available yet; `check` and `once`"),
    ("secrets", "encrypted value files"),
    ("tests", "site and module tests for `mgmt test`"),
    ("reasons", "why a resource waits, is paused or failed"),
    ("deploy", "canary, health check and rollback settings"),
    ("etcd", "using the mesh as an etcd server"),
    ("settings", "agent settings in /etc/mgmt/agent.yaml"),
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
