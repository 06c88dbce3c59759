//! The calls that ask about the server instead of keys.

use mgmt_store::Proposer;
use mgmt_store::Revision;
use mgmt_store::command::range_txn::{RangeOp, RangeRead};
use mgmt_store::model::range::{KeyRange, OpAnswer};
use mgmt_store::state::range_reads::{hash_of, read_ranges};

use crate::access::{Access, Caller};
use crate::messages::{
    Alarm, AlarmRequest, AlarmResponse, HashRequest, HashResponse, LIST_ALARMS, Member, MemberListResponse,
    NO_SPACE_ALARM, RAISE_ALARM, StatusResponse,
};
use crate::service::shown::{signed, unsigned};
use crate::service::{CALL_TIMEOUT, ETCD_VERSION, Service};
use crate::status::{Code, Status};

impl<P: Proposer> Service<P> {
    /// Lists this member alone: clients replace their endpoints by the list, and cannot reach other hosts.
    pub(crate) fn member_list(&self, url: String) -> Result<MemberListResponse, Status> {
        let member = Member { id: self.member.id, name: self.member.host.clone(), client_urls: vec![url] };
        Ok(MemberListResponse { header: self.header_only()?.header, members: vec![member] })
    }

    pub(crate) fn status(&self) -> Result<StatusResponse, Status> {
        let (revision, bytes) = self.view(|view| (view.revision, signed(view.keyspace.bytes())))?;
        let leader = self.raft.leader();
        let errors = [
            leader.is_none().then(|| Status::NO_LEADER.message.into_owned()),
            self.is_full()?.then(|| format!("memberID:{} alarm:NOSPACE ", self.member.id)),
        ];
        Ok(StatusResponse {
            header: self.header(revision),
            version: ETCD_VERSION.to_owned(),
            db_size: bytes,
            leader: leader.unwrap_or(0),
            errors: errors.into_iter().flatten().collect(),
            raft_index: revision.0,
            raft_term: self.raft.applied_term(),
            raft_applied_index: revision.0,
            db_size_in_use: bytes,
        })
    }

    /// Whether the store or the share of this host is full.
    pub(crate) fn is_full(&self) -> Result<bool, Status> {
        self.view(|view| view.keyspace.fills(&self.member.host).any(|fill| fill.is_full))
    }

    /// The alarm follows the state, so clearing it does nothing: it ends when there is room.
    pub(crate) fn alarm(&self, AlarmRequest { action }: AlarmRequest) -> Result<AlarmResponse, Status> {
        if action == RAISE_ALARM {
            return Err(Status::new(
                Code::Unimplemented,
                "raising an alarm is not supported: only a full store raises an alarm",
            ));
        }
        let alarm = Alarm { member_id: self.member.id, alarm: NO_SPACE_ALARM };
        let alarms = (action == LIST_ALARMS && self.is_full()?).then_some(alarm).into_iter().collect();
        Ok(AlarmResponse { header: self.header_only()?.header, alarms })
    }

    pub(crate) async fn hash(&self, caller: &Caller, request: HashRequest) -> Result<HashResponse, Status> {
        let at = (request.revision > 0).then(|| Revision(unsigned(request.revision)));
        let read = RangeRead { at, ..RangeRead::all_of(KeyRange::with_prefix("")) };
        caller.check(Access::Read, &read.range)?;
        self.catch_up(CALL_TIMEOUT).await?;
        let (revision, answer) =
            self.checked(|| Ok(read_ranges(self.client.local_state(), &RangeOp::Read(read).into())?))?;
        let [OpAnswer::Read { entries, .. }] = &answer.answers[..] else { unreachable!("a read has one answer") };
        Ok(HashResponse { header: self.header(revision), hash: hash_of(entries) })
    }
}
