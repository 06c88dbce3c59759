//! The same watches on both servers. Their events are compared as a whole, because each server groups them its own way.

use std::collections::{BTreeMap, BTreeSet};

use mgmt_etcd::codec::Codec;
use serde_json::{Value, json};

use super::Judge;
use super::numbers::{Numbers, number};
use super::requests::covers_a_key;
use super::servers::WatchCall;

/// One stream on each server.
pub(super) struct StreamPair {
    pub(super) codec: Codec,
    /// Of etcd, and of mgmt.
    sides: [Side; 2],
    /// The requests of the open watches, by id.
    open: BTreeMap<i64, Value>,
}

struct Side {
    call: WatchCall,
    is_mgmt: bool,
    events: BTreeMap<i64, Vec<Value>>,
}

fn revision_of(event: Option<&Value>) -> i64 {
    event.map_or(0, |event| number(&event["kv"]["mod_revision"]))
}

fn change_of(event: &Value) -> (i64, String) {
    (revision_of(Some(event)), event["kv"]["key"].to_string())
}

impl Side {
    /// Reads one answer. Keeps it if it has events, and returns it otherwise.
    fn receive(&mut self, numbers: &Numbers) -> Option<Value> {
        let mut answer = self.call.receive();
        if self.is_mgmt {
            numbers.translate(&mut answer);
        }
        let Some(new) = answer["events"].as_array() else { return Some(answer) };
        let events = self.events.entry(number(&answer["watch_id"])).or_default();
        assert!(revision_of(new.first()) > revision_of(events.last()), "a revision is split or repeated: {answer}");
        assert!(revision_of(new.last()) <= number(&answer["header"]["revision"]), "{answer}");
        events.extend_from_slice(new);
        None
    }

    fn reply(&mut self, numbers: &Numbers) -> Value {
        std::iter::repeat_with(|| self.receive(numbers)).flatten().next().unwrap()
    }
}

impl StreamPair {
    pub(super) fn open(judge: &mut Judge, codec: Codec, create: Value) -> Self {
        let request = json!({"create_request": create});
        let calls = [
            (judge.etcd.watch(codec, &request), false),
            (judge.mgmt.watch(codec, &judge.numbers.our_request(&request)), true),
        ];
        let sides = calls.map(|(call, is_mgmt)| Side { call, is_mgmt, events: BTreeMap::new() });
        let mut pair = Self { codec, sides, open: BTreeMap::new() };
        pair.compare_creation(judge, create);
        pair
    }

    pub(super) fn add(&mut self, judge: &mut Judge, create: Value) {
        self.send(judge, &json!({"create_request": create}));
        self.compare_creation(judge, create);
    }

    fn send(&mut self, judge: &Judge, request: &Value) {
        self.sides[0].call.send(request);
        self.sides[1].call.send(&judge.numbers.our_request(request));
    }

    fn compare_creation(&mut self, judge: &mut Judge, create: Value) {
        let [mut theirs, ours] = self.sides.each_mut().map(|side| side.reply(&judge.numbers));
        let start = number(&create["start_revision"]);
        let is_open = theirs["canceled"] != true;
        if is_open && start > 0 {
            // A difference: mgmt names the revision after which a client would resume, etcd the present one.
            theirs["header"]["revision"] = (start - 1).to_string().into();
        }
        let id = number(&judge.compare(self.codec, "watch", &create, [theirs, ours])["watch_id"]);
        self.open.extend(is_open.then_some((id, create)));
    }

    fn ask(&mut self, judge: &mut Judge, request: &Value) {
        self.send(judge, request);
        let replies = self.sides.each_mut().map(|side| side.reply(&judge.numbers));
        judge.compare(self.codec, "watch", request, replies);
    }

    /// The last two revisions have put and deleted all keys, so the last event of each watch is known.
    pub(super) fn finish(mut self, judge: &mut Judge) {
        for (id, create) in std::mem::take(&mut self.open) {
            let shows =
                |filter: &str| covers_a_key(&create) && !create["filters"].as_array().unwrap().contains(&filter.into());
            let last = match (shows("NOPUT"), shows("NODELETE")) {
                (_, true) => judge.numbers.revision(),
                (true, false) => judge.numbers.revision() - 1,
                (false, false) => 0,
            };
            for side in &mut self.sides {
                while revision_of(side.events.entry(id).or_default().last()) < last {
                    assert_eq!(side.receive(&judge.numbers), None, "{create}");
                }
            }
            if self.codec == Codec::Grpc {
                self.ask(judge, &json!({"cancel_request": {"watch_id": id}}));
            }
            let [theirs, ours] = self.sides.each_mut().map(|side| side.events.remove(&id).unwrap());
            let lengths = (theirs.len(), ours.len());
            let mut changes = BTreeSet::new();
            judge.changed_twice.extend(theirs.iter().map(change_of).filter(|change| !changes.insert(change.clone())));
            for mut events in theirs.into_iter().zip(ours) {
                if judge.changed_twice.contains(&change_of(&events.0)) {
                    // A difference: etcd shows the entry before the revision, mgmt the one before the event.
                    for event in [&mut events.0, &mut events.1] {
                        event.as_object_mut().unwrap().remove("prev_kv");
                    }
                }
                judge.compare(self.codec, "event", &create, events.into());
            }
            assert_eq!(lengths.0, lengths.1, "{create}");
        }
        if self.codec == Codec::Grpc {
            self.ask(judge, &json!({"progress_request": {}}));
        }
    }
}
