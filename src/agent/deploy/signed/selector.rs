//! The hosts that an operator means: by name, by pattern, or by labels.

pub use mgmt_site::host_choice::{HostLabels, HostSelector, label_list};
