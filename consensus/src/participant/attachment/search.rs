//! Looks for a better feeder while the present one is silent, cut off or crowded.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::AsyncRuntime as _;

use crate::identity::PeerId;
use crate::machine::StateMachine;
use crate::mutant::{self, Mutant};
use crate::participant::attachment::{Attachment, AttachmentState, FeedRefusal, FeederQuality, random};
use crate::platform::Platform;
use crate::replica::{Deadline, Runtime};
use crate::transport::Lane;
use crate::wire::feed::{FeedRequest, PollPurpose};

/// The next feeder is tried as well after this time.
const PROBE_STAGGER: Duration = Duration::from_millis(200);
/// Time limit for a probe, with its handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Feeders that are tried in one search.
const PROBES_MAX: usize = 24;
/// The pause after a search that has found nothing good. It doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause between two moves that only spread the load.
const BALANCE_PAUSE: Duration = Duration::from_secs(10);

impl<G: Platform, M: StateMachine> Attachment<G, M> {
    /// Returns only if the mesh has lost entries that this host has applied.
    pub(super) async fn keep_best_feeder(self: &Arc<Self>) -> String {
        let (mut pause, mut next_balance) = (PAUSE_MIN, Deadline::<G>::of(Duration::ZERO));
        loop {
            // A feeder that stays crowded announces nothing new, so the end of the pause needs a timer.
            let fault = self.wait_for(|state| (state.quality > FeederQuality::Crowded).then_some(()));
            let _fault_or_due = Runtime::<G>::timeout(next_balance.remaining(), fault).await;
            let trouble = self.wait_for(|state| Some(state.quality).filter(|now| *now != FeederQuality::Current)).await;
            if trouble == FeederQuality::Crowded {
                next_balance = Deadline::of(BALANCE_PAUSE);
            }
            // The wish to move comes with one answer only, so the next one does not end that search.
            let has_passed = |state: &AttachmentState<G, M>| {
                ((state.quality <= FeederQuality::Crowded) != (trouble == FeederQuality::Crowded)).then_some(())
            };
            let found = tokio::select! {
                biased;
                () = self.wait_for(has_passed) => Vec::new(),
                found = self.search(trouble) => found,
            };
            if let Err(fault) = self.choose(trouble, &found) {
                return fault;
            }
            let wait = pause.mul_f64(0.5 + (random::<G>() % 512) as f64 / 1024.0);
            let recovery = self.wait_for(|state| (state.quality <= FeederQuality::Crowded).then_some(()));
            pause = if Runtime::<G>::timeout(wait, recovery).await.is_ok() {
                PAUSE_MIN
            } else {
                (pause * 2).min(PAUSE_MAX)
            };
        }
    }

    /// Moves to the best feeder found, if it is better. Bad news counts when two feeders agree, or no other is current.
    fn choose(self: &Arc<Self>, trouble: FeederQuality, found: &[(FeederQuality, PeerId)]) -> Result<(), String> {
        let present = self.state().quality;
        let present = if trouble == FeederQuality::Crowded { present.max(trouble) } else { present };
        let all = || found.iter().map(|(quality, _)| *quality).chain([present]);
        let has_current = all().any(|quality| quality <= FeederQuality::Crowded);
        let is_agreed = |news| all().filter(|quality| *quality == news).count() > usize::from(has_current);
        if is_agreed(FeederQuality::WentBack) {
            return Err(format!(
                "the mesh went back in time: its masters no longer have revision {}",
                self.state().index()
            ));
        }
        if is_agreed(FeederQuality::Rejecting) {
            self.update(|state| state.refusal = Some(FeedRefusal::Removed));
        } else if let Some(&(quality, feeder)) =
            found.iter().min_by_key(|(quality, _)| quality).filter(|(quality, _)| *quality < present)
        {
            tracing::debug!(%feeder, ?trouble, "following another feeder");
            if let Some(former) = self.state().feeder.filter(|_| present != FeederQuality::Silent) {
                let host = self.clone();
                drop(Runtime::<G>::spawn(async move {
                    host.send(former, Lane::Append, FeedRequest::Leave { has_ended: false }, PROBE_TIMEOUT).await
                }));
            }
            self.update(|state| {
                state.moves += u64::from(state.feeder.replace(feeder).is_some());
                state.quality = quality;
            });
        }
        Ok(())
    }

    /// Probes other feeders until one is good enough, and returns all results.
    async fn search(&self, trouble: FeederQuality) -> Vec<(FeederQuality, PeerId)> {
        let (mut untried, mut probes, mut found) =
            (self.other_feeders().into_iter(), FuturesUnordered::new(), Vec::new());
        loop {
            probes.extend(untried.next().map(|feeder| async move {
                let position = self.state().meta.last_log_id;
                let answer = self.poll(feeder, position, PollPurpose::Probe, PROBE_TIMEOUT).await;
                (answer.map_or_else(|quality| quality, |rated| rated.quality), feeder)
            }));
            match Runtime::<G>::timeout(PROBE_STAGGER, probes.next()).await {
                Ok(Some((quality, feeder))) => {
                    found.push((quality, feeder));
                    if quality <= FeederQuality::Crowded && quality < trouble {
                        return found;
                    }
                }
                Ok(None) => return found,
                Err(_still_waiting) => {}
            }
        }
    }

    /// The feeders but the present one, in the order to try them: members of the group before former ones, the leader
    /// last, the own zone first, and otherwise by chance.
    pub(crate) fn other_feeders(&self) -> Vec<PeerId> {
        let (members, leader, present) = {
            let state = self.state();
            let members: BTreeSet<_> = state.meta.last_membership.nodes().map(|(_, member)| member.peer).collect();
            (members, state.leader.and_then(|id| state.peer_of(id)), state.feeder)
        };
        let mut all = members.clone();
        if members.is_empty() || !mutant::is(Mutant::AbsentIsBanned) {
            all.extend(self.handler.possible_feeders());
        }
        let mut all: Vec<_> =
            all.into_iter().filter(|peer| *peer != self.identity.peer && Some(*peer) != present).collect();
        let zone = self.handler.zone(self.identity.peer);
        all.sort_by_cached_key(|peer| {
            let shared = self.handler.zone(*peer).iter().zip(&zone).take_while(|(its, own)| its == own).count();
            let is_member = members.contains(peer);
            (!is_member, Some(*peer) == leader, std::cmp::Reverse(if is_member { shared } else { 0 }), random::<G>())
        });
        all.truncate(PROBES_MAX);
        all
    }
}
