//! The findings about the service on this host: its unit, its files, its pauses, its history and its resources.

use std::path::{Path, PathBuf};

use mgmt_agent::service::history::files::HistoryFiles;
use mgmt_agent::service::history::verify::verify_history;
use mgmt_agent::service::selector::ResourceSelector;
use mgmt_agent::service::settings::{SETTINGS_FILE, SettingsSource};
use mgmt_agent::service::trust::untrusted_file;
use mgmt_agent::service::unit::{LOCAL_UNIT, PACKAGED_UNITS, outdated_directives, sandbox_directives};
use mgmt_base::control::status::AgentStatus;
use mgmt_base::failure::Failure;
use mgmt_base::host_dir::HostDirArgs;
use mgmt_base::verdict::health_of_agent;
use mgmt_host::Machine;
use mgmt_host::system::files::paths_in;
use mgmt_mesh::admin::doctor::Finding;
use mgmt_site::site_files::is_graph_member;

use super::finding::ShownFinding;
use crate::cli::host::monitoring::notes;
use crate::cli::operate::local::OperatedHost;

/// `status` is `None` if no agent answers.
pub(super) fn check_service(args: &HostDirArgs, status: Option<&AgentStatus>) -> Vec<ShownFinding> {
    let mut shown = Vec::new();
    if let Some(status) = status {
        shown.extend(ShownFinding::of_health(&health_of_agent(status)));
        shown.extend(notes(args, status).into_iter().map(|note| ShownFinding::note("notes", note)));
        shown.extend(status.watches.origins_limitation.clone().map(|note| ShownFinding::note("origins", note)));
    }
    let mut findings = Vec::new();
    let results = [
        ("unit", check_unit(&mut findings)),
        ("graph", check_files(status, &mut findings)),
        ("state", check_pauses(args, &mut findings)),
    ];
    let failed = |check, failure: Failure| {
        Finding::warning(check, failure.to_string(), "fix the problem, and run mgmt doctor again")
    };
    for (check, result) in results {
        findings.extend(result.err().map(|failure| failed(check, failure)));
    }
    shown.extend(findings.into_iter().map(ShownFinding::from));
    shown.extend(history_finding(args).unwrap_or_else(|failure| Some(failed("history", failure).into())));
    shown
}

fn members(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    paths_in(directory).map_err(|error| Failure::path("read", directory, &error))
}

fn check_unit(findings: &mut Vec<Finding>) -> Result<(), Failure> {
    let machine = Machine::of_process();
    let mut units = std::iter::once(LOCAL_UNIT).chain(PACKAGED_UNITS).map(|unit| machine.path(unit));
    let Some(unit) = units.find(|unit| unit.exists()) else {
        return Ok(());
    };
    let read = |path: &Path| {
        std::fs::read(path).map(String::from_utf8_lossy_owned).map_err(|error| Failure::path("read", path, &error))
    };
    findings.push(match outdated_directives(&read(&unit)?).join(", ") {
        keys if keys.is_empty() => Finding::good("unit", format!("{} matches this mgmt version", unit.display())),
        keys => Finding::warning(
            "unit",
            format!("{} is outdated or was edited: it differs in {keys}", unit.display()),
            "use the unit from the package or from mgmt setup, and put your changes in a drop-in",
        ),
    });
    if !mgmt_agent::service::unit::is_enabled() {
        findings.push(Finding::warning("unit", "the agent does not start at boot", "systemctl enable mgmt"));
    }
    let mut files = vec![unit];
    for top in ["/etc", "/run", "/usr/lib"] {
        for name in ["mgmt.service.d", "service.d"] {
            let drop_ins = members(&machine.path(top).join("systemd/system").join(name))?;
            files.extend(drop_ins.into_iter().filter(|path| path.extension().is_some_and(|ending| ending == "conf")));
        }
    }
    for file in files {
        let keys = sandbox_directives(&read(&file)?).join(", ");
        if !keys.is_empty() {
            let remedy = "remove these settings: commands and package managers inherit them, and the host may not \
                 see the agent's changes";
            findings.push(Finding::bad(
                "sandbox",
                format!("{} confines the agent with {keys}", file.display()),
                remedy,
            ));
        }
    }
    Ok(())
}

fn check_files(status: Option<&AgentStatus>, findings: &mut Vec<Finding>) -> Result<(), Failure> {
    let loaded = SettingsSource { file: Machine::of_process().path(SETTINGS_FILE), options: Vec::new() }.load();
    if status.is_none() {
        findings.extend(
            loaded
                .problems
                .iter()
                .map(|problem| Finding::bad("settings", problem, "the agent changes nothing until this is fixed")),
        );
    }
    let graph = status.map_or(loaded.settings().graph, |status| PathBuf::from(&status.graph.file));
    let files = if graph.is_dir() { members(&graph)? } else { Vec::new() };
    let files = std::iter::once(&graph).chain(files.iter().filter(|path| is_graph_member(path)));
    findings.extend(
        untrusted_file(files).map(|why| Finding::warning("graph", why, "the agent will refuse to load this graph")),
    );
    Ok(())
}

fn check_pauses(args: &HostDirArgs, findings: &mut Vec<Finding>) -> Result<(), Failure> {
    let host = OperatedHost::find(args)?;
    let pauses = host.pauses.in_force()?;
    if !pauses.is_empty() {
        let index = host.index()?;
        for pause in pauses
            .iter()
            .filter(|pause| pause.target != ResourceSelector::Everything && pause.covered(&index).is_empty())
        {
            let target = &pause.target;
            findings.push(Finding::warning(
                "pauses",
                format!("{target} matches nothing, but is {pause}"),
                format!("mgmt resume '{target}'"),
            ));
        }
    }
    Ok(())
}

fn history_finding(args: &HostDirArgs) -> Result<Option<ShownFinding>, Failure> {
    let history = HistoryFiles::open(&OperatedHost::find(args)?.directory)?;
    Ok(history.0.exists().then(|| match verify_history(&history, None) {
        Ok(chain) => match chain.losses() {
            None => Finding::good("history", format!("complete up to entry {}", chain.head.seq)).into(),
            // Nothing can fill the gap. The agent warns of a new one until it restarts.
            Some(losses) => ShownFinding::note("history", format!("{losses}; they are in the journal: mgmt logs")),
        },
        Err(failure) => {
            let remedy = "compare the history with the journal; to start a new history, move its directory away";
            Finding::warning("history", failure.to_string(), remedy).into()
        }
    }))
}
