//! The subscriptions, in a tree of directories: entries are stored by name in the node of their directory. Pure.
//!
//! A node is a directory on the way to a subscription, or below a subscribed tree.
//! [`registry`](crate::system::watches::registry) records in each node whether the directory exists and which kernel
//! watch it has. This module never asks the system.

use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt as _};
use mgmt_engine::resource::Signal;
use slab::Slab;

use crate::system::watches::kernel::NameEvent;
use crate::system::watches::touched::{Touch, TouchedPaths};

pub(super) type Name = Arc<OsStr>;
pub(super) type NodeId = usize;
pub(super) type SubscriptionId = usize;

/// No node or subscription. Saves the space that an `Option` would take.
const NO_INDEX: usize = usize::MAX;

/// The root directory, which always has a node.
pub(super) const ROOT: NodeId = 0;

/// The most symbolic links between a path and its directory, as in the kernel.
const LINK_HOPS_MAX: usize = 40;

/// Why the kernel's events are not enough for a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WatchProblem {
    /// The limit for watches was reached.
    Limit,
    /// There is no inotify instance.
    NoInstance,
    /// The directory may not be read.
    Denied,
    /// Other hosts or processes can change the directory without an event.
    Remote,
}

#[derive(Debug)]
pub(super) struct DirectoryNode {
    pub(super) parent: NodeId,
    pub(super) name: Name,
    entries: HashMap<Name, NodeEntry>,
    /// The number of entries with a subscription.
    subscribed_entries: u32,
    /// Subscriptions to this directory and everything below it.
    tree_subscriptions: Vec<SubscriptionId>,
    /// The number of subscriptions and of link targets here and below. At zero, the node is needed only if it is in a
    /// subscribed tree.
    pub(super) use_count: u32,
    /// The number of subscriptions here and below.
    subs_below: u32,
    /// Whether the directory exists.
    pub(super) present: bool,
    /// The number of its kernel watch.
    pub(super) watch_number: Option<i32>,
    pub(super) problem: Option<WatchProblem>,
    /// If the entry is a symbolic link: the nodes that its path depends on. The last one is the target.
    pub(super) links: Vec<NodeId>,
    /// The nodes that have this node in `links`.
    pub(super) aliases: Vec<NodeId>,
}

/// A name in a directory: its first subscription, and its node if it is on the way to others.
#[derive(Debug, Clone, Copy)]
struct NodeEntry {
    first_subscription: SubscriptionId,
    child: NodeId,
}

#[derive(Debug)]
struct PathSubscription {
    signal: Signal,
    node: NodeId,
    /// The name of the entry; `None` for a tree.
    name: Option<Name>,
    /// The next subscription to the same entry.
    next: SubscriptionId,
}

/// A subscription that has ended.
#[derive(Debug)]
pub(super) struct EndedSubscription {
    pub(super) node: NodeId,
    /// The name of its entry; `None` for a tree.
    pub(super) name: Option<Name>,
    /// Returned to the caller, because dropping it may run other code, which must not happen under a lock.
    pub(super) signal: Signal,
}

/// The work of one turn: nodes to arm, and subscriptions to raise.
#[derive(Debug, Default)]
pub(super) struct WatchTurn {
    /// Nodes whose path may lead to another directory now.
    pub(super) nodes: Vec<NodeId>,
    /// May contain duplicates.
    pub(super) subscriptions: Vec<SubscriptionId>,
}

/// All nodes and subscriptions.
#[derive(Debug)]
pub(super) struct Trie {
    nodes: Slab<DirectoryNode>,
    subscriptions: Slab<PathSubscription>,
    trees: usize,
    /// What was touched, for the subscriptions that want to know.
    records: HashMap<SubscriptionId, TouchedPaths>,
}

impl Trie {
    pub(super) fn new() -> Self {
        let mut nodes = Slab::new();
        nodes.insert(DirectoryNode::new(NO_INDEX, OsStr::new("").into()));
        Self { nodes, subscriptions: Slab::new(), trees: 0, records: HashMap::new() }
    }

    pub(super) fn subs_count(&self) -> usize {
        self.subscriptions.len()
    }

    pub(super) fn node_ids(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|(id, _)| id)
    }

    /// The name of each subscription to an entry.
    pub(super) fn subscribed_names(&self) -> impl Iterator<Item = &OsStr> {
        self.subscriptions.iter().filter_map(|(_, subscription)| subscription.name.as_deref())
    }

    pub(super) fn node(&self, id: NodeId) -> &DirectoryNode {
        &self.nodes[id]
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> &mut DirectoryNode {
        &mut self.nodes[id]
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.nodes.contains(id)
    }

    /// The node of `name` in `parent`, if there is one.
    pub(super) fn child(&self, parent: NodeId, name: &OsStr) -> Option<NodeId> {
        self.nodes[parent].entries.get(name).map(|entry| entry.child).filter(|child| *child != NO_INDEX)
    }

    /// Creates a node for `name` in `parent`, which must not have one.
    pub(super) fn add_child(&mut self, parent: NodeId, name: &OsStr) -> NodeId {
        let name: Name = match self.nodes[parent].entries.get_key_value(name) {
            Some((known, _)) => Arc::clone(known),
            None => name.into(),
        };
        let child = self.nodes.insert(DirectoryNode::new(parent, Arc::clone(&name)));
        self.nodes[parent].entries.entry(name).or_insert(NodeEntry { first_subscription: NO_INDEX, child }).child =
            child;
        child
    }

    pub(super) fn children(&self, id: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes[id].entries.values().map(|entry| entry.child).filter(|child| *child != NO_INDEX)
    }

    /// The path of the node as the subscriber wrote it.
    pub(super) fn path(&self, id: NodeId) -> PathBuf {
        let mut names = Vec::new();
        let mut current = id;
        while current != ROOT {
            names.push(&*self.nodes[current].name);
            current = self.nodes[current].parent;
        }
        [OsStr::new("/")].into_iter().chain(names.into_iter().rev()).collect()
    }

    /// The path of the node's directory with symbolic links resolved. A loop of links stays unresolved: each round of
    /// it may add names, and nodes for those would make the next round longer still.
    pub(super) fn real_path(&self, id: NodeId) -> PathBuf {
        let (mut current, mut hops, mut names) = (id, 0, Vec::new());
        while current != ROOT {
            match self.nodes[current].links.last() {
                Some(_) if hops == LINK_HOPS_MAX => return self.path(id),
                Some(target) => {
                    current = *target;
                    hops += 1;
                }
                None => {
                    names.push(&*self.nodes[current].name);
                    current = self.nodes[current].parent;
                }
            }
        }
        [OsStr::new("/")].into_iter().chain(names.into_iter().rev()).collect()
    }

    /// Whether the node is inside a subscribed tree. Trees do not extend through symbolic links below them.
    pub(super) fn is_in_tree(&self, id: NodeId) -> bool {
        if self.trees == 0 {
            return false;
        }
        let mut current = id;
        loop {
            let node = &self.nodes[current];
            if !node.tree_subscriptions.is_empty() {
                return true;
            }
            if current == ROOT || !node.links.is_empty() {
                return false;
            }
            current = node.parent;
        }
    }

    /// Whether the directory's entries are subscribed, so that it is not just on the way to others. `link` tells
    /// whether the entry is a symbolic link.
    pub(super) fn needs_entry_events(&self, id: NodeId, link: bool) -> bool {
        let node = &self.nodes[id];
        node.subscribed_entries > 0
            || !node.tree_subscriptions.is_empty()
            || (!link && id != ROOT && self.is_in_tree(node.parent))
    }

    /// The same for the present type of the entry.
    pub(super) fn needs_entry_events_now(&self, id: NodeId) -> bool {
        self.needs_entry_events(id, !self.nodes[id].links.is_empty())
    }

    /// Whether `id` is `ancestor` or is below it.
    pub(super) fn is_at_or_below(&self, id: NodeId, ancestor: NodeId) -> bool {
        let mut current = id;
        while current != ancestor {
            if current == ROOT {
                return false;
            }
            current = self.nodes[current].parent;
        }
        true
    }

    /// Adds a subscription to `name` in `directory`. Without a name, it is for the whole tree below `directory`.
    pub(super) fn subscribe(&mut self, directory: NodeId, name: Option<&OsStr>, signal: Signal) -> SubscriptionId {
        let Some(name) = name else {
            let id =
                self.subscriptions.insert(PathSubscription { signal, node: directory, name: None, next: NO_INDEX });
            self.nodes[directory].tree_subscriptions.push(id);
            self.trees += 1;
            self.add_uses(directory, 1, 1);
            return id;
        };
        let node = &mut self.nodes[directory];
        let known: Name = match node.entries.get_key_value(name) {
            Some((known, _)) => Arc::clone(known),
            None => name.into(),
        };
        let entry = node
            .entries
            .entry(Arc::clone(&known))
            .or_insert(NodeEntry { first_subscription: NO_INDEX, child: NO_INDEX });
        node.subscribed_entries += u32::from(entry.first_subscription == NO_INDEX);
        entry.first_subscription = self.subscriptions.insert(PathSubscription {
            signal,
            node: directory,
            name: Some(known),
            next: entry.first_subscription,
        });
        let id = entry.first_subscription;
        self.add_uses(directory, 1, 1);
        id
    }

    /// Ends a subscription. The node stays until [`Self::is_unneeded`] reports that it is not needed.
    pub(super) fn unsubscribe(&mut self, id: SubscriptionId) -> EndedSubscription {
        let subscription = self.subscriptions.remove(id);
        self.records.remove(&id);
        let node = &mut self.nodes[subscription.node];
        if let Some(name) = &subscription.name {
            let entry = node.entries.get_mut(name).expect("an entry stays while it has a subscription");
            if entry.first_subscription == id {
                entry.first_subscription = subscription.next;
            } else {
                let mut previous = entry.first_subscription;
                while self.subscriptions[previous].next != id {
                    previous = self.subscriptions[previous].next;
                }
                self.subscriptions[previous].next = subscription.next;
            }
            if entry.first_subscription == NO_INDEX {
                node.subscribed_entries -= 1;
                if entry.child == NO_INDEX {
                    node.entries.remove(name);
                }
            }
        } else {
            node.tree_subscriptions.retain(|tree| *tree != id);
            self.trees -= 1;
        }
        self.add_uses(subscription.node, -1, -1);
        EndedSubscription { node: subscription.node, name: subscription.name, signal: subscription.signal }
    }

    /// Records that the link at `from` depends on `to`.
    pub(super) fn add_link(&mut self, from: NodeId, to: NodeId) {
        self.nodes[to].aliases.push(from);
        self.add_uses(to, 1, 0);
    }

    pub(super) fn remove_link(&mut self, from: NodeId, to: NodeId) {
        let aliases = &mut self.nodes[to].aliases;
        if let Some(index) = aliases.iter().position(|alias| *alias == from) {
            aliases.swap_remove(index);
            self.add_uses(to, -1, 0);
        }
    }

    fn add_uses(&mut self, id: NodeId, use_change: i32, subscription_change: i32) {
        let mut current = id;
        while current != NO_INDEX {
            let node = &mut self.nodes[current];
            node.use_count = node.use_count.checked_add_signed(use_change).expect("each removal follows an addition");
            node.subs_below =
                node.subs_below.checked_add_signed(subscription_change).expect("each removal follows an addition");
            current = node.parent;
        }
    }

    /// Whether the node is not needed any more.
    pub(super) fn is_unneeded(&self, id: NodeId) -> bool {
        let node = &self.nodes[id];
        id != ROOT && node.use_count == 0 && !(node.present && self.is_in_tree(id))
    }

    /// If the node is kept only by links that no subscription needs, returns these links, which form a loop.
    pub(super) fn link_loop(&self, id: NodeId) -> Vec<NodeId> {
        let (mut links, mut stack) = (Vec::new(), vec![id]);
        while let Some(current) = stack.pop() {
            let node = &self.nodes[current];
            if node.subs_below > 0 {
                return Vec::new();
            }
            // No link leads here or below, where a tree may have any number of directories.
            if node.use_count == 0 {
                continue;
            }
            stack.extend(self.children(current));
            for alias in &node.aliases {
                if !links.contains(alias) {
                    links.push(*alias);
                    stack.push(*alias);
                }
            }
        }
        links
    }

    /// Removes a node without children.
    pub(super) fn remove(&mut self, id: NodeId) -> DirectoryNode {
        let node = self.nodes.remove(id);
        let entries = &mut self.nodes[node.parent].entries;
        if let Some(entry) = entries.get_mut(&node.name) {
            entry.child = NO_INDEX;
            if entry.first_subscription == NO_INDEX {
                entries.remove(&node.name);
            }
        }
        node
    }

    /// Handles an event on `name` in `directory`: collects subscriptions to raise and nodes to arm again.
    pub(super) fn handle_event(&mut self, directory: NodeId, name: &OsStr, event: NameEvent, turn: &mut WatchTurn) {
        let entry = self.nodes[directory]
            .entries
            .get(name)
            .copied()
            .unwrap_or(NodeEntry { first_subscription: NO_INDEX, child: NO_INDEX });
        self.collect_list(entry.first_subscription, turn);
        let touch = if event.replaced || event.written { Touch::Whole } else { Touch::Attributes };
        self.record_in_list(entry.first_subscription, touch);
        self.record_in_trees(directory, name, touch);
        if name.is_empty() {
            turn.nodes.extend(event.replaced.then_some(directory));
        } else if entry.child != NO_INDEX {
            let denied = self.nodes[entry.child].problem == Some(WatchProblem::Denied);
            turn.nodes.extend((event.replaced || denied).then_some(entry.child));
        } else if event.directory && self.is_in_tree(directory) {
            let child = self.add_child(directory, name);
            turn.nodes.push(child);
        }
        self.collect_trees(directory, turn);
    }

    /// Collects all subscriptions in this directory.
    pub(super) fn collect_entries(&self, id: NodeId, turn: &mut WatchTurn) {
        for entry in self.nodes[id].entries.values() {
            self.collect_list(entry.first_subscription, turn);
        }
        self.collect_trees(id, turn);
    }

    fn collect_list(&self, first: SubscriptionId, turn: &mut WatchTurn) {
        let mut current = first;
        while current != NO_INDEX {
            turn.subscriptions.push(current);
            current = self.subscriptions[current].next;
        }
    }

    /// Collects the subscribed trees that contain `id`.
    fn collect_trees(&self, id: NodeId, turn: &mut WatchTurn) {
        let mut current = if self.trees == 0 { NO_INDEX } else { id };
        while current != NO_INDEX {
            let node = &self.nodes[current];
            turn.subscriptions.extend_from_slice(&node.tree_subscriptions);
            current = if node.links.is_empty() { node.parent } else { NO_INDEX };
        }
    }

    /// Collects all subscriptions that depend on `id` or on anything below it, also through symbolic links.
    pub(super) fn collect_below(&self, id: NodeId, turn: &mut WatchTurn) {
        let mut stack = vec![id];
        let mut seen = std::collections::HashSet::new();
        while let Some(current) = stack.pop() {
            if seen.insert(current) {
                self.collect_entries(current, turn);
                stack.extend(self.children(current));
                stack.extend(&self.nodes[current].aliases);
            }
        }
    }

    /// The signals of a turn, without duplicates.
    pub(super) fn signals(&self, turn: &mut WatchTurn) -> Vec<Signal> {
        turn.subscriptions.sort_unstable();
        turn.subscriptions.dedup();
        turn.subscriptions
            .drain(..)
            .filter_map(|id| self.subscriptions.get(id))
            .map(|subscription| subscription.signal.clone())
            .collect()
    }

    /// The signals of all subscriptions.
    pub(super) fn all_signals(&self) -> Vec<Signal> {
        self.subscriptions.iter().map(|(_, subscription)| subscription.signal.clone()).collect()
    }

    /// All nodes that lead to the directory at `path`, which has no symbolic links on the way.
    pub(super) fn nodes_reaching(&self, path: &Path) -> Vec<NodeId> {
        let mut nodes = vec![ROOT];
        self.add_aliases(&mut nodes);
        for part in path.components() {
            if let Component::Normal(name) = part {
                nodes = nodes.into_iter().filter_map(|node| self.child(node, name)).collect();
                self.add_aliases(&mut nodes);
            }
        }
        nodes
    }

    fn add_aliases(&self, nodes: &mut Vec<NodeId>) {
        let mut index = 0;
        while let Some(node) = nodes.get(index).copied() {
            for alias in &self.nodes[node].aliases {
                // Only the last node in `links` is the target. The others are on the way to it.
                if self.nodes[*alias].links.last() == Some(&node) && !nodes.contains(alias) {
                    nodes.push(*alias);
                }
            }
            index += 1;
        }
    }
}

/// Records the paths of events, relative to the subscribed path.
impl Trie {
    pub(super) fn start_recording(&mut self, id: SubscriptionId) {
        self.records.insert(id, TouchedPaths::default());
    }

    /// What was touched since the last call. That is everything for a subscription that does not record.
    pub(super) fn take_touched(&mut self, id: SubscriptionId) -> TouchedPaths {
        self.records.get_mut(&id).map_or_else(TouchedPaths::everything, std::mem::take)
    }

    /// Whether a subscription needs the events of this directory.
    pub(super) fn depends_on(&self, id: SubscriptionId, directory: NodeId) -> bool {
        let PathSubscription { node, name, .. } = &self.subscriptions[id];
        self.is_at_or_below(*node, directory) || (name.is_none() && self.is_at_or_below(directory, *node))
    }

    /// Records that anything in a directory may have changed while it was not watched.
    pub(super) fn record_directory(&mut self, id: NodeId) {
        let lists: Vec<_> = self.nodes[id].entries.values().map(|entry| entry.first_subscription).collect();
        lists.into_iter().for_each(|first| self.record_in_list(first, Touch::Whole));
        self.record_in_trees(id, OsStr::new(""), Touch::Whole);
    }

    fn record_in_list(&mut self, first: SubscriptionId, touch: Touch) {
        let mut current = if self.records.is_empty() { NO_INDEX } else { first };
        while current != NO_INDEX {
            if let Some(record) = self.records.get_mut(&current) {
                record.add(Path::new(""), touch);
            }
            current = self.subscriptions[current].next;
        }
    }

    fn record_in_trees(&mut self, directory: NodeId, name: &OsStr, touch: Touch) {
        if self.records.is_empty() {
            return;
        }
        let (mut current, mut names) = (directory, vec![name]);
        while current != NO_INDEX {
            let node = &self.nodes[current];
            for id in &node.tree_subscriptions {
                if let Some(record) = self.records.get_mut(id) {
                    record.add(&names.iter().rev().collect::<PathBuf>(), touch);
                }
            }
            names.push(&node.name);
            current = if node.links.is_empty() { node.parent } else { NO_INDEX };
        }
    }
}

impl DirectoryNode {
    fn new(parent: NodeId, name: Name) -> Self {
        Self {
            parent,
            name,
            entries: HashMap::new(),
            subscribed_entries: 0,
            tree_subscriptions: Vec::new(),
            use_count: 0,
            subs_below: 0,
            present: false,
            watch_number: None,
            problem: None,
            links: Vec::new(),
            aliases: Vec::new(),
        }
    }
}
