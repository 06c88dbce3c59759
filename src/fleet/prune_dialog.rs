//! The dialog of `mgmt prune`: list, ask once, prune what was shown, report. Must not know how hosts are reached.

use std::collections::BTreeMap;

use mgmt_agent::prune::{PruneAnswer, RemnantState};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::{counted, some_of};

use crate::console::{Console, grouped};
use crate::options::PruneChoice;

/// By the names of the hosts. The name of this host is empty.
pub type PruneAnswers = BTreeMap<String, PruneAnswer>;

/// This host, hosts over SSH, or members of a mesh. A host that gives no answer has a setback instead.
pub trait PrunedHosts {
    fn list(&mut self, patterns: &[String]) -> Result<PruneAnswers, Failure>;

    /// Removes or forgets what these lists have shown.
    fn prune(&mut self, shown: &PruneAnswers, choice: &PruneChoice) -> Result<PruneAnswers, Failure>;

    /// The lines about the setbacks since the last call.
    fn take_setbacks(&mut self) -> Vec<String>;
}

/// Returns each list with its result, and the exit code apart from setbacks. A program is never asked.
pub fn run(
    hosts: &mut impl PrunedHosts,
    choice: &PruneChoice,
    console: &dyn Console,
) -> Result<(PruneAnswers, Exit), Failure> {
    let (mut answers, setbacks, keep) = (hosts.list(&choice.patterns)?, hosts.take_setbacks(), choice.keep);
    let has_none = answers.values().all(|it| it.remnants.is_empty());
    let is_unmatched = has_none && !choice.patterns.is_empty();
    if is_unmatched && setbacks.is_empty() && answers.values().all(|it| it.of_other_graphs == 0) {
        return Err(Failure::new(Exit::Failed, "no remnant matches: run `mgmt prune` to list all remnants"));
    }
    console.lines([grouped(&answers, |_, answer| list_lines(answer, keep)), setbacks].concat())?;
    let mut shown = answers.clone();
    shown.retain(|_, answer| answer.meant(keep).next().is_some());
    let count = counted(shown.values().flat_map(|it| it.meant(keep)).count() as u64, "remnant");
    let place = if shown.contains_key("") { String::new() } else { format!(" on {}", some_of(shown.keys())) };
    if shown.is_empty() {
        console.lines(Vec::from_iter((!has_none).then(|| {
            "nothing was removed: mgmt leaves the remnants above in place unless you act on them. To accept one \
                 and stop listing it, add its name and --keep"
                .to_owned()
        })))?;
    } else if !choice.yes && (console.wants_records() || !console.can_ask()) {
        console.lines(vec![format!(
            "nothing was changed: add --yes to {} {count}{place}",
            if keep { "forget" } else { "remove" }
        )])?;
    } else {
        let question =
            if keep { format!("Keep and stop tracking {count}{place}?") } else { format!("Remove {count}{place}?") };
        console.confirm(&question, choice.yes)?;
        let mut results = hosts.prune(&shown, choice)?;
        results.retain(|host, _| shown.contains_key(host));
        console.lines(
            [grouped(&results, |host, result| result_lines(&shown[host], result, keep)), hosts.take_setbacks()]
                .concat(),
        )?;
        for (host, PruneAnswer { done, problems, .. }) in results {
            answers.entry(host).and_modify(|answer| (answer.done, answer.problems) = (done, problems));
        }
    }
    if choice.yes && !keep {
        console.lines(grouped(&answers, |_, it| {
            it.refusals(&choice.patterns).map(|text| format!("! {text}")).collect()
        }))?;
        for answer in answers.values_mut() {
            let refusals: Vec<_> = answer.refusals(&choice.patterns).collect();
            answer.problems.extend(refusals);
        }
    }
    let has_failed = (is_unmatched && !answers.is_empty()) || answers.values().any(|it| !it.problems.is_empty());
    Ok((answers, if has_failed { Exit::Failed } else { Exit::Done }))
}

fn list_lines(answer: &PruneAnswer, keep: bool) -> Vec<String> {
    let sign = |standing| if standing == RemnantState::Pruning && !keep { '-' } else { ' ' };
    let mut lines: Vec<_> = answer.remnants.iter().map(|it| format!("{} {it}", sign(it.standing))).collect();
    if keep && let count @ 1.. = answer.remnants.iter().filter(|it| it.needs_exact_name).count() {
        let count = counted(count as u64, "remnant");
        lines.push(format!("{count} skipped: to accept remaining access, give its exact resource or path"));
    }
    if answer.unlisted > 0 {
        lines.push(format!(
            "{} skipped: run the command again, or give a pattern",
            counted(answer.unlisted as u64, "more remnant")
        ));
    }
    if answer.of_other_graphs > 0 {
        let count = counted(answer.of_other_graphs as u64, "remnant");
        lines.push(format!("{count} from graphs that the agent does not run: use `mgmt prune --ssh`"));
    }
    if lines.is_empty() { vec!["no remnants (orphaned resources) to prune".to_owned()] } else { lines }
}

fn result_lines(shown: &PruneAnswer, result: &PruneAnswer, keep: bool) -> Vec<String> {
    let count = counted(shown.meant(keep).count() as u64, "remnant");
    let total = format!(
        "{}: {} of {count}",
        if keep { "left in place and no longer tracked" } else { "pruned" },
        result.done.len()
    );
    result.problems.iter().map(|problem| format!("! {problem}")).chain([total]).collect()
}
