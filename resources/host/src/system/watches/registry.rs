//! Keeps the kernel's watches in step with the trie.
//!
//! One rule makes this safe: a directory is watched *before* the next name is looked up in it. Any later change of that
//! lookup is an event. An event on a name on the way arms everything below that name again and raises its
//! subscriptions. A path may therefore be replaced while it is being armed, because the event that reports it is
//! already in the queue.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt as _, HashSet, HashSetExt as _};
use inotify::Inotify;
use mgmt_engine::resource::Signal;

use crate::system::files::OWN_TEMP_PREFIX;
use crate::system::watches::kernel::{self, AddWatchResult, KernelWatches, NameEvent, WatchDescriptor, WatchMode};
use crate::system::watches::origins::{MarkedDirectory, OriginObserver};
use crate::system::watches::trie::{NodeId, ROOT, SubscriptionId, Trie, WatchProblem, WatchTurn};

/// How often a node is armed in one turn. Usually that is once, or twice if a symbolic link and its target depend on
/// each other. The limit matters for links that form a loop.
const ARMS_PER_TURN_MAX: u8 = 8;

/// The most symbolic links that are followed within links, as in the kernel.
const NESTED_LINKS_MAX: u8 = 40;

/// A kernel watch, with all nodes whose paths lead to its inode.
#[derive(Debug)]
pub(super) struct KernelWatch {
    descriptor: WatchDescriptor,
    nodes: Vec<NodeId>,
    with_entries: bool,
}

/// All subscriptions and watches of the process. Protected by one lock.
#[derive(Debug)]
pub(super) struct WatchRegistry {
    pub(super) trie: Trie,
    kernel: KernelWatches,
    pub(super) kernel_watches: HashMap<i32, KernelWatch>,
    /// Nodes for which the kernel's events are not enough.
    pub(super) problem_nodes: HashSet<NodeId>,
    /// Nodes whose problem may not have been logged yet.
    pub(super) unlogged: Vec<NodeId>,
    /// Nodes that were created while a directory was read, and are not armed yet.
    new_nodes: Vec<NodeId>,
    /// Nodes that a symbolic link no longer leads to, and that may not be needed any more.
    unlinked_nodes: Vec<NodeId>,
    /// Warnings that have been logged.
    pub(super) logged: HashSet<String>,
    /// Set if an event may have been missed. The next turn then checks everything.
    needs_full_check: bool,
    pub(super) overflows: u64,
    /// Paths that are followed through symbolic links.
    pub(super) followed: FollowedPaths,
    /// The number of nested symbolic links that are being followed.
    link_depth: u8,
    /// Observes the directories whose entries are watched.
    observer: Option<Arc<OriginObserver>>,
}

impl WatchRegistry {
    pub(super) fn new(kernel: KernelWatches) -> Self {
        let mut registry = Self {
            trie: Trie::new(),
            kernel,
            kernel_watches: HashMap::new(),
            problem_nodes: HashSet::new(),
            unlogged: Vec::new(),
            new_nodes: Vec::new(),
            unlinked_nodes: Vec::new(),
            logged: HashSet::new(),
            needs_full_check: false,
            overflows: 0,
            followed: FollowedPaths::default(),
            link_depth: 0,
            observer: None,
        };
        // There are no subscriptions yet, so this raises nothing and follows no link.
        registry.arm(ROOT);
        registry
    }

    /// How often the kernel's queue has overflowed.
    pub(super) fn overflows(&self) -> u64 {
        self.overflows
    }

    /// Whether the next turn has to start without waiting for an event.
    pub(super) fn is_full_check_due(&self) -> bool {
        self.needs_full_check
    }

    /// Uses this inotify instance from now on. The next turn arms all watches.
    pub(super) fn connect(&mut self, inotify: &Inotify) {
        self.kernel.connect(inotify);
        self.needs_full_check = true;
    }

    /// Tells this observer about all present and future subscriptions.
    pub(super) fn set_observer(&mut self, observer: Option<Arc<OriginObserver>>) {
        self.observer = observer;
        if let Some(observer) = &self.observer {
            self.trie.subscribed_names().for_each(|name| observer.marks.add_name(name));
            self.trie.node_ids().for_each(|id| self.update_mark(id));
        }
    }

    fn update_mark(&self, id: NodeId) {
        let Some(observer) = &self.observer else { return };
        let number = self.trie.node(id).watch_number.filter(|_| self.trie.needs_entry_events_now(id));
        let directory = number.map(|watch_number| MarkedDirectory {
            path: self.trie.path(id),
            watch_number,
            is_in_tree: self.trie.is_in_tree(id),
        });
        observer.set_directory(id, directory);
    }

    /// Removes all watches from the kernel. No more events come.
    pub(super) fn remove_kernel_watches(&mut self) {
        self.kernel_watches.drain().for_each(|(_, watch)| self.kernel.remove(watch.descriptor));
    }

    /// Makes the next turn check everything, because the registry may be out of step. Returns all signals.
    pub(super) fn request_full_check(&mut self) -> Vec<Signal> {
        self.needs_full_check = true;
        self.trie.all_signals()
    }

    /// Subscribes to `name` in `directory`, an absolute path. Without a name, subscribes to the whole tree.
    pub(super) fn subscribe(&mut self, directory: &Path, name: Option<&OsStr>, signal: &Signal) -> SubscriptionId {
        let mut turn = WatchTurn::default();
        let node = self.node_for(directory);
        let had_entry_events = self.trie.needs_entry_events_now(node);
        let id = self.trie.subscribe(node, name, signal.clone());
        if let Some((observer, name)) = self.observer.as_ref().zip(name) {
            observer.marks.add_name(name);
        }
        if name.is_none() {
            turn.nodes.push(node);
        } else if !had_entry_events {
            self.arm(node);
        }
        // The signals of this turn are not raised: any change that it finds is also an event for the reader.
        self.arm_pending(&mut turn, |_, _| {});
        id
    }

    /// Ends a subscription, and removes the watches that only it needed.
    pub(super) fn unsubscribe(&mut self, id: SubscriptionId) -> Signal {
        let ended = self.trie.unsubscribe(id);
        match &ended.name {
            None => self.remove_tree_nodes(ended.node),
            Some(name) => self.observer.iter().for_each(|observer| observer.marks.remove_name(name)),
        }
        self.reduce_events(ended.node);
        self.remove_unneeded(ended.node);
        self.remove_unlinked();
        ended.signal
    }

    /// Handles one event of the watch `number`.
    pub(super) fn handle_event(&mut self, number: i32, event: NameEvent, name: &OsStr, turn: &mut WatchTurn) {
        if event.overflow {
            self.overflows += 1;
            self.needs_full_check = true;
        }
        // Otherwise, a resource that watches a tree would be woken again and again by its own rejected draft.
        if !event.directory && name.as_encoded_bytes().starts_with(OWN_TEMP_PREFIX.as_bytes()) {
            return;
        }
        if event.watch_ended {
            let Some(watch) = self.kernel_watches.remove(&number) else { return };
            for id in watch.nodes {
                self.trie.node_mut(id).watch_number = None;
                turn.nodes.push(id);
            }
        } else if let Some(watch) = self.kernel_watches.get(&number) {
            for id in &watch.nodes {
                self.trie.handle_event(*id, name, event, turn);
            }
        }
    }

    /// Handles a mount or unmount at `point`.
    pub(super) fn handle_mount(&mut self, point: &Path, turn: &mut WatchTurn) {
        let event = NameEvent { replaced: true, directory: true, ..NameEvent::default() };
        match (point.parent(), point.file_name()) {
            (Some(parent), Some(name)) => {
                for id in self.trie.nodes_reaching(parent) {
                    self.trie.handle_event(id, name, event, turn);
                }
            }
            _ => turn.nodes.push(ROOT),
        }
    }

    /// Ends a turn: arms paths that may have moved, and returns the signals, to be raised without the lock.
    pub(super) fn finish_turn(&mut self, mut turn: WatchTurn) -> Vec<Signal> {
        if std::mem::take(&mut self.needs_full_check) {
            turn.nodes.push(ROOT);
        }
        self.arm_pending(&mut turn, Trie::record_directory);
        let changed_ways = self.followed.changed_in(&turn, &mut self.trie);
        let signals = self.trie.signals(&mut turn);
        changed_ways.into_iter().for_each(|id| self.look_up_way(id));
        signals
    }

    /// Arms the nodes in `turn.nodes` and everything below them, also through symbolic links, and collects their
    /// subscriptions. Parents come before children, because the lookup of a child relies on the watch of its parent.
    fn arm_pending(&mut self, turn: &mut WatchTurn, on_armed: fn(&mut Trie, NodeId)) {
        turn.nodes.append(&mut self.new_nodes);
        if turn.nodes.is_empty() {
            return self.remove_unlinked();
        }
        self.topmost(&mut turn.nodes);
        let mut arm_counts: HashMap<NodeId, u8> = HashMap::new();
        while let Some(id) = turn.nodes.pop() {
            let arm_count = arm_counts.entry(id).or_default();
            if *arm_count == ARMS_PER_TURN_MAX || !self.trie.contains(id) {
                continue;
            }
            *arm_count += 1;
            self.arm(id);
            on_armed(&mut self.trie, id);
            self.trie.collect_entries(id, turn);
            turn.nodes.extend(&self.trie.node(id).aliases);
            turn.nodes.extend(self.trie.children(id));
            // New nodes below this one are among its children. Others come from the targets of links.
            let Self { new_nodes, trie, .. } = self;
            turn.nodes.extend(new_nodes.drain(..).filter(|new_node| trie.node(*new_node).parent != id));
            if self.trie.is_unneeded(id) && self.trie.children(id).next().is_none() {
                self.remove_unneeded(id);
            }
        }
        self.remove_unlinked();
    }

    /// Keeps only nodes without an ancestor in the list. The others are reached from their ancestors, in the right
    /// order.
    fn topmost(&self, nodes: &mut Vec<NodeId>) {
        let listed: HashSet<NodeId> = nodes.drain(..).filter(|id| self.trie.contains(*id)).collect();
        let has_listed_ancestor = |id: &NodeId| {
            let mut ancestor = *id;
            while ancestor != ROOT {
                ancestor = self.trie.node(ancestor).parent;
                if listed.contains(&ancestor) {
                    return true;
                }
            }
            false
        };
        nodes.extend(listed.iter().filter(|id| !has_listed_ancestor(id)));
    }

    /// The node of `directory`. Missing nodes are created and armed from the root downwards.
    fn node_for(&mut self, directory: &Path) -> NodeId {
        let mut node = ROOT;
        for part in directory.components() {
            let Component::Normal(name) = part else { continue };
            node = self.trie.child(node, name).unwrap_or_else(|| {
                let child = self.trie.add_child(node, name);
                // The node is about to be needed, so a link there has to be followed right away.
                self.trie.node_mut(child).use_count += 1;
                self.arm(child);
                self.trie.node_mut(child).use_count -= 1;
                child
            });
        }
        node
    }

    /// Brings a node in step with the entry at its path.
    fn arm(&mut self, id: NodeId) {
        let parent = self.trie.node(id).parent;
        let path = self.trie.path(id);
        let mut with_entries = self.trie.needs_entry_events(id, false);
        let mut result = AddWatchResult::Absent;
        let mut links = Vec::new();
        if id == ROOT || self.trie.node(parent).present {
            result = self.kernel.add(&path, WatchMode { with_entries, follow: false });
        }
        if matches!(result, AddWatchResult::NotDirectory)
            && self.trie.node(id).use_count > 0
            && let Some(target) = kernel::read_link(&path)
        {
            links = self.follow_link(id, &target);
            with_entries = self.trie.needs_entry_events(id, true);
            result = self.kernel.add(&path, WatchMode { with_entries, follow: true });
        }
        self.set_links(id, links);
        let (present, problem) = match result {
            AddWatchResult::Watched(descriptor) => {
                self.attach(id, descriptor, with_entries);
                (true, self.kernel.remote(&path).map(|name| self.log_remote(id, &path, name)))
            }
            AddWatchResult::Absent | AddWatchResult::NotDirectory => (false, None),
            AddWatchResult::Denied => (true, Some(WatchProblem::Denied)),
            AddWatchResult::Limit => (true, Some(WatchProblem::Limit)),
            AddWatchResult::NoInstance => (true, Some(WatchProblem::NoInstance)),
        };
        let node = self.trie.node_mut(id);
        node.present = present;
        node.problem = problem;
        if node.watch_number.is_some()
            && (!present
                || matches!(problem, Some(WatchProblem::Denied | WatchProblem::Limit | WatchProblem::NoInstance)))
        {
            self.detach(id);
        }
        self.update_mark(id);
        if problem.is_none() {
            self.problem_nodes.remove(&id);
        } else if self.problem_nodes.insert(id) {
            self.unlogged.push(id);
        }
        if !present && id != ROOT && self.trie.node(parent).problem.is_some() {
            self.unlogged.push(parent);
        }
        if present && self.trie.is_in_tree(id) {
            self.scan(id, &path);
        }
    }

    /// Creates nodes for the subdirectories of a directory in a watched tree. The caller arms them. The directory is
    /// already watched, so a subdirectory that is created during the read causes an event.
    fn scan(&mut self, id: NodeId, path: &Path) {
        let Ok(entries) = std::fs::read_dir(path) else { return };
        for entry in entries.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) && self.trie.child(id, &entry.file_name()).is_none() {
                self.new_nodes.push(self.trie.add_child(id, &entry.file_name()));
            }
        }
    }

    /// Creates and arms the nodes that the link at `id` depends on. The last one is the link's target. Names are looked
    /// up one after the other, as in the kernel: `..` leads up from the target of a preceding link, not from the link
    /// itself.
    fn follow_link(&mut self, id: NodeId, target: &Path) -> Vec<NodeId> {
        let mut links = Vec::new();
        if self.link_depth == NESTED_LINKS_MAX {
            return links;
        }
        self.link_depth += 1;
        let mut path = self.trie.real_path(self.trie.node(id).parent);
        for part in target.components() {
            match part {
                Component::RootDir => path = PathBuf::from("/"),
                Component::Normal(name) => path.push(name),
                Component::ParentDir => {
                    let node = self.node_for(&path);
                    links.push(node);
                    path = self.trie.real_path(node);
                    path.pop();
                }
                Component::CurDir | Component::Prefix(_) => {}
            }
        }
        links.push(self.node_for(&path));
        self.link_depth -= 1;
        // A link that leads through itself has no target, and would keep its own node alive.
        if links.iter().any(|link| self.trie.is_at_or_below(*link, id)) {
            self.unlinked_nodes.append(&mut links);
        }
        links
    }

    fn set_links(&mut self, id: NodeId, links: Vec<NodeId>) {
        for target in &links {
            self.trie.add_link(id, *target);
        }
        let previous = std::mem::replace(&mut self.trie.node_mut(id).links, links);
        for target in previous {
            self.trie.remove_link(id, target);
            self.unlinked_nodes.push(target);
        }
    }

    /// Removes nodes that no link needs any more. Only at the end of a turn, because new nodes are not needed by
    /// anything yet.
    fn remove_unlinked(&mut self) {
        while let Some(id) = self.unlinked_nodes.pop() {
            self.remove_unneeded(id);
        }
    }

    fn attach(&mut self, id: NodeId, descriptor: WatchDescriptor, with_entries: bool) {
        let number = descriptor.get_watch_descriptor_id();
        let watch = self.kernel_watches.entry(number).or_insert_with(|| KernelWatch {
            descriptor,
            nodes: Vec::new(),
            with_entries: false,
        });
        watch.with_entries |= with_entries;
        if self.trie.node(id).watch_number != Some(number) {
            watch.nodes.push(id);
            self.detach(id);
            self.trie.node_mut(id).watch_number = Some(number);
        }
        self.update_watch_count();
    }

    fn detach(&mut self, id: NodeId) {
        let Some(number) = self.trie.node_mut(id).watch_number.take() else { return };
        let Some(watch) = self.kernel_watches.get_mut(&number) else { return };
        watch.nodes.retain(|node| *node != id);
        if watch.nodes.is_empty()
            && let Some(watch) = self.kernel_watches.remove(&number)
        {
            self.kernel.remove(watch.descriptor);
        }
        self.update_watch_count();
    }

    /// Updates the number of watches for tests that simulate the kernel's limit.
    fn update_watch_count(&mut self) {
        #[cfg(test)]
        {
            self.kernel.fake.watch_count = self.kernel_watches.len();
        }
    }

    /// Removes nodes that are not needed any more, from `id` upwards.
    fn remove_unneeded(&mut self, id: NodeId) {
        let mut node = id;
        while self.trie.contains(node) && self.trie.is_unneeded(node) {
            let parent = self.trie.node(node).parent;
            self.remove(node);
            node = parent;
        }
        if self.trie.contains(node) {
            for link in self.trie.link_loop(node) {
                self.set_links(link, Vec::new());
                self.unlinked_nodes.push(link);
            }
        }
    }

    /// Removes a node and everything below it.
    fn remove(&mut self, id: NodeId) {
        let children: Vec<NodeId> = self.trie.children(id).collect();
        for child in children {
            self.remove(child);
        }
        self.set_links(id, Vec::new());
        self.detach(id);
        self.update_mark(id);
        self.problem_nodes.remove(&id);
        self.trie.remove(id);
    }

    /// Removes what only a watched tree at `id` needed.
    fn remove_tree_nodes(&mut self, id: NodeId) {
        let children: Vec<NodeId> = self.trie.children(id).collect();
        for child in children {
            if self.trie.is_unneeded(child) {
                self.remove(child);
            } else {
                self.remove_tree_nodes(child);
                self.reduce_events(child);
            }
        }
    }

    /// Reduces the events of a directory after the last subscription to one of its entries has ended.
    fn reduce_events(&mut self, id: NodeId) {
        self.update_mark(id);
        let Some(number) = self.trie.node(id).watch_number else { return };
        let Some(watch) = self.kernel_watches.get_mut(&number) else { return };
        if !watch.with_entries || watch.nodes.iter().any(|node| self.trie.needs_entry_events_now(*node)) {
            return;
        }
        watch.with_entries = false;
        let path = self.trie.path(id);
        if let AddWatchResult::Watched(descriptor) = self.kernel.reduce(&path)
            && descriptor.get_watch_descriptor_id() != number
        {
            // Another directory is at this path now, and its watch may have lost events that it needs.
            self.needs_full_check = true;
            if !self.kernel_watches.contains_key(&descriptor.get_watch_descriptor_id()) {
                self.attach(id, descriptor, false);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn kernel_mut(&mut self) -> &mut KernelWatches {
        &mut self.kernel
    }
}

/// Counters for `mgmt status` and for tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchCounts {
    /// Present kernel watches.
    pub watches: usize,
    /// Present subscriptions.
    pub subscriptions: usize,
    /// Subscriptions that are also raised at intervals, because the kernel's events are not enough.
    pub polled: usize,
    /// How often the kernel's queue has overflowed.
    pub overflows: u64,
    /// Why the kernel watches fewer directories than needed, with the remedy.
    pub shortage: Option<&'static str>,
}

const NO_WATCH_LEFT: &str = "out of inotify watches; raise fs.inotify.max_user_watches";
const NO_INSTANCE_LEFT: &str =
    "no inotify instance is left; raise fs.inotify.max_user_instances, or stop other programs that watch files";

/// Directories for which the kernel's events are not enough: no watch left, no permission to read, or changes by other
/// hosts. Decides which subscriptions are polled, and logs why.
impl WatchRegistry {
    pub(super) fn counts(&self) -> WatchCounts {
        let mut turn = WatchTurn::default();
        for id in self.problem_nodes.iter().filter(|id| self.needs_poll(**id)) {
            self.trie.collect_below(*id, &mut turn);
        }
        WatchCounts {
            watches: self.kernel_watches.len(),
            subscriptions: self.trie.subs_count(),
            polled: self.trie.signals(&mut turn).len(),
            overflows: self.overflows,
            shortage: self.problem_nodes.iter().filter(|id| self.needs_poll(**id)).find_map(|id| self.shortage(*id)),
        }
    }

    /// Which limit of the kernel the directory suffers from.
    fn shortage(&self, id: NodeId) -> Option<&'static str> {
        match self.trie.node(id).problem? {
            WatchProblem::Limit => Some(NO_WATCH_LEFT),
            WatchProblem::NoInstance => Some(NO_INSTANCE_LEFT),
            WatchProblem::Denied | WatchProblem::Remote => None,
        }
    }

    /// Whether any subscription has to be polled.
    pub(super) fn has_polled(&self) -> bool {
        self.problem_nodes.iter().any(|id| self.needs_poll(*id))
    }

    /// Whether something that this subscription covers can change without an event.
    pub(super) fn is_polled(&self, subscription: SubscriptionId) -> bool {
        self.problem_nodes.iter().any(|id| self.trie.depends_on(subscription, *id) && self.needs_poll(*id))
    }

    /// Schedules a check of all polled directories.
    pub(super) fn add_polled(&self, turn: &mut WatchTurn) {
        turn.nodes.extend(self.problem_nodes.iter().filter(|id| self.needs_poll(**id)));
    }

    /// Whether a subscription at or below this node has to be polled.
    fn needs_poll(&self, id: NodeId) -> bool {
        let node = self.trie.node(id);
        let needed = node.use_count > 0 || self.trie.is_in_tree(id);
        match node.problem {
            None => false,
            Some(WatchProblem::Limit | WatchProblem::NoInstance | WatchProblem::Remote) => needed,
            // An unreadable directory on the way matters only if the next name does not exist yet.
            Some(WatchProblem::Denied) => {
                let is_waiting = |child: NodeId| self.trie.node(child).use_count > 0 && !self.trie.node(child).present;
                needed && (self.trie.needs_entry_events_now(id) || self.trie.children(id).any(is_waiting))
            }
        }
    }

    /// Logs once for each reason why subscriptions are polled. Called after new problems may have appeared.
    pub(super) fn log_problems(&mut self, seconds: u64) {
        for id in std::mem::take(&mut self.unlogged) {
            if !self.trie.contains(id) || !self.needs_poll(id) {
                continue;
            }
            let text = match (self.shortage(id), self.trie.node(id).problem) {
                (Some(shortage), _) => shortage.to_owned(),
                (None, Some(WatchProblem::Denied)) => format!("cannot read {}", self.trie.path(id).display()),
                _ => continue,
            };
            if self.logged.insert(text.clone()) {
                tracing::warn!("{text}; checking every {seconds} s instead");
            }
        }
    }

    fn log_remote(&mut self, id: NodeId, path: &Path, name: &str) -> WatchProblem {
        // Logged only for the topmost directory, which is the mount point.
        let parent_is_remote =
            id != ROOT && self.trie.node(self.trie.node(id).parent).problem == Some(WatchProblem::Remote);
        if !parent_is_remote && self.logged.insert(format!("{name} {}", path.display())) {
            tracing::warn!(
                "{} is on {name}, where other hosts can change files without an event; also checking at intervals",
                path.display()
            );
        }
        WatchProblem::Remote
    }
}

pub(super) type FollowedId = u64;

#[derive(Debug)]
pub(super) struct FollowedPath {
    pub(super) path: PathBuf,
    /// Whether the links directly inside a directory at the path are followed too.
    pub(super) parts: bool,
    pub(super) signal: Signal,
    /// The subscription to each name on the way.
    pub(super) names: BTreeMap<PathBuf, SubscriptionId>,
    /// The directory at the end of the way, with its subscription.
    pub(super) directory: Option<(PathBuf, SubscriptionId)>,
}

/// All paths that are followed.
#[derive(Debug, Default)]
pub(super) struct FollowedPaths {
    pub(super) paths: BTreeMap<FollowedId, FollowedPath>,
    /// The path that each subscription belongs to.
    pub(super) owners: BTreeMap<SubscriptionId, FollowedId>,
    pub(super) next_id: FollowedId,
}

impl FollowedPaths {
    /// The paths on whose way something has happened in this turn.
    fn changed_in(&self, turn: &WatchTurn, trie: &mut Trie) -> BTreeSet<FollowedId> {
        let changed_owner = |subscription: &SubscriptionId| {
            let owner = self.owners.get(subscription)?;
            let touched = trie.take_touched(*subscription);
            // Among the members of the directory only a new link counts. Known ones have subscriptions of their own.
            let is_changed = match (touched.names_in(Path::new("")), &self.paths.get(owner)?.directory) {
                (Some(names), Some((directory, _))) => names.iter().any(|name| directory.join(name).is_symlink()),
                _ => true,
            };
            is_changed.then_some(*owner)
        };
        turn.subscriptions.iter().filter_map(changed_owner).collect()
    }
}

/// The most links on the way to a file, as in the kernel.
const LINKS_MAX: usize = 40;
/// The most links directly inside a directory that are followed.
const PARTS_MAX: usize = 65_536;

/// Paths that are followed through symbolic links to the file that they lead to.
///
/// Each name on the way has a subscription of its own. After an event on one of them, the way is looked up again. A name
/// is subscribed before its link is read, so no change is missed.
impl WatchRegistry {
    /// Subscribes to a path and to what it leads to. With `parts`, the same holds for everything directly inside a
    /// directory at the path.
    pub(super) fn follow(&mut self, path: &Path, parts: bool, signal: &Signal) -> FollowedId {
        let id = self.followed.next_id;
        self.followed.next_id += 1;
        let (names, directory) = (BTreeMap::new(), None);
        let followed = FollowedPath { path: path.to_path_buf(), parts, signal: signal.clone(), names, directory };
        self.followed.paths.insert(id, followed);
        self.look_up_way(id);
        id
    }

    /// Ends these subscriptions. The signals are returned, because dropping the last one may run other code.
    pub(super) fn unfollow(&mut self, id: FollowedId) -> Vec<Signal> {
        let Some(followed) = self.followed.paths.remove(&id) else { return Vec::new() };
        let subscriptions =
            followed.names.into_values().chain(followed.directory.map(|(_, subscription)| subscription));
        let mut signals: Vec<Signal> = subscriptions.map(|subscription| self.end_followed(subscription)).collect();
        signals.push(followed.signal);
        signals
    }

    /// Looks up again what a path leads to.
    fn look_up_way(&mut self, id: FollowedId) {
        let Some(mut followed) = self.followed.paths.remove(&id) else { return };
        let mut old_names = std::mem::take(&mut followed.names);
        let path = followed.path.clone();
        let end = self.follow_names(id, &mut followed, &mut old_names, path);
        let old_directory = followed.directory.take();
        if followed.parts && end.is_dir() {
            followed.directory = match &old_directory {
                Some((path, subscription)) if *path == end => Some((end.clone(), *subscription)),
                _ => {
                    let subscription = self.subscribe(&end, None, &followed.signal);
                    self.trie.start_recording(subscription);
                    self.followed.owners.insert(subscription, id);
                    Some((end.clone(), subscription))
                }
            };
            let entries = std::fs::read_dir(&end).into_iter().flatten().flatten();
            let links = entries.filter(|entry| entry.file_type().is_ok_and(|file_type| file_type.is_symlink()));
            for link in links.take(PARTS_MAX) {
                self.follow_names(id, &mut followed, &mut old_names, link.path());
            }
        }
        let mut ended: Vec<SubscriptionId> = old_names.into_values().collect();
        let is_kept = |old: &SubscriptionId| followed.directory.as_ref().is_some_and(|(_, kept)| kept == old);
        ended.extend(old_directory.map(|(_, subscription)| subscription).filter(|old| !is_kept(old)));
        for subscription in ended {
            // Not the last one: `followed` has the same signal.
            drop(self.end_followed(subscription));
        }
        self.followed.paths.insert(id, followed);
    }

    /// Subscribes to `path` and to each name that its links lead to. Returns the last one.
    fn follow_names(
        &mut self,
        id: FollowedId,
        followed: &mut FollowedPath,
        old_names: &mut BTreeMap<PathBuf, SubscriptionId>,
        mut path: PathBuf,
    ) -> PathBuf {
        for _ in 0..LINKS_MAX {
            if followed.names.contains_key(&path) {
                break;
            }
            let subscription = old_names.remove(&path).unwrap_or_else(|| {
                let subscription = {
                    let name = path.file_name().unwrap_or_else(|| OsStr::new(""));
                    self.subscribe(path.parent().unwrap_or(&path), Some(name), &followed.signal)
                };
                self.followed.owners.insert(subscription, id);
                subscription
            });
            followed.names.insert(path.clone(), subscription);
            let Some(target) = kernel::read_link(&path) else { break };
            path = join_target(&path, &target);
        }
        path
    }

    fn end_followed(&mut self, subscription: SubscriptionId) -> Signal {
        self.followed.owners.remove(&subscription);
        self.unsubscribe(subscription)
    }
}

/// The path that the link at `link` names. Links on the way stay in it, so that their changes are noticed.
fn join_target(link: &Path, target: &Path) -> PathBuf {
    let mut path = link.parent().unwrap_or(link).to_path_buf();
    for part in target.components() {
        match part {
            Component::RootDir => path = PathBuf::from("/"),
            Component::Normal(name) => path.push(name),
            Component::ParentDir => {
                // Leads up from the real directory, which a link may have reached.
                path = path.canonicalize().unwrap_or(path);
                path.pop();
            }
            Component::CurDir | Component::Prefix(_) => {}
        }
    }
    path
}
