//! `mgmt join`: makes this host a member of a mesh.

use std::io::{Read as _, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mgmt_agent::service_view::ServiceView;
use mgmt_base::control::admin::Joined;
use mgmt_base::control::connect_to_agent;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs, LockedHostDir, default_prefix};
use mgmt_base::host_name;
use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_mesh::control::one_shot;
use mgmt_mesh::join::fresh_token::{JoinInstruction, TokenEffect};
use mgmt_mesh::settings::{GraphMeshUse, MeshFlags};
use mgmt_mesh::startup::start_decision::StartDecision;
use mgmt_store::model::record::FeatureLevels;

use crate::cli::args::mesh as args_mesh;
use crate::cli::args::values::parse_listen_address;
use crate::cli::print;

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
    let of_settings = ServiceView::find(&args.host_dir)?.hostname().filter(|_| args.host_dir.hostname.is_none());
    if let Some(name) = of_settings {
        host_dir.hostname = name;
    } else if args.host_dir.hostname.is_none() && !host_name::is_same_host(&earlier_name, &host_name::machine_name()) {
        // A clone may have kept the machine id. It must not join under the name of its original.
        host_dir.hostname = host_name::resolve(None, None)?;
    }
    let agent = |name: &str| {
        connect_to_agent(&HostDirArgs { hostname: Some(name.to_owned()), prefix: Some(host_dir.prefix.clone()) })
    };
    let warning = instruction.other_mesh_warning(&host_dir.path());
    let next_step = if let Ok(agent) = agent(&host_dir.hostname) {
        if listen.is_some() {
            return Err(Failure::new(
                Exit::Usage,
                "an agent runs, so --listen has no effect: stop it, or set `mesh.listen`",
            ));
        }
        let limit_ms = u64::try_from(args.patience.as_millis()).unwrap_or(u64::MAX);
        let Joined { role } =
            agent.request_mesh(MeshControlRequest::Join { seeds: args.seeds.clone(), token, limit_ms })?;
        format!("its role is {role}")
    } else {
        if args.host_dir.hostname.is_none() {
            refuse_beside_other_agent(&instruction, &host_dir, &earlier_name)?;
        }
        join_without_agent(&instruction, &host_dir, listen, args.patience, versions)?;
        match agent(&earlier_name) {
            Ok(_) => format!("restart the agent, which still runs as {earlier_name}"),
            Err(_) if args.obey.is_some() => "start its agent with: mgmt setup, or mgmt run empty".to_owned(),
            Err(_) => "start its agent with: mgmt run FILE, or mgmt run empty".to_owned(),
        }
    };
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    host_dir.remember_name(&args.host_dir);
    let next_step = match &args.obey {
        Some(site) => mgmt_fleet::deploy::obey::set(&host_dir, Some(site))
            .map(|()| format!("it obeys {}; {next_step}", site.name))?,
        None => next_step,
    };
    print::text(
        &format!("{} is now a member of cluster {}; {next_step}\n", host_dir.hostname, instruction.token.cluster),
        out,
    )?;
    Ok(Exit::Done)
}

/// Other commands without `--hostname` go to the agent that runs. Joining under another name would use up the token,
/// and leave that agent outside.
fn refuse_beside_other_agent(instruction: &JoinInstruction, own: &HostDir, earlier_name: &str) -> Result<(), Failure> {
    let directories = std::fs::read_dir(&own.prefix).into_iter().flatten().flatten();
    let is_outside =
        |entry: &std::fs::DirEntry| entry.file_name() != earlier_name && !instruction.is_of_mesh_in(&entry.path());
    let names = directories.filter(is_outside).filter_map(|entry| entry.file_name().into_string().ok());
    let is_running = |name: &String| {
        connect_to_agent(&HostDirArgs { hostname: Some(name.clone()), prefix: Some(own.prefix.clone()) }).is_ok()
    };
    names.filter(is_running).min().map_or(Ok(()), |name| {
        let own = &own.hostname;
        let why = format!(
            "an agent runs as {name}, but this command would join as {own}: add --hostname {name} to let that agent \
             join, or --hostname {own} for a further host"
        );
        Err(Failure::new(Exit::Usage, why))
    })
}

fn join_without_agent(
    instruction: &JoinInstruction,
    host_dir: &HostDir,
    listen: Option<SocketAddr>,
    timeout: Duration,
    versions: FeatureLevels,
) -> Result<(), Failure> {
    let state = LockedHostDir::acquire(host_dir, None)?;
    let flags = one_shot::one_shot_flags(instruction.seeds.clone(), Some(instruction.token.to_string()), false);
    let settings = short_term_settings(host_dir, &state, flags, listen, versions)?;
    match settings.decide_start() {
        Ok(StartDecision::Refuse(failure)) => return Err(failure),
        Ok(StartDecision::JoinSeeds { .. }) => {}
        // There is an earlier membership, which may be damaged.
        Ok(_) | Err(_) => {
            let effect = block_on(instruction.confirm(&settings, timeout))??;
            instruction.carry_out(&effect, state.directory())?;
            if !matches!(effect, TokenEffect::NewPeer) {
                return Ok(());
            }
        }
    }
    one_shot::run_as_member(settings, timeout, async |_| Ok(()))
}

/// Runs a future on a runtime of its own.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|e| Failure::new(Exit::Unavailable, format!("cannot start threads: {e}")))?;
    Ok(runtime.block_on(future))
}

fn read_token() -> Result<String, Failure> {
    let mut text = String::new();
    let result = std::io::stdin().take(TOKEN_BYTES_MAX).read_to_string(&mut text);
    result.map_err(|e| Failure::new(Exit::Disk, format!("cannot read standard input: {e}")))?;
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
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
        prefix: host_dir.prefix.clone(),
        default_prefix: default_prefix(),
        state: state.directory().to_owned(),
        host: mgmt_store::HostName::parse(&host_dir.hostname).map_err(|e| Failure::new(Exit::Usage, e))?,
        flags,
        graph: GraphMeshUse::NoGraph,
        listen,
        zone: Vec::<Arc<str>>::new(),
        leave_on_exit: false,
        transient: false,
        isolated: false,
        versions,
        timer_divisor: TimerDivisor::NONE,
    })
}
