//! Events of the mesh. The leader logs and records them, so each appears once in `mgmt events`.

use std::collections::BTreeMap;
use std::sync::Arc;

use mgmt_base::event_log::EventRecord;
use mgmt_base::time::{rfc3339_of_ms, rough_duration, unix_ms};
use mgmt_base::wording::EventKind;
use mgmt_consensus::PeerId;
use mgmt_engine::Clock;
use mgmt_store::{HostName, PeerRole};

use crate::members::member_health::{CLOCK_SKEW_MS_MAX, DOWN_MS, UP_MS};
use crate::node::attendance::HostAttendance;
use crate::node::{HEALTH_INTERVAL, Node};
use crate::replica::StoreGroupReplica;

/// Delay between two events about the clock of one host, which that host could cause at will.
const CLOCK_EVENT_INTERVAL_MS: u64 = 3_600_000;

/// The last reported state of a host, so that each change causes one event.
struct ReportedHost {
    name: HostName,
    role: PeerRole,
    is_down: bool,
    next_clock_event_ms: u64,
}

impl Node {
    /// Reports events until dropped.
    pub(super) async fn report_mesh_events(self: Arc<Self>, group: StoreGroupReplica) {
        let mut attendance = HostAttendance::default();
        let (mut hosts, mut last_term, mut last_revision) = (BTreeMap::new(), None, None);
        loop {
            let term = self.replica.leading_term();
            if let Some(term) =
                term.filter(|_| term != last_term && self.store.read(|keyspace| keyspace.hosts().nth(1).is_some()))
            {
                report(&self, &self.host.name, EventKind::Leader, format!("elected in term {term}"));
            }
            if term != last_term {
                attendance = HostAttendance::default();
            }
            last_term = term;
            let revision = self.store.revision();
            if last_revision.replace(revision) != Some(revision) {
                follow_registry(&self, &mut hosts);
            }
            let attached = if term.is_some() { attendance.check(&self, &group) } else { BTreeMap::new() };
            if let Some(view) = self.member_health.cluster_view() {
                for (peer, host) in &mut hosts {
                    let places = view.members.values().filter(|health| health.member.peer == *peer);
                    let as_member = places.map(|health| (health.silent_ms, health.alive_ms.is_some())).min();
                    if let Some(silence) =
                        as_member.or_else(|| attached.get(peer).map(|view| (view.silent_ms, view.silent_ms <= UP_MS)))
                    {
                        follow_health(&self, silence, *peer, host);
                    }
                }
            }
            self.member_health.set_attached_views(attached.into_values().collect());
            group.sleep_until_beat(HEALTH_INTERVAL).await;
        }
    }
}

fn follow_registry(node: &Node, hosts: &mut BTreeMap<PeerId, ReportedHost>) {
    let registry: BTreeMap<_, _> =
        node.store.read(|keyspace| keyspace.hosts().map(|(name, peer, role)| (peer, (name.clone(), role))).collect());
    // The first registry that a node sees is not news, unless it has just founded the mesh.
    let is_news = !hosts.is_empty() || node.founded_by_this_run.load(std::sync::atomic::Ordering::Relaxed);
    for (_, host) in hosts.extract_if(.., |peer, _| !registry.contains_key(peer)) {
        report(node, &host.name, EventKind::Removed, "no longer a member".to_owned());
    }
    for (peer, (name, role)) in registry {
        if hosts.get(&peer).is_none_or(|host| host.role != role) {
            if is_news && peer != node.host.peer {
                report(node, &name, EventKind::Joined, format!("with the role {role}"));
            }
            hosts.insert(peer, ReportedHost { name, role, is_down: false, next_clock_event_ms: 0 });
        }
    }
}

fn follow_health(node: &Node, (silent_ms, is_up): (u64, bool), peer: PeerId, host: &mut ReportedHost) {
    if !host.is_down && silent_ms > DOWN_MS {
        host.is_down = true;
        let since = rfc3339_of_ms(unix_ms().saturating_sub(silent_ms));
        report(node, &host.name, EventKind::Down, format!("no answer since {since}"));
    } else if host.is_down && is_up {
        host.is_down = false;
        report(node, &host.name, EventKind::Up, "reachable again".to_owned());
    }
    let (offset_ms, now_ms) = (node.member_health.clock_offset_ms(peer), node.replica.now_ms());
    if offset_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX && now_ms >= host.next_clock_event_ms {
        host.next_clock_event_ms = now_ms + CLOCK_EVENT_INTERVAL_MS;
        let (offset, direction) =
            (rough_duration(offset_ms.unsigned_abs()), if offset_ms > 0 { "ahead of" } else { "behind" });
        report(
            node,
            &host.name,
            EventKind::Clock,
            format!("{offset} {direction} that of {}; use NTP on both", node.host.name),
        );
    }
}

fn report(node: &Node, host: &HostName, kind: EventKind, text: String) {
    if node.replica.leading_term().is_none() {
        return;
    }
    let event = EventRecord { text: Some(text), ..EventRecord::new(format!("host[{host}]"), kind, Clock::wall()) };
    match event.event {
        EventKind::Down | EventKind::Clock => tracing::warn!("mesh: {event}"),
        _ => tracing::info!("mesh: {event}"),
    }
    node.setup.query_server.record_event(event);
}
