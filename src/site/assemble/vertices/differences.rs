//! Finds the parameters in which two declarations of one resource differ.

use std::collections::BTreeSet;

use mgmt_resources::kind::Params;

use crate::assemble::model::{DeclaredResource, ParameterOrigin};
use crate::document::{YamlNode, YamlValue};

/// Keys that two declarations need not agree on.
const INDEPENDENT_KEYS: [&str; 6] = ["name", "names", "hosts", "after", "order_after", "notify"];

/// The keys that both declarations set to different values. If there are none, the keys that only one of them sets.
pub(super) fn differing_keys<'d>(one: &DeclaredResource<'d>, other: &DeclaredResource<'d>) -> Vec<&'d str> {
    let (ParameterOrigin::File(one), ParameterOrigin::File(other)) = (&one.origin, &other.origin) else {
        return Vec::new();
    };
    let mut keys = BTreeSet::new();
    for node in [one, other] {
        if let YamlValue::Map(pairs) = node.value() {
            keys.extend(pairs.map(|pair| pair.key).filter(|key| !INDEPENDENT_KEYS.contains(key)));
        }
    }
    let (mut conflicting, mut one_sided) = (Vec::new(), Vec::new());
    for key in keys {
        match (one.get(key), other.get(key)) {
            (Some(one), Some(other)) if !is_same(one, other) => conflicting.push(key),
            (Some(_), None) | (None, Some(_)) => one_sided.push(key),
            _ => {}
        }
    }
    if conflicting.is_empty() { one_sided } else { conflicting }
}

pub(super) fn differing_params(one: &Params, other: &Params) -> Vec<&'static str> {
    let all = one.iter().chain(other.iter());
    let differing = all.filter(|param| ![one, other].iter().all(|params| params.iter().any(|it| it == *param)));
    differing.map(|(name, _)| name).collect::<BTreeSet<_>>().into_iter().collect()
}

fn is_same(one: YamlNode<'_>, other: YamlNode<'_>) -> bool {
    match (one.value(), other.value()) {
        (YamlValue::Scalar(one), YamlValue::Scalar(other)) => one.text == other.text,
        (YamlValue::List(one), YamlValue::List(other)) => {
            one.count() == other.count() && one.zip(other).all(|(one, other)| is_same(one, other))
        }
        (YamlValue::Map(mut pairs), YamlValue::Map(other_pairs)) => {
            pairs.count() == other_pairs.count()
                && pairs.all(|pair| other.get(pair.key).is_some_and(|value| is_same(pair.value, value)))
        }
        _ => false,
    }
}
