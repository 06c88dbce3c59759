//! The states of a host in which a translation is known to mean the same as Puppet's resource.
//!
//! Each type lists its conditions beside its translation. `tests/lab/puppet/edges` has the comparisons behind them.

use std::fmt;
use std::fs::FileType;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_host::HostServices;

/// Why a host is in no such state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Difference {
    /// Our kind would lose nothing. So it goes ahead on a host without Puppet.
    Harmless(String),
    /// Our kind could lose something. So the resource fails on a host without Puppet.
    Harmful(String),
}

pub(super) type Verdict = Result<(), Difference>;

/// A condition without which our kind would lose nothing. `otherwise` follows "because".
pub(super) fn prefer(holds: bool, otherwise: &str) -> Verdict {
    if holds { Ok(()) } else { Err(Difference::Harmless(otherwise.to_owned())) }
}

/// A condition without which our kind could lose something.
pub(super) fn demand(holds: bool, otherwise: &str) -> Verdict {
    if holds { Ok(()) } else { Err(Difference::Harmful(otherwise.to_owned())) }
}

/// What a condition knows besides what it reads itself.
pub(super) struct HostState<'a> {
    /// Whether our kind has found anything but that all is right.
    pub(super) needs_repair: bool,
    pub(super) refresh_pending: bool,
    /// Whether the resource is written to a graph file. Earlier resources may not have run yet.
    pub(super) is_import: bool,
    pub(super) host: &'a HostServices,
}

/// What happens if our kind fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Refusals {
    /// The resource fails.
    #[default]
    Stand,
    /// Puppet is asked if the check has missed a program, a directory or an account.
    AskIfMissing,
    /// Puppet is asked if the check has failed.
    Ask,
    /// Puppet is also asked if the repair has failed. Only for a repair that can be repeated.
    AskAlsoAfterRepair,
}

type Condition = Arc<dyn Fn(&HostState<'_>) -> Verdict + Send + Sync>;

/// When the translation of one resource holds.
#[derive(Clone, Default)]
pub(super) struct Equivalence {
    conditions: Vec<Condition>,
    pub(super) refusals: Refusals,
    /// Files that the translation has read. Our kind does not watch them.
    pub(super) sources: Vec<PathBuf>,
    /// The unit that it keeps running.
    pub(super) started_unit: Option<String>,
}

impl fmt::Debug for Equivalence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} conditions, {:?}", self.conditions.len(), self.refusals)
    }
}

impl Equivalence {
    /// Adds a condition for each check. It may block.
    pub(super) fn always(&mut self, condition: impl Fn(&HostState<'_>) -> Verdict + Send + Sync + 'static) {
        self.conditions.push(Arc::new(condition));
    }

    /// Adds a condition for a repair. What our kind finds right is right for Puppet too.
    pub(super) fn for_repair(&mut self, condition: impl Fn(&HostState<'_>) -> Verdict + Send + Sync + 'static) {
        self.always(move |state| if state.needs_repair { condition(state) } else { Ok(()) });
    }

    pub(super) const fn has_conditions(&self) -> bool {
        !self.conditions.is_empty()
    }

    pub(super) fn is_unconditional(&self) -> bool {
        !self.has_conditions() && self.refusals == Refusals::Stand
    }

    /// A harmful difference comes before the others.
    pub(super) fn difference(&self, state: &HostState<'_>) -> Option<Difference> {
        let found = self.conditions.iter().filter_map(|condition| condition(state).err());
        found.min_by_key(|difference| matches!(difference, Difference::Harmless(_)))
    }
}

/// The type of what is at a path. If that cannot be seen, our kind reports why.
pub(super) fn entry_type(path: impl AsRef<Path>) -> Option<FileType> {
    path.as_ref().symlink_metadata().ok().map(|entry| entry.file_type())
}

/// The text of a regular file. `None` for anything else, and for one that our kinds would refuse to edit for its size.
pub(super) fn read_text(path: impl AsRef<Path>) -> Option<String> {
    const BYTES_MAX: u64 = 64 << 20;
    path.as_ref().metadata().ok().filter(|file| file.is_file() && file.len() <= BYTES_MAX)?;
    std::fs::read(path).ok().map(String::from_utf8_lossy_owned)
}
