//! A list of hosts, and each of its entries.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mgmt_base::host_name;
use mgmt_site::host_choice::HostLabels;

use crate::login::SshTarget;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::ssh) struct ListedHost {
    /// `None` for a bare address: the host keeps the name of its machine.
    pub(in crate::ssh) name: Option<String>,
    pub(in crate::ssh) target: SshTarget,
    pub(in crate::ssh) labels: HostLabels,
    /// Whether the list is of a kind that can have labels.
    pub(in crate::ssh) states_labels: bool,
}

pub(in crate::ssh) struct HostList {
    pub(in crate::ssh) hosts: Vec<ListedHost>,
    /// Those of an inventory, also the empty ones.
    pub(in crate::ssh) groups: BTreeSet<String>,
}

impl FromIterator<ListedHost> for HostList {
    fn from_iter<T: IntoIterator<Item = ListedHost>>(hosts: T) -> Self {
        Self { hosts: hosts.into_iter().collect(), groups: BTreeSet::new() }
    }
}

impl ListedHost {
    /// `[NAME=][USER@]TARGET[:PORT]`
    pub(in crate::ssh) fn parse(entry: &str) -> Result<Self, String> {
        let (name, login) =
            entry.split_once('=').map_or((None, entry), |(name, login)| (Some(name.trim()), login.trim()));
        let (user, place) = login.rsplit_once('@').map_or((None, login), |(user, place)| (Some(user), place));
        let (host, port) =
            match place.rsplit_once(':').filter(|_| place.parse::<IpAddr>().is_err() && !place.ends_with(']')) {
                Some((host, port)) => (host, Some(port.parse().map_err(|_| format!("'{entry}' has no valid port"))?)),
                None => (place, None),
            };
        Self::new(name, user, host.trim_start_matches('[').trim_end_matches(']'), port)
    }

    pub(super) fn new(name: Option<&str>, user: Option<&str>, host: &str, port: Option<u16>) -> Result<Self, String> {
        let is_word = |word: &str| {
            let is_plain = |letter: char| letter.is_ascii_alphanumeric() || ".-_:%@\\".contains(letter);
            !word.is_empty() && !word.starts_with('-') && word.chars().all(is_plain)
        };
        let destination = user.map_or_else(|| host.to_owned(), |user| format!("{user}@{host}"));
        if !is_word(host) || !user.is_none_or(is_word) {
            return Err(format!("'{destination}' is not a valid host: write [NAME=][USER@]TARGET[:PORT]"));
        }
        let name = name.or(Some(host)).filter(|name| name.parse::<IpAddr>().is_err());
        let name =
            name.map(|name| host_name::resolve(Some(name), None)).transpose().map_err(|failure| failure.to_string())?;
        if name.as_deref().is_some_and(|name| host_name::is_same_host(name, "localhost")) {
            return Err("localhost cannot be used as a host name: write NAME=localhost".to_owned());
        }
        Ok(Self {
            name,
            target: SshTarget { destination, port, options: None },
            labels: HostLabels::new(),
            states_labels: false,
        })
    }

    pub(in crate::ssh) fn shown_name(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.target.to_string())
    }
}
