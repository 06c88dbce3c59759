//! For fuzzing: the parsers of this kind, without a host.

use std::collections::BTreeMap;

use mgmt_host::system::packages::model::Provider;

use super::definition::{SourceDefinition, Verification};
use super::openpgp::parse_keys;
use super::others::OtherFile;
use crate::kinds::file::edited::FileEdit as _;

/// A file with this ending, without `deb https://h.test/debian stable main`. `None` if it does not have that source.
#[must_use]
pub fn without_source(ending: &str, contents: &[u8]) -> Option<Vec<u8>> {
    let source = SourceDefinition {
        name: "maker".to_owned(),
        provider: if ending == "repo" { Provider::Dnf } else { Provider::Apt },
        is_absent: false,
        url: "https://h.test/debian".to_owned(),
        types: vec!["deb".to_owned()],
        suites: vec!["stable".to_owned()],
        components: vec!["main".to_owned()],
        architectures: Vec::new(),
        options: BTreeMap::new(),
        verification: Verification::OwnKey,
        shared_keys: BTreeMap::new(),
        pin: None,
    };
    let file = OtherFile { source, path: format!("other.{ending}").into(), heirs: None };
    Some(file.new_version(Some(contents)).ok()??.after)
}

/// The fingerprint and the text form of each key in a file. Empty if the file is refused.
#[must_use]
pub fn public_keys(file: &[u8]) -> Vec<(String, String)> {
    parse_keys(file).unwrap_or_default().iter().map(|key| (key.fingerprint.clone(), key.armored())).collect()
}
