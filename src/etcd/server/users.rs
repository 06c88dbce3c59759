//! The users of this host that have connected: their rights, and how much they may hold at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mgmt_host::HostServices;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SetOnce};

use crate::access::{Caller, Rights};
use crate::server::peer_user::peer_uid;
use crate::status::Status;

const USER_CONNECTIONS_MAX: usize = 256;
/// Lock calls of one user. Even with a stream of renewals for each, a gRPC connection has room left for Unlock.
const USER_LOCK_CALLS_MAX: usize = 500;
/// Connections of all users without rights together.
const REFUSED_CONNECTIONS_MAX: usize = 16;
/// Users without rights that the log tells apart. One account can have thousands of subordinate ids.
const REFUSED_USERS_MAX: usize = 32;
/// Memory of one user: running calls, their requests, and answers that it has not read.
const USER_BYTES_MAX: usize = 64 << 20;

/// A user with connections.
pub(super) struct User {
    pub(super) caller: Arc<Caller>,
    connections: Arc<Semaphore>,
    lock_calls: Arc<Semaphore>,
    bytes: AtomicUsize,
    /// The place for one large answer, which does not count in `bytes`: the user's other calls go on beside it.
    pub(super) large_answer: Arc<Semaphore>,
    has_other_rights: SetOnce<()>,
}

/// Memory that counts against a user until this is dropped.
pub(super) struct Charge {
    user: Arc<User>,
    bytes: usize,
}

impl User {
    /// Checks that the user may take more memory. One answer can take it above the limit.
    pub(super) fn check_room(&self) -> Result<(), Status> {
        if self.bytes.load(Ordering::Relaxed) < USER_BYTES_MAX {
            return Ok(());
        }
        Err(Status::TOO_MANY_REQUESTS
            .because(format_args!("the user's calls and unread responses take up {} MiB", USER_BYTES_MAX >> 20)))
    }

    pub(super) fn admit_lock_call(&self) -> Result<OwnedSemaphorePermit, Status> {
        Arc::clone(&self.lock_calls).try_acquire_owned().map_err(|_| {
            Status::TOO_MANY_REQUESTS.because(format_args!("the user already waits for {USER_LOCK_CALLS_MAX} locks"))
        })
    }

    /// Each running Lock call allows one more connection, so that waiters cannot keep the holder from connecting.
    fn admit_connection(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.connections).try_acquire_owned().ok()?;
        (self.connections.available_permits() >= self.lock_calls.available_permits()).then_some(permit)
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { user: Arc::clone(self), bytes }
    }

    pub(super) async fn wait_for_other_rights(&self) {
        self.has_other_rights.wait().await;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.user.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The table of users.
pub(super) struct Users {
    host: Arc<HostServices>,
    named: BTreeMap<String, Rights>,
    known: BTreeMap<u32, Arc<User>>,
    refused_connections: Arc<Semaphore>,
}

impl Users {
    pub(super) fn new(host: Arc<HostServices>) -> Self {
        let refused_connections = Arc::new(Semaphore::new(REFUSED_CONNECTIONS_MAX));
        Self { host, named: BTreeMap::new(), known: BTreeMap::new(), refused_connections }
    }

    pub(super) async fn configure(&mut self, named: BTreeMap<String, Rights>) {
        self.named = named;
        for uid in self.known.keys().copied().collect::<Vec<_>>() {
            self.user(uid).await;
        }
    }

    /// The user of a new connection. `None` if the connection has to be closed.
    pub(super) async fn admit(&mut self, stream: &TcpStream) -> Option<(Arc<User>, OwnedSemaphorePermit)> {
        let uid =
            peer_uid(stream).inspect_err(|error| tracing::debug!("etcd API: a client has no user: {error}")).ok()?;
        let user = self.user(uid).await?;
        let Some(permit) = user.admit_connection() else {
            let too_many = Status::TOO_MANY_REQUESTS
                .because(format_args!("the user already has {USER_CONNECTIONS_MAX} connections"));
            user.caller.log_refusal(&user.caller.check_named().err().unwrap_or(too_many));
            return None;
        };
        Some((user, permit))
    }

    /// Names are looked up each time, because a package may create its user after the listener has started.
    async fn user(&mut self, uid: u32) -> Option<Arc<User>> {
        let rights = self.rights_of(uid).await;
        if let Some(user) = self.known.get(&uid).filter(|user| user.caller.rights == rights) {
            return Some(Arc::clone(user));
        }
        if let Some(former) = self.known.remove(&uid) {
            former.has_other_rights.set(()).expect("a user leaves the table once");
        }
        let (connections, lock_calls) = match rights == Rights::default() {
            true if self.known.len() >= self.named.len() + REFUSED_USERS_MAX => return None,
            true => (Arc::clone(&self.refused_connections), 0),
            false => (Arc::new(Semaphore::new(USER_CONNECTIONS_MAX + USER_LOCK_CALLS_MAX)), USER_LOCK_CALLS_MAX),
        };
        let caller =
            Arc::new(Caller::new(self.host.accounts.user_name(uid).unwrap_or_else(|| uid.to_string()), rights));
        let large_answer = Arc::new(Semaphore::new(1));
        let user = User {
            caller,
            connections,
            lock_calls: Arc::new(Semaphore::new(lock_calls)),
            bytes: AtomicUsize::new(0),
            large_answer,
            has_other_rights: SetOnce::new(),
        };
        Some(Arc::clone(self.known.entry(uid).or_insert(Arc::new(user))))
    }

    async fn rights_of(&self, uid: u32) -> Rights {
        if uid == 0 || uid == rustix::process::geteuid().as_raw() {
            return Rights::all();
        }
        let mut all = Rights::default();
        for (name, rights) in &self.named {
            if self.uid_of(name).await == Some(uid) {
                all.read.extend_from_slice(&rights.read);
                all.write.extend_from_slice(&rights.write);
            }
        }
        all
    }

    async fn uid_of(&self, name: &str) -> Option<u32> {
        let found = match self.host.accounts.cached_uid(name).transpose() {
            Some(found) => found,
            None => {
                let (host, name) = (Arc::clone(&self.host), name.to_owned());
                tokio::task::spawn_blocking(move || host.accounts.uid(&name)).await.expect("a lookup does not panic")
            }
        };
        found.inspect_err(|fault| tracing::debug!("etcd API: {fault}")).ok()
    }
}
