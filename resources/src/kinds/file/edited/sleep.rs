//! Decides which parts of a file an event wakes. Pure.
//!
//! A part sleeps from the check that has found it right, and is then known to be right in one version of the file. An
//! event wakes it if the way from that version to the present one concerns it. Each event wakes all other parts: those
//! that are wrong, have failed, wait, or are being checked. So the order of checks and events does not matter.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use mgmt_host::system::lines::change::TextChange;

/// Checks see several versions between two events only while a program is writing the file.
const VERSIONS_MAX: usize = 3;
/// The most pairs of a part and a changed line for one event. Other events wait meanwhile, but not for checks.
const COMPARISONS_MAX: usize = 4_000_000;

/// The lines of a file on which the verdict of one part depends.
pub(crate) trait PartScope: Send + Sync + 'static {
    /// Whether the part, which was right before the change, may be wrong or fail after it. All parts are asked, so the
    /// answer should not read the whole text.
    fn is_concerned_by(&self, change: &TextChange<'_>) -> bool;
}

pub(super) type FileText = Arc<Vec<u8>>;
pub(super) type PartId = u64;
/// A part has two watches for a moment when one replaces the other.
pub(super) type WatchId = (PartId, u64);

struct WatchedPart<S> {
    scope: Arc<dyn PartScope>,
    signal: S,
    /// While it sleeps: the number of its version.
    right_in: Option<usize>,
}

/// The watched parts of one file, each with a signal `S`.
pub(super) struct WatchedParts<S> {
    parts: BTreeMap<WatchId, WatchedPart<S>>,
    versions: Vec<FileText>,
    last_watch: u64,
}

enum Difference<'a> {
    None,
    Lines(Box<TextChange<'a>>),
    Unknown,
}

impl<S: Clone> WatchedParts<S> {
    pub(super) const fn new() -> Self {
        Self { parts: BTreeMap::new(), versions: Vec::new(), last_watch: 0 }
    }

    pub(super) fn count(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn has_sleepers(&self) -> bool {
        self.parts.values().any(|part| part.right_in.is_some())
    }

    pub(super) fn add(&mut self, part: PartId, scope: Arc<dyn PartScope>, signal: S) -> WatchId {
        self.last_watch += 1;
        self.parts.insert((part, self.last_watch), WatchedPart { scope, signal, right_in: None });
        (part, self.last_watch)
    }

    pub(super) fn remove(&mut self, watch: WatchId) -> Option<S> {
        self.parts.remove(&watch).map(|part| part.signal)
    }

    /// Has to come before a check reads the file.
    pub(super) fn keep_awake(&mut self, part: PartId) {
        self.set_version(part, None);
    }

    /// The part is right in this text.
    pub(super) fn sleep(&mut self, part: PartId, text: FileText) {
        let number = self.versions.iter().position(|known| *known == text).unwrap_or(self.versions.len());
        match self.versions.get_mut(number) {
            // The next checks bring the same copy, which then needs no comparison.
            Some(known) => *known = text,
            None if number < VERSIONS_MAX => self.versions.push(text),
            None => return,
        }
        self.set_version(part, Some(number));
    }

    fn set_version(&mut self, part: PartId, number: Option<usize>) {
        self.parts.range_mut((part, 0)..=(part, u64::MAX)).for_each(|(_, part)| part.right_in = number);
    }

    /// The signals to raise for an event. `present` was read after it; without a text, all parts wake.
    pub(super) fn wake(&mut self, present: Option<FileText>) -> Vec<S> {
        let versions = std::mem::take(&mut self.versions);
        let differences = Vec::from_iter(versions.iter().map(|version| {
            match &present {
                Some(present) if present == version => Difference::None,
                Some(present) => TextChange::between(version, present)
                    .filter(|change| change.changed_lines().len().saturating_mul(self.parts.len()) <= COMPARISONS_MAX)
                    .map_or(Difference::Unknown, |change| Difference::Lines(Box::new(change))),
                None => Difference::Unknown,
            }
        }));
        let mut signals = Vec::new();
        for part in self.parts.values_mut() {
            let wakes = match part.right_in.and_then(|number| differences.get(number)) {
                Some(Difference::None) => false,
                Some(Difference::Lines(change)) => part.scope.is_concerned_by(change),
                Some(Difference::Unknown) | None => true,
            };
            part.right_in = (!wakes).then_some(0);
            if wakes {
                signals.push(part.signal.clone());
            }
        }
        self.versions.extend(present.clone());
        signals
    }
}
