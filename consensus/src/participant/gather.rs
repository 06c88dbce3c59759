//! Questions for attached hosts. They go to all feeders, and each feeder asks the hosts that follow it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::identity::{PeerId, RaftId};
use crate::limits::GATHER_HOSTS_MAX;
use crate::machine::StateMachine;
use crate::participant::{Participant, ParticipantRole};
use crate::platform::Platform;
use crate::transport::Lane;
use crate::wire::WireAnswer;
use crate::wire::feed::{FeedAnswer, FeedRequest, GatherRequest, PeerMessage};

/// Batches of hosts that are asked at once.
const BATCHES_MAX: usize = 4;
/// The time for the way to a feeder and back.
const FEEDER_TIMEOUT: Duration = Duration::from_millis(500);

impl<G: Platform, M: StateMachine> Participant<G, M> {
    /// Asks attached hosts, and returns the answers that came. Needs no quorum. See [`GatherRequest`] for `is_shared`.
    pub async fn gather(
        &self,
        questions: Vec<PeerMessage>,
        is_shared: bool,
        deadline: Duration,
    ) -> BTreeMap<PeerId, Bytes> {
        let batches: Vec<_> = questions
            .chunks(GATHER_HOSTS_MAX)
            .map(|batch| self.gather_batch(GatherRequest { questions: batch.to_vec(), is_shared, deadline }))
            .collect();
        futures_util::stream::iter(batches).buffer_unordered(BATCHES_MAX).concat().await
    }

    /// Asks again for the answers that did not fit, as long as that brings more of them.
    async fn gather_batch(&self, mut request: GatherRequest) -> BTreeMap<PeerId, Bytes> {
        let mut all = BTreeMap::new();
        for attempt in 0.. {
            let (answers, omitted) = self.gather_once(&request).await;
            request.questions.retain(|question| omitted.contains(&question.0) && !answers.contains_key(&question.0));
            let is_done = request.questions.is_empty() || (attempt > 0 && answers.is_empty());
            all.extend(answers);
            if is_done {
                break;
            }
        }
        all
    }

    async fn gather_once(&self, request: &GatherRequest) -> (BTreeMap<PeerId, Bytes>, BTreeSet<PeerId>) {
        let (role, deadline, status) = (&self.role(), request.deadline + FEEDER_TIMEOUT, self.status());
        let may_lead = |peer| self.0.startup.request_handler.registration(peer).is_some_and(|host| host.may_lead);
        let feeders: Vec<_> =
            status.members().map(|(id, member)| (id, member.peer)).filter(|(_, peer)| may_lead(*peer)).collect();
        let ask = |feeder: (RaftId, PeerId)| async move {
            match role {
                ParticipantRole::Member(replica) => replica.gather_at(feeder, request.clone(), deadline).await,
                ParticipantRole::Attached(attachment) => {
                    attachment.send(feeder.1, Lane::Snapshot, FeedRequest::Gather(request.clone()), deadline).await
                }
            }
        };
        let mut calls: FuturesUnordered<_> = feeders.into_iter().map(ask).collect();
        let mut open: BTreeSet<_> = request.questions.iter().map(|question| question.0).collect();
        let (mut all, mut all_omitted) = (BTreeMap::new(), BTreeSet::new());
        while !open.is_empty()
            && let Some(answer) = calls.next().await
        {
            // The hosts of a feeder that fails have no answers.
            if let WireAnswer::Feed(FeedAnswer::Gathered { answers, omitted }) = answer {
                all.extend(
                    answers.into_iter().filter(|answer| open.remove(&answer.0)).map(|answer| (answer.0, answer.1)),
                );
                all_omitted.extend(omitted);
            }
        }
        (all, all_omitted)
    }
}
