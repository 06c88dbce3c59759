//! The file of the ledger, which all runs and commands of a host share under a lock.

mod layout;
mod open;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_base::failure::Failure;
use mgmt_base::host_name;
use mgmt_host::system::files::state::{Damage, StateError, StateFile};
use mgmt_host::system::files::{Durability, if_present, replace_file};
use mgmt_host::system::paths::{RealPaths, normalize_path};
use parking_lot::{Mutex, MutexGuard};

use super::ledger::{GraphNumber, GraphRecord, Ledger};
use layout::{DecodedLedger, FORMAT_VERSION};
pub(super) use open::OpenLedger;

#[derive(Debug, Clone)]
pub struct LedgerFile {
    path: PathBuf,
    /// As the last change of this process has left it.
    open: Arc<Mutex<Option<OpenLedger>>>,
}

impl LedgerFile {
    pub fn in_directory(host_directory: &Path) -> Self {
        Self { path: host_directory.join("ledger"), open: Arc::default() }
    }

    pub(crate) fn file(&self) -> StateFile<DecodedLedger> {
        let damage =
            Damage::Discard("Everything now counts as pre-existing, and earlier remnants are no longer reported");
        StateFile::with_layout(self.path.clone(), FORMAT_VERSION, damage, layout::decode, |it, _| {
            Ok(layout::encode(&it.ledger, it.ledger.entries.values(), Vec::new(), 0)?.0)
        })
    }

    pub(crate) fn host_directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// That of the host from which this one was cloned, until the clone has one of its own.
    fn inherited(&self) -> Result<Option<Ledger>, StateError> {
        let directory = self.host_directory();
        let place = directory.parent().zip(directory.file_name().and_then(|name| name.to_str()));
        let original = place
            .filter(|_| !self.path.exists())
            .and_then(|(prefix, name)| Some(Self::in_directory(&prefix.join(host_name::cloned_from(prefix, name)?))));
        Ok(original.map(|it| it.file().load()).transpose()?.flatten().map(|it| it.ledger.for_clone()))
    }

    /// A missing or damaged ledger is empty.
    pub(super) fn load(&self) -> Result<Ledger, StateError> {
        match self.inherited()? {
            Some(ledger) => Ok(ledger),
            None => Ok(self.file().load()?.unwrap_or_default().ledger),
        }
    }

    fn current(&self) -> MutexGuard<'_, Option<OpenLedger>> {
        let mut open = self.open.lock();
        open.take_if(|open| !open.is_current(&self.path));
        open
    }

    /// The graph whose last run had this hash, and has left nothing to do. [`Self::load`] reports any error.
    pub(super) fn graph_with_shortcut(&self, hash: u64) -> Option<GraphNumber> {
        let find = |graphs: &BTreeMap<GraphNumber, GraphRecord>| {
            graphs.iter().find(|(_, graph)| graph.shortcut == Some(hash)).map(|(number, _)| *number)
        };
        if let Some(open) = &*self.current() {
            return find(&open.ledger.graphs);
        }
        let size = self.path.metadata().ok().filter(|it| it.is_file())?.len();
        find(&layout::read_graphs(BufReader::new(File::open(&self.path).ok()?), size)?)
    }

    /// The change is on stable storage when this returns.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> Result<T, Failure> {
        self.change_part(|open| open.load_all().map(|()| change(&mut open.ledger)))
    }

    /// The same for a change that loads only the entries which it needs.
    pub(super) fn change_part<T>(&self, change: impl FnOnce(&mut OpenLedger) -> io::Result<T>) -> Result<T, Failure> {
        let _lock = self.lock()?;
        let mut kept = self.current();
        let file = self.file();
        let mut open = kept.take().map_or_else(|| OpenLedger::read(&file), Ok)?;
        if let Some(ledger) = self.inherited()? {
            open.ledger = ledger;
        }
        let result = change(&mut open).map_err(|error| Failure::path("read", &self.path, &error))?;
        open.save(&file).map_err(|error| Failure::path("write", &self.path, &error))?;
        *kept = Some(open);
        Ok(result)
    }

    fn lock(&self) -> Result<File, Failure> {
        let path = self.path.with_extension("lock");
        let lock = File::options().create(true).append(true).open(&path).and_then(|file| file.lock().map(|()| file));
        lock.map_err(|error| Failure::path("lock", &path, &error))
    }

    /// Copies the ledger into a restore point, before the first change.
    pub(crate) fn save_copy(&self, restore_point: &Path) -> Result<(), Failure> {
        let copy = Self::in_directory(restore_point);
        let _lock = self.lock()?;
        let unwritable = |error| Failure::path("write", &copy.path, &error);
        match if_present(File::open(&self.path)).map_err(|error| Failure::path("read", &self.path, &error))? {
            Some(mut original) => {
                let fill = |file: &mut File| io::copy(&mut original, file).map(drop);
                replace_file(&copy.path, 0o600, Durability::Durable, fill).map(drop).map_err(unwritable)
            }
            None => Ok(copy.file().save(&DecodedLedger::default())?),
        }
    }

    /// See [`Ledger::roll_back_to`]. A restore point of 0.3.0 has no copy, and the ledger then undoes the version itself.
    pub(crate) fn restore_copy(&self, restore_point: &Path, sent_site: Option<&Path>) -> Result<(), Failure> {
        let Some(before) = Self::in_directory(restore_point).file().load()? else { return Ok(()) };
        if let Some(site) = sent_site {
            return self.change(|ledger| ledger.roll_back_sent_to(before.ledger, &normalize_path(site)));
        }
        let deploy_directory =
            RealPaths::default().of_target(&normalize_path(restore_point.parent().unwrap_or(restore_point)));
        self.change(|ledger| ledger.roll_back_to(before.ledger, &deploy_directory))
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
