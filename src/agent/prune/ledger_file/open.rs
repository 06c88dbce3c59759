//! The ledger of a running process, whose cost follows the change.
//!
//! Nearly all entries are [dormant](is_dormant). They stay on disk until a change asks for them, and memory has only a
//! few numbers for each. Changed entries are appended to the file.

use std::collections::hash_map;
use std::fs::File;
use std::hash::BuildHasher as _;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use foldhash::{HashMap, HashSet};
use mgmt_host::system::files::state::{StateError, StateFile};

use super::layout::{DecodedLedger, FirstLine, LineRange, encode};
use crate::prune::decide::{Described, GraphRun, choose, continued_graph, is_dormant};
use crate::prune::ledger::{Entry, GraphNumber, Ledger, Sighting};

/// The file is rewritten when its changes exceed both this part of the rest, and this size. Each start reads them.
const CHANGES_DIVISOR: usize = 8;
const CHANGES_BYTES_MIN: usize = 16 << 10;

#[derive(Debug)]
struct UnloadedEntry {
    line: LineRange,
    /// The hash of [`Entry::description`].
    description: u64,
    /// A position in [`OpenLedger::claimants`].
    claimants: usize,
}

/// What the file has of a loaded entry.
#[derive(Debug)]
struct SavedEntry {
    line: LineRange,
    hash: u64,
    /// Whether it is sensitive, and keeps no earlier version that may not have been.
    is_hidden: bool,
}

/// A file that has nothing but whole segments.
#[derive(Debug)]
struct WholeFile {
    /// While it is open, no other file gets its inode.
    file: File,
    stamp: LedgerStamp,
    first_segment_bytes: usize,
}

/// Each write changes the inode or the size. The time tells of an editor.
#[derive(Debug, PartialEq, Eq)]
struct LedgerStamp {
    inode: u64,
    size: usize,
    changed: (i64, i64),
}

impl LedgerStamp {
    fn of(path: &Path) -> io::Result<Self> {
        let file = path.metadata()?;
        Ok(Self { inode: file.ino(), size: file.len() as usize, changed: (file.ctime(), file.ctime_nsec()) })
    }
}

impl WholeFile {
    fn open(path: &Path, first_segment_bytes: usize) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, stamp: LedgerStamp::of(path)?, first_segment_bytes })
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        let first = self.first_segment_bytes;
        self.stamp.size + bytes <= first + (first / CHANGES_DIVISOR).max(CHANGES_BYTES_MIN)
    }
}

/// Only the holder of the lock may load or save. It must not be used after an error.
#[derive(Debug, Default)]
pub(in crate::prune) struct OpenLedger {
    /// An entry has to be loaded before it is looked for.
    pub(in crate::prune) ledger: Ledger,
    /// By the hash of the name.
    unloaded: HashMap<u64, UnloadedEntry>,
    /// The few sets of graphs that describe them.
    claimants: Vec<Vec<GraphNumber>>,
    saved: HashMap<String, SavedEntry>,
    saved_first_line: FirstLine,
    file: Option<WholeFile>,
    /// Its seed is random, so that other hosts cannot choose exports whose hashes are equal.
    hasher: foldhash::quality::RandomState,
}

impl OpenLedger {
    /// With all entries loaded.
    pub(super) fn read(state: &StateFile<DecodedLedger>) -> Result<Self, StateError> {
        let Some(DecodedLedger { ledger, lines, first_segment_bytes, bytes }) = state.load()? else {
            return Ok(Self::default());
        };
        let file = WholeFile::open(state.path(), first_segment_bytes).ok().filter(|it| it.stamp.size == bytes);
        let mut open = Self { saved_first_line: FirstLine::of(&ledger), ledger, file, ..Self::default() };
        for (name, line) in lines {
            let saved = open.saved_entry(&open.ledger.entries[&name], line);
            open.saved.insert(name, saved);
        }
        Ok(open)
    }

    fn saved_entry(&self, entry: &Entry, line: LineRange) -> SavedEntry {
        let is_hidden = entry.is_sensitive && entry.earlier.is_none();
        SavedEntry { line, hash: self.hasher.hash_one(entry), is_hidden }
    }

    /// Whether nobody else has changed the file.
    pub(super) fn is_current(&self, path: &Path) -> bool {
        self.file.as_ref().is_some_and(|file| LedgerStamp::of(path).is_ok_and(|stamp| stamp == file.stamp))
    }

    pub(in crate::prune) fn load(&mut self, name: &str) -> io::Result<()> {
        self.load_by_hash(self.hasher.hash_one(name))
    }

    fn load_by_hash(&mut self, name: u64) -> io::Result<()> {
        let Some(UnloadedEntry { line, .. }) = self.unloaded.remove(&name) else { return Ok(()) };
        let (whole, mut bytes) = (self.file.as_ref().expect("only saved entries are unloaded"), vec![0; line.len()]);
        whole.file.read_exact_at(&mut bytes, line.start.into())?;
        let entry: Entry = serde_json::from_slice(&bytes)?;
        for claim in &entry.claims {
            self.ledger.unloaded.entry(claim.graph).and_modify(|count| *count = count.saturating_sub(1));
        }
        self.saved.insert(entry.object.name.clone(), self.saved_entry(&entry, line));
        self.ledger.entries.insert(entry.object.name.clone(), entry);
        Ok(())
    }

    pub(super) fn load_all(&mut self) -> io::Result<()> {
        Vec::from_iter(self.unloaded.keys().copied()).into_iter().try_for_each(|name| self.load_by_hash(name))
    }

    /// Loads what the decision on a graph needs. Returns its things, without those whose entries stay as they are.
    pub(in crate::prune) fn load_for<'d>(
        &mut self,
        run: &GraphRun,
        objects: &'d [Described],
    ) -> io::Result<Vec<&'d Described>> {
        let Some(graph) = continued_graph(&self.ledger, run).filter(|_| !self.unloaded.is_empty()) else {
            return self.load_all().map(|()| objects.iter().collect());
        };
        let (mut unchanged, mut changed) = (Vec::new(), Vec::new());
        let is_own = Vec::from_iter(self.claimants.iter().map(|graphs| graphs.contains(&graph)));
        for object in choose(objects).0 {
            let name = self.hasher.hash_one(object.entry.object.name.as_str());
            let description = self.hasher.hash_one(object.entry.description());
            let is_same = |it: &UnloadedEntry| is_own[it.claimants] && it.description == description;
            if !object.is_noop && self.unloaded.get(&name).is_some_and(is_same) {
                unchanged.push(name);
            } else {
                self.load_by_hash(name)?;
                changed.push(object);
            }
        }
        if unchanged.len() != self.ledger.unloaded_of(graph) {
            let unchanged = HashSet::from_iter(unchanged);
            let leaving = self.unloaded.iter().filter(|(name, it)| is_own[it.claimants] && !unchanged.contains(name));
            Vec::from_iter(leaving.map(|(name, _)| *name)).into_iter().try_for_each(|name| self.load_by_hash(name))?;
        }
        Ok(changed)
    }

    pub(in crate::prune) fn note(&mut self, sightings: &[(String, Sighting)]) -> io::Result<()> {
        sightings.iter().try_for_each(|(name, sighting)| self.load(name).map(|()| self.ledger.note(name, *sighting)))
    }

    /// Brings all changes to stable storage, and unloads the dormant entries.
    pub(super) fn save(&mut self, state: &StateFile<DecodedLedger>) -> io::Result<()> {
        if self.ledger.unloaded.iter().any(|(graph, count)| *count > 0 && !self.ledger.graphs.contains_key(graph)) {
            self.load_all()?;
        }
        self.ledger.tidy();
        if self.ledger.entries.is_empty() && !state.path().exists() {
            return Ok(());
        }
        if !self.append(state.path())? {
            self.load_all()?;
            let (bytes, lines) = encode(&self.ledger, self.ledger.entries.values(), Vec::new(), 0)?;
            state.write(&bytes)?;
            self.file = Some(WholeFile::open(state.path(), bytes.len())?);
            let entries = self.ledger.entries.iter().zip(lines);
            self.saved = entries.map(|((name, entry), line)| (name.clone(), self.saved_entry(entry, line))).collect();
        }
        self.saved_first_line = FirstLine::of(&self.ledger);
        self.unload();
        Ok(())
    }

    /// Returns false if the file has to be rewritten.
    fn append(&mut self, path: &Path) -> io::Result<bool> {
        let (Some(whole), entries) = (&self.file, &self.ledger.entries) else { return Ok(false) };
        let saved = |entry: &Entry| self.saved.get(&entry.object.name);
        let is_changed = |entry: &&Entry| saved(entry).is_none_or(|it| it.hash != self.hasher.hash_one(entry));
        let changed = Vec::from_iter(entries.values().filter(is_changed));
        // Earlier lines may have what is a secret now.
        let hides_more = changed.iter().any(|it| it.is_sensitive && !saved(it).is_some_and(|it| it.is_hidden));
        if hides_more || changed.len() * 2 > entries.len() + self.unloaded.len() {
            return Ok(false);
        }
        let removed = Vec::from_iter(self.saved.extract_if(|name, _| !entries.contains_key(name)).map(|it| it.0));
        if changed.is_empty() && removed.is_empty() && FirstLine::of(&self.ledger) == self.saved_first_line {
            return Ok(true);
        }
        let (bytes, lines) = encode(&self.ledger, changed.iter().copied(), removed, whole.stamp.size)?;
        if !whole.has_room_for(bytes.len()) {
            return Ok(false);
        }
        let mut file = File::options().append(true).open(path)?;
        file.write_all(&bytes).and_then(|()| file.sync_data())?;
        self.file = Some(WholeFile::open(path, whole.first_segment_bytes)?);
        for (entry, line) in changed.into_iter().zip(lines) {
            self.saved.insert(entry.object.name.clone(), self.saved_entry(entry, line));
        }
        Ok(true)
    }

    fn unload(&mut self) {
        self.ledger.entries.retain(|name, entry| {
            let place = is_dormant(entry).then(|| self.unloaded.entry(self.hasher.hash_one(name.as_str())));
            let Some(hash_map::Entry::Vacant(place)) = place else { return true };
            let graphs = Vec::from_iter(entry.claims.iter().map(|claim| claim.graph));
            graphs.iter().for_each(|graph| *self.ledger.unloaded.entry(*graph).or_default() += 1);
            let claimants = self.claimants.iter().position(|known| *known == graphs).unwrap_or_else(|| {
                self.claimants.push(graphs);
                self.claimants.len() - 1
            });
            let line = self.saved.remove(name).expect("all entries have just been saved").line;
            place.insert(UnloadedEntry { line, description: self.hasher.hash_one(entry.description()), claimants });
            false
        });
        self.saved.shrink_to_fit();
    }
}
