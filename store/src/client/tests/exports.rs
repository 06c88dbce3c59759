//! Hosts publish exports, and others read them in a view.

use std::assert_matches;

use super::*;
use crate::client::view::{ExportView, ViewedExport};

type Client = ReplicatedStoreClient<fake::FakeProposer>;

fn exports(host: &str, items: &[(&str, &str, &str)]) -> HostExports {
    let mut exports = HostExports::new(HostName::parse(host).unwrap());
    for (kind, name, value) in items {
        exports.add(kind, name, value.as_bytes()).unwrap();
    }
    exports
}

fn view_of(client: &Client, kinds: &[&str]) -> ExportView {
    ExportView::read(&client.inner.shared, kinds.iter().map(|kind| (*kind).to_owned()).collect())
}

fn shown(view: &ExportView) -> Vec<String> {
    let show = |export: ViewedExport<'_>| {
        let value = String::from_utf8_lossy(export.value).into_owned();
        format!("{}[{}]@{}={value}", export.kind, export.name, export.host)
    };
    view.entries().filter_map(ViewedExport::from_entry).map(show).collect()
}

/// The view at a later revision.
async fn next_view(client: &Client, view: &ExportView) -> ExportView {
    let next = tokio::time::timeout(10 * MINUTE, view.next(&client.inner.shared)).await;
    next.unwrap_or_else(|_| panic!("no later revision has other exports than {:?}", shown(view)))
}

/// Waits until a host sees these exports.
async fn wait_for_view(client: &Client, view: &mut ExportView, expected: &[&str]) {
    while shown(view) != expected {
        let next = next_view(client, view).await;
        assert!(next.revision() > view.revision());
        *view = next;
    }
}

async fn publish(client: &Client, exports: &HostExports) -> PublishOutcome {
    client.publish(exports).await.unwrap_or_else(|error| panic!("publish: {error}"))
}

/// Publishes exports of two hosts, and reads them on both.
async fn exchange(fake: &FakeGroup) {
    let (a, b) = (fake.client("a", 10 * MINUTE), fake.client("b", 10 * MINUTE));
    assert_eq!(shown(&view_of(&a, &[])), [""; 0], "a host that collects nothing sees nothing");
    let (mut at_a, mut at_b) = (view_of(&a, &["file"]), view_of(&b, &["file"]));

    let two = exports("a", &[("file", "/1", "one"), ("file", "/2", "two"), ("msg", "x", "hello")]);
    assert_matches!(publish(&a, &two).await, PublishOutcome::Changed(_));
    wait_for_view(&a, &mut at_a, &["file[/1]@a=one", "file[/2]@a=two"]).await;
    wait_for_view(&b, &mut at_b, &["file[/1]@a=one", "file[/2]@a=two"]).await;

    assert_eq!(publish(&a, &two).await, PublishOutcome::Unchanged, "an equal set changes nothing");
    assert_eq!(at_b.refreshed(&b.inner.shared), at_b);

    publish(&b, &exports("b", &[("msg", "y", "hello")])).await;
    let mut messages = view_of(&b, &["msg", "noop"]);
    wait_for_view(&b, &mut messages, &["msg[x]@a=hello", "msg[y]@b=hello"]).await;
    assert_eq!(at_b.refreshed(&b.inner.shared), at_b, "this view contains no exports of the kind msg");

    publish(&b, &exports("b", &[("file", "/3", "three")])).await;
    wait_for_view(&a, &mut at_a, &["file[/1]@a=one", "file[/2]@a=two", "file[/3]@b=three"]).await;
    replace_in_one_step(&a, &b).await;

    publish(&a, &exports("a", &[])).await;
    publish(&b, &exports("b", &[])).await;
    wait_for_view(&a, &mut at_a, &[]).await;
    assert_eq!(publish(&b, &exports("b", &[])).await, PublishOutcome::Unchanged);
}

/// One export is removed, one is added and one is changed. A reader sees the old set or the new one.
async fn replace_in_one_step(a: &Client, b: &Client) {
    let before = ["file[/1]@a=one", "file[/2]@a=two", "file[/3]@b=three"];
    let after = ["file[/2]@a=TWO", "file[/4]@a=four", "file[/3]@b=three"];
    let next = exports("a", &[("file", "/2", "TWO"), ("file", "/4", "four")]);
    let read = async {
        let mut view = view_of(b, &["file"]);
        let mut seen = BTreeSet::from([shown(&view)]);
        while shown(&view) != after {
            view = next_view(b, &view).await;
            seen.insert(shown(&view));
        }
        seen
    };
    let (seen, published) = tokio::join!(read, publish(a, &next));
    assert_matches!(published, PublishOutcome::Changed(_));
    let complete = BTreeSet::from([before, after].map(|items| items.map(str::to_owned).to_vec()));
    assert!(seen.is_subset(&complete), "a part of a publication was seen: {seen:?}");
}

#[tokio::test(start_paused = true)]
async fn exports_reach_other_hosts() {
    exchange(&FakeGroup::new(1, Faults::NONE)).await;
}

#[tokio::test(start_paused = true)]
async fn exports_reach_other_hosts_despite_faults() {
    for seed in 0..if mgmt_testkit::is_slow_run() { 10 } else { 4 } {
        exchange(&FakeGroup::new(seed, Faults::SOME)).await;
    }
}
