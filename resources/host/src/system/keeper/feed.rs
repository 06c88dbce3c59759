//! Carries the deadlines of a lease from the agent to the keepers of its commands: two numbers a line, on a socket
//! without a file. The end of the connection tells a keeper that the agent is dead.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead as _, BufReader};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::process::Command;

use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use mgmt_engine::resource::{LeaseDeadlines, LeaseWatch};

use crate::system::keeper::{self, KeptExit, LeaseNews, Terminator};

/// The agent's side. Dropping it stops the commands of its keepers.
#[derive(Debug)]
pub struct LeaseFeed {
    name: String,
    _task: JoinSet<()>,
}

impl LeaseFeed {
    /// Serves the deadlines to processes of this user. Must be called inside a tokio runtime.
    pub fn start(lease: LeaseWatch) -> io::Result<Self> {
        let name = format!("mgmt-lease-{:x}", RandomState::new().hash_one(0));
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::UnixListener::from_std(listener)?;
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut keepers = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                if stream.peer_cred().is_ok_and(|peer| peer.uid() == rustix::process::geteuid().as_raw()) {
                    keepers.spawn(send_deadlines(stream, lease.clone()));
                }
            }
        });
        Ok(Self { name, _task: task })
    }

    /// The name for [`run_fed_keeper`].
    pub fn name(&self) -> &str {
        &self.name
    }
}

async fn send_deadlines(mut stream: tokio::net::UnixStream, mut lease: LeaseWatch) {
    loop {
        let LeaseDeadlines { stop_ms, kill_ms } = *lease.borrow_and_update();
        let line = format!("{stop_ms} {kill_ms}\n");
        if stream.write_all(line.as_bytes()).await.is_err() || lease.changed().await.is_err() {
            return;
        }
    }
}

/// Makes this process the keeper of a command, under the feed with this name.
pub fn run_fed_keeper(name: &str, command: &mut Command) -> io::Result<KeptExit> {
    let stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)?;
    let mut renewals = BufReader::new(stream).lines().map_while(|line| {
        let line = line.ok()?;
        let (stop, kill) = line.split_once(' ')?;
        Some(LeaseDeadlines { stop_ms: stop.parse().ok()?, kill_ms: kill.parse().ok()? })
    });
    let first = renewals.next().ok_or_else(|| io::Error::other("the agent has stopped"))?;
    let (sender, mut news) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let end = LeaseNews::Lost("the agent has stopped".to_owned());
        renewals.map(LeaseNews::Deadlines).chain([end]).try_for_each(|news| sender.send(news))
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(keeper::run(command, Some(first), &mut news, Terminator::Agent))
}
