//! The connection to the PackageKit daemon: runs transactions, and follows changes that other programs make.
//!
//! A transaction belongs to the connection that created it, and reports everything by signals, some of them repeatedly.
//! If the last signal is lost, for example because the daemon was killed, a status query every few seconds detects
//! that. A transaction without progress for a long time is cancelled.

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use zbus::message::Type;
use zbus::{Connection, MatchRule, Message, MessageStream, OwnedObjectPath, OwnedVariant};

use mgmt_engine::resource::Fault;

use crate::system::bus::{self, Bus};
use crate::system::packages::error::{TransactionError, join_lines};
use crate::system::packages::notifier::PackageChangeNotifier;

/// Describes an error code of PackageKit, with the daemon's own message.
pub(crate) fn describe_error(code: u32, details: &str) -> TransactionError {
    let (general, hint) = match code {
        2 => (true, "no network"),
        10 => (false, "it cannot be downloaded"),
        13 => (false, "its dependencies cannot be satisfied"),
        18 | 37 => (true, "the package sources cannot be read"),
        26 => (true, "another process is changing packages"),
        46 => (true, "the disk is full"),
        48 => (true, "not allowed"),
        17 | 21 => (true, "it was cancelled"),
        _ => (false, ""),
    };
    let lines: Vec<&str> = details.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let disk_full = details.contains("No space left on device");
    let hint = if disk_full && code != 46 { "the disk is full" } else { hint };
    let details = join_lines(lines);
    let message = match (hint, details.is_empty()) {
        ("", true) => format!("PackageKit failed with error {code}"),
        ("", false) => details,
        (hint, true) => format!("{hint} (PackageKit error {code})"),
        (hint, false) => format!("{hint}: {details}"),
    };
    TransactionError { general: general || disk_full, message, ..TransactionError::default() }
}

const NAME: &str = "org.freedesktop.PackageKit";
const PATH: &str = "/org/freedesktop/PackageKit";
const TRANSACTION: &str = "org.freedesktop.PackageKit.Transaction";
const PROPERTIES: &str = "org.freedesktop.DBus.Properties";
/// The buffer for signals. A transaction with a thousand packages sends about ten signals for each.
const SIGNALS_MAX: NonZero<usize> = NonZero::new(65_536).expect("it is not zero");
/// A transaction without signals for this long is queried for its status.
const STATUS_QUERY_DELAY: Duration = Duration::from_secs(5);
/// A transaction without progress for this long is cancelled.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(300);
/// The same limit while it waits for a lock: as long as the tools themselves would wait.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The status code for waiting for a lock.
const WAITING_FOR_LOCK: u32 = 30;
/// The filter that matches every package.
const FILTER_NONE: u64 = 1 << 1;
/// The flag that allows only packages with a valid signature.
const FLAG_ONLY_TRUSTED: u64 = 1 << 1;
/// The flag that allows an older version to replace a newer one.
const FLAG_ALLOW_DOWNGRADE: u64 = 1 << 6;
/// The exit code of a successful transaction.
const EXIT_SUCCESS: u32 = 1;
/// How many of our own recent transactions are remembered, to tell them from those of other programs.
const OWN_TRANSACTIONS_MAX: usize = 64;
/// The first and the longest delay before connecting to the bus again.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(30);

/// One package in the answer of the daemon.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PackageKitRow {
    /// A code such as installed or available.
    pub(super) info: u32,
    /// The full package id, which the daemon expects back unchanged.
    pub(super) id: String,
}

/// The daemon. The bus starts it on demand.
#[derive(Debug)]
pub(super) struct PackageKitDaemon {
    bus: Arc<Bus>,
    own_transactions: Arc<Mutex<VecDeque<String>>>,
}

/// The action of a transaction.
#[derive(Debug, Clone, Copy)]
pub(super) enum PackageKitCall<'c> {
    /// List all packages with these names or ids, installed or not.
    Resolve(&'c [String]),
    /// List updates for installed packages.
    Updates,
    /// Install these packages, even if that replaces a newer version.
    Install(&'c [String]),
    /// Update these packages.
    Update(&'c [String]),
    /// Remove these packages, and those that depend on them.
    Remove(&'c [String]),
    /// Refresh the package lists.
    Refresh,
}

impl PackageKitCall<'_> {
    async fn send(self, connection: &Connection, path: &OwnedObjectPath) -> zbus::Result<Message> {
        let (service, interface) = (Some(NAME), Some(TRANSACTION));
        match self {
            Self::Resolve(names) => {
                connection.call_method(service, path, interface, "Resolve", &(FILTER_NONE, names)).await
            }
            Self::Updates => connection.call_method(service, path, interface, "GetUpdates", &(FILTER_NONE,)).await,
            Self::Install(ids) => {
                connection
                    .call_method(
                        service,
                        path,
                        interface,
                        "InstallPackages",
                        &(FLAG_ONLY_TRUSTED | FLAG_ALLOW_DOWNGRADE, ids),
                    )
                    .await
            }
            Self::Update(ids) => {
                connection.call_method(service, path, interface, "UpdatePackages", &(FLAG_ONLY_TRUSTED, ids)).await
            }
            Self::Remove(ids) => {
                connection
                    .call_method(service, path, interface, "RemovePackages", &(FLAG_ONLY_TRUSTED, ids, true, false))
                    .await
            }
            Self::Refresh => connection.call_method(service, path, interface, "RefreshCache", &(true,)).await,
        }
    }
}

/// What a transaction has reported so far.
#[derive(Debug, Default)]
struct TransactionReport {
    rows: BTreeSet<PackageKitRow>,
    error: Option<(u32, String)>,
    /// The exit code, after its end.
    exit: Option<u32>,
}

impl PackageKitDaemon {
    pub(super) fn new(bus: Arc<Bus>) -> Self {
        Self { bus, own_transactions: Arc::default() }
    }

    /// Runs one transaction to its end, and returns the packages that it listed.
    pub(super) async fn transaction(
        &self,
        call: PackageKitCall<'_>,
    ) -> Result<BTreeSet<PackageKitRow>, TransactionError> {
        let connection = self
            .bus
            .connection()
            .await
            .map_err(|fault| TransactionError::general(format!("PackageKit is not available: {fault}")))?;
        let to_error = |error: zbus::Error| TransactionError::general(call_error(&error));
        let reply =
            connection.call_method(Some(NAME), PATH, Some(NAME), "CreateTransaction", &()).await.map_err(to_error)?;
        let path: OwnedObjectPath = reply.body().deserialize().map_err(to_error)?;
        self.remember_own(&path);
        let rule = MatchRule::builder().msg_type(Type::Signal).path(path.as_str()).build().map_err(to_error)?;
        let mut signals =
            MessageStream::for_match_rule(rule, &connection, Some(SIGNALS_MAX)).await.map_err(to_error)?;
        let hints = vec!["interactive=false", "background=false", "locale=C.UTF-8"];
        connection.call_method(Some(NAME), &path, Some(TRANSACTION), "SetHints", &(hints,)).await.map_err(to_error)?;
        if let Err(error) = call.send(&connection, &path).await {
            return Err(TransactionError { message: call_error(&error), ..TransactionError::default() });
        }
        let mut report = TransactionReport::default();
        report.follow(&connection, &path, &mut signals).await?;
        report.into_result()
    }

    fn remember_own(&self, path: &OwnedObjectPath) {
        let mut own = self.own_transactions.lock();
        own.push_back(path.as_str().to_owned());
        let surplus = own.len().saturating_sub(OWN_TRANSACTIONS_MAX);
        own.drain(..surplus);
    }

    /// Notifies when packages may have changed: after a signal of the daemon, after the end of another program's
    /// transaction, and after the connection to the bus was lost. Runs for as long as it is polled.
    pub(super) fn follow(&self, notifier: Arc<PackageChangeNotifier>) -> impl Future<Output = ()> + Send + 'static {
        let (bus, own) = (Arc::clone(&self.bus), Arc::clone(&self.own_transactions));
        async move {
            let mut delay = RECONNECT_DELAY;
            let mut first = true;
            loop {
                if let Ok(connection) = bus.connection().await
                    && let Ok(mut signals) = daemon_signals(&connection).await
                {
                    delay = RECONNECT_DELAY;
                    if !std::mem::take(&mut first) {
                        notifier.notify();
                    }
                    let mut others = BTreeSet::new();
                    while let Some(Ok(signal)) = signals.next().await {
                        if signals_change(&signal, &own, &mut others) {
                            notifier.notify();
                        }
                    }
                }
                sleep(delay).await;
                delay = (delay * 2).min(RECONNECT_DELAY_MAX);
            }
        }
    }
}

/// Subscribes to the signals of the daemon itself, without those of transactions.
async fn daemon_signals(connection: &Connection) -> zbus::Result<MessageStream> {
    let rule = MatchRule::builder().msg_type(Type::Signal).interface(NAME).path(PATH).build()?;
    MessageStream::for_match_rule(rule, connection, Some(SIGNALS_MAX)).await
}

/// Whether a signal means that packages may have changed. For a list of transactions, that is so if one of another
/// program is no longer in it.
fn signals_change(signal: &Message, own: &Mutex<VecDeque<String>>, others: &mut BTreeSet<String>) -> bool {
    let header = signal.header();
    match header.member().map(|member| member.as_str()) {
        Some("UpdatesChanged" | "RepoListChanged") => true,
        Some("TransactionListChanged") => {
            let Ok(listed) = signal.body().deserialize::<Vec<String>>() else { return true };
            let own = own.lock();
            let now: BTreeSet<_> = listed.into_iter().filter(|path| !own.contains(path)).collect();
            let ended = !others.is_subset(&now);
            *others = now;
            ended
        }
        _ => false,
    }
}

impl TransactionReport {
    /// Receives signals until the transaction ends.
    async fn follow(
        &mut self,
        connection: &Connection,
        path: &OwnedObjectPath,
        signals: &mut MessageStream,
    ) -> Result<(), TransactionError> {
        let mut last_progress = Instant::now();
        let mut progress = (0, 0);
        while self.exit.is_none() {
            match timeout(STATUS_QUERY_DELAY, signals.next()).await {
                Ok(Some(Ok(signal))) => {
                    self.add_signal(&signal);
                    last_progress = Instant::now();
                    continue;
                }
                Ok(Some(Err(_)) | None) => return Err(lost_transaction("the connection to the bus was lost")),
                Err(_) => {}
            }
            let mut current = (0, 0);
            for (property, value) in [("Status", &mut current.0), ("Percentage", &mut current.1)] {
                let arguments = (TRANSACTION, property);
                let reply = connection.call_method(Some(NAME), path, Some(PROPERTIES), "Get", &arguments).await;
                let reply = reply.and_then(|reply| reply.body().deserialize::<OwnedVariant>());
                *value = match reply.map(|value| u32::try_from(&*value)) {
                    Ok(Ok(value)) => value,
                    _ => return Err(lost_transaction("the daemon no longer knows the transaction")),
                };
            }
            if std::mem::replace(&mut progress, current) != current {
                last_progress = Instant::now();
            }
            let limit = if current.0 == WAITING_FOR_LOCK { LOCK_TIMEOUT } else { PROGRESS_TIMEOUT };
            if last_progress.elapsed() > limit {
                let cancelled = connection.call_method(Some(NAME), path, Some(TRANSACTION), "Cancel", &()).await;
                let refused = cancelled.err().map(|error| format!(", but it refused: {}", bus::error_text(&error)));
                let message = format!("PackageKit made no progress for {} s and was cancelled", limit.as_secs());
                return Err(TransactionError::general(format!("{message}{}", refused.unwrap_or_default())));
            }
        }
        Ok(())
    }

    fn add_signal(&mut self, signal: &Message) {
        let (header, body) = (signal.header(), signal.body());
        if header.interface().is_none_or(|interface| interface.as_str() != TRANSACTION) {
            return;
        }
        // An unreadable signal is ignored; a status query then detects the end.
        match header.member().map(|member| member.as_str()) {
            Some("Package") => {
                self.rows.extend(
                    body.deserialize::<(u32, String, String)>().map(|(info, id, _)| PackageKitRow { info, id }),
                );
            }
            Some("ErrorCode") => self.error = body.deserialize().ok().or(self.error.take()),
            Some("Finished") => self.exit = Some(body.deserialize::<(u32, u32)>().map_or(0, |(exit, _)| exit)),
            Some("Destroy") => self.exit = self.exit.or(Some(0)),
            _ => {}
        }
    }

    fn into_result(self) -> Result<BTreeSet<PackageKitRow>, TransactionError> {
        match (self.exit, self.error) {
            (Some(EXIT_SUCCESS), _) => Ok(self.rows),
            (_, Some((code, details))) => Err(describe_error(code, &details)),
            (exit, None) => {
                let exit = exit.unwrap_or_default();
                Err(TransactionError {
                    message: format!("PackageKit failed without a message (exit {exit})"),
                    ..TransactionError::default()
                })
            }
        }
    }
}

/// The error of a transaction whose result is unknown.
fn lost_transaction(why: &str) -> TransactionError {
    let message = format!("PackageKit stopped during the transaction: {why}");
    TransactionError { is_lost: true, ..TransactionError::general(message) }
}

/// The error of a call that did not reach the daemon.
fn call_error(error: &zbus::Error) -> String {
    let message = bus::error_text(error);
    match bus::error_name(error).as_deref() {
        Some("org.freedesktop.DBus.Error.ServiceUnknown" | "org.freedesktop.systemd1.NoSuchUnit") => {
            format!("this machine has no PackageKit: {message}")
        }
        _ => format!("PackageKit is not available: {message}"),
    }
}

/// Converts the error of a query into a fault.
pub(super) fn into_fault(error: TransactionError) -> Fault {
    Fault::new(error.message)
}
