//! Makes this host a member with a service, and ends that, with the commands that an operator would type.
//! Each step can be repeated.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use mgmt_agent::deploy::host::directory::DeployDirectory;
use mgmt_agent::exchange::cache_file::ExportCacheFile;
use mgmt_agent::run::state_files::refuse_newer;
use mgmt_agent::service::record::ServiceRecord;
use mgmt_agent::service::settings::enrolled_name::update_binding;
use mgmt_agent::service::settings::{SETTINGS_FILE, SettingsSource};
use mgmt_base::attempts::attempts;
use mgmt_base::control::status::{AgentStatus, MeshStage};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, LockedHostDir};
use mgmt_base::host_name;
use mgmt_consensus::identity;
use mgmt_host::system::files::{Durability, ignore_missing, replace_file};
use mgmt_mesh::discovery::seeds::DEFAULT_PORT;
use mgmt_mesh::members::versions::check_formats;
use mgmt_mesh::membership_mark::MembershipMark;
use mgmt_mesh::state_dir::MeshStateDir;

use crate::ssh::protocol::{Enrollment, Membership, Survey};

use super::survey::{agent_status, installed_program, is_this_program, survey};

/// It names no mesh: a host that has lost its state must not found one.
const SETTINGS: &str = "/etc/mgmt/agent.d/00-enroll.yaml";
/// An agent lets running resources finish before another program takes over.
const START_TIME_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn failed(why: String) -> Failure {
    Failure::new(Exit::Failed, why)
}

/// Runs a command. A token is in `input`, where no process list shows it.
fn run(program: &str, arguments: &[&str], input: &str) -> Result<(), Failure> {
    let mut command = Command::new(program);
    command.args(arguments).env_remove("MGMT_PREFIX").env_remove("STATE_DIRECTORY");
    let output =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().and_then(|mut child| {
            // A command that has failed before reading says why.
            child.stdin.take().map(|mut pipe| pipe.write_all(input.as_bytes()));
            child.wait_with_output()
        });
    let output = output.map_err(|error| failed(format!("cannot run {program}: {error}")))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let last =
        errors.lines().rfind(|line| !line.trim().is_empty()).map(|line| line.trim_start_matches("error: ").to_owned());
    match output.status.success() {
        true => Ok(()),
        false => Err(failed(format!("{}: {}", arguments[0], last.unwrap_or_else(|| output.status.to_string())))),
    }
}

fn own_program() -> Result<String, Failure> {
    let path = std::env::current_exe().map_err(|error| failed(format!("cannot find the mgmt binary: {error}")))?;
    Ok(path.to_string_lossy().into_owned())
}

pub(super) fn enroll(host_dir: &HostDir, enrollment: &Enrollment) -> Result<Survey, Failure> {
    let (before, installed) = (survey(host_dir)?, installed_program().map_err(failed)?.map(|(program, _)| program));
    // The program that is installed has to be able to read the state.
    let program = installed.map_or_else(own_program, |program| Ok(program.to_owned()))?;
    let settings = SettingsSource { file: SETTINGS_FILE.into(), options: Vec::new() };
    host_name::remember(&host_dir.prefix, &host_dir.hostname)
        .and_then(|()| update_binding(&settings, &host_dir.prefix))
        .map_err(|error| Failure::path("write to", &host_dir.prefix, &error))?;
    let obey = || match &before.obeys {
        Some(site) if site.id == enrollment.site.id => Ok(()),
        _ => run(&program, &["obey", &enrollment.site.to_string(), "--hostname", &host_dir.hostname], ""),
    };
    let changed = match &enrollment.membership {
        Membership::Keep => obey(),
        membership => {
            if installed.is_some() {
                run("systemctl", &["stop", "mgmt"], "")?;
            }
            // A second run knows its own mesh by a member that obeys its site.
            let founds = matches!(membership, Membership::Found { .. });
            let first = if founds { obey() } else { Ok(()) };
            first.and_then(|()| become_member(host_dir, enrollment, &program, &before)).and_then(|()| obey())
        }
    };
    let started = match installed {
        Some(_) => run("systemctl", &["enable", "--now", "mgmt"], ""),
        None if changed.is_ok() => run(&program, &["setup"], ""),
        None => Ok(()),
    };
    changed.and(started)?;
    await_agent(host_dir, "the agent is still not running as a mesh member", |agent| {
        agent.mesh.as_ref().is_some_and(|mesh| mesh.node.is_some())
    })
}

fn become_member(host_dir: &HostDir, enrollment: &Enrollment, program: &str, before: &Survey) -> Result<(), Failure> {
    let name = (before.name != before.machine_name).then(|| format!("hostname: '{}'\n", before.name));
    let address = enrollment.address.filter(|address| Some(address) != before.addresses.first());
    let settings: String = name.into_iter().chain(address.map(|address| format!("address: '{address}'\n"))).collect();
    write_settings(&settings).map_err(|error| Failure::path("write", Path::new(SETTINGS), &error))?;
    // After the settings: on a clone, they had the original's name until now.
    host_name::bind_to_machine(&host_dir.prefix, &host_dir.hostname)
        .map_err(|error| Failure::path("write to", &host_dir.prefix, &error))?;
    let listen = enrollment.address.map(|address| format!("--listen={}", SocketAddr::new(address, DEFAULT_PORT)));
    let (words, input) = match &enrollment.membership {
        Membership::Keep => return Ok(()),
        Membership::Found { labels } => {
            DeployDirectory::new(&host_dir.path()).give_labels(labels.clone())?;
            // Its first token is not used.
            ("cluster init --role=agent --uses=1 --ttl=1".to_owned(), "")
        }
        Membership::Join { seeds, token } => (format!("join - --seeds={}", seeds.join(",")), &**token),
    };
    let words: Vec<_> = words.split(' ').chain(listen.as_deref()).chain(["--hostname", &host_dir.hostname]).collect();
    run(program, &words, input)
}

fn write_settings(settings: &str) -> std::io::Result<()> {
    if settings.is_empty() {
        return ignore_missing(std::fs::remove_file(SETTINGS));
    }
    let (path, text) = (Path::new(SETTINGS), format!("# Written by mgmt enroll.\n{settings}"));
    path.parent().into_iter().try_for_each(std::fs::create_dir_all)?;
    replace_file(path, 0o644, Durability::Durable, |file| file.write_all(text.as_bytes())).map(drop)
}

/// `setup` returns while the old program still runs.
pub(super) fn upgrade(host_dir: &HostDir) -> Result<Survey, Failure> {
    run(&own_program()?, &["setup"], "")?;
    await_agent(host_dir, "the upgraded agent is still not running as a mesh member", |agent| {
        agent.mesh.as_ref().is_some_and(|mesh| mesh.stage == MeshStage::Member && mesh.quorum)
            && is_this_program(format!("/proc/{}/exe", agent.pid))
    })
}

pub(super) fn check_withdrawal(host_dir: &HostDir) -> Result<(), Failure> {
    let directory = host_dir.path();
    // An agent that runs tells its version in the survey.
    if directory.join(identity::FILE).exists() && agent_status(host_dir).is_none() {
        refuse_newer(&directory)?;
        check_formats(&directory)?;
    }
    // The timer that guards a trial would take the end of the service for a fault of the version.
    let Some(verification) = DeployDirectory::new(&directory).state()?.verification else { return Ok(()) };
    let why = format!(
        "the host is verifying version {}: try again when verification has finished",
        verification.manifest.number
    );
    Err(Failure::new(Exit::TryAgain, why))
}

/// The obedience ends last: by it, a second run knows that something is left to do.
pub(super) fn withdraw(host_dir: &HostDir) -> Result<Survey, Failure> {
    check_withdrawal(host_dir)?;
    let (installed, directory) = (installed_program().map_err(failed)?, host_dir.path());
    if installed.is_some() {
        run("systemctl", &["disable", "--now", "mgmt"], "")?;
    }
    // This fails while any agent runs.
    let state = LockedHostDir::acquire(host_dir, None)?;
    ignore_missing(std::fs::remove_file(directory.join(identity::FILE)))
        .and_then(|()| MeshStateDir::open(&directory)?.clear())
        .map_err(|error| Failure::path("remove the membership from", &directory, &error))?;
    drop(state);
    MembershipMark::new(Path::new(SETTINGS_FILE), host_dir).clear()?;
    write_settings("").map_err(|error| Failure::path("remove", Path::new(SETTINGS), &error))?;
    let is_own = installed.is_some_and(|(_, is_packaged)| !is_packaged);
    run(&own_program()?, &["setup", if is_own { "--remove" } else { "--forget-service" }], "")?;
    ServiceRecord::remove(&directory)
        .and_then(|()| host_name::unbind(&host_dir.prefix))
        .and_then(|()| ExportCacheFile::in_directory(&directory).remove())
        .and_then(|()| DeployDirectory::new(&directory).forget_site())
        .map_err(|error| Failure::path("remove the site from", &directory, &error))?;
    survey(host_dir)
}

fn await_agent(host_dir: &HostDir, problem: &str, is_ready: impl Fn(&AgentStatus) -> bool) -> Result<Survey, Failure> {
    if !attempts(START_TIME_MAX, POLL_INTERVAL).any(|()| agent_status(host_dir).is_some_and(|agent| is_ready(&agent))) {
        let seconds = START_TIME_MAX.as_secs();
        return Err(failed(format!("{problem} after {seconds} s: see `mgmt doctor` and `mgmt logs` there")));
    }
    survey(host_dir)
}
