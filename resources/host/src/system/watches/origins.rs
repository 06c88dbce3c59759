//! Finds out which process changed a watched path (docs/internals/decisions/0032).
//!
//! inotify drives the repairs, and does not tell who caused an event. So fanotify observes the same directories, and a
//! thread looks each writer up in `/proc` before it exits. No repair and no other program waits for it. When
//! in doubt, the answer is that the writer is unknown.

pub mod examine;
mod fanotify;
mod marks;
mod origin;
pub(crate) mod process;
mod sightings;
mod terminal;
mod unit_stops;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::event::{EventfdFlags, PollFd, PollFlags};
use tokio::time::Instant;

use self::fanotify::{FanotifyEvent, NotificationGroup};
pub(super) use self::marks::MarkedDirectory;
use self::marks::{DirectoryMarks, EventTarget};
pub use self::origin::Origin;
pub use self::sightings::{Attribution, DriftWindow, Observed};
use self::sightings::{Sighting, Sightings};
pub use self::terminal::Terminal;
use self::writer::Writer;
use super::bursts::BurstDamper;

/// Enough for about 300 events.
const BUFFER_BYTES: usize = 16 << 10;
/// How long a query waits for changes that are not recorded yet. Later reports of the engine wait meanwhile.
const CATCH_UP_TIME_MAX: Duration = Duration::from_millis(200);
/// The process of an event is not looked up again for this long, so that a flood from one program costs little.
const SAME_PROCESS_TIME: Duration = Duration::from_millis(20);
/// Each search has a thread, which a process with hanging memory can block for good.
const UNIT_SEARCHES_MAX: usize = 16;

/// Where the changes of one resource show.
#[derive(Debug, Default)]
pub struct DriftEvidence {
    pub observed: Vec<Observed>,
    /// Directories whose members count too, if the repair changed those members.
    pub trees: Vec<PathBuf>,
}

/// Records who changes watched paths, units and packages.
#[derive(Debug)]
pub struct OriginObserver {
    group: NotificationGroup,
    pub(super) marks: DirectoryMarks,
    records: Mutex<Records>,
    /// Notified when `records` has changed.
    progress: Condvar,
    stop_event: OwnedFd,
}

#[derive(Debug)]
struct Records {
    sightings: Sightings,
    /// The number of reads that have begun, and of those whose events are recorded.
    reads_begun: u64,
    reads_recorded: u64,
    unit_searches: usize,
}

impl OriginObserver {
    /// Starts the thread, which runs until [`Self::stop`].
    ///
    /// # Errors
    /// Why this machine does not allow it, as a fragment for users.
    pub(super) fn start() -> Result<Arc<Self>, String> {
        let group = NotificationGroup::open()?;
        process::check_proc()?;
        let cannot_start = |error: io::Error| format!("the observer cannot start: {error}");
        let stop_event =
            rustix::event::eventfd(0, EventfdFlags::CLOEXEC).map_err(|error| cannot_start(error.into()))?;
        let records =
            Records { sightings: Sightings::new(Instant::now()), reads_begun: 0, reads_recorded: 0, unit_searches: 0 };
        let observer = Arc::new(Self {
            group,
            marks: DirectoryMarks::default(),
            records: Mutex::new(records),
            progress: Condvar::new(),
            stop_event,
        });
        let reader = Arc::clone(&observer);
        std::thread::Builder::new().name("origins".into()).spawn(move || reader.run()).map_err(cannot_start)?;
        Ok(observer)
    }

    pub(super) fn stop(&self) {
        // The write fails only if the counter is full, and then the thread is already awake.
        let _full = rustix::io::write(&self.stop_event, &1_u64.to_ne_bytes());
        self.group.unmark_all();
    }

    /// Sets the directory that a node of the registry leads to, or that its entries are no longer watched.
    pub(super) fn set_directory(&self, node: usize, directory: Option<MarkedDirectory>) {
        self.marks.set(&self.group, node, directory);
        if self.marks.renew_if_cluttered(&self.group) {
            self.records.lock().sightings.forget_all(Instant::now());
        }
    }

    /// Who caused a drift, as far as all writers agree. May block briefly.
    pub fn attribute(&self, evidence: &DriftEvidence, window: DriftWindow) -> Option<Attribution> {
        let is_about_unit = evidence.observed.iter().any(|observed| matches!(observed, Observed::Unit(_)));
        if !self.catch_up(is_about_unit) {
            return None;
        }
        let mut observed: BTreeSet<_> = evidence.observed.iter().cloned().collect();
        let has_directories = self.records.lock().sightings.has_unnamed_directories(window);
        for path in evidence.observed.iter().filter_map(Observed::path) {
            // A watch follows a symbolic link to the file that it leads to.
            observed.extend(path.canonicalize().ok().map(Observed::Path));
            let handle = has_directories.then(|| self.group.handle_of(path).ok()).flatten();
            observed.extend(handle.map(Observed::Directory));
        }
        self.records.lock().sightings.attribute(&observed, &evidence.trees, window)
    }

    /// Records that these packages have changed, through whoever has written their database since that time.
    pub(crate) fn note_packages(&self, names: &[String], database: &Path, since: Instant) {
        let sightings = &mut self.records.lock().sightings;
        let writers = sightings.writers_of(&Observed::Path(database.to_owned()), since);
        for (name, writer) in names.iter().flat_map(|name| writers.iter().map(move |writer| (name, writer))) {
            sightings.add(Observed::Package(name.clone()), Sighting::new(Instant::now(), Arc::clone(writer)));
        }
    }

    /// Looks for the `systemctl stop` behind a new job of the unit with these names. It may name a wrapper instead.
    pub(crate) fn note_unit_job(self: &Arc<Self>, names: BTreeSet<String>, wrappers: BTreeSet<String>) {
        let (observer, at) = (Arc::clone(self), Instant::now());
        let mut records = self.records.lock();
        if records.unit_searches == UNIT_SEARCHES_MAX {
            return records.sightings.forget_all(at);
        }
        let search = move || {
            let writers = unit_stops::find_stoppers(&(&names | &wrappers));
            let mut records = observer.records.lock();
            for (name, writer) in names.iter().flat_map(|name| writers.iter().map(move |writer| (name, writer))) {
                records.sightings.add(Observed::Unit(name.clone()), Sighting::new(at, Arc::clone(writer)));
            }
            records.unit_searches -= 1;
            observer.progress.notify_all();
        };
        match std::thread::Builder::new().name("unit-stop".into()).spawn(search) {
            Ok(_) => records.unit_searches += 1,
            Err(_) => records.sightings.forget_all(at),
        }
    }

    /// Waits until all earlier events are recorded. Returns whether they are.
    fn catch_up(&self, with_unit_searches: bool) -> bool {
        let deadline = (Instant::now() + CATCH_UP_TIME_MAX).into_std();
        let mut records = self.records.lock();
        // The kernel's queue is looked at under the lock, so that each event is either there or in a read that has begun.
        let last_read = records.reads_begun + self.group.reads_needed(BUFFER_BYTES);
        loop {
            let is_idle =
                || records.reads_recorded == records.reads_begun && self.group.reads_needed(BUFFER_BYTES) == 0;
            let has_all_events = records.reads_recorded >= last_read || is_idle();
            if has_all_events && !(with_unit_searches && records.unit_searches > 0) {
                return true;
            } else if self.progress.wait_until(&mut records, deadline).timed_out() {
                return false;
            }
        }
    }

    fn run(&self) {
        let (mut buffer, mut damper, mut last_writer) = (vec![0; BUFFER_BYTES], BurstDamper::default(), None);
        loop {
            let wait_start = Instant::now();
            let mut fds = [PollFd::new(&self.stop_event, PollFlags::IN), PollFd::new(&self.group, PollFlags::IN)];
            // An interrupted wait has found nothing, and the read below returns no event.
            let _interrupted = rustix::event::poll(&mut fds, None);
            if !fds[0].revents().is_empty() {
                return;
            }
            damper.note_wait(wait_start, true);
            self.records.lock().reads_begun += 1;
            let events = self.group.read(&mut buffer);
            let read_at = Instant::now();
            for event in events {
                self.record(event, read_at, &mut last_writer);
            }
            self.records.lock().reads_recorded += 1;
            self.progress.notify_all();
            damper.rest();
        }
    }

    fn record(&self, event: FanotifyEvent<'_>, read_at: Instant, last_writer: &mut Option<(Instant, Arc<Writer>)>) {
        let FanotifyEvent::Changed { pid, directory, name } = event else {
            return self.records.lock().sightings.forget_all(Instant::now());
        };
        if pid == std::process::id() {
            for member in self.marks.tree_members(directory, name) {
                self.records.lock().sightings.mark_repaired(member);
            }
            return;
        }
        let observed = match self.marks.target_of(directory, name) {
            EventTarget::Unwatched => return,
            EventTarget::Paths(paths) => paths.into_iter().map(Observed::Path).collect(),
            EventTarget::UnmarkedDirectory => vec![Observed::Directory(directory.into())],
        };
        last_writer.take_if(|(at, writer)| writer.pid != pid || read_at - *at > SAME_PROCESS_TIME);
        let (_, writer) = last_writer.get_or_insert_with(|| (read_at, Arc::new(Writer::look_up(pid, read_at))));
        let mut records = self.records.lock();
        for observed in observed {
            records.sightings.add(observed, Sighting::new(read_at, Arc::clone(writer)));
        }
    }
}
