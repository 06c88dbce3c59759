//! The event history of resources, for later queries and for followers.

use std::collections::VecDeque;
use std::fmt;
use std::sync::OnceLock;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{broadcast, watch};

use mgmt_engine::report::{Report, ReportKind};
use mgmt_engine::resource::Cause;
use mgmt_host::system::watches::origins::Origin;

use crate::time::{as_millis_f64, rfc3339};
use crate::wording::{EventCause, EventKind, RecordedDrift};

/// Number of events in the history.
const STORED_EVENTS_MAX: usize = 4096;
/// Number of events that a follower may lag behind before some are dropped for it.
const FOLLOWER_LAG_MAX: usize = 1024;
/// Text on one page, in bytes. JSON may need six bytes for each, and a page has to fit into an answer.
const PAGE_BYTES_MAX: usize = 64 << 10;
/// Longest text of an event on a page, in bytes.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// Size of an event on a page without its texts, in bytes.
const EVENT_BYTES: usize = 128;

/// A recorded event, as it is shown and sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EventRecord {
    /// The host; `None` in the history of the host itself.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub host: Option<String>,
    /// The time: RFC 3339 in UTC with milliseconds.
    pub time: String,
    /// The resource, as `kind[name]`; for an event of the mesh, `host[name]`.
    pub resource: String,
    pub event: EventKind,
    /// Why the resource was checked.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub cause: Option<EventCause>,
    /// The difference to the desired state.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub drift: Option<RecordedDrift>,
    /// What was done, or the error.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub text: Option<String>,
    /// Time from the event that revealed the drift to the end of the repair, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub since_event_ms: Option<f64>,
    /// Duration of the repair, or the time until the next attempt, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub took_ms: Option<f64>,
    /// The process that caused the drift.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub origin: Option<Box<Origin>>,
}

impl EventRecord {
    /// Creates an event without details.
    pub fn new(resource: String, event: EventKind, time: SystemTime) -> Self {
        Self {
            host: None,
            time: rfc3339(time),
            resource,
            event,
            cause: None,
            drift: None,
            text: None,
            since_event_ms: None,
            took_ms: None,
            origin: None,
        }
    }

    /// Creates an event from a report of the engine.
    pub fn from_report(report: &Report, time: SystemTime) -> Self {
        let mut event = Self::new(report.id.to_string(), EventKind::default(), time);
        event.event = match &report.kind {
            ReportKind::Changed { cause, drift, summary, since_event, took } => {
                event.cause = Some(EventCause::Local(*cause));
                event.drift = Some(drift.as_str().into());
                event.text = Some(summary.clone());
                event.since_event_ms = since_event.map(as_millis_f64);
                event.took_ms = Some(as_millis_f64(*took));
                EventKind::Changed
            }
            ReportKind::Refreshed { summary } => {
                event.text = Some(summary.clone());
                EventKind::Refreshed
            }
            ReportKind::WouldChange { cause, drift } => {
                event.cause = Some(EventCause::Local(*cause));
                event.drift = Some(drift.as_str().into());
                EventKind::WouldChange
            }
            ReportKind::Failed { fault, again } => {
                event.text = Some(fault.clone());
                event.took_ms = again.map(as_millis_f64);
                if again.is_some() { EventKind::Retrying } else { EventKind::Failed }
            }
            ReportKind::Deferred { cause, drift } => {
                event.cause = Some(EventCause::Local(*cause));
                event.drift = Some(drift.as_str().into());
                EventKind::Deferred
            }
            ReportKind::Held { reason } => {
                event.text = Some(reason.clone());
                EventKind::Held
            }
            ReportKind::Recovered => EventKind::Recovered,
            ReportKind::Contested => EventKind::Contested,
            ReportKind::Settled => EventKind::Settled,
        };
        event
    }

    /// Like `Display`, for a single run. Almost every check is then the first, so that cause is omitted.
    pub fn in_single_run(&self) -> impl fmt::Display {
        let is_first = self.cause == Some(EventCause::Local(Cause::First));
        fmt::from_fn(move |f| self.describe(f, if is_first { None } else { self.cause.as_ref() }))
    }

    fn describe(&self, f: &mut fmt::Formatter<'_>, cause: Option<&EventCause>) -> fmt::Result {
        let text = self.text.as_deref().unwrap_or_default();
        let drift = self.drift.clone().unwrap_or_else(|| text.into());
        write!(f, "{}: ", self.resource)?;
        match &self.event {
            EventKind::Changed => {
                let time = match self.since_event_ms {
                    Some(since) if cause == Some(&EventCause::Local(Cause::Drift)) => {
                        Some(format!("{since:.1} ms after the event"))
                    }
                    _ => self.took_ms.map(|took| format!("took {took:.1} ms")),
                };
                f.write_str(&drift.describe_repair(text, cause, time))
            }
            EventKind::Refreshed => write!(f, "refreshed: {text}"),
            EventKind::WouldChange => {
                f.write_str(&drift.describe_planned())?;
                cause.iter().try_for_each(|cause| write!(f, " ({})", cause.label()))
            }
            EventKind::Deferred => write!(f, "not repaired while paused: {}", drift.describe()),
            EventKind::Failed => write!(f, "failed: {text}"),
            EventKind::Retrying => write!(f, "failed: {text}; retrying in {:.0} ms", self.took_ms.unwrap_or_default()),
            EventKind::Recovered => f.write_str("recovered"),
            EventKind::Contested if !text.is_empty() => write!(f, "contested: {text}; repairs back off"),
            EventKind::Contested => f.write_str(
                "contested: repaired more than 20 times within 10 s; something else keeps changing it, so repairs back off",
            ),
            EventKind::Settled => f.write_str("no longer contested: unchanged for a minute"),
            other if text.is_empty() => f.write_str(other.word()),
            other => write!(f, "{}: {text}", other.word()),
        }?;
        f.write_str(&describe_origin(&self.event, self.origin.as_deref()))
    }
}

impl fmt::Display for EventRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe(f, self.cause.as_ref())
    }
}

/// The words that end the line of an event, if its origin is known.
pub fn describe_origin(event: &EventKind, origin: Option<&Origin>) -> String {
    match (origin, event) {
        (None, _) => String::new(),
        // These lines end with the cause: `(drift) by sed`.
        (Some(origin), EventKind::Changed | EventKind::WouldChange) => format!(" {origin}"),
        (Some(origin), _) => format!("; changed {origin}"),
    }
}

/// A position in the event history of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPosition {
    /// The run of the program, because each run starts a new history.
    pub run: u64,
    /// Number of events of this run before the position.
    pub seen: u64,
}

/// A sequence of events, as sent to another host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EventPage {
    /// The position after these events.
    pub next: EventPosition,
    /// Number of events missing before the first one, because the history no longer has them.
    #[serde(default)]
    pub missed: u64,
    /// Whether there are further events already.
    #[serde(default)]
    pub more: bool,
    pub events: Vec<EventRecord>,
}

/// The event history, with access for followers.
#[derive(Debug)]
pub struct EventHistory {
    history: Mutex<StoredEvents>,
    /// Created for the first follower, because its buffer is large.
    followers: OnceLock<broadcast::Sender<EventRecord>>,
    /// Total number of events, for waiting readers.
    latest: watch::Sender<u64>,
    /// Identifies this run of the program: its start time in microseconds since 1970.
    run: u64,
}

#[derive(Debug, Default)]
struct StoredEvents {
    events: VecDeque<EventRecord>,
    /// Total number of events, including dropped ones.
    total: u64,
}

impl EventHistory {
    /// Creates an empty history.
    pub fn new() -> Self {
        let since_epoch = mgmt_engine::Clock::wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self {
            history: Mutex::default(),
            followers: OnceLock::new(),
            latest: watch::Sender::new(0),
            run: u64::try_from(since_epoch.as_micros()).unwrap_or_default(),
        }
    }

    /// Adds an event.
    pub fn push(&self, event: EventRecord) {
        let mut history = self.history.lock();
        if history.events.len() == STORED_EVENTS_MAX {
            history.events.pop_front();
        }
        // Sent while the lock is held, so that a new follower sees each event once. Sending fails if the last has left.
        if let Some(followers) = self.followers.get().filter(|followers| followers.receiver_count() > 0) {
            drop(followers.send(event.clone()));
        }
        history.events.push_back(event);
        history.total += 1;
        self.latest.send_replace(history.total);
    }

    /// The origin of the latest event of a resource that has one, among its last `last` events.
    pub fn recent_origin(&self, resource: &str, last: usize) -> Option<Box<Origin>> {
        let history = self.history.lock();
        let events = history.events.iter().rev().filter(|event| event.resource == resource);
        events.take(last).find_map(|event| event.origin.clone())
    }

    /// The last `last` events, and a receiver for all later ones.
    pub fn follow(&self, last: usize) -> (Vec<EventRecord>, broadcast::Receiver<EventRecord>) {
        let history = self.history.lock();
        let past_events = history.events.iter().skip(history.events.len().saturating_sub(last)).cloned().collect();
        (past_events, self.followers.get_or_init(|| broadcast::Sender::new(FOLLOWER_LAG_MAX)).subscribe())
    }

    /// The events after a position, or the last `last` events, as many as fit on a page.
    pub fn page(&self, after: Option<EventPosition>, last: usize) -> EventPage {
        let history = self.history.lock();
        let dropped = history.total - history.events.len() as u64;
        let start = match after {
            Some(position) if position.run == self.run => position.seen.min(history.total),
            // The position is from another run, so all events of this run are new.
            Some(_) => 0,
            None => history.total.saturating_sub(last as u64).max(dropped),
        };
        let first = start.max(dropped);
        let next = EventPosition { run: self.run, seen: first };
        let mut page = EventPage { next, missed: first - start, more: false, events: Vec::new() };
        let mut bytes = 0;
        for event in history.events.iter().skip(usize::try_from(first - dropped).unwrap_or(usize::MAX)) {
            page.more = bytes >= PAGE_BYTES_MAX;
            if page.more {
                break;
            }
            let event = event.shortened();
            bytes += event.bytes();
            page.next.seen += 1;
            page.events.push(event);
        }
        page
    }

    /// Waits until there is an event after the position. Cancel safe.
    pub async fn wait_for_event_after(&self, position: EventPosition) {
        if position.run == self.run {
            let mut latest = self.latest.subscribe();
            // This cannot fail, because the sender lives as long as `self`.
            drop(latest.wait_for(|total| *total > position.seen).await);
        }
    }
}

impl Default for EventHistory {
    fn default() -> Self {
        Self::new()
    }
}

impl EventRecord {
    fn bytes(&self) -> usize {
        let Self { resource, cause, drift, text, origin, .. } = self;
        let cause = cause.as_ref().map(ToString::to_string);
        let drift = drift.as_ref().map(ToString::to_string);
        let texts = [Some(resource), cause.as_ref(), drift.as_ref(), text.as_ref()];
        let origin = origin.as_ref().map_or(0, |origin| EVENT_BYTES + origin.bytes());
        EVENT_BYTES + origin + texts.into_iter().flatten().map(String::len).sum::<usize>()
    }

    /// A copy with texts shortened to fit on a page.
    #[must_use]
    pub fn shortened(&self) -> Self {
        let mut event = self.clone();
        event.origin.iter_mut().for_each(|origin| origin.shorten());
        let Self { host: _, time, resource, event: name, cause, drift, text, .. } = &mut event;
        let name = if let EventKind::Other(word) = name { Some(word) } else { None };
        let cause =
            if let Some(EventCause::Collected(word) | EventCause::Other(word)) = cause { Some(word) } else { None };
        let limit = |text: &mut String| {
            if text.len() > TEXT_BYTES_MAX {
                text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
                text.push('…');
            }
        };
        [Some(time), Some(resource), name, cause, text.as_mut()].into_iter().flatten().for_each(limit);
        drift.iter_mut().for_each(|drift| drift.shorten(limit));
        event
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::time::rfc3339;

    #[test]
    fn times_are_utc_with_milliseconds() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_micros(1_784_894_400_123_456);
        assert_eq!(rfc3339(time), "2026-07-24T12:00:00.123Z");
    }

    fn event(n: usize) -> EventRecord {
        let id = mgmt_engine::Id::new("noop", &n.to_string());
        let report = Report { id, at: mgmt_engine::Moment::START, kind: ReportKind::Recovered, drift_start: None };
        EventRecord::from_report(&report, SystemTime::UNIX_EPOCH)
    }

    fn names(events: &[EventRecord]) -> Vec<&str> {
        events.iter().map(|event| event.resource.as_str()).collect()
    }

    #[test]
    fn a_follower_sees_each_event_once() {
        let events = EventHistory::new();
        (0..STORED_EVENTS_MAX + 10).for_each(|n| events.push(event(n)));
        let (past_events, mut new_events) = events.follow(3);
        assert_eq!(names(&past_events), ["noop[4103]", "noop[4104]", "noop[4105]"]);
        events.push(event(7));
        assert_eq!(new_events.try_recv().unwrap().resource, "noop[7]");
        assert!(new_events.try_recv().is_err());
        assert_eq!(events.follow(usize::MAX).0.len(), STORED_EVENTS_MAX);
    }

    #[test]
    fn pages_continue_and_count_missed_events() {
        let events = EventHistory::new();
        (0..5).for_each(|n| events.push(event(n)));
        let page = events.page(None, 2);
        assert_eq!((names(&page.events), page.missed, page.more), (vec!["noop[3]", "noop[4]"], 0, false));
        assert!(events.page(Some(page.next), 9).events.is_empty());
        events.push(event(5));
        let next = events.page(Some(page.next), 0);
        assert_eq!((names(&next.events), next.next.seen), (vec!["noop[5]"], 6));
        (6..STORED_EVENTS_MAX + 16).for_each(|n| events.push(event(n)));
        let late = events.page(Some(next.next), 0);
        assert_eq!((late.missed, late.events[0].resource.as_str(), late.more), (10, "noop[16]", true));
        let (mut seen, mut position) = (late.events.len(), late.next);
        loop {
            let page = events.page(Some(position), 0);
            assert_eq!(page.missed, 0);
            seen += page.events.len();
            position = page.next;
            if !page.more {
                break;
            }
        }
        assert_eq!(seen, STORED_EVENTS_MAX);
        // For a position from another run, all events are new. A position beyond the end is treated as the end.
        let other = events.page(Some(EventPosition { run: 1, seen: 99 }), 0);
        assert_eq!((other.missed, other.events[0].resource.as_str()), (16, "noop[16]"));
        assert!(events.page(Some(EventPosition { seen: u64::MAX, ..position }), 0).events.is_empty());
    }

    #[tokio::test]
    async fn waiting_ends_with_the_next_event() {
        let events = EventHistory::new();
        let position = events.page(None, 0).next;
        let mut next_event = std::pin::pin!(events.wait_for_event_after(position));
        assert!(futures_util::FutureExt::now_or_never(next_event.as_mut()).is_none());
        events.push(event(0));
        next_event.await;
        events.wait_for_event_after(position).await;
    }
}
