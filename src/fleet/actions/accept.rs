//! `mgmt on HOSTS -- confirm` and `resume --accept`: one signed command lists the holds, and further ones confirm exactly those.

use std::collections::BTreeMap;

use mgmt_agent::action::HostAction;
use mgmt_agent::action::holds::{AcceptedHolds, HoldList, HoldRecord, NOTHING_TO_ACCEPT};
use mgmt_agent::prune::PruneAnswer;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};
use serde::Serialize;

use crate::console::{Console, grouped};
use crate::options::PruneChoice;
use crate::prune_dialog;

use super::hosts::{ActionOutcome, DIGESTS_IN_COMMAND_MAX, RemoteHosts, check_size};

/// What `--json` prints of a host.
#[derive(Serialize)]
struct AcceptRecord {
    #[serde(flatten)]
    list: HoldList,
    /// The resources of the holds that were accepted.
    accepted: Vec<String>,
    problems: Vec<String>,
    /// Only for `confirm` without a target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pruning: Option<PruneAnswer>,
}

/// `resume --accept`.
pub fn run(
    mut hosts: RemoteHosts,
    targets: &[ResourceSelector],
    yes: bool,
    console: &dyn Console,
) -> Result<ActionOutcome, Failure> {
    let lists = list(&mut hosts, targets)?;
    let setbacks = hosts.take_setbacks();
    if setbacks.is_empty() && lists.values().all(is_empty) {
        return Err(Failure::new(Exit::Failed, NOTHING_TO_ACCEPT));
    }
    show(&lists, setbacks, yes, console)?;
    let confirmed = confirm(&mut hosts, &lists, targets, yes, console)?;
    let records = report(&mut hosts, lists, &confirmed, console)?;
    let exit = if records.values().all(|record| record.problems.is_empty()) { Exit::Done } else { Exit::Failed };
    Ok(hosts.outcome(records, exit))
}

/// `confirm`: the holds, and without a target also the remnants that mgmt may remove. An exact name would extend that to
/// pre-existing files.
pub fn run_confirm(
    mut hosts: RemoteHosts,
    targets: &[ResourceSelector],
    yes: bool,
    console: &dyn Console,
) -> Result<ActionOutcome, Failure> {
    let lists = list(&mut hosts, targets)?;
    let setbacks = hosts.take_setbacks();
    let has_holds = !lists.values().all(is_empty);
    if !targets.is_empty() && setbacks.is_empty() && !has_holds {
        let failure = Failure::new(Exit::Failed, NOTHING_TO_ACCEPT);
        return Err(failure.with_hint("For remnants, omit the resource, or use `mgmt on HOSTS -- prune`"));
    }
    show(&lists, setbacks, yes, console)?;
    let mut confirmed = BTreeMap::new();
    if yes || console.can_ask() {
        confirmed = confirm(&mut hosts, &lists, targets, yes, console)?;
    } else if has_holds {
        console.line("nothing was confirmed: run this command at a terminal, or give a resource and --yes")?;
    }
    let mut records = report(&mut hosts, lists, &confirmed, console)?;
    if targets.is_empty() {
        let choice = PruneChoice { patterns: Vec::new(), keep: false, yes: false };
        let answers = match prune_dialog::run(&mut hosts, &choice, console) {
            // Pruning needs the `order` permission, which a key for deploys may lack.
            Err(failure) if failure.exit == Exit::NotAllowed => {
                console.note(&format!("note: remnants are not listed: {failure}"));
                BTreeMap::new()
            }
            result => result?.0,
        };
        for (host, answer) in answers {
            records.entry(host).and_modify(|record| record.pruning = Some(answer));
        }
    }
    let has_problems =
        |it: &AcceptRecord| !it.problems.is_empty() || it.pruning.as_ref().is_some_and(|it| !it.problems.is_empty());
    let exit = if records.values().any(has_problems) { Exit::Failed } else { Exit::Done };
    Ok(hosts.outcome(records, exit))
}

fn list(hosts: &mut RemoteHosts, targets: &[ResourceSelector]) -> Result<BTreeMap<String, HoldList>, Failure> {
    check_size(&targets)?;
    hosts.ask_all(HostAction::Holds { targets: targets.to_vec() })
}

const fn is_empty(list: &HoldList) -> bool {
    list.holds.is_empty() && list.unlisted == 0
}

fn show(
    lists: &BTreeMap<String, HoldList>,
    setbacks: Vec<String>,
    yes: bool,
    console: &dyn Console,
) -> Result<(), Failure> {
    let lines = [grouped(lists, |_, list| list_lines(list)), setbacks].concat();
    // Nobody should confirm a list without seeing it.
    if console.wants_records() && console.can_ask() && !yes {
        lines.iter().for_each(|line| console.note(line));
    }
    console.lines(lines)
}

fn report(
    hosts: &mut RemoteHosts,
    lists: BTreeMap<String, HoldList>,
    confirmed: &BTreeMap<String, Vec<String>>,
    console: &dyn Console,
) -> Result<BTreeMap<String, AcceptRecord>, Failure> {
    let record = |(host, list): (String, HoldList)| {
        let record = AcceptRecord::new(list, confirmed.get(&host).map(Vec::as_slice));
        (host, record)
    };
    let records: BTreeMap<_, _> = lists.into_iter().map(record).collect();
    console.lines([grouped(&records, |_, record| record.lines()), hosts.take_setbacks()].concat())?;
    Ok(records)
}

/// Returns the digests that each host has accepted. A host that gave no answer is left out.
fn confirm(
    hosts: &mut RemoteHosts,
    lists: &BTreeMap<String, HoldList>,
    targets: &[ResourceSelector],
    yes: bool,
    console: &dyn Console,
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let mut shown = Vec::new();
    for (host, list) in lists {
        shown.extend(list.holds.iter().filter_map(|hold| Some((host.clone(), hold.digest.clone()?))));
    }
    let mut confirmed = BTreeMap::<_, Vec<_>>::new();
    if shown.is_empty() {
        return Ok(confirmed);
    }
    let mut names: Vec<_> = shown.iter().map(|(host, _)| host).collect();
    names.dedup();
    console.confirm(&format!("Accept {} on {}?", counted(shown.len() as u64, "held change"), some_of(names)), yes)?;
    let actions = shown.chunks(DIGESTS_IN_COMMAND_MAX).map(|digests| {
        let (hosts, shown) = digests.iter().cloned().unzip();
        (HostAction::Accept { targets: targets.to_vec(), shown }, hosts)
    });
    for (host, AcceptedHolds { digests }) in hosts.ask_each(actions.collect())? {
        confirmed.entry(host).or_default().extend(digests);
    }
    Ok(confirmed)
}

fn list_lines(list: &HoldList) -> Vec<String> {
    let lines: Vec<_> = list.holds.iter().flat_map(HoldRecord::lines).collect();
    if lines.is_empty() && list.unlisted == 0 { vec!["no held changes".to_owned()] } else { lines }
}

impl AcceptRecord {
    /// `confirmed` is `None` if the host was not asked, or has a setback.
    fn new(list: HoldList, confirmed: Option<&[String]>) -> Self {
        let mut accepted = Vec::new();
        let mut problems = Vec::new();
        for HoldRecord { resource, digest, .. } in &list.holds {
            match (digest, confirmed) {
                (None, _) => problems.push(format!("{resource} cannot be accepted: fix the graph, and deploy it")),
                (Some(digest), Some(confirmed)) if confirmed.contains(digest) => accepted.push(resource.clone()),
                (Some(_), Some(_)) => {
                    problems.push(format!("{resource} was not accepted, because it changed meanwhile: try again"));
                }
                (Some(_), None) => {}
            }
        }
        if list.unlisted > 0 {
            let count = counted(list.unlisted, "more held change");
            problems.push(format!("{count} did not fit in the response: run the command again"));
        }
        Self { list, accepted, problems, pruning: None }
    }

    fn lines(&self) -> Vec<String> {
        let accepted = self.accepted.iter().map(|resource| format!("accepted: {resource}"));
        accepted.chain(self.problems.iter().map(|problem| format!("! {problem}"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listed_hold_is_accepted_or_a_problem() {
        let hold = |resource: &str, digest: Option<&str>| HoldRecord {
            resource: resource.to_owned(),
            digest: digest.map(str::to_owned),
            ..HoldRecord::default()
        };
        let holds = vec![hold("file[a]", Some("1")), hold("file[b]", Some("2")), hold("upgrade", None)];
        let record = AcceptRecord::new(HoldList { holds, unlisted: 2 }, Some(&["1".to_owned(), "9".to_owned()]));
        expect_test::expect![[r"
            accepted: file[a]
            ! file[b] was not accepted, because it changed meanwhile: try again
            ! upgrade cannot be accepted: fix the graph, and deploy it
            ! 2 more held changes did not fit in the response: run the command again"]]
        .assert_eq(&record.lines().join("\n"));
    }
}
