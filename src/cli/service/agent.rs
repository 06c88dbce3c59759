//! `mgmt agent`: turns settings into a run that stays, and replaces its program when the run asks for that.

use std::path::Path;
use std::sync::Arc;

use mgmt_agent::exchange::cache_file::ExportCacheFile;
use mgmt_agent::kinds::per_boot::BootRecords;
use mgmt_agent::progress::ProgressLine;
use mgmt_agent::service::compiler::CodeStart;
use mgmt_agent::service::program::InstalledProgram;
use mgmt_agent::service::settings::enrolled_name::{check_machine, update_binding};
use mgmt_agent::service::settings::{LoadedSettings, MeshKeys, SettingsSource};
use mgmt_agent::settings::{GraphSource, RunSettings, ServiceStart};
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, HostDirArgs, LockedHostDir};
use mgmt_base::timer_divisor::TimerDivisor;
use mgmt_host::system::files::ignore_missing;
use mgmt_host::system::paths::normalize_path;
use mgmt_mesh::MeshSettings;
use mgmt_mesh::membership_mark::MembershipMark;
use mgmt_site::front_end::SourceCode;
use mgmt_site::site_files::{USUAL_GRAPH_FILE, graph_path};
use mgmt_store::model::record::FeatureLevels;
use rustix::process::{DumpableBehavior, set_dumpable_behavior, umask};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cli::args::{AgentArgs, MeshArgs};
use crate::cli::graph::{run, source, source_code};
use crate::cli::print;

pub(in crate::cli) fn run(
    args: &AgentArgs,
    progress: ProgressLine,
    start: Instant,
    versions: FeatureLevels,
) -> Result<Exit, Failure> {
    let settings_source = settings_source(args)?;
    if args.print_config {
        return print_settings(&settings_source.load());
    }
    let program = prepare_process()?;
    let OpenedHost { loaded, host_dir, state, may_be_clone } = open_host(&settings_source, &args.host_dir)?;
    let (settings, is_valid) = (loaded.settings(), loaded.problems.is_empty());
    let is_code = SourceCode::is_at(&settings.graph);
    let mut graph = GraphSource::File(if is_code { settings.graph.clone() } else { graph_path(&settings.graph) });
    let mut options = source::assemble_options(&graph, &host_dir.hostname)?;
    if !settings.graph.exists() && settings.graph.extension().is_some_and(|ending| ending == "d") {
        (options.directory, options.is_directory) = (settings.graph.clone(), true);
    }
    (options.noop, options.site) = (settings.noop, args.site.options());
    (options.site.facts.labels, options.site.follows_mesh) = (settings.labels.clone(), !settings.mesh.no_network);
    options.site.facts.address = settings.address;
    options.site.front_end.clone_from(&settings.puppet);
    let mut host = source::local_host(&host_dir, &graph, settings.noop)?;
    let services = Arc::get_mut(&mut host).expect("nothing else uses the host yet");
    services.is_service = true;
    // `mgmt apply --agent` may put a site there while the agent runs.
    services.protected_paths.push(normalize_path(&settings_source.site_directory().join(USUAL_GRAPH_FILE)));
    services.extensions = std::mem::take(&mut services.extensions).with(BootRecords::open(&host_dir.path()));
    // With a part of its keys, a host could found a mesh instead of joining one. A member needs none.
    let mesh = if is_valid { mesh_args(settings.mesh.clone()) } else { MeshArgs::default() };
    let compiler =
        source_code::prepare(&mut graph, &mut options, false, (state.directory(), settings.hostname.as_deref()))?;
    if let Some(compiler) = compiler.as_ref().filter(|compiler| compiler.last_notes().is_none()) {
        // It is the catalog of other code.
        ignore_missing(std::fs::remove_file(&compiler.file))
            .map_err(|error| Failure::new(Exit::Disk, format!("cannot remove {}: {error}", compiler.file.display())))?;
    }
    let run_settings = RunSettings {
        source_code: compiler.map(|compiler| CodeStart { compiler, compiled_files: None, failure: None }),
        mesh: Some(MeshSettings {
            mark: (!settings.mesh.no_network)
                .then(|| MembershipMark::new(&settings_source.file, &host_dir).copied(may_be_clone)),
            ..run::mesh_settings(&mesh, settings.mesh.no_network, &host_dir, versions)?
        }),
        timer_divisor: TimerDivisor::from_environment()?,
        mesh_converged: mesh.mesh_converged,
        known_exports: Arc::new(ExportCacheFile::in_directory(state.directory()).load()?.known),
        service: Some(ServiceStart {
            program: program.clone(),
            source: settings_source,
            settings: is_valid.then_some(settings),
        }),
        ..RunSettings::new(&host_dir, state, graph, options, progress)
    };
    let outcome = mgmt_agent::run::run(run_settings, &host, start)?;
    match outcome.restart {
        Some(is_usable) => {
            Err(Failure::new(Exit::Unavailable, format!("cannot restart: {}", program.restart(is_usable))))
        }
        // A failed resource is no failure of the unit.
        None => Ok(if outcome.outdated { Exit::Outdated } else { Exit::Done }),
    }
}

struct OpenedHost {
    loaded: LoadedSettings,
    host_dir: HostDir,
    state: LockedHostDir,
    /// The host was enrolled under another machine id.
    may_be_clone: bool,
}

/// Reads the settings, and locks the state of the host name that this machine may use.
fn open_host(source: &SettingsSource, args: &HostDirArgs) -> Result<OpenedHost, Failure> {
    let prefix = args.absolute_prefix()?;
    if let Err(error) = update_binding(source, &prefix) {
        tracing::warn!("cannot save the machine id in {}: {error}", prefix.display());
    }
    let mut loaded = source.load_whole();
    let mismatch = check_machine(&mut loaded, &prefix);
    let host_dir = HostDir::from_args(&HostDirArgs { hostname: loaded.settings().hostname, prefix: Some(prefix) })?;
    let state = LockedHostDir::acquire(&host_dir, None)?;
    if mismatch.is_none() {
        host_dir.remember_name(args);
    }
    Ok(OpenedHost { loaded, host_dir, state, may_be_clone: mismatch.is_some() })
}

fn prepare_process() -> Result<InstalledProgram, Failure> {
    run::prepare_process()?;
    umask(rustix::fs::Mode::from_raw_mode(0o022));
    // A core file would have secrets in it.
    let result = set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(Into::into)
        .and_then(|()| InstalledProgram::of_this_process());
    result.map_err(|error| Failure::new(Exit::Unavailable, format!("cannot prepare the process: {error}")))
}

fn mesh_args(keys: MeshKeys) -> MeshArgs {
    let MeshKeys { seeds, listen, token, token_file, expect, zone, new_cluster, leave_on_exit, mesh_converged, .. } =
        keys;
    let admit_for = keys.admit_for.map(std::time::Duration::from_secs);
    MeshArgs { seeds, listen, token, token_file, expect, admit_for, zone, new_cluster, leave_on_exit, mesh_converged }
}

fn settings_source(args: &AgentArgs) -> Result<SettingsSource, Failure> {
    let absolute = |path: &Path| {
        let path = std::path::absolute(path).map_err(|error| Failure::new(Exit::Usage, error))?;
        path.into_os_string()
            .into_string()
            .map_err(|path| Failure::new(Exit::Usage, format!("{path:?} is not valid UTF-8")))
    };
    let (mesh, puppet) = (&args.mesh, args.puppet.options());
    let options = [
        ("graph", json!(args.graph.as_deref().map(absolute).transpose()?)),
        ("hostname", json!(args.host_dir.hostname)),
        ("noop", json!(args.noop)),
        ("etcd.listen", json!(args.etcd_listen)),
        ("etcd.single_host", json!(args.etcd_single_host)),
        ("metrics.listen", json!(args.metrics.address()?)),
        ("puppet.only", json!(puppet.only)),
        ("puppet.except", json!(puppet.except)),
        ("puppet.collect_from", json!(puppet.collect_from)),
        (
            "puppet.modulepath",
            json!(puppet.module_path.iter().map(|path| absolute(path)).collect::<Result<Vec<_>, _>>()?),
        ),
        ("mesh.no_network", json!(args.no_network)),
        ("mesh.token_file", json!(mesh.token_file.as_deref().map(absolute).transpose()?)),
        ("mesh.seeds", json!(mesh.seeds)),
        ("mesh.listen", json!(mesh.listen)),
        ("mesh.token", json!(mesh.token)),
        ("mesh.expect", json!(mesh.expect)),
        ("mesh.admit_for", json!(mesh.admit_for.map(|duration| duration.as_secs()))),
        ("mesh.zone", json!(mesh.zone)),
        ("mesh.new_cluster", json!(mesh.new_cluster)),
        ("mesh.leave_on_exit", json!(mesh.leave_on_exit)),
        ("mesh.mesh_converged", json!(mesh.mesh_converged)),
    ];
    let given = options.into_iter().filter(|(_, value)| ![Value::Null, json!(false), json!([])].contains(value));
    let labels = args.site.facts.label.iter().map(|(name, value)| (format!("labels.{name}"), json!(value)));
    let file = if args.config.is_dir() { args.config.join("agent.yaml") } else { args.config.clone() };
    Ok(SettingsSource {
        file: absolute(&file)?.into(),
        options: given.map(|(key, value)| (key.to_owned(), value)).chain(labels).collect(),
    })
}

fn print_settings(loaded: &LoadedSettings) -> Result<Exit, Failure> {
    let line = |(key, value, place): (String, Value, &str)| {
        let setting = format!("{key}: {}", value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        format!("{}\n", Escaped(&format!("{setting:<40} # {place}")))
    };
    if !loaded.problems.is_empty() {
        return Err(Failure::new(
            Exit::Graph,
            format!("the agent changes nothing until its settings are corrected:\n{}", loaded.problems.join("\n")),
        ));
    }
    print::text(&loaded.shown().into_iter().map(line).collect::<String>(), &mut std::io::stdout()).map(|()| Exit::Done)
}
