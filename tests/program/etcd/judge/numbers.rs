//! Translates revisions and lease ids between the servers. Requests are made, and answers compared, in etcd's numbers.

use std::collections::BTreeMap;

use serde_json::Value;

/// A revision that neither server reaches.
pub(super) const FUTURE: i64 = 1 << 40;

/// A number in either notation. A missing one is 0.
pub(super) fn number(value: &Value) -> i64 {
    value.as_str().map_or(value.as_i64().unwrap_or(0), |text| text.parse().unwrap())
}

/// Calls `visit` for each field at any depth, the inner ones first.
pub(super) fn visit_fields(value: &mut Value, visit: &mut impl FnMut(&str, &mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit_fields(item, visit)),
        Value::Object(fields) => {
            for (name, field) in fields {
                visit_fields(field, visit);
                visit(name, field);
            }
        }
        _ => {}
    }
}

/// Keeps the notation.
fn replace_number(field: &mut Value, change: impl FnOnce(i64) -> i64) {
    let new = change(number(field));
    *field = if field.is_string() { new.to_string().into() } else { new.into() };
}

#[derive(Default)]
pub(super) struct Numbers {
    /// mgmt's revision for each one of etcd, from 1.
    revisions: Vec<i64>,
    /// The highest that mgmt has shown.
    highest: i64,
    our_leases: BTreeMap<i64, i64>,
    their_leases: BTreeMap<i64, i64>,
}

impl Numbers {
    /// The present revision of etcd.
    pub(super) fn revision(&self) -> i64 {
        self.revisions.len().try_into().unwrap()
    }

    /// Takes the new numbers from two answers to one request.
    pub(super) fn learn(&mut self, path: &str, theirs: &Value, ours: &Value) {
        let Some(revision) = ours["header"].get("revision").map(number) else { return };
        let is_change = number(&theirs["header"]["revision"]) > self.revision();
        assert!(revision >= self.highest + i64::from(is_change), "{path} after revision {}: {ours}", self.highest);
        self.highest = revision;
        self.revisions.extend(is_change.then_some(revision));
        if path == "lease/grant" {
            self.our_leases.insert(number(&theirs["ID"]), number(&ours["ID"]));
            assert_eq!(self.their_leases.insert(number(&ours["ID"]), number(&theirs["ID"])), None);
        }
    }

    /// The request for mgmt.
    pub(super) fn our_request(&self, request: &Value) -> Value {
        let revision = |theirs: i64| match theirs {
            ..=0 | FUTURE => theirs,
            _ => self.revisions.get(usize::try_from(theirs - 1).unwrap()).copied().unwrap_or(self.highest + 1),
        };
        let mut request = request.clone();
        visit_fields(&mut request, &mut |name, field| match name {
            "lease" | "ID" => replace_number(field, |id| *self.our_leases.get(&id).unwrap_or(&id)),
            _ if name.ends_with("revision") => replace_number(field, revision),
            _ => {}
        });
        request
    }

    /// Translates an answer of mgmt. A header may lie between two changes; the revisions of a key must be exactly
    /// those in the headers of its writes.
    pub(super) fn translate(&self, answer: &mut Value) {
        let latest = |ours: i64| i64::try_from(self.revisions.partition_point(|known| *known <= ours)).unwrap();
        let exact = |ours: i64| if self.revisions.binary_search(&ours).is_ok() { latest(ours) } else { -ours };
        visit_fields(answer, &mut |name, field| match name {
            "lease" | "ID" => replace_number(field, |id| *self.their_leases.get(&id).unwrap_or(&id)),
            "revision" => replace_number(field, latest),
            "create_revision" | "mod_revision" => replace_number(field, exact),
            _ => {}
        });
    }
}

/// Levels what also differs between two runs of etcd: identities, the order of sets, and the time left of a lease.
pub(super) fn level(answer: &mut Value) {
    visit_fields(answer, &mut |name, field| match name {
        "cluster_id" | "member_id" | "raft_term" => *field = field.is_string().into(),
        "keys" | "leases" => field.as_array_mut().unwrap().sort_by_cached_key(Value::to_string),
        _ => {}
    });
    let granted = number(&answer["grantedTTL"]);
    if (granted / 2 + 1..=granted).contains(&number(&answer["TTL"])) {
        replace_number(&mut answer["TTL"], |_| granted);
    }
}
