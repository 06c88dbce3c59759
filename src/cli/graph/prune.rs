//! `mgmt prune` on this host: lists what has left its graphs, and has it removed.
//!
//! A running agent makes the removals of its own graph. For any other graph, this command runs them.

use std::collections::BTreeSet;

use mgmt_agent::progress::ProgressLine;
use mgmt_agent::prune::{
    GraphNumber, LedgerFile, PruneAnswer, PruneOptions, PruneProgress, PruneRequest, PruneStep, RemnantRecord,
};
use mgmt_agent::service::pauses::BootMoment;
use mgmt_agent::settings::{GraphSource, RunSettings};
use mgmt_base::control::host::HostControlRequest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, LockedHostDir};
use mgmt_fleet::caller::operator_name;
use mgmt_fleet::prune_dialog::{self, PruneAnswers, PrunedHosts};

use crate::cli::args::{PruneArgs, PruneChoice};
use crate::cli::console::StandardStreams;
use crate::cli::graph::apply::agent::session;
use crate::cli::graph::source;
use crate::cli::operate::local::OperatedHost;
use crate::cli::print::versioned;

impl PrunedHosts for OperatedHost {
    fn list(&mut self, patterns: &[String]) -> Result<PruneAnswers, Failure> {
        Ok([(String::new(), answer(self, &PruneRequest::listing(patterns), &operator_name())?)].into())
    }

    fn prune(&mut self, shown: &PruneAnswers, choice: &PruneChoice) -> Result<PruneAnswers, Failure> {
        let request = shown[""].request(&choice.patterns, choice.keep);
        Ok([(String::new(), answer(self, &request, &operator_name())?)].into())
    }

    fn take_setbacks(&mut self) -> Vec<String> {
        Vec::new()
    }
}

pub(in crate::cli) fn run(args: &PruneArgs) -> Result<Exit, Failure> {
    let mut host = OperatedHost::find_for_change(&args.host_dir)?;
    let (answers, exit) = prune_dialog::run(&mut host, &args.choice, &StandardStreams::new(args.output))?;
    if args.output.is_data() {
        Failure::unless_closed(args.output.write(&versioned(&answers[""]), &mut std::io::stdout()))?;
    }
    Ok(exit)
}

/// `operator` is for the history.
pub(in crate::cli) fn answer(
    host: &OperatedHost,
    request: &PruneRequest,
    operator: &str,
) -> Result<PruneAnswer, Failure> {
    let (host_dir, file) = (HostDir::from_args(&host.args)?, LedgerFile::in_directory(&host.directory));
    let services = source::local_host(&host_dir, &GraphSource::Empty, true)?;
    if request.step == PruneStep::List {
        return request.enter(&file, None, &services).map(PruneAnswer::listing);
    }
    // A rollback would restore the ledger.
    if let Some(failure) =
        session::history_if_running(&host.args)?.open.and_then(|open| open.lock_failure(&BootMoment::now()))
    {
        return Err(failure);
    }
    // An `apply` could describe the same things again meanwhile.
    let _no_apply = LockedHostDir::acquire(&host_dir, Some("apply"))?;
    let remnants = request.enter(&file, None, &services)?;
    host.record_all(remnants.iter().map(|it| request.history_entry(it, operator)).collect())?;
    let agent = host.ask::<PruneProgress>(HostControlRequest::Prune)?;
    let mut graphs: BTreeSet<_> =
        remnants.iter().filter(|_| request.step == PruneStep::Prune).map(|it| it.graph).collect();
    let mut problems =
        agent.filter(|it| it.graph.is_some_and(|own| graphs.remove(&own))).map_or_else(Vec::new, |it| it.problems);
    for graph in graphs {
        problems.extend(run_removals(&host_dir, graph, &remnants, operator)?);
    }
    let left = PruneRequest { step: PruneStep::List, ..request.clone() }.enter(&file, None, &services)?;
    Ok(PruneAnswer::result(&remnants, &left, problems))
}

/// Returns the problems.
fn run_removals(
    host_dir: &HostDir,
    graph: GraphNumber,
    meant: &[RemnantRecord],
    operator: &str,
) -> Result<Vec<String>, Failure> {
    let (source, state) = (GraphSource::Empty, LockedHostDir::acquire(host_dir, Some("prune"))?);
    let (mut host, options) =
        (source::local_host(host_dir, &source, false)?, source::assemble_options(&source, &host_dir.hostname)?);
    std::sync::Arc::get_mut(&mut host).expect("nothing else uses the host yet").single_run = true;
    super::run::prepare_process()?;
    let settings = RunSettings {
        exit_when_converged: true,
        watch_file: false,
        serve_control: false,
        listener: Some(Box::new(|_| ())),
        operator: Some(operator.to_owned()),
        prune: PruneOptions { stands_in_for: Some(graph), ..PruneOptions::default() },
        ..RunSettings::new(host_dir, state, source, options, ProgressLine::new())
    };
    let outcome = mgmt_agent::run::run(settings, &host, tokio::time::Instant::now())?;
    let unbuilt =
        outcome.remnants.left().filter(|left| meant.iter().any(|it| it.object == left.object)).map(ToString::to_string);
    Ok(outcome.health.resources.iter().map(ToString::to_string).chain(unbuilt).collect())
}
