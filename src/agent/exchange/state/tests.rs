//! What the agent reads from the state while exports and requests change.

use std::cell::Cell;

use mgmt_store::{ExportView, HostName};

use super::*;

const MESH: ClusterId = ClusterId(1);

fn kinds(kinds: &[&str]) -> BTreeSet<String> {
    kinds.iter().map(|kind| (*kind).to_owned()).collect()
}

fn exports() -> HostExports {
    HostExports::new(HostName::parse("a").unwrap())
}

/// The exports of a mesh in which one host exports this file.
fn known(revision: u64, collected_kinds: &[&str], file: &str) -> KnownExports {
    let entry = (Key::parse(&format!("x/b/file/{file}")).unwrap(), ValueBytes::from(&b"{}"[..]));
    let view = ExportView::from_entries(Revision(revision), kinds(collected_kinds), [entry]);
    KnownExports { mesh: Some(MESH), view, ..KnownExports::default() }
}

fn set_known_exports(state: &ExchangeState, known: KnownExports) {
    state.set_known_exports(state.requests().version, known, |_| ());
}

#[test]
fn invalid_exports_are_refused_until_they_are_corrected() {
    let state = ExchangeState::new(Arc::default());
    let failure = ExportFailure { resource: "file[@@a]".into(), fault: "no such file".into(), missing_source: None };
    state.set_requests(Some(EncodedExports { exports: exports(), failures: vec![failure.clone()] }), kinds(&[]), None);
    assert_eq!(state.failures(), [failure]);
    assert_eq!(state.status().publish_state, PublishState::Pending(None), "withdrawals are still published");
    state.set_publish_state(state.requests().version, PublishState::Published(7));
    assert_eq!(state.status().publish_state, PublishState::Refused("file[@@a]: no such file".into()));
    state.set_requests(Some(EncodedExports { exports: exports(), failures: Vec::new() }), kinds(&[]), None);
    state.set_publish_state(state.requests().version, PublishState::Published(8));
    assert_eq!(state.status().publish_state, PublishState::Published(8));
    state.set_publish_state(state.requests().version - 1, PublishState::Pending(None));
    assert_eq!(state.status().publish_state, PublishState::Published(8), "this result is for older requests");
}

#[test]
fn the_cache_is_marked_before_new_exports_are_visible() {
    let state = ExchangeState::new(Arc::new(known(1, &["file"], "cached")));
    state.set_requests(None, kinds(&["file"]), None);
    let requests = state.requests().version;
    let marked = Cell::new(0);
    for (revision, file, version) in [(2, "cached", 1), (3, "cached", 1), (4, "new", 2)] {
        state.set_known_exports(requests, known(revision, &["file"], file), |version| marked.set(version));
        let exports = state.status().exports;
        assert_eq!((marked.get(), exports.version), (version, version), "revision {revision}");
        assert_eq!(exports.known.view.revision(), Revision(revision));
    }
}

#[test]
fn exports_for_older_requests_are_not_used() {
    let state = ExchangeState::new(Arc::new(known(1, &["file", "exec"], "cached")));
    state.set_requests(None, kinds(&["file"]), None);
    let older = state.requests().version;
    state.set_requests(None, kinds(&["file", "exec"]), None);
    state.set_known_exports(older, known(2, &["file"], "new"), |version| panic!("{version} is marked"));
    assert!(state.status().exports.known.covers("exec"), "the cached exports stay");
    assert!(state.incomplete().is_some_and(|incomplete| incomplete.can_complete));
}

#[test]
fn a_graph_without_collects_keeps_the_known_exports() {
    let state = ExchangeState::new(Arc::new(known(1, &["file"], "cached")));
    state.set_requests(Some(EncodedExports { exports: exports(), failures: Vec::new() }), kinds(&[]), None);
    state.set_nothing_collected(state.requests().version);
    assert!(state.status().live && state.followed_exports().is_none());
    state.set_requests(None, kinds(&["file"]), None);
    assert!(!state.status().live, "nothing has followed the exports of this kind");
    assert!(state.status().exports.known.covers("file"));
}

#[test]
fn the_progress_is_the_revision_that_the_graph_reflects() {
    let store = StoreHandle::default();
    let state = ExchangeState::new(Arc::default());
    let settled = || state.progress(&store).settled;
    state.set_requests(None, kinds(&["file"]), None);
    assert_eq!(settled(), 0, "the store has not been read yet");
    set_known_exports(&state, known(5, &["file"], "one"));
    assert_eq!(settled(), 0, "the graph has none of these exports yet");
    let first = state.unapplied_exports().unwrap();
    set_known_exports(&state, known(6, &["file"], "two"));
    state.set_applied(first.version);
    assert_eq!(settled(), 0, "the graph has older exports");
    state.set_applied(state.unapplied_exports().unwrap().version);
    assert_eq!((settled(), state.unapplied_exports().is_none()), (6, true));
    set_known_exports(&state, known(9, &["file"], "three"));
    assert_eq!(settled(), 6);
    state.set_offline();
    assert!(state.unapplied_exports().is_none() && settled() == 0);
}

#[test]
fn exports_from_an_earlier_mesh_are_kept_until_they_are_forgotten() {
    let state = ExchangeState::new(Arc::new(known(1, &["file"], "one")));
    assert!(state.exports_before(MESH).is_empty(), "the store of this mesh has them");
    assert_eq!(state.exports_before(ClusterId(2)).len(), 1);
    state.forget_host("b");
    assert!(state.exports_before(ClusterId(2)).is_empty());
}
