//! The description of a kind of resource: its name, its parameters, and the function that builds a resource.
//!
//! `mgmt explain`, the reader of graph files and its "did you mean" hints all use these tables. The reader has already
//! converted each value to the type in the table, and has reported the values that do not fit.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use mgmt_engine::dyn_resource::AnyResource;
use mgmt_host::HostServices;
use mgmt_host::safety::removals::RemovalOwner;
use mgmt_host::system::files::privacy::SiteAccess;

use crate::privacy::FilePrivacy;
use crate::traits::KindTraits;
use crate::vocabulary::TimeUnit;

pub use crate::params::{ParamValue, Params};
pub use crate::relations::*;

/// The text that stands in a nested parameter for a member which an expression has left out.
pub const OMITTED: &str = "__mgmt_omitted__";

/// The heading of [`KindInfo::watches`], also in the notes of a script kind.
pub const WATCHES_HEADING: &str = "What is watched";
/// The heading of [`KindInfo::undo`], also in the notes of a script kind.
pub const UNDO_HEADING: &str = "What can be undone";

/// One kind of resource, such as `file`.
#[derive(Debug)]
pub struct KindInfo {
    /// The name in a graph file, in lower case.
    pub name: &'static str,
    /// One line: a lowercase fragment without a full stop.
    pub summary: &'static str,
    /// What the kind does, in paragraphs that are separated by empty lines. One that starts with `## ` is a heading.
    pub notes: &'static str,
    /// Paragraphs on what leads to a check, and on what a refresh does.
    pub watches: &'static str,
    /// What a deploy that goes back and `mgmt undo` restore. Empty if [`KindTraits::is_reversible`] says it all.
    pub undo: &'static str,
    /// A short graph that uses the kind.
    pub example: &'static str,
    /// Graphs for common tasks, separated by `---` lines. Each starts with its heading in a comment. May be empty.
    pub task_examples: &'static str,
    /// The parameters, in the order in which `mgmt explain` lists them.
    pub fields: &'static [ParamInfo],
    /// The names of the parameters that few graphs need. They are listed after the others.
    pub rare_fields: &'static [&'static str],
    /// What other code has to know about it.
    pub traits: KindTraits,
    /// Builds a resource from its parameters. Changes nothing on the host, because `mgmt validate` calls it too.
    pub build: fn(&mut Params, &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>>,
}

/// One parameter of a kind.
#[derive(Debug)]
pub struct ParamInfo {
    /// The key in the graph file.
    pub name: &'static str,
    /// The type of its values.
    pub param_type: ParamType,
    /// What applies when the parameter is not given, in words; empty if there is no default.
    pub default: &'static str,
    /// One or two sentences about the parameter.
    pub doc: &'static str,
}

/// A parameter: its key, its type, its default in words, and its description.
pub const fn field(name: &'static str, param_type: ParamType, default: &'static str, doc: &'static str) -> ParamInfo {
    ParamInfo { name, param_type, default, doc }
}

/// The type of a parameter's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParamType {
    /// Any scalar, as written in the file.
    Text,
    /// A path. Relative paths are resolved against the directory of the graph file. A trailing slash is kept.
    Path,
    /// A YAML 1.1 boolean.
    Bool,
    /// A whole number, 0 or more.
    Count,
    /// A time. A bare number is in seconds, and may have a fraction.
    Seconds,
    /// A time that is a whole number of this unit. Its value is a [`ParamValue::Count`].
    WholeTime(TimeUnit),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A list of texts. A single text counts as a list of one.
    Texts,
    /// A list of paths, resolved like [`ParamType::Path`].
    Paths,
    /// A map from text to text.
    TextMap,
    /// A map whose values may be lists and maps, and keep their types.
    Nested,
    /// Accepted so that old files load; has no effect.
    Ignored,
}

/// Everything besides the parameters that a kind may use to build a resource.
#[derive(Debug, Clone, Copy)]
pub struct BuildContext<'a> {
    /// The host that the resource runs on.
    pub host: &'a Arc<HostServices>,
    /// The entry of the kind, for a build function that serves several.
    pub kind: Option<&'static KindInfo>,
    /// The resource's name in this graph.
    pub name: &'a str,
    /// The name that the author gave the resource. It differs from `name` only for a resource collected from another
    /// host, whose `name` also contains that host. A parameter that defaults to the name defaults to this one.
    pub original_name: &'a str,
    /// Whether the graph file has the original format (`types:`), in which some defaults differ.
    pub original_format: bool,
    /// Whether the graph file begins with `graph: NAME`. Such files keep what they meant in the first release.
    pub is_first_format: bool,
    /// Whether contents, commands and output have to stay out of logs and reports.
    pub sensitive: bool,
    /// What other resources write into its file is known only in the second build.
    pub privacy: &'a FilePrivacy,
    /// Tells which sources are private. Without it, only the mode of a source counts.
    pub site_access: Option<&'a Arc<SiteAccess>>,
    /// Whether it has `state: absent`.
    pub wants_absence: bool,
    /// Whether the resource may be changed together with others of its kind, where that saves work (`meta.autogroup`).
    pub autogroup: bool,
    /// The limit of `meta.removals`.
    pub removals: Option<u32>,
    /// The paths of all resources of the graph. Empty in the first build; a resource that sets
    /// [`ResourceRelations::needs_graph_paths`] is built a second time with them.
    pub graph_paths: &'a Arc<GraphPaths>,
    /// The directory that the resource must not leave, because another host chose its path. Normalised. The resource's
    /// path starts with it and has no `.` or `..` part. Only `file` supports this.
    pub confined_to: Option<&'a Path>,
}

/// The value of [`BuildContext::graph_paths`] in the first build.
pub static NO_PATHS: LazyLock<Arc<GraphPaths>> = LazyLock::new(Arc::default);

impl<'a> BuildContext<'a> {
    /// This resource of the given kind, as the limit on removals knows it.
    pub(crate) fn removal_owner(&self, kind: &str) -> RemovalOwner {
        RemovalOwner { resource: format!("{kind}[{}]", self.name), limit: self.removals }
    }

    /// A context for a resource of this name, with defaults for everything else.
    #[must_use]
    pub fn new(host: &'a Arc<HostServices>, name: &'a str) -> Self {
        Self {
            host,
            kind: None,
            name,
            original_name: name,
            original_format: false,
            is_first_format: false,
            sensitive: false,
            privacy: const { &FilePrivacy::NONE },
            site_access: None,
            wants_absence: false,
            autogroup: true,
            removals: None,
            graph_paths: &NO_PATHS,
            confined_to: None,
        }
    }
}

/// A new resource, and what the rest of the program has to know about it.
#[derive(Debug)]
pub struct BuiltResource {
    pub resource: AnyResource,
    /// How it relates to the other resources of the graph.
    pub relations: ResourceRelations,
    /// Parameters that contradict others and are ignored.
    pub warnings: Vec<ParamProblem>,
}

/// An error in a parameter, or a warning about one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParamProblem {
    /// The parameter; empty if the problem concerns the resource as a whole.
    pub field: &'static str,
    /// The reason as a lowercase fragment, with the remedy where there is one.
    pub message: String,
    /// For a warning: whether `mgmt validate` and `--strict` refuse the file.
    pub is_mistake: bool,
}

impl ParamProblem {
    /// A problem with the parameter `field`.
    pub fn new(field: &'static str, message: impl Into<String>) -> Self {
        Self { field, message: message.into(), is_mistake: false }
    }

    /// A warning about something that is almost certainly wrong. `mgmt validate` and `--strict` refuse it.
    pub fn mistake(field: &'static str, message: impl Into<String>) -> Self {
        Self { is_mistake: true, ..Self::new(field, message) }
    }
}
