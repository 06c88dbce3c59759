//! What no expansion shows: mistakes in the files that only other hosts read, and graph files that no host reads.

use std::path::{Path, PathBuf};

use mgmt_agent::service_view::ServiceView;
use mgmt_base::diagnostic::Severity;
use mgmt_base::failure::{Exit, Failure};
use mgmt_host::system::paths::normalize_path;
use mgmt_site::assemble::expand::{NamedFiles, UnreadFiles};
use mgmt_site::assemble::{GraphSite, KnownExports};
use mgmt_site::document;
use mgmt_site::site_files::graph_path;

use super::fleet::SiteReader;

#[derive(Default)]
pub(super) struct SiteReview {
    pub(super) warnings: Vec<String>,
    /// The modules that are not YAML. Other mistakes may depend on the values of their hosts.
    pub(super) errors: Vec<String>,
}

/// Reviews a site that was assembled without errors. `given` are all graphs of the command line.
pub(super) fn review_site(
    site: &GraphSite,
    reader: &SiteReader,
    service: &ServiceView,
    given: &[String],
) -> Result<SiteReview, Failure> {
    let Some(root) = site.path() else { return Ok(SiteReview::default()) };
    let here = std::env::current_dir().unwrap_or_default();
    let shown = |path: &Path| path.strip_prefix(&here).unwrap_or(path).to_owned();
    // Only a site that was expanded has modules, layers and templates.
    let named = NamedFiles::of(site.host_inputs().map(|_| root.to_owned()));
    let problems =
        named.problems().map_err(|error| Failure::new(Exit::Unavailable, format!("cannot start a thread: {error}")))?;
    let mut warnings: Vec<_> =
        problems.iter().map(|(file, problem)| problem.line(&shown(file).to_string_lossy()).to_string()).collect();
    let mut errors = Vec::new();
    for path in named.graphs.difference(&site.paths().iter().map(|path| normalize_path(path)).collect()) {
        if let Ok(Err(problem)) = document::read(path).map(|bytes| document::parse(&bytes)) {
            errors.push(problem.line(&shown(path).to_string_lossy()).to_string());
            continue;
        }
        let mut module = reader.open(&shown(path))?;
        let options = &mut module.options.site;
        (options.is_for_no_host, options.is_review, options.set) = (true, true, Vec::new());
        let assembled = module.assemble_here(&KnownExports::default());
        if assembled.declares_name && assembled.graph.is_some() {
            warnings.push(format!(
                "{} has `graph:`, and cannot be a module: convert it with `mgmt import`",
                module.options.file
            ));
        }
        // The caller marks each line as a warning.
        let problems = assembled.problems.shown().iter().filter(|problem| problem.severity != Severity::Note);
        warnings.extend(problems.map(|problem| assembled.problems.headline(problem)));
    }
    let given: Vec<PathBuf> =
        given.iter().filter(|file| *file != "-").map(|file| graph_path(&here.join(file))).collect();
    warnings.extend_from_slice(UnreadFiles::new(site, service.default_graph_beside(root)).find(&given));
    Ok(SiteReview { warnings, errors })
}
