//! Finds out what a host is. Changes nothing.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::service::program::RUNNING_PROGRAM;
use mgmt_agent::service::unit::{LOCAL_UNIT, PACKAGED_UNITS, SETUP_PROGRAM, UNIT_MARK, is_enabled};
use mgmt_agent::service_view::ServiceView;
use mgmt_base::control::connect_to_agent;
use mgmt_base::control::status::AgentStatus;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs};
use mgmt_base::host_name;
use mgmt_base::release::parse_program_version;
use mgmt_consensus::disk::files::FsDisk;
use mgmt_consensus::identity::{self, IdentityFile, PeerIdentity};
use mgmt_host::system::files::paths_in;
use mgmt_mesh::members::versions::SUPPORTED_LEVELS;
use mgmt_site::facts::{FactSettings, HostFacts};
use mgmt_site::site_files::{is_graph_directory, is_graph_member};

use crate::ssh::protocol::{InstalledService, Survey};

use super::places::PREFIX;

const PACKAGED_PROGRAM: &str = "/usr/bin/mgmt";

fn service_view() -> Result<ServiceView, Failure> {
    ServiceView::find(&HostDirArgs { hostname: None, prefix: Some(PREFIX.into()) })
}

/// The name of the list, unless the host has state under another one. Pauses and undo copies belong to a name.
pub(super) fn choose_name(listed: Option<String>) -> Result<String, Failure> {
    let (view, prefix) = (service_view()?, Path::new(PREFIX));
    let own = match view.machine_mismatch() {
        None => view.hostname().or_else(|| host_name::name_in_use(prefix)),
        // The state belongs to the original, so a clone may have any other name.
        Some(mismatch) => {
            let name = listed.clone().unwrap_or_else(host_name::machine_name);
            if name == mismatch.original || host_name::member_names(prefix).contains(&name) {
                return Err(Failure::new(Exit::Usage, &mismatch.message));
            }
            None
        }
    };
    let name = match (listed, own) {
        (Some(listed), Some(own)) if listed != own => {
            let remedy = format!("list it as {own}=TARGET. To rename the host, stop its agent, and move {PREFIX} away");
            return Err(Failure::new(
                Exit::Usage,
                format!("the host already has mgmt state under the name {own}: {remedy}"),
            ));
        }
        (listed, own) => own.or(listed).unwrap_or_else(host_name::machine_name),
    };
    match host_name::resolve(Some(&name), None) {
        Ok(name) if !host_name::is_same_host(&name, "localhost") => Ok(name),
        _ => Err(Failure::new(
            Exit::Usage,
            format!("the hostname '{name}' cannot be used: give the host a name with NAME=TARGET"),
        )),
    }
}

/// The program of the service, and whether a package has installed it. Fails where its name belongs to something else.
pub(super) fn installed_program() -> Result<Option<(&'static str, bool)>, String> {
    let text = |unit: &str| std::fs::read(unit).ok().map(String::from_utf8_lossy_owned);
    let foreign = |unit: &str| Err(format!("{unit} is masked, or belongs to a different program: move it away first"));
    let packaged = PACKAGED_UNITS.into_iter().find_map(|unit| Some((unit, text(unit)?)));
    match (text(LOCAL_UNIT), packaged) {
        (Some(local), _) if local.starts_with(UNIT_MARK) => Ok(Some((SETUP_PROGRAM, false))),
        (Some(local), packaged) if packaged.is_none() || !local.contains("mgmt agent") => foreign(LOCAL_UNIT),
        (_, Some((_, text))) if text.contains("mgmt agent") => Ok(Some((PACKAGED_PROGRAM, true))),
        (_, Some((unit, _))) => foreign(unit),
        _ if Path::new(SETUP_PROGRAM).symlink_metadata().is_ok() && !is_this_program(SETUP_PROGRAM) => Err(format!(
            "installing the agent would overwrite a different binary at {SETUP_PROGRAM}: move it away first"
        )),
        _ => Ok(None),
    }
}

pub(super) fn is_this_program(path: impl AsRef<Path>) -> bool {
    let size = |path: &Path| path.metadata().ok().map(|file| file.len());
    let (own, other) = (Path::new(RUNNING_PROGRAM), path.as_ref());
    size(own) == size(other)
        && std::fs::read(own).ok().zip(std::fs::read(other).ok()).is_some_and(|(own, other)| own == other)
}

/// `None` if the program does not run. Starting its service then fails with the reason.
fn version_of(program: &str) -> Option<String> {
    let output = Command::new(program).arg("--version").output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).strip_prefix("mgmt ")?.split_whitespace().next()?.to_owned())
}

pub(super) fn agent_status(host_dir: &HostDir) -> Option<AgentStatus> {
    let args = host_dir.to_args();
    connect_to_agent(&args).and_then(|agent| agent.local_status()).ok()
}

pub(super) fn survey(host_dir: &HostDir) -> Result<Survey, Failure> {
    let (view, deploys, agent) = (service_view()?, DeployDirectory::new(&host_dir.path()), agent_status(host_dir));
    let facts = HostFacts::collect(&FactSettings::default());
    let is_reachable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };
    let mut addresses: Vec<_> = facts.addresses.values().flatten().copied().filter(is_reachable).collect();
    addresses.sort_by_key(|address| (Some(*address) != facts.address, address.is_ipv6()));
    let installed = installed_program();
    let service = installed.clone().ok().flatten().map(|(program, is_packaged)| {
        let is_current =
            is_this_program(agent.as_ref().map_or(program.into(), |agent| format!("/proc/{}/exe", agent.pid)));
        let stopped_version = if is_current || agent.is_some() { None } else { version_of(program) };
        InstalledService { is_enabled: is_enabled(), is_packaged, is_current, stopped_version }
    });
    let is_newer = |agent: &AgentStatus| {
        parse_program_version(&agent.version) > parse_program_version(env!("CARGO_PKG_VERSION"))
            || agent.mesh.as_ref().is_some_and(|mesh| mesh.level > SUPPORTED_LEVELS.max)
    };
    let (identity, given) = (load_identity(host_dir)?, deploys.labels()?.unwrap_or_default());
    Ok(Survey {
        name: host_dir.hostname.clone(),
        machine_name: host_name::machine_name(),
        machine_id: host_name::machine_id(),
        facts: facts.to_json().as_object().cloned().unwrap_or_default(),
        addresses,
        has_systemd: matches!(sd_notify::booted(), Ok(true)),
        service,
        obstacle: installed.err(),
        graph_files: view.settings().map(|settings| graph_files(&settings.graph)).transpose()?.unwrap_or_default(),
        cluster: identity.as_ref().map(|own| own.cluster.to_string()),
        peer: identity.map(|own| own.peer.to_string()),
        has_joined_before: !given.peer.is_empty(),
        obeys: view.settings().and_then(|settings| settings.obey.clone()).or(deploys.obedience()?),
        labels: given.labels,
        own_labels: view.settings().map(|settings| settings.labels.clone()).unwrap_or_default(),
        is_newer: agent.as_ref().is_some_and(is_newer),
        agent,
    })
}

fn graph_files(graph: &Path) -> Result<Vec<String>, Failure> {
    let files: Vec<PathBuf> = if is_graph_directory(graph) {
        let paths = paths_in(graph).map_err(|error| Failure::path("read", graph, &error))?;
        paths.into_iter().filter(|path| is_graph_member(path)).collect()
    } else {
        graph.exists().then(|| graph.to_owned()).into_iter().collect()
    };
    Ok(files.iter().map(|path| path.strip_prefix("/etc/mgmt").unwrap_or(path).display().to_string()).collect())
}

fn load_identity(host_dir: &HostDir) -> Result<Option<PeerIdentity>, Failure> {
    let path = host_dir.path().join(identity::FILE);
    let unreadable = |why: &dyn std::fmt::Display| {
        Failure::new(Exit::Disk, format!("cannot read {}: {why}. Run `mgmt doctor` there", path.display()))
    };
    if !path.exists() {
        return Ok(None);
    }
    let disk = FsDisk::open(&host_dir.path()).map_err(|error| unreadable(&error))?;
    match identity::load(&disk).map_err(|error| unreadable(&error))? {
        IdentityFile::Missing => Ok(None),
        IdentityFile::Valid(identity) => Ok(Some(identity)),
        IdentityFile::Damaged(why) => Err(unreadable(&why)),
    }
}
