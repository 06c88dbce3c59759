//! This host as other hosts know it.
//!
//! Messages, records in the store and files are built from it.

use std::sync::Arc;

use mgmt_consensus::{ClusterId, PeerId};
use mgmt_store::HostName;
use mgmt_store::model::record::FeatureLevels;

/// This host in its cluster, or in the one that it is about to found or to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnHost {
    pub cluster: ClusterId,
    pub peer: PeerId,
    pub name: HostName,
    /// Its zone, from the largest part to the smallest.
    pub zone: Vec<Arc<str>>,
    /// The feature levels that this program supports.
    pub versions: FeatureLevels,
}

#[cfg(test)]
impl OwnHost {
    pub(crate) fn in_test(cluster: ClusterId, peer: PeerId, name: &str) -> Self {
        let name = HostName::parse(name).expect("tests use valid host names");
        Self { cluster, peer, name, zone: Vec::new(), versions: super::versions::SUPPORTED_LEVELS }
    }
}
