//! `mgmt join`: makes this host a member of a mesh.

mod former_name;
mod question;

use std::io::{Read as _, Write};
use std::net::SocketAddr;

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::service_view::ServiceView;
use mgmt_base::control::admin::{JoinAttempt, Joined};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::control::{ControlClient, connect_to_agent};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs, LockedHostDir};
use mgmt_base::host_name;
use mgmt_host::system::text;
use mgmt_mesh::control::{join_loss, one_shot};
use mgmt_mesh::join::fresh_token::{JoinInstruction, TokenEffect};
use mgmt_mesh::settings::{GraphMeshUse, MeshFlags};
use mgmt_mesh::startup::start_decision::StartDecision;
use mgmt_site::host_choice::{HostLabels, label_list};
use mgmt_store::model::record::FeatureLevels;

use crate::cli::args::mesh as args_mesh;
use crate::cli::args::values::parse_listen_address;
use crate::cli::graph::run::mesh_settings;
use crate::cli::print;

use former_name::{NameChange, former_hosts};
use question::confirm_loss;

/// Longest token that is read from standard input.
const TOKEN_BYTES_MAX: u64 = 4096;

/// Runs `mgmt join`.
///
/// # Errors
/// The mesh refused this host, or no member was reachable.
pub fn run(args: &args_mesh::JoinArgs, out: &mut dyn Write, versions: FeatureLevels) -> Result<Exit, Failure> {
    let token = if args.token == "-" { read_token()? } else { args.token.clone() };
    let instruction = JoinInstruction::parse(&args.seeds, &token)?;
    let mut host_dir = HostDir::from_args(&args.host_dir)?;
    let earlier_name = host_dir.hostname.clone();
    let listen = args.listen.as_deref().map(parse_listen_address).transpose()?;
    let service = ServiceView::find(&args.host_dir)?;
    let of_settings = service.hostname().filter(|_| args.host_dir.hostname.is_none());
    if let Some(name) = of_settings {
        host_dir.hostname = name;
    } else if args.host_dir.hostname.is_none() && !host_name::is_same_host(&earlier_name, &host_name::machine_name()) {
        // A clone may have kept the machine id. It must not join under the name of its original.
        host_dir.hostname = host_name::resolve(None, None)?;
    }
    let mut warnings = check_former_names(args, &service, &host_dir, &earlier_name)?;
    warnings.extend(instruction.other_mesh_warning(&host_dir.path()));
    let (next_step, unused_labels) = if connect(&host_dir, &host_dir.hostname).is_ok() {
        if listen.is_some() {
            return Err(Failure::new(
                Exit::Usage,
                "--listen has no effect while the agent is running: stop the agent, or set `mesh.listen`",
            ));
        }
        let Joined { role, unused_labels } = join_through_agent(&instruction, &host_dir, args)?;
        (format!("its role is {role}"), unused_labels)
    } else {
        if args.host_dir.hostname.is_none() {
            refuse_beside_other_agent(&instruction, &host_dir, &earlier_name)?;
        }
        let unused_labels = join_without_agent(&instruction, &host_dir, listen, args, versions)?;
        let next_step = match connect(&host_dir, &earlier_name) {
            Ok(_) => format!("restart the agent, which still runs as {earlier_name}"),
            Err(_) if args.obey.is_some() => "start its agent with: mgmt setup, or mgmt run empty".to_owned(),
            Err(_) => "start its agent with: mgmt run FILE, or mgmt run empty".to_owned(),
        };
        (next_step, unused_labels)
    };
    warnings.extend(label_warning(&host_dir, &unused_labels));
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    host_dir.remember_name(&args.host_dir);
    let next_step = match &args.obey {
        Some(site) => mgmt_fleet::deploy::obey::set(&host_dir, Some(site))
            .map(|()| format!("it obeys site {}; {next_step}", site.name))?,
        None => next_step,
    };
    print::text(
        &format!("{} is now a member of cluster {}; {next_step}\n", host_dir.hostname, instruction.token.cluster),
        out,
    )?;
    Ok(Exit::Done)
}

fn connect(own: &HostDir, name: &str) -> Result<ControlClient, Failure> {
    connect_to_agent(&HostDirArgs { hostname: Some(name.to_owned()), prefix: Some(own.prefix.clone()) })
}

/// Returns the warnings for the end of the join.
fn check_former_names(
    args: &args_mesh::JoinArgs,
    service: &ServiceView,
    own: &HostDir,
    earlier_name: &str,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    let formers = match args.host_dir.hostname {
        None => former_hosts(own, earlier_name)?,
        Some(_) if own.hostname == host_name::machine_name() => {
            let kept = HostDir::from_args(&HostDirArgs { hostname: None, prefix: Some(own.prefix.clone()) })?;
            let kept = (kept != *own).then_some(kept);
            let warning = |kept: &HostDir| format!("without --hostname, an agent here still runs as {}", kept.hostname);
            warnings.extend(kept.as_ref().map(warning));
            Vec::from_iter(kept)
        }
        // The former name itself, or that of a further host.
        Some(_) => Vec::new(),
    };
    for former in &formers {
        let has_site = args.obey.is_some()
            || service.settings().is_some_and(|settings| settings.obey.is_some())
            || DeployDirectory::new(&own.path()).obedience()?.is_some();
        let is_running = connect(own, &former.hostname).is_ok();
        warnings.extend(NameChange { former, name: &own.hostname, is_running, has_site }.check()?);
    }
    Ok(warnings)
}

/// `None` if the host has exactly these labels anyway, as when a script repeats its line.
fn label_warning(own: &HostDir, unused: &HostLabels) -> Option<String> {
    let has_them = matches!(DeployDirectory::new(&own.path()).labels(), Ok(Some(pinned)) if pinned.labels == *unused);
    (!unused.is_empty() && !has_them).then(|| {
        format!(
            "the token's labels ({}) were not applied: {host} was already a member, and keeps its labels. Change them \
             with `mgmt label {host} NAME=VALUE`, or join with a token created with --replace {host}",
            Escaped(&label_list(unused)),
            host = own.hostname
        )
    })
}

fn join_through_agent(
    instruction: &JoinInstruction,
    own: &HostDir,
    args: &args_mesh::JoinArgs,
) -> Result<Joined, Failure> {
    let (seeds, token) = (args.seeds.clone(), instruction.token.to_string());
    let limit_ms = u64::try_from(args.patience.as_millis()).unwrap_or(u64::MAX);
    let agent = || connect(own, &own.hostname);
    let attempt = MeshControlRequest::TryJoin { seeds: seeds.clone(), token: token.clone(), limit_ms };
    match agent()?.open_mesh_stream(attempt)?.next()? {
        Some(JoinAttempt::Joined(joined)) => return Ok(joined),
        Some(JoinAttempt::WouldLose(loss)) => confirm_loss(&own.hostname, &loss, instruction.token.cluster, args.yes)?,
        None => return Err(Failure::new(Exit::Unavailable, "the agent did not answer: run the command again")),
    }
    agent()?.request_mesh(MeshControlRequest::Join { seeds, token, limit_ms })
}

/// Other commands without `--hostname` go to the agent that runs. Joining under another name would use up the token,
/// and leave that agent outside.
fn refuse_beside_other_agent(instruction: &JoinInstruction, own: &HostDir, earlier_name: &str) -> Result<(), Failure> {
    let directories = std::fs::read_dir(&own.prefix).into_iter().flatten().flatten();
    let is_outside =
        |entry: &std::fs::DirEntry| entry.file_name() != earlier_name && !instruction.is_of_mesh_in(&entry.path());
    let names = directories.filter(is_outside).filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| connect(own, name).is_ok()).min().map_or(Ok(()), |name| {
        let own = &own.hostname;
        let why = format!(
            "an agent runs as {name}, but this command would join as {own}: add --hostname {name} to let that agent \
             join, or --hostname {own} to join as an additional host"
        );
        Err(Failure::new(Exit::Usage, why))
    })
}

/// Returns the labels of the token if they have had no effect.
fn join_without_agent(
    instruction: &JoinInstruction,
    host_dir: &HostDir,
    listen: Option<SocketAddr>,
    args: &args_mesh::JoinArgs,
    versions: FeatureLevels,
) -> Result<HostLabels, Failure> {
    let timeout = args.patience;
    let state = LockedHostDir::acquire(host_dir, None)?;
    let flags = one_shot::one_shot_flags(instruction.seeds.clone(), Some(instruction.token.to_string()), false);
    let settings = short_term_settings(host_dir, &state, flags, listen, versions)?;
    match settings.decide_start() {
        Ok(StartDecision::Refuse(failure)) => return Err(failure),
        Ok(StartDecision::JoinSeeds { .. }) => {}
        // There is an earlier membership, which may be damaged.
        Ok(_) | Err(_) => {
            let (mut effect, mut unused_labels) = block_on(instruction.confirm(&settings, timeout))??;
            if matches!(effect, TokenEffect::NewPeer)
                && let Some(loss) = block_on(join_loss::of_stopped(state.directory()))?
            {
                confirm_loss(&host_dir.hostname, &loss, instruction.token.cluster, args.yes)?;
                // The token may have expired, or been used by another host, during the question.
                (effect, unused_labels) = block_on(instruction.confirm(&settings, timeout))??;
            }
            if !instruction.is_of_mesh_in(state.directory()) {
                one_shot::hand_over_vote(settings.clone())?;
            }
            instruction.carry_out(&effect, state.directory())?;
            if !matches!(effect, TokenEffect::NewPeer) {
                return Ok(unused_labels);
            }
        }
    }
    one_shot::run_as_member(settings, timeout, async |_| Ok(HostLabels::new()))
}

/// Runs a future on a runtime of its own.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|e| Failure::new(Exit::Unavailable, format!("cannot start threads: {e}")))?;
    Ok(runtime.block_on(future))
}

fn read_token() -> Result<String, Failure> {
    let token = text::read(std::io::stdin().take(TOKEN_BYTES_MAX));
    let token = token.map_err(|e| Failure::new(Exit::Disk, format!("cannot read standard input: {e}")))?;
    Ok(token.trim().to_owned())
}

/// Mesh settings for a command that takes part in the mesh only briefly.
pub(super) fn short_term_settings(
    host_dir: &HostDir,
    state: &LockedHostDir,
    flags: MeshFlags,
    listen: Option<SocketAddr>,
    versions: FeatureLevels,
) -> Result<mgmt_mesh::MeshSettings, Failure> {
    Ok(mgmt_mesh::MeshSettings {
        state: state.directory().to_owned(),
        flags,
        graph: GraphMeshUse::NoGraph,
        listen,
        ..mesh_settings(&args_mesh::MeshArgs::default(), false, host_dir, versions)?
    })
}
