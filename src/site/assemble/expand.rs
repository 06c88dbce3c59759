//! Expands graph files without `graph:` into one plain document: fills in values and templates, repeats and leaves out
//! items, and includes modules.
//!
//! YAML is parsed first, so every node keeps its position. What other hosts announce can make a resource wait, but
//! cannot make the graph invalid.

mod collect;
mod evaluate;
mod expander;
mod fields;
mod items;
mod layers;
mod merge;
mod module_order;
mod modules;
mod output;
mod plain_yaml;
mod revisit;
mod rounds;
mod script_kinds;
mod shapes;
mod site;
mod trail;
mod typos;
mod values;
mod write;

pub use collect::MESH_ITEM_KEYS;
pub use layers::LAYER_KEYS;
pub use modules::USE_KEYS;
pub use output::used_values::{UsedValue, UsedValues};
pub use output::{Expansion, HostInputs, ShownValue};
pub(super) use site::changes::ChangedInputs;
pub use site::named_files::NamedFiles;
pub use site::sensitive_lines::SensitiveLines;
pub use site::unread_files::UnreadFiles;
pub use site::{GraphSite, SiteProbe};
pub(super) use trail::ExpansionTrail;
