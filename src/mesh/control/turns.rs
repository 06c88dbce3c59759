//! Turns to reboot: places of a cluster semaphore that have no lease, and so outlast the agent and the boot.
//!
//! A turn is the entry `m/mgmt-turn-PLACE-NAME/HOST`, with the value `BOOT_ID COUNT`. Every host may write its own entry,
//! and a transaction does so only while the map is empty and the lock `NAME` has no holder. A turn does not block that
//! lock, because the host that returns may need it to become ready. That host adds the word `back` to the value.

use std::time::Duration;

use mgmt_store::command::{Compare, Prefix, Test, Txn, TxnOp};
use mgmt_store::model::limits::LOCK_HOLDERS_MAX;
use mgmt_store::{Key, Keyspace, Revision, StoreCallError};

use crate::control::lock_name::LockName;
use crate::node::Node;

/// Leaves room for the prefix in the name of a map.
const NAME_BYTES_MAX: usize = 200;

/// The turn of one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebootTurn {
    /// Deleting this key ends the turn.
    pub key: Key,
    /// The semaphore, without `cluster/`.
    pub name: String,
    /// The holder.
    pub host: String,
    /// The boot in which the holder took it.
    pub boot: String,
    /// Whether the holder runs again after its reboot.
    pub is_back: bool,
    pub(super) count: u32,
    pub(super) taken_at: Revision,
}

impl RebootTurn {
    /// The turns of all semaphores.
    pub fn all(keyspace: &Keyspace) -> impl Iterator<Item = Self> {
        keyspace.prefix(Key::REBOOT_TURNS).filter_map(|(key, entry)| {
            let (map, host) = key.as_str().strip_prefix(Key::REBOOT_TURNS)?.split_once('/')?;
            let value = String::from_utf8_lossy(&entry.value);
            let mut words = value.split(' ');
            Some(Self {
                key: key.clone(),
                name: map.split_once('-')?.1.to_owned(),
                host: host.to_owned(),
                boot: words.next()?.to_owned(),
                count: words.next().and_then(|count| count.parse().ok()).unwrap_or(1),
                is_back: words.next() == Some("back"),
                taken_at: entry.create_revision,
            })
        })
    }

    /// The hosts that have taken a turn before this host, and are not back. They may go down at any moment.
    pub fn ahead_of(keyspace: &Keyspace, host: &str) -> Vec<String> {
        let mut turns: Vec<_> = Self::all(keyspace).filter(|turn| !turn.is_back).collect();
        turns.sort_by_key(|turn| turn.taken_at);
        turns.into_iter().map(|turn| turn.host).take_while(|holder| holder != host).collect()
    }

    /// Tells the other masters that they can count on the holder again, unless the turn was freed.
    ///
    /// # Errors
    /// The store has refused, or has not answered.
    pub async fn mark_back(self, node: &Node, limit: Duration) -> Result<(), StoreCallError> {
        let value = format!("{} {} back", self.boot, self.count).into_bytes().into();
        let txn = Txn {
            compare: vec![Compare::Key(self.key.clone(), Test::Present(true))],
            then: vec![TxnOp::Put { key: self.key, value, lease: None }],
            otherwise: Vec::new(),
        };
        node.client.txn(txn, limit).await.map(drop)
    }
}

/// A cluster semaphore whose places are turns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TurnSemaphore {
    name: String,
    count: u32,
}

impl Default for TurnSemaphore {
    fn default() -> Self {
        Self { name: "reboot".to_owned(), count: 1 }
    }
}

impl TurnSemaphore {
    /// Reads `cluster/NAME` or `cluster/NAME:COUNT`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix("cluster/")?;
        let (name, count) = text.split_once(':').unwrap_or((text, "1"));
        let count = count.parse().ok().filter(|count| (1..=LOCK_HOLDERS_MAX).contains(count))?;
        let is_word =
            name.starts_with(char::is_alphanumeric) && name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
        (is_word && name.len() <= NAME_BYTES_MAX).then(|| Self { name: name.to_owned(), count })
    }

    /// The name, as `mgmt locks` shows it.
    pub fn name(&self) -> &str {
        &self.name
    }

    fn lock(&self) -> Key {
        Key::lock(&self.name).expect("the name is a short word")
    }

    fn map(&self, place: u32) -> String {
        format!("{}{place}-{}/", Key::REBOOT_TURNS, self.name)
    }

    /// The number of a free place.
    ///
    /// # Errors
    /// The hosts that hold the turns or the lock.
    pub fn free_place(&self, keyspace: &Keyspace) -> Result<u32, Vec<String>> {
        if let claims @ [_, ..] = &LockName::semaphore(&self.name).holders(keyspace)[..] {
            return Err(claims.iter().map(|claim| claim.host.to_string()).collect());
        }
        let holders: Vec<_> = RebootTurn::all(keyspace).filter(|it| it.name == self.name).map(|it| it.host).collect();
        let place = (0..self.count).find(|place| keyspace.prefix(&self.map(*place)).next().is_none());
        // After the count was lowered, a host may still have a higher place.
        place.filter(|_| holders.len() < self.count as usize).ok_or(holders)
    }

    /// Takes this place if it is still free. The store shows the result.
    ///
    /// # Errors
    /// The store has refused, or has not answered. The host may have the turn all the same.
    pub async fn acquire(&self, node: &Node, place: u32, boot: &str, limit: Duration) -> Result<(), StoreCallError> {
        let map = self.map(place);
        let key = Key::parse(&format!("{map}{}", node.host.name)).expect("the name is a short word");
        let is_empty = Compare::Empty(Prefix::parse(&map).expect("it is the start of a key"));
        let txn = Txn {
            compare: vec![is_empty, Compare::Key(self.lock(), Test::Present(false))],
            then: vec![TxnOp::Put { key, value: format!("{boot} {}", self.count).into_bytes().into(), lease: None }],
            otherwise: Vec::new(),
        };
        node.client.txn(txn, limit).await.map(drop)
    }
}
