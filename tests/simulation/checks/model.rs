//! A model of the store with a few maps. It is simple enough to be obviously correct, and need not be fast.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::history::{Index, OperationId, SimCompare, SimKeyChange, SimKeyValue, SimOperationCall, SimReply};

/// A change of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ModelEvent {
    pub(crate) revision: Index,
    pub(crate) key: String,
    /// The new value and version, or `None` if the key was deleted.
    pub(crate) now: Option<(String, u64)>,
}

/// The state after a number of entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoreModel {
    keys: BTreeMap<String, ModelKey>,
    leases: BTreeSet<u64>,
    /// The queue of each lock: leases with their fencing tokens. The first one holds the lock.
    locks: BTreeMap<String, VecDeque<(u64, Index)>>,
    /// The first answer to each operation, for repeated attempts.
    answers: BTreeMap<OperationId, SimReply>,
}

#[derive(Debug, Clone)]
struct ModelKey {
    found: SimKeyValue,
    lease: Option<u64>,
}

impl StoreModel {
    /// Applies an entry and returns its answer and events. A repeated operation gets its first answer again and changes
    /// nothing.
    ///
    /// The model cannot predict rejections (quotas, rates). It accepts those of the hosts and changes nothing.
    pub(crate) fn apply(
        &mut self,
        index: Index,
        id: Option<OperationId>,
        call: &SimOperationCall,
        reply: &SimReply,
    ) -> (SimReply, Vec<ModelEvent>) {
        if let SimReply::Refused(_) = reply {
            return (reply.clone(), Vec::new());
        }
        if let Some(before) = id.and_then(|id| self.answers.get(&id)) {
            return (before.clone(), Vec::new());
        }
        let (reply, events) = self.change(index, call);
        if let Some(id) = id {
            self.answers.insert(id, reply.clone());
        }
        (reply, events)
    }

    fn change(&mut self, index: Index, call: &SimOperationCall) -> (SimReply, Vec<ModelEvent>) {
        match call {
            SimOperationCall::Put { key, value, lease } => (SimReply::Done, vec![self.put(index, key, value, *lease)]),
            SimOperationCall::Delete { key } => {
                let events: Vec<_> = self.delete(index, key).into_iter().collect();
                (SimReply::Deleted(events.len() as u64), events)
            }
            SimOperationCall::Transaction { compares, then, otherwise } => {
                let held = compares.iter().all(|compare| self.holds(compare));
                let changes = if held { then } else { otherwise };
                (SimReply::Held(held), changes.iter().filter_map(|change| self.apply_change(index, change)).collect())
            }
            SimOperationCall::Grant => {
                self.leases.insert(index);
                (SimReply::Leased(index), Vec::new())
            }
            SimOperationCall::End { leases } => (SimReply::Done, self.end(index, leases)),
            SimOperationCall::Lock { name, lease } => (self.lock(index, name, *lease), Vec::new()),
            SimOperationCall::Unlock { name, lease } => {
                self.unlock(index, name, *lease);
                (SimReply::Done, Vec::new())
            }
            SimOperationCall::Read { prefix, .. } => (SimReply::Read(self.read(prefix)), Vec::new()),
            SimOperationCall::Other => (SimReply::Done, Vec::new()),
        }
    }

    /// All keys with a prefix.
    pub(crate) fn read(&self, prefix: &str) -> BTreeMap<String, SimKeyValue> {
        let beginning = self.keys.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        beginning.map(|(key, kept)| (key.clone(), kept.found.clone())).collect()
    }

    fn put(&mut self, index: Index, key: &str, value: &str, lease: Option<u64>) -> ModelEvent {
        let version = self.keys.get(key).map_or(1, |kept| kept.found.version + 1);
        let found = SimKeyValue { value: value.to_owned(), modified: index, version };
        self.keys.insert(key.to_owned(), ModelKey { found, lease });
        ModelEvent { revision: index, key: key.to_owned(), now: Some((value.to_owned(), version)) }
    }

    fn delete(&mut self, index: Index, key: &str) -> Option<ModelEvent> {
        self.keys.remove(key).map(|_| ModelEvent { revision: index, key: key.to_owned(), now: None })
    }

    fn apply_change(&mut self, index: Index, change: &SimKeyChange) -> Option<ModelEvent> {
        match change {
            SimKeyChange::Put { key, value } => Some(self.put(index, key, value, None)),
            SimKeyChange::Delete { key } => self.delete(index, key),
        }
    }

    fn holds(&self, compare: &SimCompare) -> bool {
        match compare {
            SimCompare::Value { key, is } => self.keys.get(key).map(|kept| &kept.found.value) == is.as_ref(),
            SimCompare::Modified { key, at } => self.keys.get(key).map_or(0, |kept| kept.found.modified) == *at,
        }
    }

    fn end(&mut self, index: Index, leases: &[u64]) -> Vec<ModelEvent> {
        let ended: BTreeSet<u64> = leases.iter().copied().filter(|lease| self.leases.remove(lease)).collect();
        let theirs = |kept: &ModelKey| kept.lease.is_some_and(|lease| ended.contains(&lease));
        let keys: Vec<_> = self.keys.iter().filter(|(_, kept)| theirs(kept)).map(|(key, _)| key.clone()).collect();
        let names: Vec<_> = self.locks.keys().cloned().collect();
        for (name, lease) in names.iter().flat_map(|name| ended.iter().map(move |lease| (name, *lease))) {
            self.unlock(index, name, lease);
        }
        keys.iter().filter_map(|key| self.delete(index, key)).collect()
    }

    fn lock(&mut self, index: Index, name: &str, lease: u64) -> SimReply {
        let line = self.locks.entry(name.to_owned()).or_default();
        if !line.iter().any(|(one, _)| *one == lease) {
            line.push_back((lease, index));
        }
        SimReply::Locked(line.front().filter(|(holder, _)| *holder == lease).map(|(_, fence)| *fence))
    }

    fn unlock(&mut self, index: Index, name: &str, lease: u64) {
        let Some(line) = self.locks.get_mut(name) else { return };
        let held = line.front().is_some_and(|(holder, _)| *holder == lease);
        line.retain(|(one, _)| *one != lease);
        // The fencing token of the next holder is the index at which it gets the lock, not that of its request.
        if let (true, Some(next)) = (held, line.front_mut()) {
            next.1 = index;
        }
    }
}
