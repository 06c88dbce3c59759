//! Views that are read from the state, and views that are updated by events.

use mgmt_testkit::random::first_seed;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn empty_view() -> ExportView {
    ExportView::from_entries(Revision::ZERO, BTreeSet::from(["file".to_owned(), "msg".to_owned()]), [])
}

const KEYS: [&str; 8] = [
    "k/file/a",
    "m/file/web1",
    "x/web1",
    "x/web1/file//a",
    "x/web2/file//a",
    "x/db/file//a",
    "x/db/msg/a",
    "x/db/noop/a",
];

#[test]
fn a_view_contains_exports_of_its_kinds() {
    let view = empty_view();
    let included = KEYS.into_iter().filter(|key| view.includes(&key.parse().unwrap()));
    assert_eq!(included.collect::<Vec<_>>(), ["x/web1/file//a", "x/web2/file//a", "x/db/file//a", "x/db/msg/a"]);
}

fn event(revision: u64, key: &str, value: Option<u8>) -> KeyEvent {
    let change = match value {
        None => KeyChange::Delete,
        Some(byte) => KeyChange::Put(KeyEntry {
            value: Arc::from([byte]),
            create_revision: Revision(revision),
            mod_revision: Revision(revision),
            version: 1,
            lease: None,
        }),
    };
    KeyEvent { revision: Revision(revision), key: key.parse().unwrap(), change, previous: None }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(first_seed()), ..ProptestConfig::default() })]

    #[test]
    fn events_lead_to_the_same_view_as_the_state(
        changes in prop::collection::vec((0..KEYS.len(), prop::option::weighted(0.7, 0u8..3)), 0..60),
        stops in prop::collection::vec(1usize..10, 0..20),
    ) {
        let mut keys: CowMap<Key, KeyEntry> = CowMap::default();
        let mut view = empty_view();
        let mut events = Vec::new();
        let mut stops = stops.into_iter();
        let mut stop = stops.next();
        for (number, (key, value)) in changes.into_iter().enumerate() {
            let event = event(number as u64 + 1, KEYS[key], value);
            match &event.change {
                KeyChange::Put(entry) => _ = keys.insert(event.key.clone(), entry.clone()),
                KeyChange::Delete => _ = keys.remove(&event.key),
            }
            events.push(event);
            if stop.is_some_and(|stop| events.len() > stop) {
                let through = Revision(number as u64 + 1);
                let before = view.clone();
                // Events that the view already includes are skipped.
                view = view.after(&events, through);
                let selected = view.select(&keys);
                prop_assert!(view.entries().eq(selected.iter()));
                prop_assert_eq!(view.revision(), through);
                prop_assert_eq!(before == view, before.entries().eq(view.entries()));
                stop = stops.next();
            }
        }
    }
}

#[test]
fn views_share_their_contents_if_no_export_has_changed() {
    let view = empty_view().after(&[event(1, "x/a/file/b", Some(1))], Revision(1));
    let next = view.after(&[event(2, "x/a/file/b", Some(1)), event(3, "x/a/noop/b", Some(1))], Revision(4));
    assert!(Arc::ptr_eq(&view.content, &next.content));
    assert_eq!(next.revision(), Revision(4));
}
