//! `mgmt doctor`: diagnoses this host, or its connection to another host.

mod finding;
mod service;

use std::io::Write;
use std::net::SocketAddr;

use serde::Serialize;

use mgmt_base::control::members::MemberList;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::control::{ControlClient, connect_to_agent};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs};
use mgmt_consensus::pki::token::JoinToken;
use mgmt_fleet::reach::{AgentReach, RelayRequest, Subject};
use mgmt_mesh::admin::doctor::{self, ConnectionResult, Finding, TrustedCluster};
use mgmt_mesh::credentials::member_credentials::MemberCredentials;
use mgmt_mesh::discovery::seeds;
use mgmt_mesh::members::address_book;
use mgmt_mesh::state_dir::MeshStateDir;

use crate::cli::args::mesh;
use crate::cli::print;

pub(in crate::cli) use finding::ShownFinding;

/// Number of addresses tried for one host.
const ADDRESSES_MAX: usize = 4;

/// What `--json` prints.
#[derive(Serialize)]
struct DoctorRecord<'a> {
    ok: bool,
    findings: &'a [ShownFinding],
}

/// Runs `mgmt doctor`.
///
/// # Errors
/// The arguments are wrong, or output cannot be written. Problems of the mesh are findings, not errors.
pub fn run(args: &mesh::DoctorArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let read = |file: &std::path::PathBuf| {
        std::fs::read_to_string(file)
            .map_err(|e| Failure::new(Exit::Usage, format!("cannot read {}: {e}", file.display())))
    };
    let token = args.token.clone().or(args.token_file.as_ref().map(read).transpose()?);
    let reach = args.agent.reach_for(Subject::HostOrMesh)?;
    let findings = collect_findings(args, &reach, token)?;
    let has_problem = findings.iter().any(|finding| !finding.ok);
    if args.output.is_data() {
        args.output.print(&print::versioned(DoctorRecord { ok: !has_problem, findings: &findings }), out)?;
    } else {
        const TEXT_COLUMN: usize = 19;
        let style = print::ResultStyle::for_stdout(crate::cli::logging::ColorMode::Never);
        let row = |text: String| style.fold_to_column(&text, TEXT_COLUMN);
        for finding @ ShownFinding { check, found, remedy, .. } in &findings {
            let mut line = row(format!("{:<5} {:<12} {}", finding.mark(), Escaped(check).to_string(), Escaped(found)));
            if let Some(remedy) = remedy {
                line += &row(format!("{:TEXT_COLUMN$}{}", "", Escaped(remedy)));
            }
            print::text(&line, out)?;
        }
    }
    Ok(if has_problem { Exit::Failed } else { Exit::Done })
}

/// This command checks the versions itself, because a remote agent may be the outdated one, or lack the check.
fn collect_findings(
    args: &mesh::DoctorArgs,
    reach: &AgentReach,
    token: Option<String>,
) -> Result<Vec<ShownFinding>, Failure> {
    // If the agent gives no status, the other findings say so.
    let status = args.host.is_none().then(|| reach.connect()?.mesh_status()).and_then(Result::ok).unwrap_or_default();
    let mut findings = match reach.remote() {
        _ if status.outdated().is_some() => Vec::new(),
        Some(agent) => agent.ask(&RelayRequest::Doctor { host: args.host.clone(), token })?.0,
        None => diagnose(&args.agent.host_dir, args.host.as_deref(), token)?,
    };
    findings.extend(status.outdated_members().iter().map(|host| doctor::outdated_finding(host).into()));
    Ok(findings)
}

/// The findings about this host, or about its connection to another one.
pub(in crate::cli) fn diagnose(
    args: &HostDirArgs,
    host: Option<&str>,
    token: Option<String>,
) -> Result<Vec<ShownFinding>, Failure> {
    let host_dir = HostDir::from_args(args)?;
    match host {
        Some(host) => Ok(diagnose_host(args, host, token, &host_dir)?.into_iter().map(ShownFinding::from).collect()),
        None => diagnose_own_host(args, &host_dir),
    }
}

fn diagnose_own_host(args: &HostDirArgs, host_dir: &HostDir) -> Result<Vec<ShownFinding>, Failure> {
    let status = connect_to_agent(args).and_then(ControlClient::local_status).map_err(|failure| failure.to_string());
    let mut findings =
        Vec::from_iter(doctor::check_own_host(&host_dir.path(), &status).into_iter().map(ShownFinding::from));
    findings.extend(service::check_service(args, status.as_ref().ok()));
    if let Ok(status) = status
        && status.mesh.and_then(|mesh| mesh.node).is_some_and(|node| !node.removed)
    {
        match connect_to_agent(args)?.request_mesh(MeshControlRequest::Members) {
            Ok(members) => {
                let latencies = runtime()?.block_on(doctor::check_latencies(&members, &status.hostname));
                findings.extend(latencies.into_iter().chain(doctor::check_members(&members)).map(ShownFinding::from));
            }
            Err(failure) => findings.push(Finding::bad("hosts", failure.to_string(), "see mgmt status").into()),
        }
    }
    Ok(findings)
}

fn diagnose_host(
    args: &HostDirArgs,
    host: &str,
    token: Option<String>,
    host_dir: &HostDir,
) -> Result<Vec<Finding>, Failure> {
    let token = token.map(|text| text.trim().parse::<JoinToken>()).transpose();
    let token = token.map_err(|e| Failure::new(Exit::Usage, e))?;
    let state_dir = host_dir.path().join("mesh").exists().then(|| MeshStateDir::open(&host_dir.path()));
    let state_dir = state_dir.and_then(Result::ok);
    // Without readable credentials this host trusts no other host. `mgmt doctor` without HOST reports why.
    let credentials = state_dir.as_ref().and_then(|state_dir| MemberCredentials::load(state_dir).ok().flatten());
    let trusted = match (&token, &credentials) {
        (Some(token), _) => TrustedCluster::of_token(token),
        (None, Some(credentials)) => TrustedCluster::of_member(credentials),
        (None, None) => TrustedCluster::default(),
    };
    runtime()?.block_on(async {
        let addresses = host_addresses(args, host, state_dir.as_ref()).await?;
        let attempts = addresses.iter().map(|address| async { (*address, doctor::try_connection(*address).await) });
        let results = futures_util::future::join_all(attempts).await;
        // One address that answers is enough. If none does, the problems of all are reported.
        let answer = results.iter().find(|(_, result)| matches!(result, ConnectionResult::Answered { .. }));
        let Some((address, result)) = answer else {
            return Ok(results
                .iter()
                .flat_map(|(address, result)| doctor::diagnose(*address, result, &trusted))
                .collect());
        };
        let mut findings = doctor::diagnose(*address, result, &trusted);
        if let Some(latency) = doctor::excessive_latency(*address).await {
            findings.push(Finding::good("latency", format!("these two hosts cannot both be masters: {latency}")));
        }
        if let (Some(token), ConnectionResult::Answered { who, .. }) = (&token, result) {
            findings.push(doctor::check_token(*address, token, &who.host).await);
        }
        Ok(findings)
    })
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| Failure::new(Exit::Unavailable, format!("cannot start: {e}")))
}

/// The addresses of a host: from the agent's member list, from the saved address book, or by name lookup.
async fn host_addresses(
    args: &HostDirArgs,
    host: &str,
    state_dir: Option<&MeshStateDir>,
) -> Result<Vec<SocketAddr>, Failure> {
    if let Some(address) = member_address(args, host) {
        return Ok(vec![address]);
    }
    let known_members = state_dir.map(address_book::load_address_book).unwrap_or_default();
    let member = known_members.into_values().find(|member| member.host == host);
    if let Some(member) = member.filter(|member| !member.addresses.is_empty()) {
        return Ok(member.addresses.into_iter().take(ADDRESSES_MAX).collect());
    }
    let seeds = seeds::parse_seeds(&[host.to_owned()]).map_err(|e| Failure::new(Exit::Usage, e))?;
    let resolved = seeds::resolve_seeds(&seeds).await;
    if resolved.addresses.is_empty() {
        return Err(Failure::new(Exit::Usage, resolved.missing.join("; ")));
    }
    Ok(resolved.addresses.into_iter().take(ADDRESSES_MAX).collect())
}

/// The address of a member as the running agent knows it.
fn member_address(args: &HostDirArgs, host: &str) -> Option<SocketAddr> {
    let list: MemberList = connect_to_agent(args).ok()?.request_mesh(MeshControlRequest::Members).ok()?;
    list.members.into_iter().find(|member| member.host == host)?.address?.parse().ok()
}
