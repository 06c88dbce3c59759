//! Scripts for the watches of users, on an attached host.

use std::time::Duration;

use mgmt_consensus::testing::SimRuntime;
use mgmt_mesh::control::key_watch::{CUT_OFF_AFTER, KeyWatch, KeyWatches, OlderChanges, WatchItem};
use mgmt_store::client::watch::{Filter, StoreWatches};
use mgmt_store::{KeyChange, Proposer};
use openraft::AsyncRuntime as _;

use super::mesh::{AGENT, PATIENCE, ScriptMesh, pause, within};
use super::{RESUME, others, require};
use crate::checks::{RuleResult, violated};

/// A master sends about this much at once, so that a watch has to ask several times.
const PAGE_BYTES: usize = 200;

fn watches_of(mesh: &ScriptMesh) -> KeyWatches<impl Proposer + use<>> {
    let (host, master) = (mesh[AGENT].clone(), mesh[mesh.leader()].store.clone());
    KeyWatches::new(
        host.client.clone(),
        host.store.clone(),
        Box::new(move || u64::try_from(host.replica.time_without_leader().as_millis()).ok()),
        Box::new(move |prefix, position| {
            let page = StoreWatches::read_for_other(master.clone(), Filter::Prefix(prefix), position, PAGE_BYTES);
            Box::pin(async { page.map_or(OlderChanges::Compacted, OlderChanges::Found) })
        }),
    )
}

/// What a watch reports within this time: values, and changes of its contact.
async fn reports(watch: &mut KeyWatch<'_, impl Proposer>, time: Duration) -> RuleResult<Vec<String>> {
    let (mut reports, mut end) = (Vec::new(), std::pin::pin!(SimRuntime::sleep(time)));
    loop {
        let item = tokio::select! {
            biased;
            () = &mut end => return Ok(reports),
            item = watch.next() => item.or_else(|error| violated("a watch resumes", error.to_string()))?,
        };
        match item {
            WatchItem::Contact { is_cut_off, .. } => reports.push(format!("cut off: {is_cut_off}")),
            WatchItem::Changes(batch) => reports.extend(batch.events.iter().map(|event| match &event.change {
                KeyChange::Put(entry) => String::from_utf8_lossy(&entry.value).into_owned(),
                KeyChange::Delete => "deleted".to_owned(),
            })),
        }
    }
}

pub(super) async fn a_watch_resumes_after_a_restart_of_its_host(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 3, 1).await?;
    let (after, values) = (mesh[AGENT].store.revision(), Vec::from_iter((0..40).map(|number| number.to_string())));
    mesh.kill(AGENT);
    for value in &values[..30] {
        mesh[0].put("k/a", value).await?;
    }
    // The host then gets a snapshot, and has no history of its own.
    for master in 0..3 {
        pause(1).await;
        let (group, revision) = (mesh[master].replica.group().expect("a master"), mesh[master].store.revision());
        group.snapshot().await.expect("it runs");
        pause(1).await;
        group.purge(revision.0).await.expect("it runs");
    }
    mesh.start(AGENT).await;
    within(PATIENCE, "a host resumes", || mesh[AGENT].feed().is_current).await?;
    let watches = watches_of(&mesh);
    let mut watch = watches.open("k/".to_owned(), Some(after)).expect("there are few");
    let mut reported = reports(&mut watch, RESUME).await?;
    for value in &values[30..] {
        mesh[0].put("k/a", value).await?;
    }
    reported.extend(reports(&mut watch, RESUME).await?);
    require("a watch gets each change once", reported, values)
}

pub(super) async fn a_new_watch_shows_no_old_change_after_a_crash(seed: u64) -> RuleResult {
    let mut mesh = ScriptMesh::formed(seed, 3, 1).await?;
    mesh[0].put("k/a", "old").await?;
    within(RESUME, "a host follows", || mesh[AGENT].value("k/a").is_some()).await?;
    mesh.kill(AGENT);
    mesh.start(AGENT).await;
    let watches = watches_of(&mesh);
    require("a read ends", watches.confirm(PATIENCE).await, Ok(()))?;
    let mut watch = watches.open("k/".to_owned(), None).expect("there are few");
    mesh[0].put("k/a", "new").await?;
    require("a new watch gets only new changes", reports(&mut watch, RESUME).await?, vec!["new".to_owned()])
}

pub(super) async fn a_watch_says_when_it_is_cut_off(seed: u64) -> RuleResult {
    const RULE: &str = "a watch says when it is cut off, and only then";
    let mut mesh = ScriptMesh::formed(seed, 3, 1).await?;
    let watches = watches_of(&mesh);
    let mut watch = watches.open("k/".to_owned(), None).expect("there are few");
    mesh.kill(mesh.leader());
    require(RULE, reports(&mut watch, PATIENCE).await?, Vec::new())?;
    mesh.cut(&[AGENT], &others(3, &[]));
    mesh[mesh.leader()].put("k/a", "new").await?;
    require(RULE, reports(&mut watch, CUT_OFF_AFTER + RESUME).await?, vec!["cut off: true".to_owned()])?;
    mesh.heal();
    let mut reported = reports(&mut watch, PATIENCE).await?;
    reported.sort();
    require(RULE, reported, vec!["cut off: false".to_owned(), "new".to_owned()])
}
