//! The commands for one host, which a worker runs as if the operator had typed them there.

use std::path::Path;

use mgmt_agent::action::HostAction;
use mgmt_agent::change::risks::PlanRisks;
use mgmt_agent::plan::Plan;
use mgmt_agent::prune::{PruneOptions, RemnantList};
use mgmt_agent::run::SentApply;
use mgmt_base::failure::Failure;
use mgmt_base::host_dir::HostDir;
use mgmt_engine::Graph;
use mgmt_site::assemble::{AssembledGraph, PartSummary};

use crate::ssh::protocol::{ApplySummary, FutureMember};

/// The arguments of `mgmt plan` or `mgmt apply`.
pub struct GraphCommand<'a> {
    pub host_dir: &'a HostDir,
    pub graph: &'a Path,
    pub options: &'a [String],
    pub prune: PruneOptions,
}

/// Who would apply a planned graph. That decides its labels, its secrets and what it prunes.
#[derive(Clone, Copy)]
pub enum Applier<'a> {
    /// `mgmt apply`.
    Command,
    /// The host's agent, in place of the graph that it runs.
    Agent,
    /// The same in a deploy, which can be rolled back.
    Deploy,
    /// The agent of a host that is about to be enrolled.
    NewMember(&'a FutureMember),
}

/// A graph, and what would happen to each of its vertices.
pub struct LocalPlan {
    pub graph: Graph,
    pub plan: Plan,
    pub part: Option<PartSummary>,
    pub remnants: RemnantList,
    /// As `mgmt plan --json` prints it.
    pub record: serde_json::Value,
    pub risks: PlanRisks,
}

/// The command line has them, since it parses their options. `operator` is for the history.
pub trait HostCommands {
    /// `check` may refuse the graph before anything of it runs.
    fn plan(
        &self,
        command: GraphCommand<'_>,
        applier: Applier<'_>,
        check: &mut dyn FnMut(&AssembledGraph) -> Result<(), Failure>,
    ) -> Result<LocalPlan, Failure>;

    /// Also verifies `change`.
    fn apply(&self, command: GraphCommand<'_>, operator: String, change: SentApply) -> Result<ApplySummary, Failure>;

    fn act(&self, host_dir: &HostDir, action: &HostAction, operator: &str) -> Result<serde_json::Value, Failure>;
}
