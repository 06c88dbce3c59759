//! The listener. It has a thread of its own, so that no client can delay a repair or Raft, and gives each user of the
//! host an allowance, so that none can starve another.

pub mod authority;
mod call;
mod lock_call;
mod member;
mod methods;
mod peer_user;
mod routes;
mod served_mesh;
mod users;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use mgmt_host::HostServices;
use mgmt_mesh::control::handle::MeshHandle;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::access::{EtcdSettings, Rights};

use member::CurrentMember;
use routes::Router;
use users::{User, Users};

pub use member::warning;

/// Connections that wait to be accepted.
const BACKLOG: u32 = 1024;
/// Calls at once on one connection; a client holds further ones back.
const CONNECTION_CALLS_MAX: u32 = 1024;
/// The size of the headers of a request.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Bytes that a client may send on one connection before they are read.
const WINDOW_BYTES: u32 = 128 << 10;
/// Running calls get this long to finish when the listener stops.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);
/// A connection of a user without rights gets this long to hear its refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A running listener. Dropping it stops it, without waiting.
#[derive(Debug)]
pub struct EtcdServer {
    /// The address, with the port that the kernel has chosen for 0.
    pub address: SocketAddr,
    named: watch::Sender<BTreeMap<String, Rights>>,
    single_host: Arc<AtomicBool>,
    stop: watch::Sender<()>,
    has_ended: oneshot::Receiver<()>,
}

impl EtcdServer {
    /// Opens the port. Calls wait for the mesh of the host, which may start later.
    ///
    /// # Errors
    /// The address is in use, no thread can be started, or the kernel does not tell the users of sockets.
    pub fn start(address: SocketAddr, settings: &EtcdSettings, host: Arc<HostServices>) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.set_nodelay(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?.into_std()?;
        let address = listener.local_addr()?;
        peer_user::check_support(address)?;
        let single_host = Arc::new(AtomicBool::new(settings.single_host));
        let ((named, settings), (stop, stopped)) = (watch::channel(settings.users.clone()), watch::channel(()));
        let member = CurrentMember::new(MeshHandle::from_host_extensions(&host), Arc::clone(&single_host));
        let router = Router { member, address, stopped };
        let ((running, has_ended), (started, result)) = (oneshot::channel(), std::sync::mpsc::sync_channel(1));
        // Built on its own thread, because an async caller could not drop it.
        std::thread::Builder::new().name("etcd".to_owned()).spawn(move || {
            let _running = running;
            let built = tokio::runtime::Builder::new_current_thread().thread_name("etcd").enable_all().build();
            let report = |result| started.send(result).expect("the caller waits for the result");
            match built.and_then(|runtime| Ok((runtime.block_on(async { TcpListener::from_std(listener) })?, runtime)))
            {
                Ok((listener, runtime)) => {
                    report(Ok(()));
                    runtime.block_on(accept_all(listener, Arc::new(router), Users::new(host), settings));
                    runtime.shutdown_background();
                }
                Err(error) => report(Err(error)),
            }
        })?;
        result.recv().map_err(io::Error::other)??;
        Ok(Self { address, named, single_host, stop, has_ended })
    }

    /// Replaces the settings but for the address. A user whose rights change loses its connections; the others notice
    /// nothing.
    pub fn configure(&self, settings: &EtcdSettings) {
        self.single_host.store(settings.single_host, Ordering::Relaxed);
        if *self.named.borrow() != settings.users {
            self.named.send_replace(settings.users.clone());
        }
    }

    /// Closes the port, ends the streams, and lets other calls finish.
    pub async fn stop(self) {
        drop(self.stop);
        // The thread drops the sender.
        drop(self.has_ended.await);
    }
}

async fn accept_all(
    listener: TcpListener,
    router: Arc<Router>,
    mut users: Users,
    mut settings: watch::Receiver<BTreeMap<String, Rights>>,
) {
    let mut connections = JoinSet::new();
    settings.mark_changed();
    loop {
        tokio::select! {
            biased;
            () = router.wait_for_stop() => break,
            Ok(()) = settings.changed() => {
                let named = settings.borrow_and_update().clone();
                users.configure(named).await;
            }
            Some(ended) = connections.join_next() => if let Err(error) = ended {
                tracing::error!("etcd API: a connection failed: {error}");
            },
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => if let Some((user, permit)) = users.admit(&stream).await {
                    let router = Arc::clone(&router);
                    connections.spawn(async move {
                        serve(stream, router, user).await;
                        drop(permit);
                    });
                },
                Err(error) => {
                    tracing::warn!("etcd API: cannot accept a connection: {error}");
                    // Without free descriptors, the next attempt would fail at once, in a busy loop.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            },
        }
    }
    drop(listener);
    let _all_or_some = tokio::time::timeout(STOP_TIMEOUT, connections.join_all()).await;
}

async fn serve(stream: TcpStream, router: Arc<Router>, user: Arc<User>) {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(HEADER_BYTES_MAX as usize).title_case_headers(true);
    builder
        .http2()
        .auto_date_header(false)
        .max_concurrent_streams(CONNECTION_CALLS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES / 2);
    let answer = hyper::service::service_fn(|request| {
        let (router, user) = (Arc::clone(&router), Arc::clone(&user));
        Box::pin(async move { Ok::<_, Infallible>(router.answer(user, request).await) })
    });
    let mut connection = pin!(builder.serve_connection(TokioIo::new(authority::blanked(stream)), answer));
    let result = tokio::select! {
        biased;
        () = user.wait_for_other_rights() => Ok(()),
        () = tokio::time::sleep(REFUSAL_TIMEOUT), if user.caller.check_named().is_err() => Ok(()),
        () = router.wait_for_stop() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        result = connection.as_mut() => result,
    };
    if let Err(error) = result {
        tracing::debug!("etcd API: user {}: {error}", user.caller.name);
    }
}
