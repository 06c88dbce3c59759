//! `mgmt cluster`: creates, changes, repairs and leaves a mesh.

use std::io::Write;
use std::time::Duration;

use serde::Serialize;

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::service_view::ServiceView;
use mgmt_base::control::admin::{AdminApproval, MasterTarget, NewToken, RuleList, StoreChanged};
use mgmt_base::control::members::{MemberList, MemberState};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs, LockedHostDir};
use mgmt_base::json::Verbatim;
use mgmt_base::plural::{counted, some_of};
use mgmt_fleet::reach::AgentReach;
use mgmt_mesh::admin::recovery;
use mgmt_mesh::control::api::create_token;
use mgmt_mesh::control::one_shot;
use mgmt_mesh::members::address_book::reachable_addresses;
use mgmt_mesh::members::versions::check_formats;
use mgmt_mesh::membership_mark::MembershipMark;
use mgmt_mesh::messages::printable;
use mgmt_store::model::record::FeatureLevels;

use crate::cli::args::mesh;
use crate::cli::mesh::join::block_on;
use crate::cli::mesh::token::{join_line, warn_if_only_local};
use crate::cli::mesh::{losses, remove};
use crate::cli::operate::dialog::{Loss, confirm};
use crate::cli::print;

/// Longest time that creating a mesh may take.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// What `init --json` prints. The `host` of its token is the host that has created the mesh.
#[derive(Serialize)]
struct InitRecord {
    #[serde(flatten)]
    token: NewToken,
    cluster: String,
    addresses: Vec<String>,
}

/// What `recover --json` prints: the fields of [`recovery::RecoveryReport`].
#[derive(Serialize)]
struct RecoveryRecord {
    old_cluster: String,
    cluster: String,
    committed: u64,
    last: u64,
    goes_on_at: u64,
    hosts: Vec<String>,
    aside: String,
}

/// Runs a `mgmt cluster` command.
///
/// # Errors
/// There is no agent or mesh, the request failed, or output cannot be written.
pub fn run(verb: &mesh::ClusterCommand, out: &mut dyn Write, versions: FeatureLevels) -> Result<Exit, Failure> {
    let (agent, request) = match verb {
        mesh::ClusterCommand::Init(args) => return init(args, out, versions),
        mesh::ClusterCommand::Recover(args) => return recover(args, out),
        mesh::ClusterCommand::GrantAdmin(args) => return grant_admin(args, out),
        mesh::ClusterCommand::Size(args) => return size(args, out),
        mesh::ClusterCommand::Rules(args) => return rules(args, out),
        mesh::ClusterCommand::Remove(args) => return remove::run(args, out),
        mesh::ClusterCommand::Leave(args) => {
            let agent = AgentReach::Local(args.host_dir.clone());
            confirm_leaving(&agent, args.yes)?;
            agent.connect()?.request_mesh::<()>(MeshControlRequest::Leave { yes: args.yes })?;
            clear_membership_mark(&args.host_dir);
            return Ok(Exit::Done);
        }
        mesh::ClusterCommand::Transfer(args) => {
            (args.agent.reach()?, MeshControlRequest::Transfer { host: args.host.clone() })
        }
        mesh::ClusterCommand::RotateCa(args) => {
            let agent = args.agent.reach()?;
            confirm_rotation(&agent, args.yes)?;
            (agent, MeshControlRequest::RotateCa)
        }
        mesh::ClusterCommand::Allow(args) => (
            args.agent.reach()?,
            MeshControlRequest::Allow { pattern: args.pattern.clone(), prefix: args.prefix.clone() },
        ),
        mesh::ClusterCommand::Disallow(args) => (
            args.agent.reach()?,
            MeshControlRequest::Disallow { pattern: args.pattern.clone(), prefix: args.prefix.clone() },
        ),
    };
    let answer: Option<StoreChanged> = agent.connect()?.request_mesh(request)?;
    // A finished change prints nothing, unless the user has to do something more.
    if let Some(advice) = answer.and_then(|answer| answer.advice) {
        print::text(&format!("{advice}\n"), out)?;
    }
    Ok(Exit::Done)
}

fn members(agent: &AgentReach) -> Result<MemberList, Failure> {
    agent.connect()?.request_mesh(MeshControlRequest::Members)
}

fn confirm_leaving(agent: &AgentReach, yes: bool) -> Result<(), Failure> {
    // A host that has lost its state knows no members. Any other failure is that of the next request too.
    let Ok(list) = agent.connect()?.request_mesh::<MemberList>(MeshControlRequest::Members) else {
        return confirm("Leave the mesh?", yes);
    };
    // The last host needs --yes, also on a terminal. Its agent says so.
    if list.members.len() < 2 {
        return Ok(());
    }
    let host = agent.connect()?.local_status()?.hostname;
    let mut items =
        vec![format!("the membership of {host}: the host keeps enforcing its last graph, and needs a token to rejoin")];
    items.extend(losses::of_departure(&list, &[&host]));
    Loss { headline: "By leaving, you lose".to_owned(), items, question: "Leave the mesh?".to_owned() }.confirm(yes)
}

fn confirm_rotation(agent: &AgentReach, yes: bool) -> Result<(), Failure> {
    let list = members(agent)?;
    let down = some_of(list.members.iter().filter(|it| it.state != MemberState::Up).map(|it| &it.host));
    let hosts = counted(list.members.len() as u64, "host");
    let headline = format!("This replaces the current certificate authority (CA) and the certificates of {hosts}");
    let waits = format!("the old CA stays trusted until these hosts are back up or removed: {down}");
    let items = Vec::from_iter((!down.is_empty()).then_some(waits));
    Loss { headline, items, question: "Rotate the CA?".to_owned() }.confirm(yes)
}

/// Creates a mesh with this host as its only member. No agent may be running.
fn init(args: &mesh::ClusterInitArgs, out: &mut dyn Write, versions: FeatureLevels) -> Result<Exit, Failure> {
    let host_dir = HostDir::from_args(&args.host_dir)?;
    let listen = args.listen.as_deref().map(crate::cli::args::values::parse_listen_address).transpose()?;
    let state = LockedHostDir::acquire(&host_dir, None)?;
    let mut settings = crate::cli::mesh::join::short_term_settings(
        &host_dir,
        &state,
        one_shot::one_shot_flags(Vec::new(), None, true),
        listen,
        versions,
    )?;
    // An explicit request creates a new mesh even if this user has hosts of another mesh on this machine.
    settings.isolated = true;
    one_shot::check_no_identity(&settings)?;
    host_dir.remember_name(&args.host_dir);
    if !args.label.is_empty() {
        DeployDirectory::new(&host_dir.path()).give_labels(args.label.iter().cloned().collect())?;
    }
    let (role, ttl_s, uses) = (crate::cli::mesh::token::role_name(args.role), args.ttl.as_secs(), args.uses);
    let record = one_shot::run_as_member(settings, CREATE_TIMEOUT, async |node| {
        let token = create_token(node, &role, ttl_s, uses, None, false).await?;
        let addresses = reachable_addresses(node.setup.endpoint.local_address(), &[]);
        Ok(InitRecord {
            token: NewToken { host: Some(host_dir.hostname.clone()), ..token },
            cluster: node.host.cluster.to_string(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        })
    })?;
    clear_membership_mark(&args.host_dir);
    if args.output.is_data() {
        args.output.print(&print::versioned(record), out)?;
        return Ok(Exit::Done);
    }
    let InitRecord { token, cluster, .. } = record;
    let message = format!(
        "{} created cluster {cluster} and is its admin; start its agent with: mgmt run FILE, or mgmt run empty\n{} \
         may join with the role {role} until {} with:\n{}",
        host_dir.hostname,
        counted(args.uses.into(), "host"),
        token.expires,
        join_line(&token.token, &token.seeds, None)
    );
    print::text(&message, out)?;
    warn_if_only_local(&token.seeds);
    Ok(Exit::Done)
}

/// Lets the service forget its former mesh, also while it is stopped. The change of the mesh has succeeded anyway.
fn clear_membership_mark(args: &HostDirArgs) {
    let clear = || match ServiceView::find(args)?.settings_file() {
        Some(settings) => MembershipMark::new(settings, &HostDir::from_args(args)?).clear(),
        None => Ok(()),
    };
    if let Err(failure) = clear() {
        tracing::warn!("the agent still has a record of its former mesh: {failure}");
    }
}

fn grant_admin(args: &mesh::ClusterHostArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    // Each master approves for itself, so it matters which one is asked.
    let master = args.agent.reach_named()?.connect()?;
    let answer = master.request_mesh(MeshControlRequest::GrantAdmin { host: args.host.clone() })?;
    let message = match answer {
        AdminApproval::Partial { missing, others } => {
            format!(
                "approved; within ten minutes, run the same command on {missing} more of these masters: {}\n",
                printable(&others)
            )
        }
        AdminApproval::Complete { token, seeds } => {
            let line = join_line(&token, &seeds, None);
            format!("approved by a quorum of masters; within an hour, run on {}:\n{line}", args.host)
        }
    };
    print::text(&message, out)?;
    Ok(Exit::Done)
}

/// Creates a new mesh from this host's data. No agent may be running.
fn recover(args: &mesh::ClusterRecoverArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let host_dir = HostDir::from_args(&args.host_dir)?;
    if !args.yes && !args.reopen {
        // An unreadable directory is reported when the command is confirmed.
        if let Some(archive) = recovery::archived_logs(&host_dir.path()).unwrap_or_default().first() {
            let offer = format!(
                "this host's log was set aside in {}, and may be intact. To verify it and continue in the same mesh, \
                 stop the agent and run `mgmt cluster recover --reopen`. To create a new mesh from it, use --yes",
                archive.display()
            );
            return Err(Failure::new(Exit::Usage, offer));
        }
        let why = "this creates a new mesh from this host's data. The old mesh must never run again, and its other \
            hosts must join the new mesh (but see --keep-hosts). If a quorum of masters can still be started, start \
            them instead. If they are permanently lost, confirm with --yes";
        return Err(Failure::new(Exit::Usage, why));
    }
    let state = LockedHostDir::acquire(&host_dir, None).map_err(|failure| match failure.exit {
        Exit::TryAgain => {
            let host = &host_dir.hostname;
            Failure::new(Exit::TryAgain, format!("mgmt is already running for host '{host}': stop the agent first"))
        }
        _ => failure,
    })?;
    check_formats(state.directory())?;
    let reopened = block_on(recovery::reopen_archived_log(state.directory()))?;
    let reopened = reopened.map_err(|error| Failure::new(Exit::Disk, error))?;
    if args.reopen {
        return report_reopened(args, reopened, out);
    } else if let Some(archive) = reopened {
        tracing::info!("using the intact log that was set aside in {}", archive.display());
    }
    let report = match args.keep_hosts {
        true => block_on(recovery::recover_with_hosts(state.directory()))?,
        false => block_on(recovery::recover(state.directory()))?,
    };
    let report = report.map_err(|error| {
        let exit = if error.is_no_member() { Exit::Unavailable } else { Exit::Disk };
        Failure::new(exit, error)
    })?;
    let message = format!("{report}\n");
    let record = RecoveryRecord {
        old_cluster: report.old_cluster.to_string(),
        cluster: report.new_cluster.to_string(),
        committed: report.committed_index,
        last: report.last_index,
        goes_on_at: report.first_revision,
        hosts: report.hosts,
        aside: report.old_files.display().to_string(),
    };
    args.output.show(record, &message, out)
}

fn report_reopened(
    args: &mesh::ClusterRecoverArgs,
    archive: Option<std::path::PathBuf>,
    out: &mut dyn Write,
) -> Result<Exit, Failure> {
    #[derive(Serialize)]
    struct ReopenedRecord {
        reopened: String,
    }
    let nothing = || Failure::new(Exit::Unavailable, "nothing to reopen: this host's current log was not set aside");
    let reopened = archive.ok_or_else(nothing)?.display().to_string();
    let message = format!("Restored the intact log from {reopened}. Start the agent to continue in the same mesh.\n");
    args.output.show(ReopenedRecord { reopened }, &message, out)
}

fn size(args: &mesh::ClusterSizeArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let masters = args.masters.as_ref().and_then(|masters| masters.parse::<u8>().ok());
    let agent = args.agent.reach()?;
    if let Some(target) = masters
        && let Some(headline) = losses::of_size(&members(&agent)?, usize::from(target))
    {
        Loss { headline, items: Vec::new(), question: "Lower the number of masters?".to_owned() }.confirm(args.yes)?;
    }
    let answer: Verbatim<MasterTarget> = agent.connect()?.request_mesh(MeshControlRequest::Size { masters })?;
    if args.output.is_data() {
        args.output.print(&print::versioned(answer), out)?;
    } else if masters.is_none() {
        print::text(&format!("{}\n", answer.ideal), out)?;
    }
    Ok(Exit::Done)
}

fn rules(args: &mesh::AgentQueryArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let list: Verbatim<RuleList> = args.agent.connect()?.request_mesh(MeshControlRequest::Rules)?;
    let mut rows = vec![["hosts", "keys"].map(str::to_owned).to_vec()];
    rows.extend(list.rules.iter().map(|rule| vec![rule.hosts.clone(), format!("{}*", rule.prefix)]));
    let no_rules = "There are no rules: only admins can write keys.\n";
    let output = if rows.len() == 1 { no_rules.to_owned() } else { print::table(&rows) };
    args.output.show(list, &output, out)
}
