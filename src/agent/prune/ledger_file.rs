//! The file of the ledger, which all runs and commands of a host share under a lock.
//!
//! Its first line has the graphs, so that an unchanged graph needs no more. Each further line is one entry.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use mgmt_base::failure::Failure;
use mgmt_host::system::files::read_regular;
use mgmt_host::system::files::state::{Damage, StateError, StateFile};
use serde::{Deserialize, Serialize};

use super::ledger::{Entry, GraphNumber, GraphRecord, Ledger};

const FORMAT_VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct FirstLine {
    format_version: u32,
    graphs: BTreeMap<GraphNumber, GraphRecord>,
    version: u64,
    before_version: Vec<Entry>,
    /// Those of the other lines. They tell a file that was cut off.
    bytes: usize,
}

fn split(bytes: &[u8]) -> io::Result<(Ledger, &[u8])> {
    let line = bytes.split_inclusive(|byte| *byte == b'\n').next().ok_or_else(|| io::Error::other("it is empty"))?;
    let (FirstLine { graphs, version, before_version, bytes: length, .. }, rest) =
        (serde_json::from_slice(line)?, &bytes[line.len()..]);
    if rest.len() < length {
        return Err(io::Error::other("its end is missing"));
    }
    Ok((Ledger { graphs, entries: BTreeMap::new(), version, before_version }, rest))
}

fn decode(bytes: &[u8]) -> io::Result<Ledger> {
    let (ledger, rest) = split(bytes)?;
    let entries = serde_json::Deserializer::from_slice(rest).into_iter::<Entry>();
    let entries =
        entries.map(|entry| entry.map(|entry| (entry.thing.name.clone(), entry))).collect::<Result<_, _>>()?;
    Ok(Ledger { entries, ..ledger })
}

fn encode(ledger: &Ledger, format_version: u32) -> io::Result<Vec<u8>> {
    let mut rest = Vec::new();
    for entry in ledger.entries.values() {
        serde_json::to_writer(&mut rest, entry)?;
        rest.push(b'\n');
    }
    let (graphs, before_version) = (ledger.graphs.clone(), ledger.before_version.clone());
    let first = FirstLine { format_version, graphs, version: ledger.version, before_version, bytes: rest.len() };
    Ok([serde_json::to_vec(&first)?, rest].join(&b'\n'))
}

#[derive(Debug, Clone)]
pub struct LedgerFile {
    path: PathBuf,
    memory: Option<Arc<Mutex<Option<WrittenLedger>>>>,
}

/// The bytes of the last write, and what they stand for.
type WrittenLedger = (Vec<u8>, Ledger);

impl LedgerFile {
    pub fn in_directory(host_directory: &Path) -> Self {
        Self { path: host_directory.join("ledger"), memory: None }
    }

    /// Spares the next change from decoding what the last one has written. An agent would keep that memory for good.
    pub(crate) fn with_memory(self) -> Self {
        Self { memory: Some(Arc::default()), ..self }
    }

    pub(crate) fn file(&self) -> StateFile<Ledger> {
        let damage = Damage::Discard("All things count as found now, and earlier remnants are no longer named");
        StateFile::with_layout(self.path.clone(), FORMAT_VERSION, damage, decode, encode)
    }

    /// A missing or damaged ledger is empty.
    pub(super) fn load(&self) -> Result<Ledger, StateError> {
        Ok(self.file().load()?.unwrap_or_default())
    }

    /// The graph whose last run had this hash, and has left nothing to do. [`Self::load`] reports any error.
    pub(super) fn graph_with_shortcut(&self, hash: u64) -> Option<GraphNumber> {
        let (size, mut line) = (self.path.metadata().ok().filter(|it| it.is_file())?.len(), String::new());
        BufReader::new(File::open(&self.path).ok()?).read_line(&mut line).ok()?;
        let is_whole = |it: &FirstLine| {
            it.format_version == FORMAT_VERSION && (size as usize).checked_sub(line.len()) == Some(it.bytes)
        };
        let graphs = serde_json::from_str(&line).ok().filter(is_whole)?.graphs;
        graphs.into_iter().find(|(_, graph)| graph.shortcut == Some(hash)).map(|(number, _)| number)
    }

    /// The change is on stable storage when this returns.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> Result<T, Failure> {
        let path = self.path.with_extension("lock");
        let lock = File::options().create(true).append(true).open(&path).and_then(|file| file.lock().map(|()| file));
        let _lock = lock.map_err(|error| Failure::path("lock", &path, &error))?;
        let mut memory = self.memory.as_ref().map(|it| it.lock().unwrap_or_else(PoisonError::into_inner));
        let is_in_file =
            |bytes: &Vec<u8>| read_regular(&self.path, bytes.len() as u64).is_ok_and(|it| it.as_ref() == Some(bytes));
        let known = memory.as_mut().and_then(|it| it.take()).filter(|(bytes, _)| is_in_file(bytes));
        let mut ledger = known.map_or_else(|| self.load(), |(_, ledger)| Ok(ledger))?;
        let result = change(&mut ledger);
        ledger.tidy();
        if !ledger.entries.is_empty() || self.path.exists() {
            let bytes = self.file().encode(&ledger)?;
            if !is_in_file(&bytes) {
                self.file().write(&bytes)?;
            }
            if let Some(memory) = &mut memory {
                **memory = Some((bytes, ledger));
            }
        }
        Ok(result)
    }

    /// Lets `apply` prune under the name that the service has had.
    ///
    /// # Errors
    /// The ledger cannot be changed.
    pub fn forget_service(&self) -> Result<(), Failure> {
        let forget = |graph: &mut GraphRecord| (graph.is_service, graph.shortcut) = (false, None);
        if self.path.exists() { self.change(|ledger| ledger.graphs.values_mut().for_each(forget)) } else { Ok(()) }
    }
}
