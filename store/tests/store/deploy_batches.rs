//! Batches of reports and permits: what they write, when they hold, and who may send them.

use mgmt_consensus::PeerId;
use mgmt_store::command::deploy_batch::{DeployBatch, ValueEdit};
use mgmt_store::model::limits::{DEPLOY_RECORD_BYTES_MAX, LEVEL_RANGES, LEVEL_SCALE, TXN_OPS_MAX};
use mgmt_store::model::outcome::{Clash, Denied, Large};
use mgmt_store::model::record::{FeatureLevels, PeerRecord};
use mgmt_store::{CommandBody, CommandEffect, CommandError, Keyspace, Origin, PeerRole, Revision};

use crate::support::{command, host, key, peer, value};

const HOSTS: [(&str, PeerRole); 3] = [("boss", PeerRole::Admin), ("a", PeerRole::Agent), ("b", PeerRole::Agent)];
const BOSS: usize = 0;
const A: usize = 1;

/// A mesh with the site `s`, in which `a` and `b` have reported.
struct Site(Keyspace);

impl Site {
    fn at_level(level: u32) -> Self {
        let mut site = Self(Keyspace::default());
        for (id, (name, role)) in (1..).zip(HOSTS) {
            let peer = PeerRecord { versions: FeatureLevels { min: 1, max: level }, ..peer(id, role) };
            site.apply(BOSS, CommandBody::PeerAdmit { host: host(name), peer, replace: false }).unwrap();
        }
        site.apply(BOSS, CommandBody::FeatureLevel { level }).unwrap();
        for (sender, name, text) in [(BOSS, "keys/1", ""), (A, "h/a", "<has a>"), (A + 1, "h/b", "<has b>")] {
            site.put(sender, name, text);
        }
        site
    }

    fn apply(&mut self, sender: usize, body: CommandBody) -> Result<CommandEffect, CommandError> {
        let (name, role) = HOSTS[sender];
        let origin = Origin { host: host(name), peer: PeerId(sender as u128 + 1), role };
        self.0.apply(Revision(self.0.revision().0 + 1), command(origin, 0, body), &mut Vec::new()).result
    }

    fn put(&mut self, sender: usize, name: &str, text: &str) {
        self.apply(sender, CommandBody::Put { key: key(&format!("d/s/{name}")), value: value(text), lease: None })
            .unwrap();
    }

    /// Both hosts get a permit, and make a step.
    fn batch(&self) -> DeployBatch {
        let for_both = |old: &str, new: &str| {
            vec![(ValueEdit::between(old.as_bytes(), new.as_bytes()), vec![host("a"), host("b")])]
        };
        let (reports, permits) = (for_both("<has a>", "<good a>"), for_both("", "open"));
        DeployBatch { site: "s".into(), read_at: self.0.revision(), rollout: Some(value("next")), reports, permits }
    }

    fn records(&self) -> String {
        let text = |name| self.0.get(&format!("d/s/{name}")).map_or("-", |it| str::from_utf8(&it.value).unwrap());
        ["turn", "h/a", "go/a", "h/b", "go/b"].map(text).join(", ")
    }
}

#[test]
fn an_edit_turns_the_old_value_into_the_new_one() {
    let values = ["", "a", "aa", "aba", "ab", "ba", "abba"].map(str::as_bytes);
    for (old, new) in values.iter().flat_map(|old| values.map(|new| (old, new))) {
        assert_eq!(ValueEdit::between(old, new).apply(old).unwrap(), new);
    }
    assert_eq!(ValueEdit::between(b"abc", b"abd").apply(b"ab"), None);
}

#[test]
fn a_batch_writes_only_what_has_not_changed_since_it_was_decided() {
    let cases: [(fn(&mut Site), _); 6] = [
        (|_| {}, "next, <good a>, open, <good b>, open"),
        (|site| site.put(BOSS, "turn", "stopped"), "stopped, <has a>, -, <has b>, -"),
        (|site| site.put(BOSS, "step", ""), "-, <has a>, -, <has b>, -"),
        (|site| site.put(A, "h/a", "<takes a>"), "next, <takes a>, -, <good b>, open"),
        (|site| site.put(BOSS, "go/a", "closed"), "next, <has a>, closed, <good b>, open"),
        (|site| _ = site.apply(A, CommandBody::PeerRemove { host: host("a") }), "next, -, -, <good b>, open"),
    ];
    for (meanwhile, expected) in cases {
        let mut site = Site::at_level(LEVEL_SCALE);
        let batch = CommandBody::DeployBatch(site.batch());
        meanwhile(&mut site);
        let effect = site.apply(BOSS, batch.clone());
        assert_eq!(effect, Ok(CommandEffect::Txn { held: expected.starts_with("next"), deleted: 0 }));
        assert_eq!(site.apply(BOSS, batch), Ok(CommandEffect::Txn { held: false, deleted: 0 }), "only once");
        assert_eq!(site.records(), expected);
        assert!(site.0.is_consistent());
    }
}

#[test]
fn a_refused_batch_writes_nothing() {
    let cases: [(_, _, fn(&mut DeployBatch), _); 6] = [
        (LEVEL_RANGES, BOSS, |_| {}, CommandError::Conflict(Clash::FeatureLevel)),
        (LEVEL_SCALE, A, |_| {}, CommandError::NotAllowed(Denied::Role)),
        (LEVEL_SCALE, BOSS, |it| it.site = "labels".into(), CommandError::NotAllowed(Denied::Space)),
        (LEVEL_SCALE, BOSS, |it| it.site = "s/h".into(), CommandError::Malformed),
        (LEVEL_SCALE, BOSS, |it| it.permits[0].1 = vec![host("a"); TXN_OPS_MAX], CommandError::TooLarge(Large::Ops)),
        (
            LEVEL_SCALE,
            BOSS,
            |it| it.permits[0].0.inserted = vec![0; DEPLOY_RECORD_BYTES_MAX + 1].into(),
            CommandError::TooLarge(Large::Value),
        ),
    ];
    for (level, sender, change, refusal) in cases {
        let mut site = Site::at_level(level);
        let mut batch = site.batch();
        change(&mut batch);
        assert_eq!(site.apply(sender, CommandBody::DeployBatch(batch)), Err(refusal));
        assert_eq!(site.records(), "-, <has a>, -, <has b>, -");
    }
}
