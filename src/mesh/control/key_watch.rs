//! The watches of users, for `mgmt kv watch` and the pipe. Beyond a watch of the local state, they start from a revision
//! that a majority has confirmed, fetch older changes from the masters, and say when this host is cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;

use mgmt_consensus::identity::RaftId;
use mgmt_consensus::mutant::{self, Mutant};
use mgmt_store::client::ReadConsistency;
use mgmt_store::client::watch::{Filter, WatchBatch, WatchError, WatchPosition};
use mgmt_store::model::limits::LevelLimits;
use mgmt_store::{Proposer, ReplicatedStoreClient, Revision, StoreCallError, StoreHandle, StoreWatch};

use crate::messages::changes::{ChangePage, PIECE_BYTES};
use crate::messages::peer_query::{PeerQuery, PeerQueryAnswer};
use crate::node::Node;
use crate::queries::server::{QueryError, query_member};

/// A host is cut off after this time without a majority: longer than any election.
pub const CUT_OFF_AFTER: Duration = Duration::from_secs(5);
/// How often a watch checks that, and asks again for changes that no master has sent.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a watch waits for a start in the future.
pub const FUTURE_START_WAIT: Duration = Duration::from_secs(5);
/// Time limit for the answer of one master.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of a prefix that is sent to a master, because a query is small.
const SENT_PREFIX_BYTES: usize = 1024;

/// What the masters know of changes that this host has no history of.
#[derive(Debug)]
pub enum OlderChanges {
    /// The next changes.
    Found(WatchBatch),
    /// They have none either.
    Compacted,
    /// None has answered.
    Unreachable,
}

type AgeSource = Box<dyn Fn() -> Option<u64> + Send + Sync>;
type HistorySource = Box<dyn Fn(String, WatchPosition) -> BoxFuture<'static, OlderChanges> + Send + Sync>;

/// Opens the watches of one node.
pub struct KeyWatches<P> {
    client: ReplicatedStoreClient<P>,
    local_state: Arc<StoreHandle>,
    age_ms: AgeSource,
    older_changes: HistorySource,
    is_confirmed: AtomicBool,
}

/// What a watch reports.
#[derive(Debug)]
pub enum WatchItem {
    /// The next changes, or only a new position.
    Changes(WatchBatch),
    /// This host has lost the majority, or has it again.
    Contact {
        /// All changes up to here were reported.
        revision: Revision,
        /// It has lost the majority.
        is_cut_off: bool,
    },
}

impl<P: Proposer> KeyWatches<P> {
    /// `age_ms` tells how old the local state may be, and `older_changes` asks the masters.
    pub fn new(
        client: ReplicatedStoreClient<P>,
        local_state: Arc<StoreHandle>,
        age_ms: AgeSource,
        older_changes: HistorySource,
    ) -> Self {
        Self { client, local_state, age_ms, older_changes, is_confirmed: AtomicBool::new(false) }
    }

    /// How old the local state may be; `None` if no leader was reached yet.
    pub fn age_ms(&self) -> Option<u64> {
        (self.age_ms)()
    }

    /// Whether the local state has everything that this host knew before its start. After a crash, it may be older.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Relaxed)
    }

    /// Waits until that is so.
    ///
    /// # Errors
    /// No majority has answered in time.
    pub async fn confirm(&self, limit: Duration) -> Result<(), StoreCallError> {
        if !self.is_confirmed() && !mutant::is(Mutant::WatchStartsUnconfirmed) {
            self.client.read(ReadConsistency::Linearizable(limit), |_| ()).await?;
            self.is_confirmed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The time since some moment, by the clock of the replica.
    fn now(&self) -> Duration {
        Duration::from_millis(self.client.now_ms())
    }

    /// Watches the changes after a revision. Without one, it watches new changes: call [`KeyWatches::confirm`] first.
    ///
    /// # Errors
    /// [`WatchError::TooMany`].
    pub fn open(&self, prefix: String, after: Option<Revision>) -> Result<KeyWatch<'_, P>, WatchError> {
        let after = after.unwrap_or_else(|| self.local_state.revision());
        let (watch, opened) = (self.client.watch(Filter::Prefix(prefix.clone()), after)?, self.now());
        Ok(KeyWatch { watches: self, prefix, watch, opened, next_check: opened, is_cut_off: false })
    }
}

/// One watch. Dropping it ends it.
pub struct KeyWatch<'a, P> {
    watches: &'a KeyWatches<P>,
    prefix: String,
    watch: StoreWatch,
    opened: Duration,
    next_check: Duration,
    is_cut_off: bool,
}

impl<P: Proposer> KeyWatch<'_, P> {
    /// All changes up to this revision were reported.
    pub fn revision(&self) -> Revision {
        self.watch.position().revision
    }

    /// The state in the last [`WatchItem::Contact`].
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Waits for the next item. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// [`WatchError::Compacted`], if neither this host nor a master has the next changes. [`WatchError::Future`].
    pub async fn next(&mut self) -> Result<WatchItem, WatchError> {
        loop {
            let (client, now) = (&self.watches.client, self.watches.now());
            if self.next_check <= now {
                self.next_check = now + CHECK_INTERVAL;
                let age = self.watches.age_ms().map_or(now.saturating_sub(self.opened), Duration::from_millis);
                if self.is_cut_off != (age > CUT_OFF_AFTER) && !mutant::is(Mutant::CutOffIsSilent) {
                    self.is_cut_off = !self.is_cut_off;
                    return Ok(WatchItem::Contact { revision: self.revision(), is_cut_off: self.is_cut_off });
                }
                let is_ahead = || self.revision() > self.watches.local_state.revision();
                if is_ahead()
                    && now >= self.opened + FUTURE_START_WAIT
                    && let Ok(read) = client.read(ReadConsistency::Linearizable(CHECK_INTERVAL), |_| ()).await
                    && is_ahead()
                {
                    return Err(WatchError::Future { newest: read.revision });
                }
            }
            let compacted = tokio::select! {
                biased;
                next = self.watch.next() => match next {
                    Ok(batch) => return Ok(WatchItem::Changes(batch)),
                    Err(error) => error,
                },
                () = client.sleep(self.next_check - now) => continue,
            };
            match (self.watches.older_changes)(self.prefix.clone(), self.watch.position()).await {
                OlderChanges::Found(batch) => {
                    let is_mutant = mutant::is(Mutant::OlderChangesSkipped);
                    self.watch.skip_to(if is_mutant {
                        self.watches.local_state.revision().into()
                    } else {
                        batch.position
                    });
                    return Ok(WatchItem::Changes(batch));
                }
                OlderChanges::Compacted => return Err(compacted),
                OlderChanges::Unreachable => client.sleep(self.next_check.saturating_sub(self.watches.now())).await,
            }
        }
    }
}

/// Asks one master after the other for the changes after a position.
pub async fn fetch_changes(node: Option<Arc<Node>>, prefix: String, position: WatchPosition) -> OlderChanges {
    let Some(node) = node else { return OlderChanges::Unreachable };
    let sent_prefix = &prefix[..prefix.floor_char_boundary(SENT_PREFIX_BYTES)];
    let mut result = OlderChanges::Unreachable;
    let masters: Vec<_> = node.replica.status().membership.voter_ids().collect();
    for master in masters {
        match fetch_page(&node, master, sent_prefix, position).await {
            Ok(Some(page)) => {
                // A master that lags behind the position has nothing yet.
                if let Some(mut batch) = page.into_batch().filter(|batch| batch.position > position) {
                    batch.events.retain(|event| event.key.starts_with(&prefix));
                    return OlderChanges::Found(batch);
                }
            }
            Ok(None) | Err(QueryError::Unsupported) => result = OlderChanges::Compacted,
            Err(error) => tracing::debug!("cannot fetch older changes for a watch: {error}"),
        }
    }
    result
}

/// Asks a master for a page with all its pieces. `None` if its history does not have it.
async fn fetch_page(
    node: &Node,
    master: RaftId,
    prefix: &str,
    WatchPosition { revision: Revision(revision), part }: WatchPosition,
) -> Result<Option<ChangePage>, QueryError> {
    let mut page: Option<ChangePage> = None;
    for offset in (0..LevelLimits::LATEST.value_bytes).step_by(PIECE_BYTES) {
        let query = PeerQuery::Changes { prefix: prefix.to_owned(), revision, part, offset };
        let PeerQueryAnswer::Changes(Some(piece)) = query_member(&node.replica, master, query, FETCH_TIMEOUT).await?
        else {
            return Ok(None);
        };
        page = match page {
            Some(page) => page.with_next_piece(piece),
            None => Some(piece),
        };
        if !page.as_ref().is_some_and(|page| page.is_cut) {
            break;
        }
    }
    Ok(page)
}
