//! The founder election: hosts that all start without a mesh decide which of them founds it.
//!
//! Each host votes once, on its disk, for one host. The host with the votes of a majority founds the mesh. Two hosts
//! cannot both have a majority, whatever starts, crashes or is disconnected. The host with the lowest peer id asks for
//! votes as soon as all hosts have been seen; that rule makes the election quick, but safety does not depend on it.
//!
//! If the seeds name exactly the expected number of hosts, and all visible hosts have the same seeds, only the seeds
//! count, and only a seed asks for votes. The other hosts wait for the mesh.
//!
//! A pure state machine without clock, disk, network or randomness. A vote is sent only after it is saved.

mod peers;
mod seed_list;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use mgmt_engine::Moment;

use crate::messages::HexId;
use crate::messages::bootstrap::{
    BootstrapAnswer, BootstrapHost, BootstrapRequest, BootstrapRequestKind, KNOWN_MAX, KnownBootstrapHost,
    MeshInvitation,
};

use peers::{ElectionPeer, ElectionPeers, PRESENT_SILENCE_MAX};
use seed_list::SeedList;

/// If this host has not heard all others itself, the set of seen hosts must be complete and unchanged for this long.
const STABLE_TIME: Duration = Duration::from_secs(3);
/// Members announce their mesh to the seeds every 30 seconds. A host that gets no announcement for this long is not a seed.
const ANNOUNCEMENT_WAIT: Duration = Duration::from_secs(35);
/// Limit for the messages that are reported once each.
const REPORTED_MESSAGES_MAX: usize = 64;

/// An input of the election.
#[derive(Debug)]
pub(super) enum ElectionEvent {
    /// Time has passed.
    Tick,
    /// A host with the right secret sends a request. The answer has the same number.
    Request {
        /// The sender's address.
        from: SocketAddr,
        request: BootstrapRequest,
        /// The number of the request.
        request_id: u64,
    },
    /// A host with the right secret has answered a request.
    Answer { address: SocketAddr, answer: BootstrapAnswer },
    /// A request got no valid answer.
    NoAnswer {
        /// The address that was asked.
        address: SocketAddr,
    },
    /// A host uses another secret.
    WrongSecret { address: SocketAddr },
    /// The vote is saved and survives a crash.
    VoteSaved,
}

/// An output of the election.
#[derive(Debug, PartialEq)]
pub(super) enum ElectionAction {
    /// Send a request. [`ElectionEvent::Answer`], [`ElectionEvent::NoAnswer`] or [`ElectionEvent::WrongSecret`] must
    /// follow.
    Ask { address: SocketAddr, request: BootstrapRequest },
    /// Answer a request.
    Answer {
        /// The number of the request.
        request_id: u64,
        answer: BootstrapAnswer,
    },
    /// Save a vote for this host. [`ElectionEvent::VoteSaved`] must follow, unless the program ends.
    SaveVote(BootstrapHost),
    /// The election is decided; no action follows.
    Finish(ElectionResult),
    /// Report this message to the user.
    Report(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ElectionResult {
    /// This host founds the mesh.
    CreateMesh,
    /// A mesh exists. It has a token, and its first address is the one that answered.
    Join(MeshInvitation),
    /// A mesh exists, and this host is not one of its seeds. It may join only with the invitation's `agent_token`.
    JoinAsAgent(MeshInvitation),
}

/// The state of the election on this host.
#[derive(Debug)]
pub(super) struct BootstrapElection {
    own_host: BootstrapHost,
    expect: u16,
    /// The path of the vote file, for messages.
    vote_path: String,
    /// The host that this one has voted for; saved on disk.
    vote: Option<BootstrapHost>,
    /// The vote that is being saved, and the requests that wait for it.
    saving_vote: Option<(BootstrapHost, Vec<u64>)>,
    peers: ElectionPeers,
    seeds: SeedList,
    /// The latest invitation, and when the first one came. It waits until this host knows whether it is a seed.
    invitation: Option<(MeshInvitation, Moment)>,
    /// The hosts that were seen lately, and since when this set is unchanged.
    seen_hosts: (BTreeSet<HexId>, Moment),
    /// When the host that got this host's vote was last heard, or when the vote was saved.
    candidate_heard: Moment,
    reported_messages: BTreeSet<String>,
    status: String,
    finished: bool,
}

impl BootstrapElection {
    /// Starts the election with the vote from the disk, if there is one.
    pub(super) fn new(
        own_host: BootstrapHost,
        expect: u16,
        vote: Option<BootstrapHost>,
        seed_fingerprint: Option<HexId>,
        vote_path: String,
        now: Moment,
    ) -> Self {
        let mut seeds = SeedList::default();
        seeds.fingerprint = seed_fingerprint;
        Self {
            own_host,
            expect,
            vote_path,
            vote,
            saving_vote: None,
            peers: ElectionPeers::default(),
            seeds,
            invitation: None,
            seen_hosts: (BTreeSet::new(), now),
            candidate_heard: now,
            reported_messages: BTreeSet::new(),
            status: String::new(),
            finished: false,
        }
    }

    /// Sets the addresses of each seed, which this host then asks.
    pub(super) fn set_seed_addresses(&mut self, addresses: &[Vec<SocketAddr>], now: Moment) {
        self.peers.add_addresses(&addresses.concat(), now);
        self.seeds.addresses = addresses.to_vec();
    }

    /// Processes one event and appends the resulting actions.
    pub(super) fn step(&mut self, event: ElectionEvent, now: Moment, actions: &mut Vec<ElectionAction>) {
        if self.finished {
            return;
        }
        match event {
            ElectionEvent::Tick => {}
            ElectionEvent::Request { from, request, request_id } => {
                self.handle_request(from, request, request_id, now, actions)
            }
            ElectionEvent::Answer { address, answer } => {
                self.peers.end_request(address);
                self.handle_answer(address, answer, now, actions);
            }
            ElectionEvent::NoAnswer { address } => self.peers.end_request(address),
            ElectionEvent::WrongSecret { address } => {
                self.peers.end_request(address);
                self.report_once(
                    format!(
                        "{} uses a different secret: use the same --token-file on all hosts, and restart their agents",
                        address.ip()
                    ),
                    actions,
                );
            }
            ElectionEvent::VoteSaved => self.handle_saved_vote(now, actions),
        }
        self.advance(now, actions);
    }

    fn handle_request(
        &mut self,
        from: SocketAddr,
        request: BootstrapRequest,
        request_id: u64,
        now: Moment,
        actions: &mut Vec<ElectionAction>,
    ) {
        if let BootstrapRequestKind::Come(mesh) = request.what {
            actions.push(ElectionAction::Answer { request_id, answer: self.status_answer(now) });
            // Members announce their mesh only to seeds.
            self.seeds.has_own_host |= self.seeds.matches(mesh.seeds);
            return self.record_invitation(from, mesh, now);
        }
        let sender = KnownBootstrapHost {
            who: request.from.clone(),
            addresses: vec![from],
            seeds: request.seeds,
            is_seed: false,
        };
        // This host is one of its own seeds. The answer makes it notice that.
        let answer = if request.from.peer == self.own_host.peer {
            self.status_answer(now)
        } else if request.expect != self.expect {
            self.report_expect_mismatch(&request.from, request.expect, actions);
            let why = format!(
                "{} expects {} hosts and {} expects {}",
                self.own_host.host, self.expect, request.from.host, request.expect
            );
            BootstrapAnswer::Refused { why }
        } else if !self.record_message(&sender, &request.seen, now, actions) {
            BootstrapAnswer::Refused { why: format!("{} is the name of another host", request.from.host) }
        } else {
            if request.what == BootstrapRequestKind::Promise {
                match &mut self.saving_vote {
                    None if self.vote.is_none() => {
                        self.saving_vote = Some((request.from.clone(), vec![request_id]));
                        actions.push(ElectionAction::SaveVote(request.from));
                        return;
                    }
                    // The same host asks again while the vote for it is being saved.
                    Some((candidate, waiting)) if *candidate == request.from && waiting.len() < KNOWN_MAX => {
                        waiting.push(request_id);
                        return;
                    }
                    _ => {}
                }
            }
            self.status_answer(now)
        };
        actions.push(ElectionAction::Answer { request_id, answer });
    }

    fn handle_saved_vote(&mut self, now: Moment, actions: &mut Vec<ElectionAction>) {
        let Some((candidate, waiting)) = self.saving_vote.take() else { return };
        (self.vote, self.candidate_heard) = (Some(candidate), now);
        actions.extend(
            waiting
                .into_iter()
                .map(|request_id| ElectionAction::Answer { request_id, answer: self.status_answer(now) }),
        );
    }

    fn status_answer(&self, now: Moment) -> BootstrapAnswer {
        let (from, promised) = (self.own_host.clone(), self.vote.clone());
        BootstrapAnswer::Pristine {
            from,
            expect: self.expect,
            promised,
            seen: self.peers.present(now),
            seeds: self.seeds.fingerprint,
        }
    }

    fn handle_answer(
        &mut self,
        address: SocketAddr,
        answer: BootstrapAnswer,
        now: Moment,
        actions: &mut Vec<ElectionAction>,
    ) {
        match answer {
            BootstrapAnswer::Pristine { from, .. } if from.peer == self.own_host.peer => {
                self.peers.ignore_own_address(address);
                self.seeds.has_own_host |= self.seeds.record_answer(address, Some(from.peer));
            }
            BootstrapAnswer::Pristine { from, expect, .. } if expect != self.expect => {
                self.report_expect_mismatch(&from, expect, actions)
            }
            BootstrapAnswer::Pristine { from, promised, seen, seeds, .. } => {
                let is_seed = self.seeds.record_answer(address, Some(from.peer)) && self.seeds.matches(seeds);
                let sender = KnownBootstrapHost { who: from, addresses: vec![address], seeds, is_seed };
                if self.record_message(&sender, &seen, now, actions) {
                    let voted_for_me = promised.is_some_and(|candidate| candidate.peer == self.own_host.peer);
                    self.peers.record_vote(sender.who.peer, voted_for_me);
                }
            }
            BootstrapAnswer::Member(mesh) => {
                self.seeds.record_answer(address, None);
                self.record_invitation(address, mesh, now);
            }
            BootstrapAnswer::Refused { why } => {
                self.report_once(
                    format!("{address} rejected the request: {}", crate::messages::printable(&why)),
                    actions,
                );
            }
        }
    }

    fn record_invitation(&mut self, address: SocketAddr, mut mesh: MeshInvitation, now: Moment) {
        // A mesh without a token cannot admit this host now. Another member may, or this one later.
        if mesh.token.is_some() {
            mesh.addresses.retain(|other| *other != address);
            mesh.addresses.insert(0, address);
            let since = self.invitation.take().map_or(now, |(_, since)| since);
            self.invitation = Some((mesh, since));
        }
    }

    /// How this host joins an existing mesh; `None` while it may still turn out to be a seed.
    fn decide_join(&self, mesh: &MeshInvitation, since: Moment, now: Moment) -> Option<ElectionResult> {
        if self.seeds.has_own_host || !self.seeds.matches(mesh.seeds) || !self.counts_only_seeds(now) {
            return Some(ElectionResult::Join(mesh.clone()));
        }
        let is_certain = self.seeds.have_all_answered() || now.since(since) >= ANNOUNCEMENT_WAIT;
        is_certain.then(|| ElectionResult::JoinAsAgent(mesh.clone()))
    }

    /// Whether this host and all that it has lately heard of have the same list of exactly `expect` seeds.
    fn counts_only_seeds(&self, now: Moment) -> bool {
        let has_other_seeds = |other: &ElectionPeer| other.is_seen_lately(now) && !self.seeds.matches(other.seeds);
        self.seeds.fingerprint.is_some() && self.peers.count(has_other_seeds) == 0
    }

    fn report_expect_mismatch(&mut self, other: &BootstrapHost, expect: u16, actions: &mut Vec<ElectionAction>) {
        let why = format!(
            "{} was started with --expect {expect}, this host with {}: use the same number on all hosts",
            other.host, self.expect
        );
        self.report_once(why, actions);
    }

    /// Records a message from another host. Returns whether that host may take part.
    fn record_message(
        &mut self,
        known: &KnownBootstrapHost,
        seen: &[KnownBootstrapHost],
        now: Moment,
        actions: &mut Vec<ElectionAction>,
    ) -> bool {
        let sender = &known.who;
        if sender.peer == self.own_host.peer || sender.host == self.own_host.host {
            if sender.peer != self.own_host.peer {
                let why = format!(
                    "another host at {} is also named {}: start one of them with another --hostname",
                    known.addresses[0].ip(),
                    sender.host
                );
                self.report_once(why, actions);
            }
            return false;
        }
        self.seeds.has_own_host |=
            seen.iter().any(|other| other.who == self.own_host && other.is_seed && self.seeds.matches(other.seeds));
        // Any number of hosts may be waiting for the seeds, so those are not tracked.
        let is_waiting = self.counts_only_seeds(now)
            && self.seeds.matches(known.seeds)
            && !known.is_seed
            && !self.peers.ids(|other| other.is_seed).contains(&sender.peer);
        if !is_waiting {
            self.peers.record_message(&self.own_host, known, seen, now);
        }
        if self.vote.as_ref().is_some_and(|candidate| candidate.peer == sender.peer) {
            self.candidate_heard = now;
        }
        true
    }

    /// Decides the next actions from the current state.
    fn advance(&mut self, now: Moment, actions: &mut Vec<ElectionAction>) {
        if let Some((mesh, since)) = &self.invitation {
            match self.decide_join(mesh, *since, now) {
                Some(result) => {
                    self.finished = true;
                    actions.push(ElectionAction::Finish(result));
                }
                None => {
                    self.set_status(
                        "the mesh exists; checking whether this host is one of its seeds".to_owned(),
                        actions,
                    );
                    self.send_requests(now, actions);
                }
            }
            return;
        }
        let only_seeds = self.counts_only_seeds(now);
        let counts = |other: &ElectionPeer| other.is_seed || !only_seeds;
        if only_seeds && !self.seeds.has_own_host {
            self.report_waiting_for_seeds(now, actions);
            return self.send_requests(now, actions);
        }
        let present_hosts = 1 + self.peers.count(|other| counts(other) && other.is_present(now));
        let mut seen = self.peers.ids(|other| counts(other) && other.is_seen_lately(now));
        seen.insert(self.own_host.peer);
        if seen != self.seen_hosts.0 {
            self.seen_hosts = (seen, now);
        }
        let expect = usize::from(self.expect);
        let too_many = self.seen_hosts.0.len() > expect;
        if self.is_candidate() {
            let votes = 1 + self.peers.count(|other| counts(other) && other.voted_for_me);
            if votes > expect / 2 && !too_many {
                self.finished = true;
                actions.push(ElectionAction::Finish(ElectionResult::CreateMesh));
                return;
            }
        } else if self.vote.is_none()
            && self.saving_vote.is_none()
            && !too_many
            && self.may_ask_for_votes(present_hosts, now)
        {
            self.saving_vote = Some((self.own_host.clone(), Vec::new()));
            actions.push(ElectionAction::SaveVote(self.own_host.clone()));
        }
        self.report_status(present_hosts, now, actions);
        self.send_requests(now, actions);
    }

    /// Whether this host has voted for itself.
    fn is_candidate(&self) -> bool {
        self.vote.as_ref().is_some_and(|candidate| candidate.peer == self.own_host.peer)
    }

    /// Whether this host may start to ask for votes.
    fn may_ask_for_votes(&self, present_hosts: usize, now: Moment) -> bool {
        let expect = usize::from(self.expect);
        let has_lowest_id = self.seen_hosts.0.first() == Some(&self.own_host.peer);
        let all_seen = self.seen_hosts.0.len() == expect && now.since(self.seen_hosts.1) >= STABLE_TIME;
        // With --expect 1, first ask each seed once whether it is a member already.
        let seeds_tried = expect > 1 || self.peers.all_addresses_tried();
        has_lowest_id && seeds_tried && (present_hosts == expect || all_seen)
    }

    /// Sends requests to all addresses that are due.
    fn send_requests(&mut self, now: Moment, actions: &mut Vec<ElectionAction>) {
        let kind = if self.is_candidate() { BootstrapRequestKind::Promise } else { BootstrapRequestKind::Hello };
        let due = self.peers.start_due_requests(now);
        if due.is_empty() {
            return;
        }
        let request = BootstrapRequest {
            from: self.own_host.clone(),
            expect: self.expect,
            what: kind,
            seen: self.peers.present(now),
            seeds: self.seeds.fingerprint,
        };
        actions.extend(due.into_iter().map(|address| ElectionAction::Ask { address, request: request.clone() }));
    }

    /// Reports the status if it has changed.
    fn report_status(&mut self, present_hosts: usize, now: Moment, actions: &mut Vec<ElectionAction>) {
        let expect = usize::from(self.expect);
        let list = |hosts: String| if hosts.is_empty() { hosts } else { format!(", {hosts}") };
        let status = if self.seen_hosts.0.len() > expect {
            let seen_hosts = self.peers.names(|other| other.is_seen_lately(now));
            format!(
                "found more hosts than --expect {expect} ({}, {seen_hosts}): give all hosts the same --seeds, \
                 naming exactly {expect} hosts, or start no more hosts than that",
                self.own_host.host
            )
        } else {
            match &self.vote {
                Some(candidate)
                    if candidate.peer != self.own_host.peer
                        && now.since(self.candidate_heard) > PRESENT_SILENCE_MAX =>
                {
                    format!(
                        "this host voted for {} to bootstrap the mesh, but that host does not answer: restart it. If \
                         that host is permanently lost and no mesh was created, stop all bootstrapping hosts, remove \
                         {} on each, and start them again",
                        candidate.host, self.vote_path
                    )
                }
                Some(candidate) if candidate.peer != self.own_host.peer => {
                    format!("waiting for {} to bootstrap the mesh", candidate.host)
                }
                Some(_) => {
                    let other_voters = list(self.peers.names(|other| other.voted_for_me));
                    format!(
                        "bootstrapping a mesh of {expect} hosts: votes from this host{other_voters}; waiting for \
                         quorum"
                    )
                }
                None => {
                    let other_hosts = list(self.peers.names(|other| other.is_present(now)));
                    format!(
                        "bootstrapping a mesh: {present_hosts} of {expect} hosts are present: this host{other_hosts}"
                    )
                }
            }
        };
        self.set_status(status, actions);
    }

    fn report_waiting_for_seeds(&mut self, now: Moment, actions: &mut Vec<ElectionAction>) {
        let names = self.peers.names(|other| other.is_seed && other.is_present(now));
        let present = if names.is_empty() { "none has answered".to_owned() } else { format!("present: {names}") };
        self.set_status(format!("waiting for the {} seeds to bootstrap the mesh; {present}", self.expect), actions);
    }

    fn set_status(&mut self, status: String, actions: &mut Vec<ElectionAction>) {
        if status != self.status {
            self.status.clone_from(&status);
            actions.push(ElectionAction::Report(status));
        }
    }

    fn report_once(&mut self, message: String, actions: &mut Vec<ElectionAction>) {
        if self.reported_messages.len() < REPORTED_MESSAGES_MAX && self.reported_messages.insert(message.clone()) {
            actions.push(ElectionAction::Report(message));
        }
    }
}

#[cfg(test)]
mod tests;
