//! `mgmt ssh-worker`: gives the worker the commands of this program.

use clap::Parser as _;
use mgmt_agent::action::{HostAction, perform_blocking};
use mgmt_agent::progress::ProgressLine;
use mgmt_agent::run::SentApply;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_fleet::ssh::protocol::ApplySummary;
use mgmt_fleet::ssh::worker::commands::{Applier, GraphCommand, HostCommands, LocalPlan};
use mgmt_fleet::ssh::worker::{WorkerTask, serve};
use mgmt_site::assemble::AssembledGraph;
use tokio::time::Instant;

use crate::cli::args::{CliArgs, CliCommand, SshWorkerArgs};
use crate::cli::graph::apply;
use crate::cli::graph::plan::{self, GraphPlan};
use crate::cli::operate::local::OperatedHost;

struct OwnCommands {
    progress: ProgressLine,
    start: Instant,
}

pub(in crate::cli) fn run(args: &SshWorkerArgs, progress: ProgressLine, start: Instant) -> Result<Exit, Failure> {
    let task = match (&args.job, &args.rescue) {
        (Some(directory), _) => WorkerTask::Job(directory),
        (_, Some(name)) => WorkerTask::Rescue(name),
        (None, None) => WorkerTask::Requests,
    };
    serve(task, &OwnCommands { progress, start }, &mut std::io::stdout())
}

fn parse(verb: &str, GraphCommand { host_dir, graph, options, .. }: &GraphCommand<'_>) -> Result<CliCommand, Failure> {
    let (graph, prefix) = (graph.to_string_lossy(), host_dir.prefix.to_string_lossy());
    let words = ["mgmt", verb, &graph, "--hostname", &host_dir.hostname, "--prefix", &prefix];
    let args = CliArgs::try_parse_from(words.into_iter().chain(options.iter().map(String::as_str)));
    args.map(|args| args.verb).map_err(|error| Failure::new(Exit::Usage, error))
}

impl HostCommands for OwnCommands {
    fn plan(
        &self,
        command: GraphCommand<'_>,
        applier: Applier<'_>,
        check: &mut dyn FnMut(&AssembledGraph) -> Result<(), Failure>,
    ) -> Result<LocalPlan, Failure> {
        let CliCommand::Plan(args) = parse("plan", &command)? else { unreachable!("the verb is plan") };
        let planned = plan::make(&args, command.prune, applier, check)?;
        let planned = planned.ok_or_else(|| Failure::new(Exit::Graph, "the graph has errors"))?;
        let record = planned.to_json();
        let GraphPlan { graph, plan, part, remnants, risks, .. } = planned;
        Ok(LocalPlan { graph, plan, part, remnants, record, risks })
    }

    fn apply(&self, command: GraphCommand<'_>, operator: String, change: SentApply) -> Result<ApplySummary, Failure> {
        let CliCommand::Apply(args) = parse("apply", &command)? else { unreachable!("the verb is apply") };
        apply::run_unattended(&args, operator, change, command.prune, self.progress.clone(), self.start)
    }

    fn act(&self, host_dir: &HostDir, action: &HostAction, operator: &str) -> Result<serde_json::Value, Failure> {
        perform_blocking(&OperatedHost::find_for_change(&host_dir.to_args())?, action, operator)
    }
}
