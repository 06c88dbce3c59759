//! A systemd service manager, with the D-Bus calls to it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use mgmt_engine::resource::{Fault, Signal, StopSignal, Urgency};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch as latest};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use zbus::export::serde::Serialize;
use zbus::{DynamicType, Message, ObjectPath, Variant};

use crate::system::bus::{Bus, error_name, error_text};
use crate::system::systemd::calls::{
    LinkChange, MANAGER_INTERFACE, ManagerCalls, PENDING_CALLS_MAX, SYSTEMD_PATH, unreadable_reply,
};
use crate::system::systemd::changed_files;
use crate::system::systemd::follow::{BusState, SignalListener};
use crate::system::systemd::followed::{FollowedService, JudgedService};
use crate::system::systemd::registry::{
    EventMute, KeptUnitStates, SubscriberId, UnitClaim, UnitSubscription, UnitSubscriptions,
};
use crate::system::systemd::reloads::{LinkRequest, ReloadQueue};
use crate::system::systemd::runs::{RunRules, UnitRuns};
use crate::system::systemd::unit::{self, JobResult, LoadState, SystemdUnit, UnitStateDigest};
use crate::system::watches::FileWatches;

/// How long a running operation waits for a lost connection to come back.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the event of a state may come after a read that showed the state. After that, the event counts as lost.
const LATE_EVENT_MAX: Duration = Duration::from_millis(250);
const LATE_EVENT_POLL: Duration = Duration::from_millis(2);
const NO_SUCH_UNIT: &str = "org.freedesktop.systemd1.NoSuchUnit";
const NO_SUCH_JOB: &str = "org.freedesktop.systemd1.NoSuchJob";

/// The service manager of the system or of a user. Shared by all its users.
#[derive(Debug)]
pub struct ServiceManager {
    bus: Arc<Bus>,
    watches: FileWatches,
    /// Why there is no systemd on this host, if there is none.
    missing: Option<String>,
    registry: Arc<UnitSubscriptions>,
    bus_state: Arc<latest::Sender<BusState>>,
    was_connected: Arc<AtomicBool>,
    listener: OnceLock<ListenerTask>,
    reloads: Arc<ReloadQueue>,
    call_permits: Arc<Semaphore>,
    /// When this process last changed each unit file and drop-in.
    changed_files: Mutex<BTreeMap<PathBuf, SystemTime>>,
}

/// The listening task. Dropping this ends it.
#[derive(Debug)]
struct ListenerTask(JoinHandle<()>);

impl Drop for ListenerTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The value of a unit property. The type has to match the property: `systemctl show` lists the names, and
/// systemd.exec(5) and systemd.resource-control(5) describe them.
#[derive(Debug, Clone, PartialEq)]
pub enum UnitProperty {
    /// Text: `Description`, `Slice`.
    Text(String),
    /// A boolean: `CPUAccounting`.
    Flag(bool),
    /// An unsigned number, such as a number of bytes: `MemoryMax`, `TasksMax`, `CPUQuotaPerSecUSec`.
    Number(u64),
    /// A share of the total, scaled to 2³²: `MemoryMaxScale`.
    Share(u32),
    /// A bit mask: `AllowedCPUs`.
    Bytes(Vec<u8>),
}

impl From<&UnitProperty> for Variant<'static> {
    fn from(property: &UnitProperty) -> Self {
        match property {
            UnitProperty::Text(text) => Variant::from(text.clone()),
            UnitProperty::Flag(flag) => Variant::from(*flag),
            UnitProperty::Number(number) => Variant::from(*number),
            UnitProperty::Share(part) => Variant::from(*part),
            UnitProperty::Bytes(bytes) => Variant::from(bytes.clone()),
        }
    }
}

impl ServiceManager {
    /// The manager on this bus. `missing` tells why there is none, if the host has no systemd. Opens no connection yet.
    #[must_use]
    pub fn new(bus: Arc<Bus>, watches: FileWatches, missing: Option<String>) -> Self {
        Self {
            bus,
            watches,
            missing,
            registry: Arc::default(),
            bus_state: Arc::new(latest::Sender::new(BusState::Connecting)),
            was_connected: Arc::default(),
            listener: OnceLock::new(),
            reloads: Arc::default(),
            call_permits: Arc::new(Semaphore::new(PENDING_CALLS_MAX)),
            changed_files: Mutex::default(),
        }
    }

    /// Raises `signal` whenever the unit may have changed: its activity, the end of a job, a change of any unit file
    /// that systemd knows of, a reload, or the return of systemd. Events count from the first time the unit is read
    /// after this call.
    pub fn subscribe(&self, unit: &str, signal: &Signal) -> UnitSubscription {
        self.registry.subscribe(unit, signal)
    }

    /// Records that the subscriber has seen this state. Events that report the same state do not raise its signal.
    pub fn record_seen(&self, subscriber: SubscriberId, unit: &SystemdUnit) {
        self.registry.record_seen(subscriber, unit);
    }

    /// The state that the subscriber has last seen.
    #[must_use]
    pub fn seen_unit(&self, subscriber: SubscriberId) -> Option<SystemdUnit> {
        self.registry.seen_unit(subscriber)
    }

    /// Records in which states the subscriber keeps a unit.
    ///
    /// # Errors
    /// An earlier subscriber keeps the same unit in another state, under another name.
    pub fn record_kept(
        &self,
        subscriber: SubscriberId,
        unit: &SystemdUnit,
        states: KeptUnitStates,
    ) -> Result<(), Fault> {
        match self.registry.record_kept(subscriber, &unit.id, states) {
            None => Ok(()),
            Some((other, state)) => {
                Err(Fault::new(format!("this is the same unit as {other}, which another resource keeps {state}")))
            }
        }
    }

    /// See [`UnitClaim`].
    pub fn claim(&self, unit: &str) -> UnitClaim {
        self.registry.claim(unit)
    }

    #[must_use]
    pub fn is_claimed(&self, unit: &str) -> bool {
        self.registry.is_claimed(unit)
    }

    /// Records the runs of a service from now on, and returns when the record has reached the state `unit`.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn follow_runs(
        &self,
        subscriber: Option<SubscriberId>,
        service: FollowedService,
        unit: &SystemdUnit,
    ) -> Result<(), Fault> {
        let name = &unit.id;
        let role = service.role;
        if let Some(subscriber) = subscriber {
            self.registry.follow(subscriber, service);
        }
        if !name.ends_with(".service") {
            return Ok(());
        }
        if unit.awaits_restart() {
            let micros = self.type_property(name, "RestartUSec").await?.and_then(|micros| micros.parse().ok());
            self.with_runs(name, |runs| runs.restart_delay = Duration::from_micros(micros.unwrap_or(0)));
        }
        let deadline = Instant::now() + LATE_EVENT_MAX;
        let stamp = || self.with_runs(name, |runs| runs.stamp);
        while stamp().is_some_and(|stamp| stamp < unit.state_stamp) && Instant::now() < deadline {
            sleep(LATE_EVENT_POLL).await;
        }
        if stamp() < Some(unit.state_stamp) {
            let result = self.type_property(name, "Result").await?.unwrap_or_default();
            let restarts = self.type_property(name, "NRestarts").await?.and_then(|count| count.parse().ok());
            self.with_runs(name, |runs| {
                if runs.stamp < Some(unit.state_stamp) {
                    runs.record_counters(&result, restarts.unwrap_or(0));
                    runs.record_read(&UnitStateDigest::of(unit), unit.state_stamp, unit.state_began(), role);
                }
            });
        }
        Ok(())
    }

    /// Reads or changes the record of a service. `unit` is its own name, not an alias.
    pub fn with_runs<T>(&self, unit: &str, access: impl FnOnce(&mut UnitRuns) -> T) -> T {
        self.registry.with_followed(|followed| access(&mut followed.record_of(unit).runs))
    }

    /// Judges all services that resources follow. Makes no call.
    #[must_use]
    pub fn judge_services(&self, rules: &RunRules) -> Vec<JudgedService> {
        self.registry.with_followed(|followed| followed.judge(rules, Instant::now()))
    }

    /// Sends the crashes of followed services to this queue, each with its `Result`. Of a restart loop, only the first
    /// ones are sent.
    pub fn report_crashes(&self, reports: mpsc::Sender<(FollowedService, String)>) {
        self.registry.report_crashes(reports);
    }

    /// Suppresses events for a subscriber while it changes the unit itself, until the returned value is dropped. What
    /// the subscriber reads last before the drop counts as seen.
    pub fn mute(&self, subscriber: SubscriberId) -> EventMute {
        self.registry.mute(subscriber)
    }

    /// Why this host has no systemd, if it has none.
    #[must_use]
    pub fn missing(&self) -> Option<&str> {
        self.missing.as_deref()
    }

    /// Whether an earlier connection to systemd is lost. Subscribers are signalled when it is back.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        self.was_connected.load(Ordering::Relaxed) && matches!(*self.bus_state.borrow(), BusState::Disconnected(_))
    }

    /// Reads the present state of a unit. systemd loads the unit if necessary.
    ///
    /// # Errors
    /// The unit name is invalid, or systemd cannot be reached.
    pub async fn read_unit(&self, unit: &str) -> Result<SystemdUnit, Fault> {
        let _read = self.reloads.begin_read();
        let calls = self.calls().await?;
        let mut state = calls.read_unit(unit).await?;
        if self.registry.add_alias(unit, &state.id) {
            // Events for the unit's own name were not subscribed until now.
            state = calls.read_unit(unit).await?;
        }
        if state.needs_reload {
            state.needs_reload = self.has_changed_files(&state, unit).await.unwrap_or(true);
        }
        Ok(state)
    }

    /// Whether systemd has loaded the unit from files that changed since. It loads no unit for this.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn has_outdated_files(&self, unit: &str) -> Result<bool, Fault> {
        let _read = self.reloads.begin_read();
        let calls = self.calls().await?;
        if calls.is_unloaded(unit).await {
            return Ok(false);
        }
        let state = calls.remembered_unit(unit).await?;
        Ok(state.load == LoadState::Loaded
            && state.needs_reload
            && self.has_changed_files(&state, unit).await.unwrap_or(true))
    }

    /// Records that mgmt changed these unit files or drop-ins. After a reload, systemd no longer shows that.
    pub fn record_changed_files(&self, paths: Vec<PathBuf>) {
        let now = mgmt_engine::Clock::wall();
        self.changed_files.lock().extend(paths.into_iter().map(|path| (path, now)));
    }

    /// The last recorded change among the selected files.
    pub fn last_change(&self, selects: impl Fn(&Path) -> bool) -> Option<SystemTime> {
        self.changed_files.lock().iter().filter(|(path, _)| selects(path)).map(|(_, time)| *time).max()
    }

    /// Delays the next reload until the value is dropped, so that files which change together share one.
    pub fn delay_reloads(&self) -> impl Send + '_ {
        self.reloads.begin_read()
    }

    /// `None` if `NeedDaemonReload` is the better answer.
    async fn has_changed_files(&self, unit: &SystemdUnit, alias: &str) -> Option<bool> {
        let version: String = self.property("Version").await?;
        let number = version.split(|digit: char| !digit.is_ascii_digit()).find(|digits| !digits.is_empty())?;
        number.parse().ok().filter(|number: &u32| *number >= changed_files::FIRST_VERSION)?;
        // The first is the time of the boot. The second is 0 until the first reload.
        let first_loaded_at: u64 = self.property("UnitsLoadStartTimestamp").await?;
        let loaded_at = first_loaded_at.max(self.property("UnitsLoadTimestamp").await?);
        let directories: Vec<String> = self.property("UnitPath").await?;
        let directories: Vec<_> = directories.into_iter().map(Into::into).collect();
        // After the clock was set back, times prove nothing.
        let is_past = std::time::UNIX_EPOCH + std::time::Duration::from_micros(loaded_at) <= mgmt_engine::Clock::wall();
        is_past.then(|| changed_files::have_changed(unit, alias, &directories, loaded_at))
    }

    /// Whether the host is shutting down. False if systemd cannot be asked.
    pub async fn is_stopping(&self) -> bool {
        self.property::<String>("SystemState").await.is_some_and(|state| state == "stopping")
    }

    /// Whether the boot is over, and no shutdown has begun.
    pub async fn is_running(&self) -> bool {
        self.property::<String>("SystemState").await.is_some_and(|state| ["running", "degraded"].contains(&&*state))
    }

    /// A property of the manager; `None` if it has none of this name and type, or cannot be reached.
    async fn property<T: TryFrom<zbus::OwnedVariant>>(&self, name: &str) -> Option<T> {
        let reply = self.get_property(SYSTEMD_PATH, MANAGER_INTERFACE, name).await.ok()??;
        reply.body().deserialize::<zbus::OwnedVariant>().ok()?.try_into().ok()
    }

    /// systemd's reply with the value of a property. `None` if the object has no such property.
    async fn get_property(&self, path: &str, interface: &str, name: &str) -> Result<Option<Message>, Fault> {
        let calls = self.calls().await?;
        Ok(calls.try_call(path, "org.freedesktop.DBus.Properties", "Get", &(interface, name)).await.ok())
    }

    /// Reads what a unit does at present. This is cheaper than [`read_unit`](Self::read_unit), for which systemd
    /// searches the unit's links, but `file_state` and `needs_reload` are unreliable.
    ///
    /// # Errors
    /// The unit name is invalid, or systemd cannot be reached.
    pub async fn read_activity(&self, unit: &str) -> Result<SystemdUnit, Fault> {
        self.calls().await?.remembered_unit(unit).await
    }

    /// Makes systemd remember a unit after it has ended, until [`release`](Self::release) or the end of the connection.
    /// Otherwise it soon forgets why an inactive unit was not started.
    ///
    /// # Errors
    /// systemd refuses the request, or cannot be reached.
    pub async fn hold(&self, unit: &str) -> Result<(), Fault> {
        self.call("RefUnit", &(unit,)).await.map(|_| ())
    }

    /// Lets systemd forget a unit that was held.
    ///
    /// # Errors
    /// The unit is not held, or systemd cannot be reached.
    pub async fn release(&self, unit: &str) -> Result<(), Fault> {
        self.call("UnrefUnit", &(unit,)).await.map(|_| ())
    }

    /// The conditions and assertions that kept systemd from starting the unit, as they are written in its file:
    /// `ConditionPathExists=/etc/x`. Empty if all were met at the last start.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn unmet_conditions(&self, unit: &str) -> Result<Vec<String>, Fault> {
        let reply = self.calls().await?.unit_properties(unit).await?;
        let body = reply.body();
        let properties =
            body.deserialize::<BTreeMap<String, Variant<'_>>>().map_err(|error| unreadable_reply(&error))?;
        Ok(unit::unmet_conditions(&properties))
    }

    /// Reads a property of the unit's type as text: `Result` or `MainPID` of a `Service`. `None` if there is no such
    /// property.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn type_property(&self, unit: &str, property: &str) -> Result<Option<String>, Fault> {
        let Some(interface) = unit.rsplit_once('.').and_then(|(_, suffix)| type_interface(suffix)) else {
            return Ok(None);
        };
        let Some(reply) = self.get_property(&unit::unit_path(unit), interface, property).await? else {
            return Ok(None);
        };
        let body = reply.body();
        Ok(match body.deserialize::<Variant<'_>>() {
            Ok(Variant::Str(text)) => Some(text.to_string()),
            Ok(Variant::Bool(flag)) => Some(flag.to_string()),
            Ok(Variant::U32(number)) => Some(number.to_string()),
            Ok(Variant::I32(number)) => Some(number.to_string()),
            Ok(Variant::U64(number)) => Some(number.to_string()),
            _ => None,
        })
    }

    /// The paths or patterns in `EnvironmentFile=` of a service. Other units have none.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn environment_files(&self, unit: &str) -> Result<Vec<String>, Fault> {
        let files = self.list_property::<(String, bool)>(unit, "org.freedesktop.systemd1.Service", "EnvironmentFiles");
        Ok(files.await?.into_iter().map(|(path, _)| path).collect())
    }

    /// The type and the address of everything on which a socket unit listens, such as `Stream` and `[::]:22`.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn listen_addresses(&self, socket: &str) -> Result<Vec<(String, String)>, Fault> {
        self.list_property(socket, "org.freedesktop.systemd1.Socket", "Listen").await
    }

    /// The units in a dependency of this one, such as `Triggers`.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn related_units(&self, unit: &str, dependency: &str) -> Result<Vec<String>, Fault> {
        self.list_property(unit, "org.freedesktop.systemd1.Unit", dependency).await
    }

    /// Empty if the unit has no such property.
    async fn list_property<T>(&self, unit: &str, interface: &str, name: &str) -> Result<Vec<T>, Fault>
    where
        Vec<T>: for<'v> TryFrom<Variant<'v>, Error = zbus::Error>,
    {
        let Some(reply) = self.get_property(&unit::unit_path(unit), interface, name).await? else {
            return Ok(Vec::new());
        };
        let body = reply.body();
        let list = body.deserialize::<Variant<'_>>().and_then(Vec::<T>::try_from);
        list.map_err(|error| unreadable_reply(&error))
    }

    /// Changes the links of a unit at once, without a reload. Returns whether a link was created or removed.
    ///
    /// # Errors
    /// systemd refuses the request, or cannot be reached.
    pub async fn change_links(&self, unit: &str, change: LinkChange) -> Result<bool, Fault> {
        self.calls().await?.change_links(&[unit], change).await
    }

    /// Changes the links of a unit, and then makes systemd reload all unit files if that has changed anything. Returns
    /// whether it has. Callers that are due together share one call and one reload.
    ///
    /// # Errors
    /// systemd refuses the change of this unit or the reload, or cannot be reached.
    pub async fn change_links_and_reload(&self, unit: &SystemdUnit, change: LinkChange) -> Result<bool, Fault> {
        let links = LinkRequest { unit: unit.id.clone(), file_state: unit.file_state.clone(), change };
        self.reloads.request(self.calls().await?, Some(links)).await
    }

    /// Makes systemd reload all unit files. The reload begins after this call. Callers that are due together share it.
    ///
    /// # Errors
    /// systemd refuses the request, or cannot be reached.
    pub async fn reload(&self) -> Result<(), Fault> {
        self.reloads.request(self.calls().await?, None).await.map(drop)
    }

    /// Clears the failed state of a unit and its count of starts.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn reset_failed(&self, unit: &str) -> Result<(), Fault> {
        self.call_unless_gone("ResetFailedUnit", &(unit,), NO_SUCH_UNIT).await.map(drop)
    }

    /// Creates a scope for running processes. The scope is removed after its last process has ended. `name` ends with
    /// `.scope`.
    ///
    /// # Errors
    /// systemd refuses the name or a property, cannot be reached, or fails to create the scope.
    pub async fn create_scope(
        &self,
        name: &str,
        pids: &[u32],
        properties: &[(String, UnitProperty)],
        stop: &StopSignal,
    ) -> Result<(), Fault> {
        let mut all_properties: Vec<(&str, Variant<'_>)> = vec![("PIDs", Variant::from(pids.to_vec()))];
        all_properties.extend(properties.iter().map(|(name, value)| (name.as_str(), Variant::from(value))));
        let auxiliary_units: Vec<(&str, Vec<(&str, Variant<'_>)>)> = Vec::new();
        match self.request_job("StartTransientUnit", &(name, "fail", all_properties, auxiliary_units), stop).await? {
            JobResult::Done | JobResult::Unknown => Ok(()),
            JobResult::Cancelled => Err(Fault::new(format!("cancelled while {name} was being created"))),
            JobResult::Other(result) => Err(Fault::new(format!("cannot create {name}: {result}"))),
        }
    }

    /// Sends a signal to all processes of a unit. Succeeds if the unit does not exist any more.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn kill(&self, unit: &str, signal: i32) -> Result<(), Fault> {
        self.call_unless_gone("KillUnit", &(unit, "all", signal), NO_SUCH_UNIT).await.map(drop)
    }

    /// Returns false if systemd answers with the error `gone`.
    async fn call_unless_gone(
        &self,
        method: &str,
        body: &(impl Serialize + DynamicType + Sync),
        gone: &str,
    ) -> Result<bool, Fault> {
        match self.calls().await?.try_call(SYSTEMD_PATH, MANAGER_INTERFACE, method, body).await {
            Ok(_) => Ok(true),
            Err(error) if error_name(&error).as_deref() == Some(gone) => Ok(false),
            Err(error) => Err(Fault::new(error_text(&error))),
        }
    }

    /// Calls a method that creates a job, and waits for the job's end.
    async fn request_job(
        &self,
        method: &str,
        body: &(impl Serialize + DynamicType + Sync),
        stop: &StopSignal,
    ) -> Result<JobResult, Fault> {
        let call = self.registry.begin_call();
        let reply = self.call(method, body).await?;
        let job = reply.body().deserialize::<ObjectPath<'_>>().map_err(|error| unreadable_reply(&error))?.to_string();
        let receiver = call.job_result(&job);
        drop(call);
        self.wait_for_result(&job, receiver, stop).await
    }

    /// Calls a method for the job at this path. Returns whether systemd still had the job.
    async fn call_for_job(&self, method: &str, job: &str) -> Result<bool, Fault> {
        let Some(id) = job.rsplit('/').next().and_then(|id| id.parse::<u32>().ok()) else { return Ok(false) };
        self.call_unless_gone(method, &(id,), NO_SUCH_JOB).await
    }

    /// Waits until a lost systemd is back, or until `stop` is signalled.
    async fn wait_until_connected(&self, stop: &StopSignal) -> Result<(), Fault> {
        let mut state = self.bus_state.subscribe();
        let connected = state.wait_for(|state| matches!(state, BusState::Subscribed(_)));
        tokio::select! {
            biased;
            () = stop.wait_for(Urgency::Cancel) => Err(Fault::new("cancelled while systemd was not running")),
            connected = timeout(RECONNECT_TIMEOUT, connected) => match connected {
                Ok(_) => Ok(()),
                Err(_) => Err(Fault::new(format!("systemd was not back after {} s", RECONNECT_TIMEOUT.as_secs()))),
            },
        }
    }

    async fn call(&self, method: &str, body: &(impl Serialize + DynamicType + Sync)) -> Result<Message, Fault> {
        self.calls().await?.call_manager(method, body).await
    }

    /// The connection. Waits until the signals on it are subscribed.
    async fn calls(&self) -> Result<ManagerCalls, Fault> {
        if let Some(missing) = &self.missing {
            return Err(Fault::new(missing.clone()));
        }
        self.listener.get_or_init(|| {
            let listener = SignalListener {
                bus: Arc::clone(&self.bus),
                watches: self.watches.clone(),
                registry: Arc::clone(&self.registry),
                bus_state: Arc::clone(&self.bus_state),
                was_connected: Arc::clone(&self.was_connected),
                call_permits: Arc::clone(&self.call_permits),
            };
            ListenerTask(tokio::spawn(listener.run()))
        });
        let mut state = self.bus_state.subscribe();
        let state = state.wait_for(|state| !matches!(state, BusState::Connecting)).await;
        match &*state.expect("the sender lives as long as this value") {
            BusState::Subscribed(connection) => {
                Ok(ManagerCalls { connection: connection.clone(), permits: Arc::clone(&self.call_permits) })
            }
            BusState::Disconnected(fault) => Err(fault.clone()),
            BusState::Connecting => unreachable!("the wait ends only in another state"),
        }
    }
}

/// The D-Bus interface with the properties that only units of this type have.
fn type_interface(suffix: &str) -> Option<&'static str> {
    Some(match suffix {
        "service" => "org.freedesktop.systemd1.Service",
        "socket" => "org.freedesktop.systemd1.Socket",
        "timer" => "org.freedesktop.systemd1.Timer",
        "mount" => "org.freedesktop.systemd1.Mount",
        "automount" => "org.freedesktop.systemd1.Automount",
        "swap" => "org.freedesktop.systemd1.Swap",
        "path" => "org.freedesktop.systemd1.Path",
        "scope" => "org.freedesktop.systemd1.Scope",
        _ => return None,
    })
}

/// How long to wait for the end of a job before asking whether it still exists. Signals that are lost because the bus
/// or systemd restarts are noticed anyway; this covers unforeseen cases.
const JOB_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// How long the signal of a job may be late after systemd has removed the job.
const LATE_SIGNAL_MAX: Duration = Duration::from_millis(200);
/// How long to wait for the end of a cancelled job.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// A request for a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobType {
    /// Start the unit, unless it runs.
    Start,
    /// Stop the unit.
    Stop,
    /// Stop and start it.
    Restart,
    /// Make the unit reload its configuration. Fails if the unit does not support it.
    Reload,
}

impl std::fmt::Display for JobType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.method().trim_end_matches("Unit").to_lowercase())
    }
}

impl JobType {
    /// The name of the D-Bus method.
    fn method(self) -> &'static str {
        match self {
            Self::Start => "StartUnit",
            Self::Stop => "StopUnit",
            Self::Restart => "RestartUnit",
            Self::Reload => "ReloadUnit",
        }
    }
}

/// Jobs: systemd creates one for each request to start, stop, restart or reload a unit. This module waits for their
/// end.
impl ServiceManager {
    /// Requests a job for a unit and waits until it has ended. If `stop` is signalled first, the job is cancelled.
    ///
    /// # Errors
    /// systemd refuses the request, or cannot be reached.
    pub async fn run_job(&self, job_type: JobType, unit: &str, stop: &StopSignal) -> Result<JobResult, Fault> {
        self.request_job(job_type.method(), &(unit, "replace"), stop).await
    }

    /// Waits for the end of a job that another program has requested.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub async fn wait_for_job(&self, job: u32, stop: &StopSignal) -> Result<(), Fault> {
        let path = format!("/org/freedesktop/systemd1/job/{job}");
        let mut receiver = self.registry.job_result(&path);
        loop {
            if !self.call_for_job("GetJob", &path).await? {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = stop.wait_for(Urgency::Cancel) => return Ok(()),
                received = &mut receiver => {
                    if received.is_ok() {
                        return Ok(());
                    }
                    self.wait_until_connected(stop).await?;
                    receiver = self.registry.job_result(&path);
                }
                () = sleep(JOB_POLL_INTERVAL) => {}
            }
        }
    }

    /// Waits for the end of a job that mgmt has requested.
    async fn wait_for_result(
        &self,
        job: &str,
        mut receiver: oneshot::Receiver<String>,
        stop: &StopSignal,
    ) -> Result<JobResult, Fault> {
        loop {
            let received = tokio::select! {
                biased;
                received = &mut receiver => Some(received),
                () = stop.wait_for(Urgency::Cancel) => {
                    self.call_for_job("CancelJob", job).await?;
                    // Whether or not it ends in time, the caller does not wait any longer.
                    timeout(CANCEL_TIMEOUT, receiver).await.ok();
                    return Ok(JobResult::Cancelled);
                }
                () = sleep(JOB_POLL_INTERVAL) => None,
            };
            match received {
                Some(Ok(result)) if result == "done" => return Ok(JobResult::Done),
                Some(Ok(result)) => return Ok(JobResult::Other(result)),
                Some(Err(_)) => {
                    // Signals may have been lost. Waiting starts before the job is looked up, so that no signal is
                    // missed in between.
                    self.wait_until_connected(stop).await?;
                    receiver = self.registry.job_result(job);
                }
                None => {}
            }
            if !self.call_for_job("GetJob", job).await? {
                return Ok(match timeout(LATE_SIGNAL_MAX, receiver).await {
                    Ok(Ok(result)) if result == "done" => JobResult::Done,
                    Ok(Ok(result)) => JobResult::Other(result),
                    _ => JobResult::Unknown,
                });
            }
        }
    }
}
