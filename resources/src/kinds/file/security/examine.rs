//! For fuzzing: the parsers of ACLs and capabilities, without a host.

use super::acl::Acl;
use super::{capabilities, parse_acl};

/// The number of different entries in the text of an ACL. `None` if it is refused.
#[must_use]
pub fn count_acl_entries(text: &str) -> Option<usize> {
    parse_acl(&[text.to_owned()]).ok().map(|rules| rules.len())
}

/// The attribute of an ACL, with the entries that the kernel requires.
#[must_use]
pub fn completed_acl(attribute: &[u8]) -> Vec<u8> {
    let acl = Acl::decode(attribute);
    acl.completed(acl.plain_bits().unwrap_or(0o640), false).encode()
}

/// Capabilities as a message shows them. `None` if they are refused.
#[must_use]
pub fn described_capabilities(text: &str) -> Option<String> {
    capabilities::encode(&[text.to_owned()]).ok().map(|attribute| capabilities::describe(&attribute))
}
