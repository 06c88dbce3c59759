//! A linearizability checker for long histories. It looks for an order of the operations on each key that explains all
//! answers.
//!
//! It uses the search of Wing, Gong and Lowe for each key, and remembers the states that it has tried. (A history is
//! linearizable if the history of each key is.) It uses no revisions, log indexes or leaders, because it must not trust
//! the program. The model of a key is a register. The search time grows with the number of operations on one key, so clients change keys as they go.

use std::collections::{BTreeMap, HashMap, HashSet};

/// Nanoseconds since the start of a test.
pub type Nanos = u64;
/// The value of a key. The search is fastest if no value is written twice.
pub type Value = u64;

/// The most states to search for one key. A correct history needs about one for each operation.
const STATES_MAX: usize = 3_000_000;
/// Operations in an error message, around the point where the search stopped.
const SHOWN_OPERATIONS: usize = 24;

/// An operation on a key, with its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterAction {
    /// The value that was read. A read without an answer has no effect, so it is not recorded.
    Read(Option<Value>),
    /// Sets the key.
    Write(Value),
    /// Sets the key if its value is `was`. `held` tells whether it was, if that is known.
    Swap { was: Option<Value>, new: Value, held: Option<bool> },
    /// Removes the key. `existed` tells whether it had a value, if that is known.
    Delete { existed: Option<bool> },
}

impl RegisterAction {
    /// Whether its result shows that it has changed nothing.
    const fn is_read_only(self) -> bool {
        matches!(self, Self::Read(_) | Self::Swap { held: Some(false), .. } | Self::Delete { existed: Some(false) })
    }
}

/// One operation of one client, from its first attempt to its final answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyOperation {
    pub client: u32,
    pub key: u32,
    pub invoked: Nanos,
    /// The time of the answer. Without an answer, the operation took effect once at any later time, or never.
    pub returned: Option<Nanos>,
    pub act: RegisterAction,
}

/// The size of a history that was checked, and of the search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HistoryStatistics {
    pub operations: usize,
    pub unknown: usize,
    pub keys: usize,
    pub states: usize,
}

/// Checks a history, whose operations may be in any order. The error shows where the search stopped.
pub fn check_linearizable(history: &[KeyOperation]) -> Result<HistoryStatistics, String> {
    let mut keys: BTreeMap<u32, Vec<KeyOperation>> = BTreeMap::new();
    for operation in history {
        keys.entry(operation.key).or_default().push(*operation);
    }
    let unknown = history.iter().filter(|operation| operation.returned.is_none()).count();
    let mut statistics = HistoryStatistics { operations: history.len(), unknown, keys: keys.len(), states: 0 };
    for (key, operations) in keys {
        statistics.states += Search::new(operations).run().map_err(|why| format!("key {key}: {why}"))?;
    }
    Ok(statistics)
}

/// A state of the search. All operations before `low` have taken effect; `bits` has one bit for each from `low` on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SearchState {
    low: usize,
    bits: Box<[u64]>,
    state: Option<Value>,
}

/// A step of the search: the operations that may take effect next, and the chosen one.
struct Step {
    ready: Vec<usize>,
    next: usize,
    /// The chosen operation, and the value before it.
    done: Option<(usize, Option<Value>)>,
}

/// How the remaining operations depend on a value.
#[derive(Debug, Clone, Copy, Default)]
struct Demand {
    /// Operations that observed it for certain.
    seen: usize,
    /// Operations that may have observed it.
    perhaps: usize,
    /// Operations that observed for certain that the key had another value.
    missed: usize,
    /// Operations that may write it.
    put: usize,
}

struct Search {
    /// Sorted by the time of invocation.
    operations: Vec<KeyOperation>,
    done: Vec<bool>,
    low: usize,
    high: usize,
    state: Option<Value>,
    /// How the remaining operations depend on each value.
    demands: HashMap<Option<Value>, Demand>,
    /// Remaining operations that have an answer.
    left: usize,
    seen: HashSet<SearchState>,
    /// The furthest state of the search: remaining operations, position, and value.
    best: (usize, usize, Option<Value>),
}

impl Search {
    fn new(mut operations: Vec<KeyOperation>) -> Self {
        operations.retain(|operation| operation.returned.is_some() || !operation.act.is_read_only());
        operations.sort_by_key(|operation| (operation.invoked, operation.returned.unwrap_or(Nanos::MAX)));
        let left = operations.iter().filter(|operation| operation.returned.is_some()).count();
        let mut search = Self {
            done: vec![false; operations.len()],
            operations,
            low: 0,
            high: 0,
            state: None,
            demands: HashMap::new(),
            left,
            seen: HashSet::new(),
            best: (usize::MAX, 0, None),
        };
        (0..search.operations.len()).for_each(|at| search.count_demand(at, true));
        search
    }

    /// Returns the number of states that were searched.
    fn run(mut self) -> Result<usize, String> {
        let mut looks = 0;
        let mut steps: Vec<Step> = Vec::new();
        let mut fresh = true;
        loop {
            if self.left == 0 {
                return Ok(looks);
            }
            if fresh {
                looks += 1;
                if looks > STATES_MAX {
                    return Err(format!("the search was given up after {STATES_MAX} places; {}", self.describe()));
                }
                let ready = if self.seen.insert(self.place()) { self.ready() } else { Vec::new() };
                steps.push(Step { ready, next: 0, done: None });
            }
            let Some(step) = steps.last_mut() else { return Err(self.describe()) };
            if let Some((at, before)) = step.done.take() {
                self.undo(at, before);
            }
            if let Some(at) = step.ready.get(step.next).copied() {
                step.next += 1;
                step.done = Some((at, self.state));
                self.apply(at);
                fresh = true;
            } else {
                steps.pop();
                fresh = false;
            }
        }
    }

    fn place(&self) -> SearchState {
        let span = self.high.saturating_sub(self.low);
        let mut bits = vec![0_u64; span.div_ceil(64)].into_boxed_slice();
        for (at, done) in self.done[self.low..self.low + span].iter().enumerate() {
            bits[at / 64] |= u64::from(*done) << (at % 64);
        }
        SearchState { low: self.low, bits, state: self.state }
    }

    /// The operations that may take effect next, most promising first. An operation that changes nothing and has a
    /// correct answer here can always go first, so it is returned alone.
    fn ready(&mut self) -> Vec<usize> {
        let (mut ready, mut unknown) = (Vec::new(), Vec::new());
        // An operation that began after another one had returned must follow it.
        let mut first_return = Nanos::MAX;
        for (at, operation) in self.operations.iter().enumerate().skip(self.low) {
            if operation.invoked > first_return {
                break;
            }
            if self.done[at] {
                continue;
            }
            first_return = first_return.min(operation.returned.unwrap_or(Nanos::MAX));
            match (self.after(operation.act), operation.returned) {
                (Some(_), Some(_)) if operation.act.is_read_only() => return vec![at],
                (Some(_), _) if !self.may_overwrite(operation.act) => {}
                (Some(_), Some(returned)) => ready.push((returned, at)),
                (Some(after), None) if self.is_useful(after) && !self.has_equal(&unknown, at) => unknown.push(at),
                _ => {}
            }
        }
        if self.left < self.best.0 {
            self.best = (self.left, self.low, self.state);
        }
        ready.sort_unstable();
        ready.into_iter().map(|(_, at)| at).chain(unknown).collect()
    }

    /// The value after an operation, or `None` if the operation's answer is impossible here.
    fn after(&self, act: RegisterAction) -> Option<Option<Value>> {
        match act {
            RegisterAction::Read(value) => (value == self.state).then_some(self.state),
            RegisterAction::Write(value) => Some(Some(value)),
            RegisterAction::Swap { was, new, held } => {
                let holds = was == self.state;
                held.is_none_or(|held| held == holds).then_some(if holds { Some(new) } else { self.state })
            }
            RegisterAction::Delete { existed } => {
                existed.is_none_or(|existed| existed == self.state.is_some()).then_some(None)
            }
        }
    }

    /// Whether an operation without an answer would explain anything. That is so if another operation has observed its
    /// value, or has not found the current one.
    fn is_useful(&self, after: Option<Value>) -> bool {
        let demand = self.demand(after);
        after != self.state && (demand.seen + demand.perhaps > 0 || self.demand(self.state).missed > 0)
    }

    /// Whether one of `others` can stand in for this operation. All of them have begun and have no answer, so only
    /// their effects differ. Without this, the search would try every subset of equal operations.
    fn has_equal(&self, others: &[usize], at: usize) -> bool {
        let is_unobserved = |value| {
            let demand = self.demand(Some(value));
            demand.seen + demand.perhaps + demand.missed == 0
        };
        others.iter().any(|other| match (self.operations[*other].act, self.operations[at].act) {
            (RegisterAction::Write(one), RegisterAction::Write(two)) => is_unobserved(one) && is_unobserved(two),
            (one, two) => one == two,
        })
    }

    /// Whether this operation may overwrite the current value. It may not if another operation still has to observe the
    /// value and no operation is left that could write it again.
    fn may_overwrite(&self, act: RegisterAction) -> bool {
        let demand = self.demand(self.state);
        let own = usize::from(matches!(act, RegisterAction::Swap { held: Some(true), .. }));
        demand.seen <= own || demand.put > 0
    }

    fn demand(&self, value: Option<Value>) -> Demand {
        self.demands.get(&value).copied().unwrap_or_default()
    }

    fn count_demand(&mut self, at: usize, more: bool) {
        let mut add = |value: Option<Value>, count: fn(&mut Demand) -> &mut usize| {
            let count = count(self.demands.entry(value).or_default());
            *count = if more { *count + 1 } else { *count - 1 };
        };
        match self.operations[at].act {
            RegisterAction::Read(value) => add(value, |demand| &mut demand.seen),
            RegisterAction::Write(value) => add(Some(value), |demand| &mut demand.put),
            RegisterAction::Swap { was, held: Some(false), .. } => add(was, |demand| &mut demand.missed),
            RegisterAction::Swap { was, new, held } => {
                add(was, if held == Some(true) { |demand| &mut demand.seen } else { |demand| &mut demand.perhaps });
                add(Some(new), |demand| &mut demand.put);
            }
            RegisterAction::Delete { existed: Some(false) } => add(None, |demand| &mut demand.seen),
            RegisterAction::Delete { existed: None } => add(None, |demand| &mut demand.put),
            RegisterAction::Delete { existed: Some(true) } => {
                add(None, |demand| &mut demand.missed);
                add(None, |demand| &mut demand.put);
            }
        }
    }

    fn apply(&mut self, at: usize) {
        self.state = self.after(self.operations[at].act).expect("only operations with a possible answer are ready");
        self.done[at] = true;
        self.left -= usize::from(self.operations[at].returned.is_some());
        self.count_demand(at, false);
        self.high = self.high.max(at + 1);
        while self.done.get(self.low) == Some(&true) {
            self.low += 1;
        }
    }

    fn undo(&mut self, at: usize, before: Option<Value>) {
        self.state = before;
        self.done[at] = false;
        self.left += usize::from(self.operations[at].returned.is_some());
        self.count_demand(at, true);
        self.low = self.low.min(at);
        while self.high > 0 && !self.done[self.high - 1] {
            self.high -= 1;
        }
    }

    fn describe(&self) -> String {
        let (left, low, state) = self.best;
        let total = self.operations.len();
        let mut text = format!("no order explains more than {} of {total} operations;", total - left.min(total));
        text.push_str(&format!(" with the value {state:?}, the search stopped about here:\n"));
        for operation in self.operations.iter().skip(low.saturating_sub(SHOWN_OPERATIONS / 3)).take(SHOWN_OPERATIONS) {
            text.push_str(&format!("  {operation:?}\n"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn answered(client: u32, time: (Nanos, Nanos), act: RegisterAction) -> KeyOperation {
        KeyOperation { client, key: 0, invoked: time.0, returned: Some(time.1), act }
    }

    fn put(time: (Nanos, Nanos), value: Value) -> KeyOperation {
        answered(0, time, RegisterAction::Write(value))
    }

    fn get(time: (Nanos, Nanos), value: Option<Value>) -> KeyOperation {
        answered(1, time, RegisterAction::Read(value))
    }

    fn swap(time: (Nanos, Nanos), was: Option<Value>, new: Value, held: bool) -> KeyOperation {
        answered(2, time, RegisterAction::Swap { was, new, held: Some(held) })
    }

    fn delete(time: (Nanos, Nanos), existed: bool) -> KeyOperation {
        answered(3, time, RegisterAction::Delete { existed: Some(existed) })
    }

    /// The same operation without a known result.
    fn unknown(mut operation: KeyOperation) -> KeyOperation {
        operation.returned = None;
        if let RegisterAction::Swap { held: result, .. } | RegisterAction::Delete { existed: result } =
            &mut operation.act
        {
            *result = None;
        }
        operation
    }

    fn good(history: &[KeyOperation]) {
        assert!(check_linearizable(history).is_ok(), "{}", check_linearizable(history).unwrap_err());
    }

    fn bad(history: &[KeyOperation]) {
        assert!(check_linearizable(history).is_err(), "accepted: {history:#?}");
    }

    #[test]
    fn overlapping_operations_may_take_effect_in_any_order() {
        for value in [1, 2] {
            good(&[put((0, 10), 1), put((5, 15), 2), get((20, 30), Some(value))]);
        }
        good(&[put((0, 10), 1), get((5, 6), None), get((7, 8), Some(1))]);
    }

    #[test]
    fn a_stale_read_is_rejected() {
        bad(&[put((0, 10), 1), put((20, 30), 2), get((40, 50), Some(1))]);
        bad(&[put((0, 10), 1), get((20, 30), None)]);
        bad(&[put((0, 100), 1), get((10, 20), Some(1)), get((30, 40), None)]);
    }

    #[test]
    fn a_lost_write_is_rejected() {
        bad(&[put((0, 10), 1), put((20, 30), 2), swap((40, 50), Some(1), 3, true), get((60, 70), Some(3))]);
        bad(&[put((0, 10), 1), put((20, 30), 2), swap((40, 50), Some(2), 3, false)]);
    }

    #[test]
    fn a_read_of_an_unwritten_value_is_rejected() {
        bad(&[put((0, 10), 1), get((20, 30), Some(9))]);
        bad(&[get((0, 5), Some(1)), put((10, 20), 1)]);
    }

    #[test]
    fn an_unanswered_write_takes_effect_at_most_once() {
        let ghost = unknown(put((0, 1), 7));
        good(&[ghost, put((5, 10), 1), get((20, 30), Some(7))]);
        good(&[ghost, put((5, 10), 1), get((20, 30), Some(1))]);
        let again = [ghost, put((5, 10), 1), get((20, 30), Some(7)), put((40, 50), 2), get((60, 70), Some(7))];
        bad(&again);
    }

    #[test]
    fn an_unanswered_write_can_explain_a_failed_swap() {
        let (first, failed) = (put((0, 10), 1), swap((20, 30), Some(1), 2, false));
        good(&[first, unknown(put((12, 13), 7)), failed]);
        bad(&[first, unknown(put((32, 33), 7)), failed]);
        bad(&[first, failed]);
    }

    #[test]
    fn two_swaps_from_one_value_do_not_both_succeed() {
        let first = put((0, 10), 1);
        bad(&[first, swap((20, 40), Some(1), 2, true), swap((20, 40), Some(1), 3, true)]);
        good(&[first, swap((20, 40), Some(1), 2, true), swap((20, 40), Some(1), 3, false)]);
        good(&[first, unknown(swap((20, 40), Some(1), 2, true)), swap((20, 40), Some(1), 3, true)]);
        bad(&[first, unknown(swap((20, 40), Some(1), 2, true)), get((50, 60), Some(2)), get((70, 80), Some(1))]);
    }

    #[test]
    fn a_value_is_deleted_once() {
        let first = put((0, 10), 1);
        good(&[first, delete((20, 40), true), delete((20, 40), false), get((50, 60), None)]);
        bad(&[first, delete((20, 40), true), delete((20, 40), true)]);
        bad(&[first, delete((20, 40), true), get((50, 60), Some(1))]);
        good(&[unknown(delete((0, 1), true)), put((5, 10), 1), get((20, 30), None)]);
    }

    #[test]
    fn equal_unanswered_operations_do_not_multiply_the_search() {
        let mut history: Vec<_> = (0..30).map(|value| unknown(put((0, 1), value))).collect();
        history.extend([unknown(delete((0, 1), true)); 30]);
        history.extend((1..=20).map(|round| delete((round * 10, round * 10 + 1), true)));
        good(&history);
        history.push(get((500, 501), Some(99)));
        assert!(check_linearizable(&history).unwrap_err().contains("key 0: no order explains"));
    }

    /// A linearizable history in which `lost` of 1,000 operations have no answer.
    fn true_history(seed: u64, operations: usize, clients: u32, keys_each: usize, lost: u64) -> Vec<KeyOperation> {
        let mut random = Random::new(seed);
        let mut states: HashMap<u32, Option<Value>> = HashMap::new();
        let mut history: Vec<KeyOperation> = Vec::new();
        // The time at which each client is free. The first free client goes next. Operations take effect in loop order.
        let mut free: Vec<Nanos> = (0..u64::from(clients)).collect();
        let mut effect = 0;
        for number in 0..operations {
            let client = (0..free.len()).min_by_key(|client| free[*client]).unwrap();
            let invoked = free[client];
            effect = effect.max(invoked) + 1;
            let returned = effect + random.below(400);
            free[client] = returned + 1 + random.below(20);
            let key = u32::try_from(number / keys_each).unwrap();
            let state = states.entry(key).or_default();
            let value = number as u64 + 1;
            let unknown = random.below(1_000) < lost;
            let happens = !unknown || random.below(2) == 0;
            let act = match random.below(4) {
                0 | 1 => RegisterAction::Read(*state),
                2 => {
                    if happens {
                        *state = Some(value);
                    }
                    RegisterAction::Write(value)
                }
                _ => {
                    let was = if random.below(3) == 0 { Some(1) } else { *state };
                    let held = was == *state;
                    if held && happens {
                        *state = Some(value);
                    }
                    RegisterAction::Swap { was, new: value, held: (!unknown).then_some(held) }
                }
            };
            let returned = (!unknown).then_some(returned);
            history.push(KeyOperation { client: u32::try_from(client).unwrap(), key, invoked, returned, act });
        }
        history
    }

    #[test]
    fn correct_histories_are_accepted_quickly() {
        let statistics = check_linearizable(&true_history(1, 5_000, 16, 500, 10)).unwrap();
        assert_eq!((statistics.operations, statistics.keys), (5_000, 10));
        assert!(statistics.states < 10_000, "the search tries too many states: {statistics:?}");
        for seed in 0..20 {
            good(&true_history(seed, 300, 16, 300, 50));
        }
    }

    /// Makes an answered read stale, if another value was read long before it. No value is written twice.
    fn make_stale(history: &mut [KeyOperation], at: usize) -> bool {
        let KeyOperation { invoked, returned: Some(_), act: RegisterAction::Read(Some(now)), .. } = history[at] else {
            return false;
        };
        let old = history.iter().rev().find_map(|one| match (one.act, one.returned) {
            (RegisterAction::Read(Some(value)), Some(returned)) if value != now && returned + 2_000 < invoked => {
                Some(value)
            }
            _ => None,
        });
        history[at].act = RegisterAction::Read(old.or(Some(now)));
        old.is_some()
    }

    #[test]
    fn a_stale_read_is_found_in_a_long_history() {
        let (mut planted, mut found) = (0, 0);
        for seed in 0..20 {
            let mut history = true_history(seed, 400, 16, 400, 10);
            if make_stale(&mut history, 300 + usize::try_from(seed).unwrap()) {
                planted += 1;
                found += usize::from(check_linearizable(&history).is_err());
            }
        }
        assert!(planted > 3 && found == planted, "{found} of {planted} found");
    }

    /// Whether any order explains the operations. Tries all of them.
    fn is_explained(left: &mut Vec<KeyOperation>, state: Option<Value>) -> bool {
        let Some(first_return) = left.iter().filter_map(|operation| operation.returned).min() else { return true };
        (0..left.len()).any(|at| {
            let one = left[at];
            let holds = |was: Option<Value>| was == state;
            let next = match one.act {
                _ if one.invoked > first_return => return false,
                RegisterAction::Read(value) if one.returned.is_some() && value != state => return false,
                RegisterAction::Read(_) => state,
                RegisterAction::Write(value) => Some(value),
                RegisterAction::Delete { existed: Some(existed) } if existed != state.is_some() => return false,
                RegisterAction::Delete { .. } => None,
                RegisterAction::Swap { was, held: Some(held), .. } if holds(was) != held => return false,
                RegisterAction::Swap { was, new, .. } => {
                    if holds(was) {
                        Some(new)
                    } else {
                        state
                    }
                }
            };
            left.remove(at);
            let good = is_explained(left, next);
            left.insert(at, one);
            good
        })
    }

    #[test]
    fn the_search_agrees_with_an_exhaustive_one() {
        let (mut accepted, mut rejected) = (0, 0);
        let mut random = Random::new(5);
        for _ in 0..10_000 {
            let history: Vec<_> = (0..2 + random.below(6_u64))
                .map(|number| {
                    let invoked = random.below(12);
                    let value = |random: &mut Random| Some(random.below(4)).filter(|value| *value > 0);
                    let act = match random.below(5) {
                        0 => RegisterAction::Read(value(&mut random)),
                        1 => RegisterAction::Delete { existed: Some(random.chance(50)) },
                        2 | 3 => RegisterAction::Write(number % 5 + 1),
                        _ => RegisterAction::Swap {
                            was: value(&mut random),
                            new: 1 + random.below(3),
                            held: Some(random.below(2) == 0),
                        },
                    };
                    let operation = answered(0, (invoked, invoked + 1 + random.below(6)), act);
                    if random.chance(30) { unknown(operation) } else { operation }
                })
                .collect();
            let right = is_explained(&mut history.clone(), None);
            assert_eq!(check_linearizable(&history).is_ok(), right, "{history:#?}");
            *(if right { &mut accepted } else { &mut rejected }) += 1;
        }
        assert!(accepted > 1_000 && rejected > 1_000, "{accepted} accepted, {rejected} rejected");
    }
}
