//! Requests about deploys to other members, and the transfer of files between them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mgmt_consensus::identity::RaftId;
use mgmt_store::client::watch::Filter;
use mgmt_store::{Revision, StoreWatch};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use mgmt_base::control::mesh::MeshControlReply;
use mgmt_base::failure::{Exit, Failure};
use mgmt_mesh::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use mgmt_mesh::messages::printable;
use mgmt_mesh::node::Node;
use mgmt_mesh::queries::server::{QueryError, query_member, query_members};

use super::files::blobs::{BlobPart, BlobStore};
use super::messages::FleetRequest;
use super::signed::command::OperatorCommand;
use super::signed::manifest::BundleId;
use super::signed::text::Signed;

/// The time limit of a write or a linearizable read.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for one batch of files, which may end with a sync.
const BATCH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request is repeated while a member is busy, or the leader changes.
const RETRY_TIME: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// More batches than the largest version takes. A member cannot keep a transfer alive with wrong answers.
const BATCHES_MAX: usize = 400;
/// How long the other masters may take once a majority has the files. They fetch what they lack.
const STRAGGLER_TIME: Duration = Duration::from_millis(500);
/// A stream of other writes wakes a watch no more often than this.
const WATCH_INTERVAL: Duration = Duration::from_millis(25);

fn to_query(request: &FleetRequest) -> PeerQuery {
    PeerQuery::Fleet { text: serde_json::to_string(request).expect("a request has only texts and numbers") }
}

fn read_answer<T: DeserializeOwned>(answer: Result<PeerQueryAnswer, QueryError>) -> Result<T, Failure> {
    let unsupported = || Failure::new(Exit::Outdated, QueryError::Unsupported);
    match answer {
        Ok(PeerQueryAnswer::Fleet { text }) => {
            let result = serde_json::from_str::<MeshControlReply>(&text).map_err(|_| unsupported())?.into_result();
            serde_json::from_value(
                result.map_err(|failure| Failure::new(failure.exit, printable(&failure.to_string())))?,
            )
            .map_err(|_| unsupported())
        }
        Ok(_) | Err(QueryError::Unsupported) => Err(unsupported()),
        Err(error) => Err(Failure::new(Exit::Unavailable, error)),
    }
}

/// Sends a request to a member of the Raft group. With `insists`, it is repeated while the member cannot be reached.
async fn call_member<T: DeserializeOwned>(
    node: &Node,
    id: RaftId,
    request: &FleetRequest,
    insists: bool,
) -> Result<T, Failure> {
    let deadline = Instant::now() + RETRY_TIME;
    loop {
        match query_member(&node.replica, id, to_query(request), BATCH_TIMEOUT).await {
            Err(QueryError::Rejected(_)) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            Err(QueryError::NoAnswer(_)) if insists && Instant::now() < deadline => sleep(RETRY_DELAY).await,
            answer => return read_answer(answer),
        }
    }
}

/// Sends a request that may arrive twice to the leader.
///
/// # Errors
/// Those of the leader, or none has answered.
pub async fn call_leader(node: &Node, request: &FleetRequest) -> Result<(), Failure> {
    let deadline = Instant::now() + RETRY_TIME;
    loop {
        let result = match node.replica.status().leader {
            Some(leader) => {
                read_answer(query_member(&node.replica, leader, to_query(request), 2 * STORE_TIMEOUT).await)
            }
            None => Err(Failure::new(Exit::Unavailable, "the mesh has no leader now: see `mgmt members`")),
        };
        match result {
            Err(Failure { exit: Exit::Unavailable, .. }) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
}

/// Sends a request to the selected hosts at the same time, attached ones too.
pub async fn call_hosts<T: DeserializeOwned>(
    node: &Node,
    is_selected: impl Fn(&str) -> bool,
    request: &FleetRequest,
    timeout: Duration,
) -> BTreeMap<String, Result<T, Failure>> {
    let is_asked = |_, member: &mgmt_consensus::RaftMember| is_selected(&member.host) && node.is_registered(member);
    let results =
        query_members(&tokio::runtime::Handle::current(), node.members(), is_asked, &to_query(request), timeout).await;
    let mut answers = BTreeMap::new();
    for result in results {
        // A host that has joined again may be listed twice.
        if !answers.get(&result.member.host).is_some_and(Result::is_ok) {
            answers.insert(result.member.host, read_answer(result.answer));
        }
    }
    answers
}

/// Waits for a change after a revision of a key with one of these prefixes. May return without one. Cancel safe.
pub async fn changed_below(node: &Node, prefixes: &[String], after: Revision) {
    let watches = prefixes.iter().map(|prefix| node.watches.open(Filter::Prefix(prefix.clone()), after));
    let Ok(mut watches) = watches.collect::<Result<Vec<_>, _>>() else { return sleep(STORE_TIMEOUT).await };
    // An error means that the history no longer has all changes.
    let has_changed = |watch: &mut StoreWatch| loop {
        match watch.try_next() {
            Ok(Some(batch)) if batch.events.is_empty() => {}
            result => break !matches!(result, Ok(None)),
        }
    };
    loop {
        let revision = node.store.revision();
        if watches.iter_mut().any(has_changed) {
            return;
        }
        sleep(WATCH_INTERVAL).await;
        node.store.changed_since(revision).await;
    }
}

/// Runs work on the files of versions, on a thread that may block.
///
/// # Errors
/// Those of the work.
pub async fn with_blobs<T: Send + 'static>(
    blobs: &Arc<BlobStore>,
    work: impl FnOnce(&BlobStore) -> std::io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let blobs = Arc::clone(blobs);
    let result = tokio::task::spawn_blocking(move || work(&blobs))
        .await
        .map_err(|error| Failure::new(Exit::Unavailable, error))?;
    result.map_err(|error| Failure::new(Exit::Disk, format!("cannot use the files of the version: {error}")))
}

/// Fetches what this host lacks of a version. Each member of the Raft group is tried once, in a random order.
///
/// # Errors
/// No member has sent all of it.
pub async fn fetch_bundle(node: &Node, blobs: &Arc<BlobStore>, bundle: BundleId) -> Result<(), Failure> {
    let mut sources: Vec<_> =
        node.replica.status().members().map(|(id, _)| id).filter(|id| *id != node.replica.id()).collect();
    let order = RandomState::new();
    sources.sort_by_key(|id| order.hash_one(id));
    // The first attempt removes damaged files.
    let missing = async || {
        with_blobs(blobs, move |blobs| blobs.receive(bundle, &[]).or_else(|_| blobs.receive(bundle, &[]))).await
    };
    let mut failure = Failure::new(Exit::Unavailable, "no other member has the files of the version");
    for source in sources {
        let transfer = async |mut wanted: Vec<BlobPart>| {
            for _ in 0..BATCHES_MAX {
                if wanted.is_empty() {
                    return Ok(());
                }
                let parts: Vec<BlobPart> = call_member(node, source, &FleetRequest::Fetch(wanted), false).await?;
                wanted = with_blobs(blobs, move |blobs| blobs.receive(bundle, &parts)).await?;
            }
            Err(Failure::new(Exit::Unavailable, "a member sent files that were not requested"))
        };
        match transfer(missing().await?).await {
            Ok(()) => return Ok(()),
            Err(last) => failure = last,
        }
    }
    if missing().await?.is_empty() { Ok(()) } else { Err(failure) }
}

/// Sends the files that a signed command names to all masters, and returns when a majority has them on disk.
///
/// # Errors
/// No majority has them.
pub async fn distribute_bundle(
    node: &Node,
    blobs: &Arc<BlobStore>,
    command: &Signed<OperatorCommand>,
) -> Result<(), Failure> {
    let masters: std::collections::BTreeSet<RaftId> =
        node.replica.status().voters().iter().flatten().copied().collect();
    let send = async |master: RaftId| {
        let mut parts = Vec::new();
        for _ in 0..BATCHES_MAX {
            let wanted: Vec<BlobPart> =
                call_member(node, master, &FleetRequest::Upload(command.clone(), parts), true).await?;
            if wanted.is_empty() {
                return Ok(());
            }
            parts = with_blobs(blobs, move |blobs| blobs.serve(wanted)).await?;
        }
        Err(Failure::new(Exit::Unavailable, "the upload did not finish: a master keeps requesting files"))
    };
    let mut transfers: FuturesUnordered<_> = masters.iter().copied().map(send).collect();
    let (mut complete, mut failure) = (0, Failure::new(Exit::Unavailable, "the mesh has no masters"));
    while let Some(result) = transfers.next().await {
        match result {
            Ok(()) => complete += 1,
            Err(last) => failure = last,
        }
        if complete > masters.len() / 2 {
            let _all_or_some = tokio::time::timeout(STRAGGLER_TIME, transfers.count()).await;
            return Ok(());
        }
    }
    Err(Failure::new(failure.exit, format!("only {complete} of {} masters have the files: {failure}", masters.len())))
}
