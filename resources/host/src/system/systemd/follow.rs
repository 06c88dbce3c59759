//! The task that listens to a service manager. It connects, subscribes, forwards the signals, and starts again when the
//! bus or the manager was lost.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{SelectAll, select_all};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::{Notify, Semaphore, watch as latest};
use tokio::time::{sleep, timeout};
use zbus::message::Type;
use zbus::{Connection, MatchRule, Message, MessageStream, ObjectPath, Variant};

use mgmt_engine::resource::{Fault, Signal, SignalReceiver, VertexTicket};

use crate::system::bus::{Bus, error_text};
use crate::system::systemd::calls::{
    MANAGER_INTERFACE, ManagerCalls, PENDING_CALLS_MAX, SYSTEMD_NAME, SYSTEMD_PATH, UNIT_INTERFACE,
};
use crate::system::systemd::registry::UnitSubscriptions;
use crate::system::systemd::unit::{UnitStateDigest, unit_path};
use crate::system::watches::{FileWatchGuard, FileWatches};

/// The first and the longest delay between attempts to reconnect. A new socket is noticed at once; the delays are for a
/// bus whose socket exists but which is not ready.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(20);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(10);
/// How long systemd may be unreachable before the subscribers report it. A restart of the bus or of systemd is shorter.
const OUTAGE_GRACE: Duration = Duration::from_secs(10);
/// The delay before subscribing again if systemd is on its bus but not ready.
const SUBSCRIBE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Signals that may wait before the connection stops reading. A reload sends two for each unit, which are all ignored.
const QUEUE_MAX: NonZero<usize> = NonZero::new(4_096).expect("it is not zero");
/// The delay between two comparisons of all units. Enabling a hundred units causes a hundred events that may concern
/// any unit.
const COMPARE_ALL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of the connection to systemd.
#[derive(Debug, Clone)]
pub(super) enum BusState {
    /// The first attempt to connect is under way.
    Connecting,
    /// Subscribed to systemd's signals.
    Subscribed(Connection),
    /// Not connected, for this reason.
    Disconnected(Fault),
}

/// The task's data.
pub(super) struct SignalListener {
    pub(super) bus: Arc<Bus>,
    pub(super) watches: FileWatches,
    pub(super) registry: Arc<UnitSubscriptions>,
    pub(super) bus_state: Arc<latest::Sender<BusState>>,
    /// Whether it has been connected at least once.
    pub(super) was_connected: Arc<AtomicBool>,
    pub(super) call_permits: Arc<Semaphore>,
}

impl SignalListener {
    /// Runs until it is dropped.
    pub(super) async fn run(self) {
        tokio::join!(self.stay_connected(), self.report_outages());
    }

    /// Makes all subscribers check once during a long outage. Otherwise they would count as OK while nothing watches them.
    async fn report_outages(&self) {
        let is_lost =
            |state: &BusState| matches!(state, BusState::Disconnected(_)) && self.was_connected.load(Ordering::Relaxed);
        let mut state = self.bus_state.subscribe();
        while state.wait_for(is_lost).await.is_ok() {
            let mut end = pin!(state.wait_for(|state| !is_lost(state)).map(drop));
            if timeout(OUTAGE_GRACE, &mut end).await.is_err() {
                self.registry.raise_all();
                end.await;
            }
        }
    }

    async fn stay_connected(&self) {
        let mut delay = RECONNECT_DELAY_MIN;
        loop {
            let fault = match self.connect().await {
                Ok((connection, streams)) => {
                    delay = RECONNECT_DELAY_MIN;
                    self.follow(&connection, streams).await
                }
                Err(fault) => fault,
            };
            // A runtime that shuts down closes the connection too. It does not resume this task, so nothing is reported.
            tokio::task::yield_now().await;
            self.set_disconnected(fault);
            self.wait_for_socket(delay).await;
            delay = (delay * 2).min(RECONNECT_DELAY_MAX);
        }
    }

    async fn connect(&self) -> Result<(Connection, SelectAll<MessageStream>), Fault> {
        let connection = self.bus.connection().await?;
        let streams = signal_stream(&connection).await.map_err(|error| bus_fault(&error))?;
        Ok((connection, streams))
    }

    /// Forwards signals until the connection ends. Returns why it ended.
    async fn follow(&self, connection: &Connection, mut streams: SelectAll<MessageStream>) -> Fault {
        let mut subscribed = match is_on_bus(connection).await {
            Ok(true) => self.subscribe(connection).await,
            Ok(false) => Err(Fault::new("systemd is not connected to D-Bus")),
            Err(error) => return bus_fault(&error),
        };
        let calls = ManagerCalls { connection: connection.clone(), permits: Arc::clone(&self.call_permits) };
        let (mut comparison, mut comparison_due): (Option<BoxFuture<'_, ()>>, bool) = (None, false);
        loop {
            // systemd may be on the bus but not ready. Then subscribing is tried again until it works.
            let retry = async {
                if let Err(fault) = &subscribed {
                    self.set_disconnected(fault.clone());
                    sleep(SUBSCRIBE_RETRY_DELAY).await;
                } else {
                    std::future::pending::<()>().await;
                }
            };
            let comparison_end = async {
                match comparison.as_mut() {
                    Some(comparison) => comparison.await,
                    None => std::future::pending().await,
                }
            };
            let effect = tokio::select! {
                biased;
                message = streams.next() => match message {
                    Some(Ok(message)) => self.handle_signal(&message),
                    Some(Err(error)) => return bus_fault(&error),
                    None => return Fault::new("the connection to the bus was closed"),
                },
                () = comparison_end => {
                    comparison = None;
                    SignalEffect::Nothing
                }
                () = retry => SignalEffect::SystemdBack,
            };
            match effect {
                SignalEffect::Nothing => {}
                SignalEffect::AllUnits => comparison_due = true,
                SignalEffect::SystemdLeft => self.set_disconnected(Fault::new("systemd disconnected from D-Bus")),
                SignalEffect::SystemdBack => {
                    subscribed = self.subscribe(connection).await;
                    continue;
                }
            }
            if comparison_due && comparison.is_none() {
                comparison_due = false;
                comparison = Some(Box::pin(self.raise_changed_units(&calls).then(|()| sleep(COMPARE_ALL_INTERVAL))));
            }
        }
    }

    /// Reads all subscribed units, and raises the subscribers of those that have changed.
    async fn raise_changed_units(&self, calls: &ManagerCalls) {
        let names = futures_util::stream::iter(self.registry.names_to_compare());
        let reads = names.map(async |name| (calls.read_unit(&name).await, name)).buffer_unordered(PENDING_CALLS_MAX);
        reads
            .for_each(async |(unit, name)| match unit {
                Ok(unit) => self.registry.raise_unless_seen(&name, &unit),
                // The subscriber reads the unit itself, and reports the reason.
                Err(_) => self.registry.handle_change(&unit_path(&name), None),
            })
            .await;
    }

    /// Subscribes to systemd's signals, and tells all subscribers to check, because earlier events were not received.
    async fn subscribe(&self, connection: &Connection) -> Result<(), Fault> {
        let reply =
            connection.call_method(Some(SYSTEMD_NAME), SYSTEMD_PATH, Some(MANAGER_INTERFACE), "Subscribe", &()).await;
        match reply {
            Ok(_) => {}
            Err(error)
                if crate::system::bus::error_name(&error).as_deref()
                    == Some("org.freedesktop.systemd1.AlreadySubscribed") => {}
            Err(error) => {
                return Err(Fault::new(format!("cannot subscribe to systemd's signals: {}", error_text(&error))));
            }
        }
        let previous = self.bus_state.send_replace(BusState::Subscribed(connection.clone()));
        // After the first successful attempt nothing was missed, because no unit has been read yet. After a failed
        // first attempt, the subscribers know that systemd was missing, so they have to check now.
        if self.was_connected.swap(true, Ordering::Relaxed) || matches!(previous, BusState::Disconnected(_)) {
            tracing::info!("connected to systemd again; checking all units");
            self.registry.drop_waiting();
            self.registry.raise_all();
        }
        Ok(())
    }

    fn set_disconnected(&self, fault: Fault) {
        let was_connected = self.was_connected.load(Ordering::Relaxed);
        self.bus_state.send_modify(|state| {
            let is_new = !matches!(state, BusState::Disconnected(_));
            if is_new && was_connected {
                tracing::warn!("lost the connection to systemd; units are not watched until it is back: {fault}");
            }
            *state = BusState::Disconnected(fault);
        });
        self.registry.drop_waiting();
    }

    fn handle_signal(&self, message: &Message) -> SignalEffect {
        let header = message.header();
        let member = header.member().map_or("", |member| member.as_str());
        match member {
            "PropertiesChanged" => {
                let body = message.body();
                let Some(path) = header.path() else { return SignalEffect::Nothing };
                match body.deserialize::<(&str, BTreeMap<&str, Variant<'_>>, Vec<&str>)>() {
                    // Each change is also reported for the interface of the unit's type.
                    Ok((interface, properties, _)) if interface != UNIT_INTERFACE => {
                        if let Some(Variant::Str(result)) = properties.get("Result")
                            && let Some(Variant::U32(restarts)) = properties.get("NRestarts")
                        {
                            self.registry.handle_counters(path.as_str(), result, *restarts);
                        }
                    }
                    Ok((_, properties, _)) => {
                        let state = UnitStateDigest::from_signal(&properties);
                        if let Some(state) = &state
                            && let Some(Variant::U64(stamp)) = properties.get("StateChangeTimestampMonotonic")
                        {
                            self.registry.record_run_state(path.as_str(), state, *stamp);
                        }
                        self.registry.handle_change(path.as_str(), state.as_ref());
                    }
                    Err(_) => self.registry.handle_change(path.as_str(), None),
                }
                SignalEffect::Nothing
            }
            "JobNew" => {
                let body = message.body();
                if let Some(origins) = self.watches.origins()
                    && let Ok((_, _, unit)) = body.deserialize::<(u32, ObjectPath<'_>, &str)>()
                    && let Some(mut names) = self.registry.names_if_not_muted(&unit_path(unit))
                {
                    names.insert(unit.to_owned());
                    origins.note_unit_job(names, self.registry.wrappers_of(&unit_path(unit)));
                }
                SignalEffect::Nothing
            }
            "JobRemoved" => {
                let body = message.body();
                if let Ok((id, job, unit, result)) = body.deserialize::<(u32, ObjectPath<'_>, &str, &str)>() {
                    self.registry.finish_job(job.as_str(), result);
                    self.registry.handle_job_end(&unit_path(unit), id);
                }
                SignalEffect::Nothing
            }
            "UnitFilesChanged" => SignalEffect::AllUnits,
            "Reloading" => match message.body().deserialize::<bool>() {
                Ok(true) => SignalEffect::Nothing,
                _ => SignalEffect::AllUnits,
            },
            "NameOwnerChanged" => match message.body().deserialize::<(&str, &str, &str)>() {
                Ok((_, _, "")) => SignalEffect::SystemdLeft,
                _ => SignalEffect::SystemdBack,
            },
            _ => SignalEffect::Nothing,
        }
    }

    /// Waits until the bus's socket changes, or until the delay is over.
    async fn wait_for_socket(&self, delay: Duration) {
        let wake_sink = Arc::new(WakeSink::default());
        let signal = Signal::without_vertex(Arc::clone(&wake_sink) as Arc<dyn SignalReceiver>, 0);
        let guard: Option<FileWatchGuard> =
            self.bus.socket().and_then(|path| self.watches.watch_path(&path, &signal).ok());
        timeout(delay, wake_sink.0.notified()).await.ok();
        drop(guard);
    }
}

/// The effect of a received message on all units.
enum SignalEffect {
    Nothing,
    /// Any unit may have changed.
    AllUnits,
    /// systemd has left the bus.
    SystemdLeft,
    /// systemd is on the bus, but this connection has not subscribed yet.
    SystemdBack,
}

/// Wakes the task when a signal is raised.
#[derive(Debug, Default)]
struct WakeSink(Notify);

impl SignalReceiver for WakeSink {
    fn raised(&self, _: &[VertexTicket]) {
        self.0.notify_one();
    }
    fn ticked(&self, _: VertexTicket) {}
}

fn bus_fault(error: &zbus::Error) -> Fault {
    Fault::new(format!("lost the connection to the bus: {}", error_text(error)))
}

async fn is_on_bus(connection: &Connection) -> zbus::Result<bool> {
    let bus = "org.freedesktop.DBus";
    let reply =
        connection.call_method(Some(bus), "/org/freedesktop/DBus", Some(bus), "NameHasOwner", &(SYSTEMD_NAME,)).await?;
    reply.body().deserialize()
}

/// One stream for all of systemd's signals, so that their order is kept.
async fn signal_stream(connection: &Connection) -> zbus::Result<SelectAll<MessageStream>> {
    let signal = || MatchRule::builder().msg_type(Type::Signal);
    let systemd = signal().sender(SYSTEMD_NAME).path_namespace(SYSTEMD_PATH).build()?;
    let owner = signal()
        .sender("org.freedesktop.DBus")
        .interface("org.freedesktop.DBus")
        .member("NameOwnerChanged")
        .arg(0, SYSTEMD_NAME)
        .build()?;
    let mut streams = Vec::new();
    for rule in [owner, systemd] {
        streams.push(MessageStream::for_match_rule(rule, connection, Some(QUEUE_MAX)).await?);
    }
    Ok(select_all(streams))
}
