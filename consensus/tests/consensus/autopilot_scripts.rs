//! Runs the scripts in `testdata/autopilot` against the choice of masters.
//!
//! A script is a list of blocks. Each has facts, a line `----`, the expected change with its reason, and an empty line.
//! Facts stay in force for later blocks. By default each member has been alive, caught up and eligible for long. The
//! facts:
//!
//! - `ideal 5`: the configured number of masters
//! - `masters a b c` and `learners d e`: new members; the first master of a script is the leader
//! - `b silent=40s lost ...`: the state of a member from now on; `b` alone resets it. Words: `silent=TIME`,
//!   `alive=TIME`, `known=TIME`, `behind=N`, `once` (only just caught up), `downs=N`, `slow=TIME`, `sync=MILLIS`,
//!   `up=TIME`, `zone=a/b`, `prefer`, `draining`, `lost`, `disk-low`, `barred`, `unknown`, `gone` (not a member)
//! - `leader b`; `joint a b d` (an unfinished change to these masters); `in-flight`, `unsettled`, `no-quorum`,
//!   `led=TIME`,
//!   `changed=TIME`, `transferred=TIME`; `calm` resets all of these
//! - `do`: makes the change that the facts so far lead to
//! - `settle`: shows and makes changes until there are no more
//! - `who`: shows the role of each member; `leave b`: shows whether the member may leave

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use mgmt_consensus::autopilot::{
    ChangeKind, ClusterView, MasterProfile, MastersPolicy, MemberHealth, MembershipChange, check_leave, check_ready,
    eligibilities, next_change, target_masters_now,
};
use mgmt_consensus::{Incarnation, PeerId, RaftId, RaftMember};

const LONG_MS: u64 = 3_600_000;
const POLICY: MastersPolicy = MastersPolicy::LAN;

struct Play {
    view: ClusterView,
    ids: BTreeMap<String, RaftId>,
    out: String,
    quiet: bool,
}

fn health(id: RaftId, host: &str) -> MemberHealth {
    MemberHealth {
        member: RaftMember {
            peer: PeerId(u128::from(id)),
            incarnation: Incarnation(u128::from(id)),
            host: host.to_owned(),
        },
        known_ms: LONG_MS,
        silent_ms: 0,
        alive_ms: Some(LONG_MS),
        behind: Some(0),
        caught_up: true,
        failures: 0,
        slow_ms: None,
        profile: MasterProfile { eligible: Some(true), sync_p99_ms: 5, uptime_ms: LONG_MS, ..MasterProfile::default() },
    }
}

fn millis(text: &str) -> u64 {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "ms" => 1,
        "s" => 1_000,
        "min" => 60_000,
        "h" => 3_600_000,
        other => panic!("unknown unit {other:?} in {text}"),
    };
    digits.parse::<u64>().expect("a number") * unit
}

impl Play {
    fn new() -> Self {
        let view = ClusterView {
            leader: 0,
            leading_ms: LONG_MS,
            quorum_ack_ms: Some(0),
            voter_sets: vec![BTreeSet::new()],
            membership_committed: true,
            change_in_flight: false,
            change_ms: LONG_MS,
            transfer_ms: None,
            target_masters: 5,
            members: BTreeMap::new(),
        };
        Self { view, ids: BTreeMap::new(), out: String::new(), quiet: false }
    }

    fn id(&mut self, host: &str) -> RaftId {
        let next = self.ids.len() as RaftId + 1;
        *self.ids.entry(host.to_owned()).or_insert(next)
    }

    fn enter(&mut self, hosts: &str, votes: bool) {
        for host in hosts.split(' ') {
            let id = self.id(host);
            self.view.members.insert(id, health(id, host));
            if votes {
                self.view.voter_sets[0].insert(id);
                if self.view.leader == 0 {
                    self.view.leader = id;
                }
            }
        }
    }

    fn known(&mut self, host: &str, words: &str) {
        let id = self.id(host);
        let zone = self.view.members.get(&id).map(|health| health.profile.zone.clone()).unwrap_or_default();
        let mut now = health(id, host);
        now.profile.zone = zone;
        for word in words.split(' ').filter(|word| !word.is_empty()) {
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            let number = || value.parse().expect("a number");
            match key {
                "silent" => (now.silent_ms, now.alive_ms, now.caught_up) = (millis(value), None, false),
                "alive" => now.alive_ms = Some(millis(value)),
                "known" => now.known_ms = millis(value),
                "behind" => (now.behind, now.caught_up) = (Some(number()), false),
                "once" => now.caught_up = false,
                "downs" => now.failures = value.parse().expect("a number"),
                "slow" => (now.slow_ms, now.profile.sync_p99_ms) = (Some(millis(value)), 800),
                "sync" => now.profile.sync_p99_ms = number(),
                "up" => now.profile.uptime_ms = millis(value),
                "zone" => now.profile.zone = value.split('/').map(str::to_owned).collect(),
                "prefer" => now.profile.prefer = true,
                "draining" => now.profile.draining = true,
                "lost" => now.profile.lost_data = true,
                "disk-low" => now.profile.disk_low = true,
                "barred" => now.profile.eligible = Some(false),
                "unknown" => now.profile = MasterProfile::default(),
                "gone" => {
                    self.view.members.remove(&id);
                    return;
                }
                other => panic!("unknown word {other}"),
            }
        }
        self.view.members.insert(id, now);
    }

    fn happen(&mut self, line: &str) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word.split_once('=').unwrap_or((word, "")) {
            ("ideal", _) => self.view.target_masters = rest.parse().expect("a number"),
            ("masters", _) => self.enter(rest, true),
            ("learners", _) => self.enter(rest, false),
            ("leader", _) => self.view.leader = self.id(rest),
            ("joint", _) => {
                let set = rest.split(' ').map(|host| self.id(host)).collect();
                self.view.voter_sets.push(set);
            }
            ("in-flight", _) => self.view.change_in_flight = true,
            ("unsettled", _) => self.view.membership_committed = false,
            ("no-quorum", _) => self.view.quorum_ack_ms = Some(5_000),
            ("led", time) => self.view.leading_ms = millis(time),
            ("changed", time) => self.view.change_ms = millis(time),
            ("transferred", time) => self.view.transfer_ms = Some(millis(time)),
            ("calm", _) => {
                let ClusterView {
                    leading_ms: led_ms,
                    quorum_ack_ms,
                    membership_committed: settled,
                    change_in_flight,
                    change_ms,
                    transfer_ms,
                    ..
                } = Self::new().view;
                let now = &mut self.view;
                (now.leading_ms, now.quorum_ack_ms, now.membership_committed) = (led_ms, quorum_ack_ms, settled);
                (now.change_in_flight, now.change_ms, now.transfer_ms) = (change_in_flight, change_ms, transfer_ms);
            }
            ("do", _) => match next_change(&self.view, &POLICY) {
                Some(step) => self.carry_out(&step),
                None => self.out.push_str("nothing to do\n"),
            },
            ("settle", _) => {
                for _ in 0..20 {
                    let Some(step) = next_change(&self.view, &POLICY) else { break };
                    writeln!(self.out, "{}", step.describe(&self.view)).expect("memory");
                    self.carry_out(&step);
                }
                self.quiet = next_change(&self.view, &POLICY).is_some();
            }
            ("who", _) => {
                for (id, standing) in eligibilities(&self.view, &POLICY) {
                    writeln!(self.out, "{}: {standing}", self.view.name(id)).expect("memory");
                }
                self.quiet = true;
            }
            ("leave", _) => {
                let id = self.id(rest);
                match check_leave(&self.view, &POLICY, id) {
                    Ok(()) => writeln!(self.out, "{rest} may leave").expect("infallible"),
                    Err(refusal) => writeln!(self.out, "{rest} may not leave: {refusal}").expect("infallible"),
                }
                self.quiet = true;
            }
            (host, _) if self.ids.contains_key(host) => self.known(host, rest),
            (other, _) => panic!("unknown word {other}"),
        }
    }

    fn carry_out(&mut self, step: &MembershipChange) {
        match &step.kind {
            ChangeKind::Transfer { to } => self.view.leader = *to,
            ChangeKind::RemoveLearners { leave } => self.view.members.retain(|id, _| !leave.contains(id)),
            _ => {}
        }
        self.view.voter_sets = vec![step.voters.clone()];
        if !step.voters.contains(&self.view.leader) {
            self.view.leader = *step.voters.first().expect("somebody votes");
        }
    }

    fn trace(&mut self) -> String {
        if !std::mem::take(&mut self.quiet) {
            let chosen = next_change(&self.view, &POLICY);
            match &chosen {
                Some(step) => writeln!(self.out, "{}", step.describe(&self.view)).expect("memory"),
                None => {
                    let why =
                        check_ready(&self.view, &POLICY).err().map(|waits| format!(": {waits}")).unwrap_or_default();
                    writeln!(self.out, "nothing{why}").expect("memory");
                }
            }
            let names = self.view.names(chosen.as_ref().map_or(self.view.voters(), |step| &step.voters));
            writeln!(self.out, "masters: {names}; wanted: {}", target_masters_now(&self.view, &POLICY))
                .expect("infallible");
        }
        std::mem::take(&mut self.out)
    }
}

fn play(script: &str) -> String {
    let mut play = Play::new();
    let mut out = String::new();
    for block in script.split("\n\n").map(str::trim_end).filter(|b| !b.trim().is_empty()) {
        let (before, _) = block.split_once("\n----").unwrap_or((block, ""));
        for line in before.lines().filter(|l| !l.trim().is_empty() && !l.starts_with('#')) {
            play.happen(line.split(" #").next().unwrap_or(line).trim());
        }
        writeln!(out, "{before}\n----\n{}", play.trace()).expect("memory");
    }
    out
}

/// `UPDATE_EXPECT=1` rewrites the scripts. Read the difference before you commit it.
#[test]
fn scripts() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/autopilot");
    let mut played = 0;
    for entry in std::fs::read_dir(folder).expect("the scripts are in the repository") {
        let path = entry.expect("the folder is readable").path();
        let script = std::fs::read_to_string(&path).expect("the script is readable");
        expect_test::expect_file![&path].assert_eq(&play(&script));
        played += 1;
    }
    assert!(played >= 12, "only {played} scripts were found");
}
