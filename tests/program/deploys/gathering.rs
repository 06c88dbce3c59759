//! The leader gathers reports: the conditions of each host still hold, and a host adds little to an entry.

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::host::reporting::ReportWrite;
use mgmt_agent::deploy::leader::batches::report_batch;
use mgmt_agent::deploy::records::{HostReport, HostStage, OfferReport, SiteRecords, put_record};
use mgmt_consensus::PeerId;
use mgmt_store::command::Txn;
use mgmt_store::model::limits::LEVEL_SCALE;
use mgmt_store::model::record::{FeatureLevels, PeerRecord};
use mgmt_store::{Command, CommandBody, HostName, Keyspace, Origin, PeerRole, Revision, StoreRequest};

/// The store of a mesh with one site. Host 0 leads.
struct GatheringLeader(Keyspace);

fn name(host: usize) -> HostName {
    format!("web{host:03}").parse().unwrap()
}

fn peer(host: usize) -> PeerId {
    PeerId(host as u128 + 1)
}

fn report(host: usize, stage: HostStage) -> HostReport {
    HostReport {
        offer: Some(OfferReport { stage, ..OfferReport::waiting(1, "") }),
        labels: [("name".to_owned(), name(host).to_string())].into(),
        member: Some((peer(host).to_string(), Default::default())),
        ..HostReport::default()
    }
}

impl GatheringLeader {
    fn new(hosts: usize) -> Self {
        let mut leader = Self(Keyspace::default());
        for host in 0..hosts {
            let record = PeerRecord {
                peer: peer(host),
                role: if host == 0 { PeerRole::Admin } else { PeerRole::Agent },
                addresses: Vec::new(),
                zone: Vec::new(),
                versions: FeatureLevels { min: 0, max: LEVEL_SCALE },
                key_hash: [0; 32],
                admitted: Revision::ZERO,
            };
            leader.apply(CommandBody::PeerAdmit { host: name(host), peer: record, replace: false });
        }
        leader.apply(CommandBody::FeatureLevel { level: LEVEL_SCALE });
        leader.touch("keys/1");
        leader
    }

    fn records(&self) -> SiteRecords<'_> {
        SiteRecords { keyspace: &self.0, site: ContentHash::of("site") }
    }

    /// Returns the size of the entry.
    fn apply(&mut self, body: CommandBody) -> usize {
        let origin = Origin { host: name(0), peer: peer(0), role: PeerRole::Admin };
        let entry = Command { origin, at_ms: 0, request: StoreRequest::unnumbered(body) }.encode();
        self.0.apply_bytes(self.0.revision().0 + 1, &entry, &mut Vec::new()).unwrap();
        entry.len()
    }

    fn touch(&mut self, record: &str) {
        let then = vec![put_record(self.records().site, record, &())];
        self.apply(CommandBody::Txn(Txn { then, ..Txn::default() }));
    }

    fn write(&self, host: usize, stage: HostStage) -> ReportWrite {
        ReportWrite::new(self.records(), name(host).as_str(), &report(host, stage), stage == HostStage::Applying)
    }

    /// Returns the size of the entry, if there is one.
    fn gather<'w>(&mut self, writes: impl IntoIterator<Item = (usize, &'w ReportWrite)>) -> Option<usize> {
        let sent: Vec<_> = writes.into_iter().map(|(host, write)| (peer(host), write.request().clone())).collect();
        let batch = report_batch(self.records(), &sent)?;
        Some(self.apply(CommandBody::DeployBatch(batch)))
    }
}

#[test]
fn a_step_that_many_hosts_make_costs_each_little_more_than_its_name() {
    const HOSTS: usize = 200;
    let mut leader = GatheringLeader::new(HOSTS);
    for stage in [HostStage::Planned, HostStage::Applying, HostStage::Verifying, HostStage::Verified] {
        let writes: Vec<_> = (0..HOSTS).map(|host| leader.write(host, stage)).collect();
        let bytes = leader.gather(writes.iter().enumerate()).unwrap();
        assert!(stage == HostStage::Planned || bytes < 16 * HOSTS, "{bytes}");
        assert!(writes.iter().all(|write| write.outcome(&leader.0) == Some(true)));
        let expected = (0..HOSTS).map(|host| (name(host).to_string(), report(host, stage))).collect();
        assert_eq!(leader.records().reports(), expected);
        assert_eq!(leader.gather(writes.iter().enumerate()), None, "a report that arrives twice is written once");
    }
}

#[test]
fn a_claim_fails_if_the_turn_or_its_permit_has_changed() {
    for (changed, outcomes) in [("go/web001", [false, true]), ("turn", [false, false]), ("step", [true, true])] {
        let mut leader = GatheringLeader::new(3);
        ["turn", "go/web001", "go/web002"].iter().for_each(|record| leader.touch(record));
        let claims = [1, 2].map(|host| leader.write(host, HostStage::Applying));
        assert_eq!(claims[0].outcome(&leader.0), None);
        leader.touch(changed);
        leader.gather((1..).zip(&claims));
        assert_eq!(claims.map(|claim| claim.outcome(&leader.0)), outcomes.map(Some), "{changed}");
        assert_eq!(leader.records().reports().contains_key("web001"), outcomes[0]);
    }
}

#[test]
fn a_late_report_does_not_overtake_a_newer_one() {
    let mut leader = GatheringLeader::new(2);
    let [late, newer] = [HostStage::Verifying, HostStage::Verified].map(|stage| leader.write(1, stage));
    leader.gather([(1, &newer)]);
    assert_eq!((leader.gather([(1, &late)]), late.outcome(&leader.0)), (None, Some(false)));
}

#[test]
fn a_report_is_stored_only_under_the_name_of_a_member_that_has_sent_it() {
    let mut leader = GatheringLeader::new(3);
    let of_other = leader.write(1, HostStage::RolledBack);
    leader.gather([(2, &of_other), (7, &of_other)]);
    assert_eq!(Vec::from_iter(leader.records().reports().into_keys()), ["web002"]);
}
