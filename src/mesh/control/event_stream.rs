//! The events of all hosts of the mesh as one stream.
//!
//! This host asks every member for events after the last one it has seen. The member answers as soon as there is one,
//! or after some seconds. So an event arrives within a round trip. An idle mesh costs one query for each member every
//! few seconds, and only while a client reads the stream. Attached hosts are asked in rounds, through their feeders.
//! Each event appears once, in the order of its host; lost
//! events are reported. This module must not depend on how events are shown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mgmt_base::control::EventLines;
use mgmt_base::control::event_lines::EventLine;
use mgmt_base::event_log::{EventHistory, EventPage, EventPosition, EventRecord};
use mgmt_consensus::RaftMember;
use mgmt_consensus::identity::RaftId;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use crate::messages::peer_query::{EventSelection, PeerQuery, PeerQueryAnswer};
use crate::queries::server::{QueryError, query_attached, query_member};
use crate::replica::{StoreReplica, attached_hosts};
use crate::state::Mesh;

/// Limit for lines that wait for the reader. With a slow reader, hosts keep their events and later report lost ones.
const EVENT_LINES_MAX: usize = 256;
/// Limit for past events that are requested from one host.
const HOST_EVENTS_MAX: usize = 1024;
/// Limit for past events that are shown in total.
const PAST_EVENTS_MAX: usize = 4096;
/// Attached hosts whose past events are in memory at once.
const PAST_HOSTS_MAX: usize = 128;
/// Time limit for the past events of a host.
const PAST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a member may wait for a new event before it answers.
const NEW_EVENT_WAIT: Duration = Duration::from_secs(5);
/// Delay before a member is asked again that has not answered, or could not wait.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before a member is asked again that does not support the query.
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Delay between two checks of the membership.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The delay between two rounds of questions to the attached hosts …
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// … is longer by this for each of them.
const ROUND_INTERVAL_PER_HOST: Duration = Duration::from_millis(3);
/// The position before all events, for a host that has just joined: all its events are shown.
const BEFORE_ALL_EVENTS: EventPosition = EventPosition { run: 0, seen: 0 };

/// The last `last` events of all hosts that answer; with `follow`, also all future ones.
#[must_use]
pub fn stream_all_events(mesh: &Mesh, events: &Arc<EventHistory>, last: usize, follow: bool) -> EventLines {
    let (sender, lines) = mpsc::channel(EVENT_LINES_MAX);
    let (events, positions) = (events.clone(), Arc::default());
    let follower = MeshEventFollower { mesh: mesh.clone(), events, last, lines: sender, positions };
    let mut tasks = JoinSet::new();
    // On the runtime of the mesh, where the connections are.
    tasks.spawn_on(follower.run(follow), mesh.runtime());
    EventLines::new(lines, tasks)
}

#[derive(Clone)]
struct MeshEventFollower {
    mesh: Mesh,
    events: Arc<EventHistory>,
    last: usize,
    lines: mpsc::Sender<EventLine>,
    /// The last position seen of each host. It stays valid when a host joins again.
    positions: Arc<Mutex<BTreeMap<String, EventPosition>>>,
}

struct ReaderGone;

impl MeshEventFollower {
    async fn run(self, follow: bool) {
        // If the reader is gone, nothing more is needed.
        if self.send_past_events().await.is_ok() && follow {
            let mut tasks = JoinSet::new();
            tasks.spawn(self.clone().follow_own_events());
            tasks.spawn(self.clone().follow_attached());
            self.follow_members(tasks).await;
        }
    }

    /// The name of this host.
    fn own_name(&self) -> &str {
        self.mesh.settings().host.as_str()
    }

    async fn send_line(&self, line: EventLine) -> Result<(), ReaderGone> {
        self.lines.send(line).await.map_err(|_| ReaderGone)
    }

    async fn send_note(&self, host: &str, note: impl Into<String>) -> Result<(), ReaderGone> {
        self.send_line(EventLine::Note { host: host.to_owned(), note: note.into() }).await
    }

    /// The other members, and the replica to ask them through.
    fn members(&self) -> Option<(StoreReplica, BTreeMap<RaftId, String>)> {
        let node = self.mesh.node()?;
        let replica = node.replica.clone();
        let status = replica.status();
        let members =
            status.members().filter(|(_, member)| member.host != self.own_name() && node.is_registered(member));
        let members = members.map(|(id, member)| (id, member.host.clone())).collect();
        Some((replica, members))
    }

    /// The other attached hosts, and whether each is expected to run.
    fn attached(&self) -> Vec<(RaftMember, bool)> {
        let hosts = self.mesh.node().into_iter().flat_map(|node| attached_hosts(&node.replica, &node.store));
        let others = hosts.filter(|(host, ..)| host.as_str() != self.own_name());
        others
            .map(|(host, peer, absence)| {
                (RaftMember::relayed(peer, host.to_string()), absence.is_none_or(|absence| !absence.is_planned))
            })
            .collect()
    }

    /// The next page of each of these hosts. One that is between two batch runs has no result.
    async fn pages_of(&self, hosts: &[(RaftMember, bool)]) -> Vec<(String, Result<EventPage, QueryError>)> {
        let Some(node) = self.mesh.node() else { return Vec::new() };
        let last = u32::try_from(self.last.min(HOST_EVENTS_MAX)).unwrap_or(u32::MAX);
        let query = |host: &str| {
            PeerQuery::Events(EventSelection { after: self.positions.lock().get(host).copied(), last, wait_ms: 0 })
        };
        let queries = hosts.iter().map(|(member, _)| (member.clone(), query(&member.host))).collect();
        let results = query_attached(&node.replica, queries, PAST_TIMEOUT).await.into_iter().zip(hosts);
        results
            .filter_map(|(result, (_, is_expected))| match result.answer {
                Ok(PeerQueryAnswer::Events(page)) => Some((result.member.host, Ok(page))),
                other => is_expected.then(|| (result.member.host, Err(other.err().unwrap_or(QueryError::Unsupported)))),
            })
            .collect()
    }

    /// Adds the past events of the attached hosts, and keeps the newest of all.
    async fn add_attached_past(&self, all: &mut Vec<EventRecord>) -> Result<(), ReaderGone> {
        for batch in self.attached().chunks(PAST_HOSTS_MAX) {
            let (mut open, mut received) = (batch.to_vec(), BTreeMap::<String, usize>::new());
            while !open.is_empty() {
                let mut have_more = BTreeSet::new();
                for (host, page) in self.pages_of(&open).await {
                    let page = match page {
                        Ok(page) => page,
                        Err(why) => {
                            self.send_note(&host, why.to_string()).await?;
                            continue;
                        }
                    };
                    self.positions.lock().insert(host.clone(), page.next);
                    all.extend(page.events.iter().map(|event| with_host_name(event, &host)));
                    let count = received.entry(host.clone()).or_default();
                    *count += page.events.len();
                    have_more.extend(
                        (page.more && !page.events.is_empty() && *count < self.last.min(HOST_EVENTS_MAX))
                            .then_some(host),
                    );
                }
                open.retain(|(member, _)| have_more.contains(&member.host));
                self.keep_newest(all);
            }
        }
        Ok(())
    }

    fn keep_newest(&self, all: &mut Vec<EventRecord>) {
        // RFC 3339 times sort as text. The sort is stable, so events of one host and time stay in order.
        all.sort_by(|a, b| (&a.time, &a.host).cmp(&(&b.time, &b.host)));
        all.drain(..all.len().saturating_sub(self.last.min(PAST_EVENTS_MAX)));
    }

    /// Sends new events of the attached hosts.
    async fn follow_attached(self) {
        let (mut silent, first): (BTreeSet<_>, BTreeSet<_>) =
            (BTreeSet::new(), self.attached().into_iter().map(|(member, _)| member.host).collect());
        loop {
            let hosts = self.attached();
            for (member, _) in hosts.iter().filter(|(member, _)| !first.contains(&member.host)) {
                self.positions.lock().entry(member.host.clone()).or_insert(BEFORE_ALL_EVENTS);
            }
            let asked = self.positions.lock().clone();
            for (host, page) in self.pages_of(&hosts).await {
                let sent = match page {
                    Ok(page) => self.handle_answer(&host, asked.get(&host).copied(), silent.remove(&host), page).await,
                    Err(why) if silent.insert(host.clone()) => self.send_note(&host, why.to_string()).await,
                    Err(_) => Ok(()),
                };
                if sent.is_err() {
                    return;
                }
            }
            tokio::time::sleep(ROUND_INTERVAL + ROUND_INTERVAL_PER_HOST.mul_f64(hosts.len() as f64)).await;
        }
    }

    /// Sends the past events of all hosts, sorted by time.
    async fn send_past_events(&self) -> Result<(), ReaderGone> {
        let mut all = self.own_past_events();
        let mut queries = JoinSet::new();
        for (id, host, replica) in self
            .members()
            .into_iter()
            .flat_map(|(replica, all)| all.into_iter().map(move |(id, host)| (id, host, replica.clone())))
        {
            let last = self.last.min(HOST_EVENTS_MAX);
            queries.spawn(async move {
                let result = tokio::time::timeout(PAST_TIMEOUT, past_events_of(&replica, id, last)).await;
                (host, result.unwrap_or_else(|_| Err(QueryError::NoAnswer("timeout".to_owned()))))
            });
        }
        while let Some(result) = queries.join_next().await {
            match result {
                Ok((host, Ok((events, position)))) => {
                    self.positions.lock().insert(host.clone(), position);
                    all.extend(events.iter().map(|event| with_host_name(event, &host)));
                }
                Ok((host, Err(why))) => self.send_note(&host, why.to_string()).await?,
                Err(error) => tracing::error!(%error, "mesh: the task that queries a member failed"),
            }
        }
        self.add_attached_past(&mut all).await?;
        self.keep_newest(&mut all);
        for event in all {
            self.send_line(EventLine::Told(event)).await?;
        }
        Ok(())
    }

    fn own_past_events(&self) -> Vec<EventRecord> {
        let mut page = self.events.page(None, self.last);
        let mut past = std::mem::take(&mut page.events);
        while page.more {
            page = self.events.page(Some(page.next), 0);
            past.append(&mut page.events);
        }
        self.positions.lock().insert(self.own_name().to_owned(), page.next);
        past.iter().map(|event| with_host_name(event, self.own_name())).collect()
    }

    /// Sends new events of this host.
    async fn follow_own_events(self) {
        loop {
            let position = self.positions.lock().get(self.own_name()).copied().unwrap_or(BEFORE_ALL_EVENTS);
            self.events.wait_for_event_after(position).await;
            if self.send_page(self.own_name(), self.events.page(Some(position), 0)).await.is_err() {
                return;
            }
        }
    }

    /// Sends a page of events and records its position.
    async fn send_page(&self, host: &str, page: EventPage) -> Result<(), ReaderGone> {
        self.positions.lock().insert(host.to_owned(), page.next);
        if page.missed > 0 {
            self.send_line(EventLine::Lost { host: host.to_owned(), missed: page.missed }).await?;
        }
        for event in &page.events {
            self.send_line(EventLine::Told(with_host_name(event, host))).await?;
        }

        Ok(())
    }

    /// Follows all other members until the reader is gone.
    async fn follow_members(self, mut tasks: JoinSet<()>) {
        let mut followers: BTreeMap<RaftId, AbortHandle> = BTreeMap::new();
        let mut hosts: Option<BTreeSet<String>> = None;
        let mut own_node = std::sync::Weak::new();
        while !self.lines.is_closed() {
            while tasks.try_join_next().is_some() {}
            if let Some((replica, members)) = self.members() {
                // After a new start of this member, the old replica cannot be used any more.
                let node = self.mesh.node().as_ref().map(Arc::downgrade).unwrap_or_default();
                if !std::mem::replace(&mut own_node, node).ptr_eq(&own_node) {
                    std::mem::take(&mut followers).into_values().for_each(|task| task.abort());
                }
                let current: BTreeSet<_> = members
                    .values()
                    .cloned()
                    .chain(self.attached().into_iter().map(|(member, _)| member.host))
                    .collect();
                if self.report_member_changes(hosts.as_ref(), &current).await.is_err() {
                    return;
                }
                hosts = Some(current);
                followers.retain(|id, task| {
                    members.contains_key(id) || {
                        task.abort();
                        false
                    }
                });
                for (id, host) in members {
                    followers
                        .entry(id)
                        .or_insert_with(|| tasks.spawn(self.clone().follow_member(replica.clone(), id, host)));
                }
            }
            tokio::select! {
                biased;
                () = self.lines.closed() => return,
                () = tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL) => {}
            }
        }
    }

    /// Reports new and removed hosts.
    async fn report_member_changes(
        &self,
        previous: Option<&BTreeSet<String>>,
        current: &BTreeSet<String>,
    ) -> Result<(), ReaderGone> {
        let Some(previous) = previous else { return Ok(()) };
        for host in previous.difference(current) {
            self.send_note(host, "is no longer a member").await?;
        }
        for host in current.difference(previous) {
            self.positions.lock().entry(host.clone()).or_insert(BEFORE_ALL_EVENTS);
            self.send_note(host, "is a new member").await?;
        }
        Ok(())
    }

    /// Sends new events of one member.
    async fn follow_member(self, replica: StoreReplica, id: RaftId, host: String) {
        let mut is_silent = false;
        loop {
            let position = self.positions.lock().get(&host).copied();
            let wait = if position.is_some() { NEW_EVENT_WAIT } else { Duration::ZERO };
            let selection = EventSelection {
                after: position,
                last: u32::try_from(self.last.min(HOST_EVENTS_MAX)).unwrap_or(u32::MAX),
                wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            };
            let start = Instant::now();
            let answer = query_member(&replica, id, PeerQuery::Events(selection), wait + PAST_TIMEOUT).await;
            let (sent, delay) = match answer {
                Ok(PeerQueryAnswer::Events(page)) => {
                    let is_idle = page.events.is_empty() && start.elapsed() < RETRY_DELAY;
                    let sent = self.handle_answer(&host, position, is_silent, page).await;
                    is_silent = false;
                    (sent, if is_idle { RETRY_DELAY } else { Duration::ZERO })
                }
                answer => {
                    let why = answer.err().unwrap_or(QueryError::Unsupported);
                    let delay = if why == QueryError::Unsupported { UNSUPPORTED_RETRY_DELAY } else { RETRY_DELAY };
                    let was_silent = std::mem::replace(&mut is_silent, true);
                    (if was_silent { Ok(()) } else { self.send_note(&host, why.to_string()).await }, delay)
                }
            };
            if sent.is_err() {
                return;
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Sends the events in an answer, and reports a restart or the end of an interruption.
    async fn handle_answer(
        &self,
        host: &str,
        position: Option<EventPosition>,
        was_silent: bool,
        page: EventPage,
    ) -> Result<(), ReaderGone> {
        // A host that enters or leaves the Raft group may be asked in both ways for a moment.
        if self.positions.lock().get(host).copied() != position {
            return Ok(());
        }
        let was_restarted =
            position.is_some_and(|position| position.run != BEFORE_ALL_EVENTS.run && position.run != page.next.run);
        if was_restarted {
            self.send_note(host, "was restarted").await?;
        } else if was_silent {
            self.send_note(host, "is reachable again").await?;
        }
        self.send_page(host, page).await
    }
}

/// The last events of a member, and its position after them.
async fn past_events_of(
    replica: &StoreReplica,
    id: RaftId,
    last: usize,
) -> Result<(Vec<EventRecord>, EventPosition), QueryError> {
    let mut selection = EventSelection { after: None, last: u32::try_from(last).unwrap_or(u32::MAX), wait_ms: 0 };
    let mut events = Vec::new();
    loop {
        let PeerQueryAnswer::Events(page) =
            query_member(replica, id, PeerQuery::Events(selection), PAST_TIMEOUT).await?
        else {
            return Err(QueryError::Unsupported);
        };
        events.extend(page.events);
        // Only a faulty member sends more than was requested, or one that is busy. The rest comes later.
        if !page.more || events.len() >= last {
            return Ok((events, page.next));
        }
        selection = EventSelection { after: Some(page.next), last: 0, wait_ms: 0 };
    }
}

/// The event as it is shown: with the name of the host that sent it, and with a bounded length.
fn with_host_name(event: &EventRecord, host: &str) -> EventRecord {
    EventRecord { host: Some(host.to_owned()), ..event.shortened() }
}
