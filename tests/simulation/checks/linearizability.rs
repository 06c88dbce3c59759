//! Does any order of the operations on one key explain all answers? This check uses no log index, so a wrong index in
//! an answer can mislead [`super::log_replay`] but not this one. Only operations on a single key take part.

use std::collections::{BTreeMap, HashMap, HashSet};

use mgmt_testkit::linearizability::{KeyOperation, RegisterAction, Value, check_linearizable};

use super::history::{SimCompare, SimKeyChange, SimOperation, SimOperationCall, SimOperationEnd, SimReply};
use super::{RuleResult, violated};

/// Checks all keys that were used only in operations on a single key.
pub(crate) fn check_keys(operations: &[SimOperation]) -> RuleResult {
    let mut keys: BTreeMap<&str, Vec<KeyOperation>> = BTreeMap::new();
    let mut shared: HashSet<&str> = HashSet::new();
    let mut values = ValueNumbers::default();
    for operation in operations.iter().filter(|operation| operation.end != SimOperationEnd::NotDone) {
        match on_single_key(operation, &mut values) {
            Some((key, operation)) => keys.entry(key).or_default().extend(operation),
            None => shared.extend(touched(&operation.call)),
        }
    }
    keys.retain(|key, _| !shared.contains(key));
    keys.into_iter().try_for_each(|(key, history)| {
        check_linearizable(&history).map(drop).or_else(|why| violated("linearizable per key", format!("{key}: {why}")))
    })
}

/// Gives each distinct value a number.
#[derive(Default)]
struct ValueNumbers<'a>(HashMap<&'a str, Value>);

impl<'a> ValueNumbers<'a> {
    fn of(&mut self, value: &'a str) -> Value {
        let next = self.0.len() as Value;
        *self.0.entry(value).or_insert(next)
    }
}

/// The keys that a call uses together with others.
fn touched(call: &SimOperationCall) -> Vec<&str> {
    match call {
        SimOperationCall::Put { key, .. } | SimOperationCall::Delete { key } => vec![key],
        SimOperationCall::Transaction { compares, then, otherwise } => {
            let looked = compares.iter().map(|compare| match compare {
                SimCompare::Value { key, .. } | SimCompare::Modified { key, .. } => key.as_str(),
            });
            let changed = then.iter().chain(otherwise).map(|change| match change {
                SimKeyChange::Put { key, .. } | SimKeyChange::Delete { key } => key.as_str(),
            });
            looked.chain(changed).collect()
        }
        _ => Vec::new(),
    }
}

/// The key of an operation, or `None` if it uses more than one. The key comes alone if the operation proves nothing: a
/// read that is local or unanswered, or a rejected operation.
fn on_single_key<'a>(
    operation: &'a SimOperation,
    values: &mut ValueNumbers<'a>,
) -> Option<(&'a str, Option<KeyOperation>)> {
    let (returned, reply) = match &operation.end {
        SimOperationEnd::Known { returned, reply, .. } => (Some(*returned), Some(reply)),
        _ => (None, None),
    };
    let refused = matches!(reply, Some(SimReply::Refused(_)));
    let (key, act) = match &operation.call {
        SimOperationCall::Put { key, value, lease: None } => (key, Some(RegisterAction::Write(values.of(value)))),
        SimOperationCall::Delete { key } => {
            let existed = reply.map(|reply| *reply == SimReply::Deleted(1));
            (key, Some(RegisterAction::Delete { existed }))
        }
        SimOperationCall::Transaction { compares, then, otherwise } => match (&compares[..], &then[..], &otherwise[..])
        {
            ([SimCompare::Value { key, is }], [SimKeyChange::Put { key: same, value }], []) if key == same => {
                let held = reply.map(|reply| *reply == SimReply::Held(true));
                let was = is.as_deref().map(|was| values.of(was));
                (key, Some(RegisterAction::Swap { was, new: values.of(value), held }))
            }
            _ => return None,
        },
        SimOperationCall::Read { prefix, linearizable } => match reply {
            // The clients read with a whole key as the prefix.
            Some(SimReply::Read(found)) if *linearizable && found.keys().all(|key| key == prefix) => {
                (prefix, Some(RegisterAction::Read(found.get(prefix).map(|found| values.of(&found.value)))))
            }
            _ => (prefix, None),
        },
        _ => return None,
    };
    let client = u32::try_from(operation.client).expect("there are few clients");
    let timed = |act| KeyOperation { client, key: 0, invoked: operation.invoked, returned, act };
    Some((key, act.filter(|_| !refused).map(timed)))
}

#[cfg(test)]
mod tests {
    use super::super::history::SimKeyValue;
    use super::*;

    /// A wrong index. This check must not use it.
    const LIE: u64 = 77;

    fn operation(time: (u64, u64), call: SimOperationCall, reply: Option<SimReply>) -> SimOperation {
        let end = reply.map_or(SimOperationEnd::Unknown, |reply| SimOperationEnd::Known {
            returned: time.1,
            index: LIE,
            reply,
        });
        SimOperation { client: 0, id: None, invoked: time.0, call, end }
    }

    fn put(time: (u64, u64), value: &str) -> SimOperation {
        operation(
            time,
            SimOperationCall::Put { key: "k/a".into(), value: value.into(), lease: None },
            Some(SimReply::Done),
        )
    }

    fn get(time: (u64, u64), value: Option<&str>) -> SimOperation {
        let found = |value: &str| ("k/a".to_owned(), SimKeyValue { value: value.into(), modified: LIE, version: LIE });
        let reply = SimReply::Read(value.map(found).into_iter().collect());
        operation(time, SimOperationCall::Read { prefix: "k/a".into(), linearizable: true }, Some(reply))
    }

    fn swap(time: (u64, u64), was: &str, new: &str, held: Option<bool>) -> SimOperation {
        let compares = vec![SimCompare::Value { key: "k/a".into(), is: Some(was.into()) }];
        let then = vec![SimKeyChange::Put { key: "k/a".into(), value: new.into() }];
        operation(
            time,
            SimOperationCall::Transaction { compares, then, otherwise: Vec::new() },
            held.map(SimReply::Held),
        )
    }

    fn unknown(mut operation: SimOperation) -> SimOperation {
        operation.end = SimOperationEnd::Unknown;
        operation
    }

    fn broken_rule(operations: &[SimOperation]) -> Result<(), &'static str> {
        check_keys(operations).map_err(|violation| violation.rule)
    }

    const NO: Result<(), &str> = Err("linearizable per key");

    #[test]
    fn a_stale_read_is_rejected() {
        assert_eq!(broken_rule(&[put((0, 10), "one"), put((20, 30), "two"), get((40, 50), Some("one"))]), NO);
        assert_eq!(broken_rule(&[put((0, 10), "one"), get((20, 30), None)]), NO);
    }

    #[test]
    fn an_unanswered_write_may_take_effect_late_but_only_once() {
        let ghost = unknown(put((0, 1), "ghost"));
        assert_eq!(broken_rule(&[ghost.clone(), put((5, 10), "one"), get((20, 30), Some("ghost"))]), Ok(()));
        let twice = [
            ghost,
            put((5, 10), "one"),
            get((20, 30), Some("ghost")),
            put((40, 50), "two"),
            get((60, 70), Some("ghost")),
        ];
        assert_eq!(broken_rule(&twice), NO);
    }

    #[test]
    fn two_swaps_from_one_value_do_not_both_succeed() {
        let first = put((0, 10), "one");
        let swaps = [swap((20, 40), "one", "two", Some(true)), swap((20, 40), "one", "three", Some(true))];
        assert_eq!(broken_rule(&[first.clone(), swaps[0].clone(), swaps[1].clone()]), NO);
        let lost = swap((20, 40), "one", "three", Some(false));
        assert_eq!(broken_rule(&[first, swaps[0].clone(), lost]), Ok(()));
    }

    #[test]
    fn a_delete_reports_whether_the_key_existed() {
        let delete =
            |count| operation((20, 30), SimOperationCall::Delete { key: "k/a".into() }, Some(SimReply::Deleted(count)));
        assert_eq!(broken_rule(&[put((0, 10), "one"), delete(1), get((40, 50), None)]), Ok(()));
        assert_eq!(broken_rule(&[put((0, 10), "one"), delete(0)]), NO);
    }

    #[test]
    fn keys_used_together_are_not_searched() {
        let then = ["k/a", "k/b"].map(|key| SimKeyChange::Put { key: key.into(), value: "both".into() }).to_vec();
        let both = SimOperationCall::Transaction { compares: Vec::new(), then, otherwise: Vec::new() };
        let both = operation((12, 14), both, Some(SimReply::Held(true)));
        assert_eq!(broken_rule(&[put((0, 10), "one"), both, get((20, 30), Some("both"))]), Ok(()));
    }
}
