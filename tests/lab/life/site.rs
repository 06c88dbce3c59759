//! What a version of the site says, as plain values. The files in `site` make a graph of them.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_testkit::random::Random;
use serde::Serialize;

/// The first of each never leaves. The last release has made that virtual host, so it would only be named as a remnant,
/// and the last key of a graph waits for `mgmt prune`.
pub(super) const VHOSTS: [&str; 4] = ["shop", "blog", "wiki", "docs"];
pub(super) const PEOPLE: [&str; 4] = ["anna", "bela", "cleo", "dana"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SiteMistake {
    Graph,
    Nginx,
    Migration,
    Lockout,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum SiteEdit {
    Text,
    Firewall,
    /// One comes or goes.
    Vhost,
    Person,
}

impl SiteEdit {
    pub(super) const ALL: [Self; 4] = [Self::Text, Self::Firewall, Self::Vhost, Self::Person];
}

#[derive(Debug, Clone)]
pub(super) struct SiteVersion {
    /// With the text that each serves.
    pub(super) vhosts: BTreeMap<&'static str, String>,
    pub(super) people: BTreeSet<&'static str>,
    pub(super) has_open_admin_port: bool,
    pub(super) mistake: Option<SiteMistake>,
}

impl SiteVersion {
    pub(super) fn first() -> Self {
        let vhosts = [(VHOSTS[0], "first".to_owned())].into();
        Self { vhosts, people: PEOPLE[..3].iter().copied().collect(), has_open_admin_port: false, mistake: None }
    }

    pub(super) fn edited(mut self, edit: SiteEdit, random: &mut Random) -> Self {
        let text = format!("text-{}", random.below(1_000_000));
        let (vhost, person) = (random.pick(&VHOSTS[1..]), random.pick(&PEOPLE[1..]));
        match edit {
            SiteEdit::Text => self.vhosts.values_mut().for_each(|old| old.clone_from(&text)),
            SiteEdit::Firewall => self.has_open_admin_port ^= true,
            SiteEdit::Vhost if self.vhosts.contains_key(vhost) => self.vhosts.retain(|name, _| *name != vhost),
            SiteEdit::Vhost => self.vhosts.extend([(vhost, text)]),
            SiteEdit::Person => self.people = &self.people ^ &[person].into(),
        }
        self
    }

    /// The contents of `version.yaml`.
    pub(super) fn values(&self, key_of: impl Fn(&str) -> String) -> String {
        let people = BTreeMap::from_iter(self.people.iter().map(|name| (name, key_of(name))));
        let mistake = self.mistake.map_or_else(|| "".into(), |mistake| serde_json::json!(mistake));
        serde_json::json!({
            "vhosts": self.vhosts, "people": people, "admin_port": self.has_open_admin_port, "mistake": mistake,
        })
        .to_string()
    }
}
