//! What the resources of one kind share: one poll, one watch command, and one `get` for all that are due.
//!
//! No task owns these. The resource that holds a lock works for all others, and if it is dropped, the next one takes over.

use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use mgmt_engine::resource::{Signal, SignalReceiver, VertexTicket};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use super::answer::Argument;
use super::program::{Reply, ScriptCall, SeenResources};

/// A tool that writes several files has probably ended if it has caused no event for this long.
const QUIET_TIME: Duration = Duration::from_millis(300);
/// Events that never pause delay a check by this much.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(3);
/// Checks that the engine starts together arrive within this time.
const GATHER_TIME: Duration = Duration::from_millis(30);
/// The resources of one call share its limits on time and output.
const BATCH_MAX: usize = 100;
/// No watch command says when it listens. A check after this time finds what it has missed until then.
pub(super) const WATCHER_START_TIME: Duration = Duration::from_secs(1);
/// The delays before a watch command is started again double up to this.
const WATCHER_DELAY_MAX: Duration = Duration::from_secs(60);

/// A list from which an entry vanishes when its owner drops it.
#[derive(Debug)]
struct WeakList<T>(Mutex<Vec<Weak<T>>>);

impl<T> Default for WeakList<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> WeakList<T> {
    fn add(&self, entry: T) -> Arc<T> {
        let (entry, mut list) = (Arc::new(entry), self.0.lock());
        list.retain(|other| other.strong_count() > 0);
        list.push(Arc::downgrade(&entry));
        entry
    }

    fn entries(&self) -> Vec<Arc<T>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

/// One resource, as far as another one has to know it to ask in its place.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) arguments: Vec<Argument>,
    pub(super) seen: SeenResources,
    pub(super) is_sensitive: bool,
    state: Mutex<MemberState>,
}

#[derive(Debug, Default)]
struct MemberState {
    /// The last event or poll.
    due_at: Option<Instant>,
    /// The last reply and the start of its call, if that has found no difference.
    right: Option<(Instant, Reply)>,
}

impl Member {
    pub(super) fn new(arguments: Vec<Argument>, seen: SeenResources, is_sensitive: bool) -> Arc<Self> {
        Arc::new(Self { arguments, seen, is_sensitive, state: Mutex::default() })
    }

    /// A difference is not kept: a resource before this one may end it without an event.
    pub(super) fn record(&self, start: Instant, reply: Option<&Reply>) {
        let right = reply.filter(|reply| matches!(reply, Reply::State(_, differences) if differences.is_empty()));
        self.state.lock().right = right.map(|reply| (start, reply.clone()));
    }

    /// Whether it was right, and the engine will check it when those before it are done.
    fn is_due(&self) -> bool {
        let state = self.state.lock();
        state.right.as_ref().is_some_and(|(start, _)| state.due_at >= Some(*start))
    }
}

/// Passes the events of a member on to the engine, and notes their time.
#[derive(Debug)]
struct Relay {
    shared: &'static SharedWork,
    member: Arc<Member>,
    signal: Signal,
}

impl SignalReceiver for Relay {
    fn raised(&self, _: &[VertexTicket]) {
        let now = Some(Instant::now());
        *self.shared.event_at.lock() = now;
        self.member.state.lock().due_at = now;
        self.signal.raise();
    }

    fn polled(&self, _: VertexTicket) {
        self.member.state.lock().due_at = Some(Instant::now());
        self.signal.poll();
    }

    fn ticked(&self, _: VertexTicket) {}
}

/// Passes an event on to all watched members.
struct Broadcast(&'static SharedWork);

impl SignalReceiver for Broadcast {
    fn raised(&self, tickets: &[VertexTicket]) {
        self.0.relays.entries().iter().for_each(|relay| relay.raised(tickets));
    }

    fn polled(&self, ticket: VertexTicket) {
        self.0.relays.entries().iter().for_each(|relay| relay.polled(ticket));
    }

    fn ticked(&self, _: VertexTicket) {}
}

/// A check that waits for a batch.
#[derive(Debug)]
struct Question {
    member: Arc<Member>,
    outcome: std::sync::OnceLock<Option<Reply>>,
}

#[derive(Debug, Default)]
pub(super) struct SharedWork {
    relays: WeakList<Relay>,
    questions: WeakList<Question>,
    watching: tokio::sync::Mutex<()>,
    asking: tokio::sync::Mutex<()>,
    event_at: Mutex<Option<Instant>>,
    changed_at: Mutex<Option<Instant>>,
    /// Raised by each check that finds all needs.
    pub(super) has_needs: Notify,
}

impl SharedWork {
    /// The signal for the watches of a member. While it exists, the member gets the shared events too.
    pub(super) fn subscribe(&'static self, member: &Arc<Member>, signal: &Signal) -> Signal {
        let relay = self.relays.add(Relay { shared: self, member: Arc::clone(member), signal: signal.clone() });
        Signal::new(relay, signal.ticket())
    }

    /// Runs the poll and the watch command for all members, once no other one does. It never ends.
    pub(super) async fn watch(&'static self, interval: Duration, command: Option<&str>, call: ScriptCall<'_>) {
        let all = Signal::without_vertex(Arc::new(Broadcast(self)), 0);
        let takes_over = self.watching.try_lock().is_err();
        let _watching = self.watching.lock().await;
        if takes_over {
            self.has_needs.notify_one();
        }
        let call = ScriptCall { arguments: &[], id: &call.folder.name, is_sensitive: false, ..call };
        tokio::join!(poll_in_step(interval, &all), run_watcher(command, call, &self.has_needs, &all));
    }

    /// The repair of one member outdates the replies for all.
    pub(super) fn note_change(&self) {
        *self.changed_at.lock() = Some(Instant::now());
    }

    /// A reply without a difference that is newer than all reasons for a check.
    pub(super) fn recent_reply(&self, member: &Member, asked_at: Instant) -> Option<Reply> {
        let (changed_at, state) = (*self.changed_at.lock(), member.state.lock());
        let (start, reply) = state.right.as_ref()?;
        (*start > asked_at && Some(*start) > state.due_at.max(changed_at)).then(|| reply.clone())
    }

    pub(super) async fn wait_for_quiet(&self) {
        let latest = Instant::now() + QUIET_WAIT_MAX;
        let quiet_at = || self.event_at.lock().map(|event_at| latest.min(event_at + QUIET_TIME));
        while let Some(end) = quiet_at().filter(|end| *end > Instant::now()) {
            sleep_until(end).await;
        }
    }

    /// The reply for a member from a call for all that are due. `None`: it has to ask alone.
    pub(super) async fn ask(&self, member: &Arc<Member>, call: ScriptCall<'_>, turns: &Semaphore) -> Option<Reply> {
        let own = self.questions.add(Question { member: Arc::clone(member), outcome: std::sync::OnceLock::new() });
        sleep(GATHER_TIME).await;
        let _asking = self.asking.lock().await;
        if let Some(outcome) = own.outcome.get() {
            return outcome.clone();
        }
        let _turn = turns.acquire().await.expect("the semaphore is never closed");
        let mut questions = self.questions.entries();
        questions.retain(|question| question.outcome.get().is_none());
        let relays = self.relays.entries();
        let due = relays.iter().map(|relay| &relay.member).filter(|other| other.is_due());
        let mut members = vec![member];
        for other in questions.iter().map(|question| &question.member).chain(due) {
            if members.len() < BATCH_MAX
                && other.seen == member.seen
                && !members.iter().any(|it| Arc::ptr_eq(it, other))
            {
                members.push(other);
            }
        }
        let arguments: Vec<_> = members.iter().map(|it| &it.arguments[..]).collect();
        let is_sensitive = members.iter().any(|it| it.is_sensitive);
        let start = Instant::now();
        let replies = ScriptCall { id: &call.folder.name, is_sensitive, ..call }.get_many(&arguments).await;
        for (member, reply) in members.into_iter().zip(replies) {
            member.record(start, reply.as_ref());
            for question in questions.iter().filter(|question| Arc::ptr_eq(&question.member, member)) {
                question.outcome.get_or_init(|| reply.clone());
            }
        }
        own.outcome.get().cloned().flatten()
    }
}

/// The times do not depend on who polls, so a graph that is loaded again and again postpones no poll.
async fn poll_in_step(interval: Duration, signal: &Signal) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    loop {
        let passed = Duration::from_secs_f64(START.elapsed().as_secs_f64() % interval.as_secs_f64());
        sleep(interval.saturating_sub(passed)).await;
        signal.poll();
    }
}

/// Keeps a watch command running, if there is one.
pub(super) async fn run_watcher(command: Option<&str>, call: ScriptCall<'_>, has_needs: &Notify, signal: &Signal) {
    let Some(line) = command else { return };
    let mut delay = WATCHER_START_TIME;
    loop {
        has_needs.notified().await;
        let start = Instant::now();
        let (ending, ()) = tokio::join!(Box::pin(call.follow(line, signal)), async {
            sleep(WATCHER_START_TIME).await;
            signal.poll();
        });
        if start.elapsed() >= WATCHER_DELAY_MAX {
            delay = WATCHER_START_TIME;
        }
        let ending = ending.unwrap_or_else(|fault| fault.to_string());
        let ending = if call.is_sensitive { "the reason is hidden: sensitive resource" } else { &ending };
        if delay == WATCHER_START_TIME {
            tracing::warn!(id = call.id, "the watch command exited and will be restarted: {ending}");
        }
        sleep(delay).await;
        delay = (delay * 2).min(WATCHER_DELAY_MAX);
    }
}
