//! Reads a graph without running it: for this host, or for the hosts of a fleet with what they would announce.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_agent::kinds::KINDS;
use mgmt_agent::settings::GraphSource;
use mgmt_base::control::ControlClient;
use mgmt_base::control::members::MeshFacts;
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::diagnostic::suggest_word;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::{HostDir, resolve_hostname, system_prefix};
use mgmt_fleet::login::terminal::ask_secret;
use mgmt_host::HostServices;
use mgmt_mesh::state_dir::has_certificate;
use mgmt_site::assemble::options::SiteOptions;
use mgmt_site::assemble::{self, AssembleOptions, AssembledGraph, GraphSite, KnownExports};
use mgmt_site::document;
use mgmt_site::fleet::Fleet;
use mgmt_site::mesh_values::MeshValues;
use mgmt_site::secrets::OperatorIdentities;

use crate::cli::args::FleetArgs;
use crate::cli::graph::{source, source_code};

/// Most rounds in which hosts announce something new.
const ROUNDS_MAX: usize = 20;

/// Opens graphs. No state is read or written, so it needs no privileges.
pub struct SiteReader {
    /// The host that is meant if there is only one.
    pub hostname: String,
    /// The values, labels and keys.
    pub options: SiteOptions,
    /// All graphs share it, because a user has a limited number of inotify instances.
    host: Arc<HostServices>,
}

/// A graph that can be assembled for any host.
pub struct OpenedSite {
    /// Its files.
    pub site: GraphSite,
    /// How it is read.
    pub options: AssembleOptions,
    host: Arc<HostServices>,
}

impl SiteReader {
    /// # Errors
    /// The host name or a key cannot be used.
    pub fn new(args: &FleetArgs) -> Result<Self, Failure> {
        let hostname = resolve_hostname(args.agent.host_dir.hostname.as_deref())?;
        let host = source::local_host(
            &HostDir { hostname: hostname.clone(), prefix: system_prefix() },
            &GraphSource::Empty,
            true,
        )?;
        Ok(Self {
            hostname,
            options: SiteOptions { identities: read_identities(&args.identity)?, ..args.site.options() },
            host,
        })
    }

    /// # Errors
    /// There is no current directory.
    pub fn open(&self, file: &Path) -> Result<OpenedSite, Failure> {
        let options = source::assemble_options(&GraphSource::File(file.into()), &self.hostname)?;
        Ok(OpenedSite {
            site: GraphSite::open(file),
            options: AssembleOptions { site: self.options.clone(), ..options },
            host: Arc::clone(&self.host),
        })
    }
}

impl OpenedSite {
    /// Turns source code at this path into its catalog, which lasts as long as the result.
    ///
    /// # Errors
    /// It cannot be compiled.
    pub fn compile_source_code(
        &mut self,
        path: &Path,
        is_asked_for: bool,
        node: Option<&str>,
    ) -> Result<Option<tempfile::TempDir>, Failure> {
        let (mut source, known) = (GraphSource::File(path.to_owned()), KnownExports::default());
        let directory =
            source_code::compile_for_now(&mut source, &mut self.options, (is_asked_for, node), &known, &self.host)?;
        if let (Some(_), Some(catalog)) = (&directory, source.file()) {
            self.site = GraphSite::open(catalog);
        }
        Ok(directory)
    }

    /// Assembles the graph with the facts and files of this machine.
    pub fn assemble_here(&mut self, known: &KnownExports) -> AssembledGraph {
        let assembled = assemble::assemble(&mut self.site, &self.options, known, KINDS, &self.host);
        source::warn_of_writers(&self.site);
        assembled
    }

    /// Assembles the graph for a host of a fleet.
    pub fn assemble_for(&mut self, host: &str, fleet: &Fleet, mesh: &Arc<MeshValues>) -> AssembledGraph {
        let (mut options, assumed) =
            (AssembleOptions { hostname: host.to_owned(), ..self.options.clone() }, fleet.assume(host, mesh));
        let labels = assumed.facts["labels"].as_object().into_iter().flatten();
        options
            .site
            .facts
            .labels
            .extend(labels.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))));
        options.site.other_host = Some(Arc::new(assumed));
        assemble::assemble(&mut self.site, &options, &KnownExports::default(), KINDS, &self.host)
    }

    /// The mesh when no host announces anything new any more.
    ///
    /// # Errors
    /// That never happens.
    pub fn settle(&mut self, fleet: &Fleet) -> Result<Arc<MeshValues>, Failure> {
        let was_review = std::mem::take(&mut self.options.site.is_review);
        let mut mesh = Arc::new(fleet.mesh());
        for _ in 0..ROUNDS_MAX {
            let (mut next, mut is_read) = (fleet.mesh(), false);
            for (host, member) in &mut next.hosts {
                let exchange = self.assemble_for(host, fleet, &mesh).exchange;
                let known = |(name, value): (String, Option<String>)| Some((name, value?.into_bytes().into()));
                is_read |= !exchange.collected_kinds.is_empty();
                member.maps = exchange.announcements.into_iter().flatten().filter_map(known).collect();
                next.keys.extend(exchange.written_keys.into_iter().filter_map(known));
            }
            if next == *mesh || !is_read {
                self.options.site.is_review = was_review;
                return Ok(mesh);
            }
            mesh = Arc::new(next);
        }
        let file = &self.options.file;
        Err(Failure::new(
            Exit::Graph,
            format!(
                "{file}: announced values still change after {ROUNDS_MAX} rounds: a kv resource depends on its own \
                 value"
            ),
        ))
    }
}

/// The fleet in the file of `--mesh`, or else that of the running agent.
///
/// # Errors
/// The file is wrong, or there is no mesh.
pub fn load_fleet(args: &FleetArgs) -> Result<Fleet, Failure> {
    if let Some(path) = &args.mesh {
        return document::read(path)
            .and_then(|bytes| Fleet::parse(&bytes))
            .map_err(|problem| Failure::new(Exit::Graph, problem.line(&path.display().to_string())));
    }
    let answer = args.agent.connect().and_then(|agent| agent.request_mesh(MeshControlRequest::Facts));
    let MeshFacts { hosts, silent } = answer.map_err(|failure| {
        if single_host(args).is_some() {
            let remedy = "leave out --all-hosts, or list the hosts in a file: --mesh fleet.yaml";
            return Failure::new(failure.exit, format!("no other hosts are known here: {remedy}"));
        }
        Failure::new(
            failure.exit,
            format!("cannot list the hosts: {failure}. You can also list them in a file: --mesh fleet.yaml"),
        )
    })?;
    let mut fleet = Fleet::default();
    (fleet.hosts, fleet.silent) = (hosts, silent);
    Ok(fleet)
}

/// The name of this host, if it is in no mesh and the command leads to none. After any failure that is not certain, and
/// [`load_fleet`] reports it.
pub fn single_host(args: &FleetArgs) -> Option<String> {
    if args.mesh.is_some() || args.agent.via.site.is_some() {
        return None;
    }
    let agent = args.agent.reach().ok().filter(|agent| agent.remote().is_none())?;
    let mut host_dir = HostDir::from_args(&args.agent.host_dir).ok()?;
    match agent.connect().map(ControlClient::local_status) {
        Ok(Ok(status)) if status.mesh.is_none() => host_dir.hostname = status.hostname,
        // With another name, the key of this machine would pass for the key of that host.
        Err(failure) if failure.exit == Exit::Unavailable && args.agent.host_dir.hostname.is_none() => {}
        _ => return None,
    }
    (!has_certificate(&host_dir.path()).ok()?).then_some(host_dir.hostname)
}

/// Checks that a host is in a fleet.
///
/// # Errors
/// It is not.
pub fn check_member(fleet: &Fleet, host: &str) -> Result<(), Failure> {
    if fleet.hosts.contains_key(host) {
        return Ok(());
    }
    let hint = suggest_word(host, fleet.hosts.keys().map(String::as_str));
    Err(Failure::new(
        Exit::Usage,
        format!("'{host}' is not listed in the --mesh file: select a host with --hostname ({hint})"),
    ))
}

/// Reads private keys, and asks for their passphrases.
///
/// # Errors
/// One of them cannot be used.
pub fn read_identities(paths: &[PathBuf]) -> Result<OperatorIdentities, Failure> {
    let mut identities = OperatorIdentities::default();
    for path in paths {
        let failure = |why: &str| Failure::new(Exit::Usage, format!("cannot use the key {}: {why}", path.display()));
        let text = document::read_text(path).map_err(|problem| failure(&problem.message))?;
        identities.add(&text, || ask_secret(&format!("Passphrase for {}", path.display())).ok()).map_err(failure)?;
    }
    Ok(identities)
}
