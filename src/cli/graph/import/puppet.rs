//! `mgmt import` for a Puppet catalog: checks the graph file, writes the files beside it, and prints it.

use std::collections::HashSet;
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_agent::kinds::KINDS;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_engine::graph::Edge;
use mgmt_engine::{Graph, Meta};
use mgmt_host::HostServices;
use mgmt_site::assemble::{self, AssembleOptions, KnownExports};
use mgmt_site::front_end::FrontEndOptions;
use mgmt_site::puppet::import::{SideFile, needed_edges, write_graph};

use crate::cli::graph::problems::print_problems;
use crate::cli::print;

pub(super) fn run(
    bytes: &[u8],
    options: &AssembleOptions,
    files: Option<&Path>,
    host: &Arc<HostServices>,
    out: &mut dyn Write,
) -> Result<Exit, Failure> {
    let assembled = assemble::parse_and_assemble(bytes, options, &KnownExports::default(), KINDS, host);
    print_problems(&assembled.problems);
    let (Some(graph), Some(catalog)) = (&assembled.graph, &assembled.expansion.translation) else {
        return Ok(Exit::Graph);
    };
    let mut plain = options.clone();
    plain.site.front_end = FrontEndOptions::default();
    let read_back = |edges: &[Edge]| {
        let text = write_graph(catalog, graph, edges, None).0;
        assemble::parse_and_assemble(text.as_bytes(), &plain, &KnownExports::default(), KINDS, host)
    };
    // What a package ships depends on the host, so its edges are written.
    let automatic = assemble::automatic_edges(graph, &assembled.relations).into_iter();
    let automatic = automatic.filter(|edge| !graph.vertices()[edge.from].resource.traits().installs_package);
    let automatic: HashSet<_> = automatic.map(|edge| (edge.from, edge.to)).collect();
    let mut edges = needed_edges(graph, &automatic);
    let mut again = read_back(&edges);
    if again.graph.as_ref().is_some_and(|again| has_lost_edges(graph, again, &automatic)) {
        edges = needed_edges(graph, &HashSet::new());
        again = read_back(&edges);
    }
    if let Some(difference) = again.graph.as_ref().map_or(Some("it".to_owned()), |again| difference(graph, again)) {
        let problems =
            again.problems.shown().iter().map(|problem| format!("; {}: {}", problem.subject, problem.message));
        let reason: String = problems.take(usize::from(again.graph.is_none())).collect();
        let message = format!("{} cannot be converted: {difference} would not be the same{reason}", options.file);
        return Err(Failure::new(Exit::Graph, message));
    }
    let (directory, written_as) = side_directory(files)?;
    let (text, side_files) = write_graph(catalog, graph, &edges, Some(&written_as));
    store(&directory, &side_files)?;
    if assembled.needs_mesh {
        tracing::warn!(
            "exports and collectors are not converted: the graph contains the resources collected at compile time"
        );
    }
    print::text(&text, out).map(|()| Exit::Done)
}

/// Whether a declared dependency that was left to the automatic edges has yielded to another one of them.
fn has_lost_edges(old: &Graph, new: &Graph, automatic: &HashSet<(usize, usize)>) -> bool {
    let present: HashSet<_> = new.edges().iter().map(|edge| (Some(edge.from), Some(edge.to))).collect();
    let number = |old_number: usize| new.number(&old.vertices()[old_number].id);
    let mut left = old.edges().iter().filter(|edge| !edge.automatic && automatic.contains(&(edge.from, edge.to)));
    left.any(|edge| !edge.order_only && !present.contains(&(number(edge.from), number(edge.to))))
}

/// The first resource that differs.
fn difference(old: &Graph, new: &Graph) -> Option<String> {
    let differs = |vertex: &&mgmt_engine::Vertex| {
        let other = new.number(&vertex.id).map(|number| &new.vertices()[number]);
        let meta = Meta { origin: None, ..vertex.meta.clone() };
        !other.is_some_and(|other| other.meta == meta && other.resource.equals(&*vertex.resource))
    };
    old.vertices().iter().find(differs).map(|vertex| vertex.id.to_string())
}

/// The directory for the files, and its name in the graph file.
fn side_directory(given: Option<&Path>) -> Result<(PathBuf, String), Failure> {
    let absolute = |path: &Path| std::path::absolute(path).map_err(|error| Failure::new(Exit::Usage, error));
    let output = std::fs::read_link("/proc/self/fd/1").ok().filter(|path| path.is_file());
    let beside =
        output.and_then(|path| path.parent().map(Path::to_owned)).map_or_else(|| absolute(Path::new(".")), Ok)?;
    let directory = given.map_or_else(|| Ok(beside.join("files")), absolute)?;
    let written_as = directory.strip_prefix(&beside).unwrap_or(&directory).to_string_lossy().into_owned();
    Ok((directory, if written_as.is_empty() { ".".to_owned() } else { written_as }))
}

/// Replaces no file, because a person may have edited it since an earlier import.
fn store(directory: &Path, files: &[SideFile]) -> Result<(), Failure> {
    for file in files {
        let path = directory.join(&file.name);
        if path.symlink_metadata().is_ok() && std::fs::read(&path).ok().as_ref() != Some(&file.bytes) {
            let message = format!(
                "{} exists with different contents: remove it, or choose another directory with --files DIR",
                path.display()
            );
            return Err(Failure::new(Exit::CannotCreate, message));
        }
    }
    for file in files {
        let path = directory.join(&file.name);
        let write = || -> io::Result<()> {
            let mode = if file.is_private { 0o600 } else { 0o644 };
            std::fs::create_dir_all(path.parent().unwrap_or(directory))?;
            match std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                opened => opened?.write_all(&file.bytes)?,
            }
            // A new copy gets these bits, so they must not depend on the umask.
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))
        };
        write()
            .map_err(|error| Failure::new(Exit::CannotCreate, format!("cannot write {}: {error}", path.display())))?;
    }
    if !files.is_empty() {
        let private = files.iter().filter(|file| file.is_private).count();
        tracing::info!(
            "wrote {} to {}, {private} of them private",
            counted(files.len() as u64, "file"),
            directory.display()
        );
    }
    Ok(())
}
