//! `mgmt deploy`, `obey`, `label` and `on`: their arguments, and what they show.

mod history;
mod keys;
pub(super) mod obey;
pub(super) mod on;
mod status;

use mgmt_agent::change::rescue::{RescuedChange as _, RescuedService};
use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::deploy::signed::command::DeployDecision;
use mgmt_agent::handover::store::ApplyStore;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDir;
use mgmt_fleet::deploy::session::SiteSession;
use mgmt_fleet::deploy::{label, progress, redeploy, release};

use crate::cli::args::{DeployArgs, DeployCommand, LabelArgs, OperatorArgs, VersionArgs};
use crate::cli::console::StandardStreams;
use crate::cli::print::{OutputArgs, ResultStyle};

pub(super) fn run(args: &DeployArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let console = |output| StandardStreams { output, style };
    let Some(verb) = &args.verb else {
        let (VersionArgs { verification, output, operator }, path) =
            (&args.version, args.path.as_deref().expect("the path is required"));
        let source = release::VersionSource {
            path,
            root: args.root.as_deref(),
            may_be_empty: args.empty,
            must_be_up_to_date: args.require_up_to_date,
        };
        return release::deploy(source, operator, verification, &console(*output));
    };
    let decide = |operator: &OperatorArgs, decision| {
        progress::decide(SiteSession::open(operator, None)?, decision, &console(OutputArgs::default()))
    };
    match verb {
        DeployCommand::Keys { verb, query } => keys::run(verb.as_deref(), query, style),
        DeployCommand::Status { follow, require_all, query } => status::run(query, *follow, *require_all, style),
        DeployCommand::List(query) => history::list(query, style),
        DeployCommand::Show { number, query } => history::show(*number, query),
        DeployCommand::Diff { number, from, operator } => history::diff(*number, *from, operator, style),
        DeployCommand::Stop(operator) => decide(operator, DeployDecision::Stop),
        DeployCommand::Continue(operator) => decide(operator, DeployDecision::Continue),
        DeployCommand::Abort { yes, operator } => progress::abort(operator, *yes, &console(OutputArgs::default())),
        DeployCommand::Rollback { number, version } => {
            redeploy::rollback(*number, &version.operator, &version.verification, &console(version.output))
        }
        DeployCommand::Restart { service, on, version } => {
            let hosts = on.clone().unwrap_or_default();
            redeploy::restart(service, hosts, &version.operator, &version.verification, &console(version.output))
        }
        DeployCommand::Relay(_) => unreachable!("the relay serves all commands, and is started before"),
        DeployCommand::Rescue { unit, program, host_dir } => {
            let service = RescuedService {
                host_dir: HostDir::from_args(host_dir)?,
                unit: unit.clone(),
                program: program.clone(),
            };
            let applies = ApplyStore::new(&service.host_dir.path());
            let deploys = DeployDirectory::new(&service.host_dir.path());
            let rescue = async {
                match applies.is_open() {
                    Ok(true) => service.rescue(&applies).await,
                    _ => service.rescue(&deploys).await,
                }
            };
            mgmt_agent::run::runtime()?.block_on(Box::pin(rescue)).map(|()| Exit::Done)
        }
    }
}

pub(super) fn label(args: &LabelArgs) -> Result<Exit, Failure> {
    let request = label::Relabelling {
        hosts: args.hosts.clone(),
        changes: label::checked_changes(&args.changes)?,
        plan: args.plan,
        yes: args.yes,
        accept_lockout: args.accept_lockout,
    };
    label::change(&mut SiteSession::open(&args.operator, None)?, &request, &StandardStreams::default())
}
