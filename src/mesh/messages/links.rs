//! Requests about the network between members: which addresses work, and which masters reach each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use mgmt_consensus::identity::RaftId;
use serde::{Deserialize, Serialize};

/// A request about links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinksRequest {
    /// To a master → [`LinksResponse::Addresses`]
    Addresses {},
    /// To a master: contact these members now → [`LinksResponse::Unreachable`]
    Probe {
        /// Their ids.
        members: Vec<RaftId>,
    },
    /// To the leader: let these masters probe each other → [`LinksResponse::Broken`]
    Survey {
        /// Their host names.
        masters: Vec<String>,
    },
}

/// The answer to a [`LinksRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinksResponse {
    /// The addresses at which members were last reached, by peer id.
    Addresses(BTreeMap<String, SocketAddr>),
    /// The members that did not answer.
    Unreachable(Vec<RaftId>),
    /// The pairs of masters in which neither reaches the other.
    Broken(Vec<(String, String)>),
}
