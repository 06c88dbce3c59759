//! The answers about exports. The names of the fields are the keys that `--json` prints.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExportList {
    pub exports: Vec<StoredExport>,
    /// Used by a host but missing in the store: from an earlier mesh, or not published yet.
    pub not_in_the_store: Vec<ListedExport>,
    /// The hosts that have not reported what they collect.
    pub silent: Vec<HostRemark>,
    /// The number of collected or skipped exports that hosts have left out of their reports.
    pub more: u64,
    /// For each host, the maps in which it announces a value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub announcements: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedExport {
    pub host: String,
    /// That host is no longer a member.
    pub gone: bool,
    pub kind: String,
    pub name: String,
    /// A host with a reason collects it only in part.
    pub collected: Vec<HostRemark>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredExport {
    #[serde(flatten)]
    pub export: ListedExport,
    pub bytes: usize,
    pub revision: u64,
    pub skipped: Vec<HostRemark>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRemark {
    pub host: String,
    pub why: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExportsForgotten {
    /// The number of exports and announcements.
    pub forgotten: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The store had none, only the cache of this host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub here: bool,
}
