//! Where the graph comes from that an agent runs.

use std::path::PathBuf;

use mgmt_site::assemble::AssembleOptions;
use mgmt_site::site_files::{graph_path, is_graph_directory};

use crate::settings::{GraphSource, RunSettings};

/// Where a graph comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GraphChoice {
    pub(crate) source: GraphSource,
    /// Its name in messages.
    shown: String,
    directory: PathBuf,
    is_directory: bool,
    is_watched: bool,
}

impl GraphChoice {
    pub(crate) fn of(settings: &RunSettings) -> Self {
        let AssembleOptions { file, directory, is_directory, .. } = settings.options.clone();
        Self { source: settings.source.clone(), shown: file, directory, is_directory, is_watched: settings.watch_file }
    }

    /// The graph of a version. Edits of it are not followed.
    pub(crate) fn unpacked(graph: PathBuf) -> Self {
        let (graph, is_directory) = (std::path::absolute(&graph).unwrap_or_default(), is_graph_directory(&graph));
        let directory = if is_directory { graph.clone() } else { graph.parent().map(Into::into).unwrap_or_default() };
        let shown = graph.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { source: GraphSource::File(graph), shown, directory, is_directory, is_watched: false }
    }

    /// A graph of the host itself, at an absolute path.
    pub(crate) fn watched(graph: PathBuf) -> Self {
        Self { shown: graph.display().to_string(), is_watched: true, ..Self::unpacked(graph) }
    }

    /// The graph that the agent's settings on disk select. That value becomes the running one, so it causes no restart.
    /// Blocks.
    pub(crate) fn reread_setting(settings: &mut RunSettings) -> Option<Self> {
        let start = settings.service.as_mut()?;
        let setting = start.source.load().settings().graph;
        if let Some(running) = &mut start.settings {
            running.graph.clone_from(&setting);
        }
        let choice = Self::watched(graph_path(&setting));
        // The default directory need not exist.
        let is_directory = !setting.exists() && setting.extension().is_some_and(|ending| ending == "d");
        Some(if is_directory { Self { directory: setting, is_directory, ..choice } } else { choice })
    }

    /// A graph that does not exist.
    pub(crate) fn unavailable(missing: PathBuf) -> Self {
        Self { shown: "the deployed version".to_owned(), ..Self::unpacked(missing) }
    }

    pub(crate) fn point(&self, options: &mut AssembleOptions) {
        (options.file, options.directory, options.is_directory) =
            (self.shown.clone(), self.directory.clone(), self.is_directory);
    }

    pub(crate) fn apply_to(self, settings: &mut RunSettings) {
        self.point(&mut settings.options);
        (settings.source, settings.watch_file) = (self.source, self.is_watched);
    }
}
