//! Remembers who was seen changing what, and decides whom a drift is attributed to. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::time::Instant;

use super::origin::Origin;
use super::terminal::Terminal;
use super::writer::Writer;

/// With more observed things than this, the older half is forgotten.
const OBSERVED_MAX: usize = 4096;
/// With more sightings of one thing, the two oldest are merged.
const SIGHTINGS_MAX: usize = 6;

/// A thing whose changes are recorded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Observed {
    /// A directory of which the kernel has told only the handle.
    Directory(Box<[u8]>),
    Package(String),
    Unit(String),
    Path(PathBuf),
}

impl Observed {
    pub(super) fn path(&self) -> Option<&Path> {
        if let Self::Path(path) = self { Some(path) } else { None }
    }
}

/// The time in which a drift came about.
#[derive(Debug, Clone, Copy)]
pub struct DriftWindow {
    /// The resource was in its desired state until then.
    pub start: Instant,
    /// What the agent's own programs do from then on is the repair.
    pub repair_start: Instant,
}

/// Who caused a drift.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attribution {
    pub origin: Origin,
    /// The terminal of that person.
    pub terminal: Option<Terminal>,
    /// The paths that were changed.
    pub paths: BTreeSet<PathBuf>,
}

#[derive(Debug, Clone)]
pub(super) struct Sighting {
    at: Instant,
    writer: Arc<Writer>,
    /// Whether the agent has changed this member of a tree since.
    is_repaired: bool,
}

impl Sighting {
    pub(super) const fn new(at: Instant, writer: Arc<Writer>) -> Self {
        Self { at, writer, is_repaired: false }
    }
}

#[derive(Debug)]
pub(super) struct Sightings {
    /// Each list has its oldest sighting first.
    lists: BTreeMap<Observed, Vec<Sighting>>,
    /// Earlier changes may be missing.
    complete_since: Instant,
}

/// What all of these writers have in common. One that is unknown agrees with nobody, unless it was also seen alive.
fn agreement<'a>(writers: impl Iterator<Item = &'a Writer> + Clone) -> Option<Writer> {
    let is_complete = |writer: &&Writer| writer.origin.unit.is_some();
    let complete: BTreeSet<_> = writers.clone().filter(is_complete).map(|writer| writer.pid).collect();
    let mut writers =
        writers.filter(|writer| is_complete(writer) || writer.pid == 0 || !complete.contains(&writer.pid));
    let first = writers.next()?.clone();
    Some(writers.fold(first, |agreed, other| Writer {
        pid: if agreed.pid == other.pid { agreed.pid } else { 0 },
        origin: agreed.origin.shared_with(&other.origin),
        terminal: agreed.terminal.filter(|terminal| other.terminal == Some(*terminal)),
        is_own_child: agreed.is_own_child && other.is_own_child,
    }))
}

impl Sightings {
    pub(super) const fn new(now: Instant) -> Self {
        Self { lists: BTreeMap::new(), complete_since: now }
    }

    /// Notes that changes up to now may have been missed.
    pub(super) fn forget_all(&mut self, now: Instant) {
        *self = Self::new(now);
    }

    pub(super) fn add(&mut self, observed: Observed, sighting: Sighting) {
        let list = self.lists.entry(observed).or_default();
        list.pop_if(|last| last.writer == sighting.writer && last.writer.pid != 0 && !last.is_repaired);
        list.push(sighting);
        if list.len() > SIGHTINGS_MAX {
            let oldest = list.remove(0);
            let merged = agreement([&*oldest.writer, &*list[0].writer].into_iter());
            list[0].writer = Arc::new(merged.unwrap_or_default());
            list[0].is_repaired |= oldest.is_repaired;
        }
        if self.lists.len() > OBSERVED_MAX {
            self.forget_older_half();
        }
    }

    fn forget_older_half(&mut self) {
        let latest = |list: &Vec<Sighting>| list.iter().map(|sighting| sighting.at).max();
        let mut times: Vec<_> = self.lists.values().filter_map(latest).collect();
        let median = *times.select_nth_unstable(OBSERVED_MAX / 2).1;
        self.lists.retain(|_, list| latest(list) > Some(median));
        self.complete_since = self.complete_since.max(median);
    }

    pub(super) fn mark_repaired(&mut self, member: PathBuf) {
        self.lists.get_mut(&Observed::Path(member)).into_iter().flatten().for_each(|it| it.is_repaired = true);
    }

    pub(super) fn has_unnamed_directories(&self, window: DriftWindow) -> bool {
        let directories = self.lists.iter().take_while(|(observed, _)| matches!(observed, Observed::Directory(_)));
        directories.flat_map(|(_, list)| list).any(|sighting| sighting.at >= window.start)
    }

    /// The writers of one thing since a time. If some may be missing, that is one unknown writer.
    pub(super) fn writers_of(&self, observed: &Observed, since: Instant) -> Vec<Arc<Writer>> {
        if since <= self.complete_since {
            return vec![Arc::default()];
        }
        let recent = self.lists.get(observed).into_iter().flatten().filter(|sighting| sighting.at >= since);
        recent.map(|sighting| Arc::clone(&sighting.writer)).collect()
    }

    /// In `trees`, only members count that the repair has changed. Programs may write the others without causing drift.
    pub(super) fn attribute(
        &self,
        observed: &BTreeSet<Observed>,
        trees: &[PathBuf],
        window: DriftWindow,
    ) -> Option<Attribution> {
        if window.start <= self.complete_since {
            return None;
        }
        let mut found = Vec::new();
        for (object, list) in observed.iter().filter_map(|object| self.lists.get_key_value(object)) {
            found.extend(list.iter().map(|sighting| (object, sighting)));
        }
        for top in trees {
            let is_member = |object: &Observed| object.path().is_some_and(|path| path.starts_with(top));
            for (object, list) in self.lists.range(Observed::Path(top.clone())..).take_while(|it| is_member(it.0)) {
                found.extend(list.iter().filter(|sighting| sighting.is_repaired).map(|sighting| (object, sighting)));
            }
        }
        let is_repair = |sighting: &Sighting| sighting.writer.is_own_child && sighting.at >= window.repair_start;
        found.retain(|(_, sighting)| sighting.at >= window.start && !is_repair(sighting));
        let Writer { origin, terminal, .. } = agreement(found.iter().map(|(_, sighting)| &*sighting.writer))?;
        let paths = found.iter().filter_map(|(object, _)| object.path()).map(Path::to_owned).collect();
        (!origin.is_unknown()).then_some(Attribution { origin, terminal, paths })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct Bed {
        sightings: Sightings,
        start: Instant,
    }

    impl Bed {
        fn new() -> Self {
            let start = Instant::now();
            Self { sightings: Sightings::new(start), start }
        }

        fn at(&self, millis: u64) -> Instant {
            self.start + Duration::from_millis(millis)
        }

        /// `who` is `PROGRAM LOGIN`, or empty for a process that was gone.
        fn write(&mut self, millis: u64, path: &str, pid: u32, who: &str) {
            let origin = who.split_once(' ').map_or_else(Origin::default, |(program, login)| Origin {
                program: Some(program.to_owned()),
                unit: Some(format!("session-{login}.scope")),
                login: Some(login.to_owned()),
                ..Origin::default()
            });
            let writer = Writer { pid, origin, terminal: None, is_own_child: who.ends_with("agent") };
            self.sightings.add(Observed::Path(path.into()), Sighting::new(self.at(millis), Arc::new(writer)));
        }

        /// The repair starts at 100 ms.
        fn blame(&self, since_millis: u64, path: &str) -> String {
            let window = DriftWindow { start: self.at(since_millis), repair_start: self.at(100) };
            let found = self.sightings.attribute(&[Observed::Path(path.into())].into(), &[path.into()], window);
            found.map(|found| found.origin.to_string()).unwrap_or_default()
        }
    }

    #[test]
    fn a_field_is_shown_only_if_all_writers_in_the_window_agree() {
        let mut bed = Bed::new();
        bed.write(10, "/f", 1, "touch anna");
        bed.write(20, "/f", 2, "cp bela");
        bed.write(30, "/f", 3, "sed bela");
        bed.write(31, "/f", 3, "");
        assert_eq!(bed.blame(5, "/f"), "");
        assert_eq!(bed.blame(15, "/f"), "by login bela, session bela");
        assert_eq!(bed.blame(25, "/f"), "by sed, login bela, session bela");
        assert_eq!(bed.blame(35, "/f"), "");
        bed.write(40, "/f", 4, "");
        assert_eq!(bed.blame(25, "/f"), "", "a writer that has vanished agrees with nobody");
    }

    #[test]
    fn the_programs_of_the_repair_do_not_count() {
        let mut bed = Bed::new();
        bed.write(50, "/f", 1, "sed agent");
        bed.write(90, "/f", 2, "gpasswd anna");
        bed.write(110, "/f", 3, "usermod agent");
        assert_eq!(
            (bed.blame(60, "/f"), bed.blame(40, "/f")),
            ("by gpasswd, login anna, session anna".into(), "".into())
        );
    }

    #[test]
    fn in_a_tree_only_repaired_members_count() {
        let mut bed = Bed::new();
        bed.write(10, "/www/log", 1, "nginx www");
        bed.write(20, "/www/a/index", 2, "vi anna");
        bed.write(20, "/www.old/index", 3, "vi bela");
        assert_eq!(bed.blame(5, "/www"), "");
        ["/www/a/index", "/www.old/index"].into_iter().for_each(|path| bed.sightings.mark_repaired(path.into()));
        assert_eq!(bed.blame(5, "/www"), "by vi, login anna, session anna");
    }

    #[test]
    fn the_limits_lose_names_and_never_make_one_up() {
        let mut bed = Bed::new();
        bed.write(10, "/f", 1, "sed anna");
        (2..100).for_each(|pid| bed.write(20, "/f", pid, "touch bela"));
        assert_eq!((bed.blame(5, "/f"), bed.sightings.lists.values().flatten().count()), ("".into(), SIGHTINGS_MAX));
        bed.write(25, "/g", 1, "sed anna");
        (0..OBSERVED_MAX).for_each(|number| bed.write(30, &format!("/many/{number}"), 1, "tar anna"));
        bed.write(40, "/g", 2, "touch bela");
        assert!(bed.sightings.lists.len() <= OBSERVED_MAX);
        assert_eq!(
            (bed.blame(22, "/g"), bed.blame(35, "/g")),
            ("".into(), "by touch, login bela, session bela".into())
        );
    }
}
