//! The answers to commands that administer a mesh: its masters, rules, tokens and backups. The names of the fields are
//! the keys that `--json` prints. Times are in RFC 3339, and the role of a host is `agent`, `master` or `admin`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreChanged {
    pub revision: u64,
    /// What the operator still has to do, in lines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Joined {
    pub role: String,
    /// The labels of the token, if they have had no effect because the host was a member already.
    pub unused_labels: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinAttempt {
    Joined(Joined),
    /// The token is valid and unused, and nothing has changed.
    WouldLose(JoinLoss),
}

/// The membership that a host gives up when it joins as a new peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinLoss {
    pub cluster: String,
    /// `None` if its copy of the store cannot be read.
    pub share: Option<MemberShare>,
}

/// What a member is to its mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberShare {
    pub is_master: bool,
    pub is_only_admin: bool,
    pub other_hosts: u64,
    pub keys: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MasterTarget {
    pub ideal: u8,
    /// Only if the request has set the number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleList {
    pub rules: Vec<WriteRule>,
}

/// Hosts that match a pattern may write the keys with a prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WriteRule {
    pub hosts: String,
    pub prefix: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewToken {
    pub id: String,
    /// The full text, with the secret.
    pub token: String,
    pub role: String,
    /// The only host that may use it.
    pub host: Option<String>,
    pub replace: bool,
    pub uses: u32,
    pub expires: String,
    pub seeds: Vec<String>,
    /// Absent for the first token of a new mesh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenList {
    pub tokens: Vec<ListedToken>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedToken {
    pub id: String,
    pub role: String,
    /// The only host that may use it.
    pub host: Option<String>,
    pub replace: bool,
    /// `None` without a limit.
    pub uses: Option<u32>,
    pub used: u32,
    pub expires: String,
    /// `good`, `used up` or `expired`.
    pub state: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenRevoked {
    pub id: String,
}

/// The result of one master's approval of a new admin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum AdminApproval {
    /// `missing` more masters have to approve. `others` names those that have not, with commas.
    Partial { missing: usize, others: String },
    /// This approval has made the majority.
    Complete { token: String, seeds: Vec<String> },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSummary {
    pub cluster: String,
    /// The host that has saved it.
    pub host: String,
    pub revision: u64,
    pub keys: u64,
    /// The number of entries in maps of hosts.
    pub maps: u64,
    pub exports: u64,
    pub bytes: u64,
    pub at: String,
    /// After a restore: the revision at which the mesh continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub goes_on_at: Option<u64>,
    /// After a restore: the directory with the previous data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aside: Option<String>,
}
