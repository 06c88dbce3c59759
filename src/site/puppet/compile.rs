//! Compiles Puppet code to a catalog, with mgmt as the store of exported resources.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::catalog::exports::fingerprint;
use super::catalog::{Catalog, CatalogOptions, CompileNotes};
use super::program::{join_module_path, kill_group, puppet_command};
use super::resident::RubyProcess;
use crate::document;

const COMPILE_TIME_MAX: Duration = Duration::from_secs(600);

/// Puppet code, and the node that it is compiled for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PuppetCode {
    /// A manifest or a control repository, as an absolute path.
    pub path: PathBuf,
    /// The directories of modules. Empty: those of the code.
    pub module_path: Vec<PathBuf>,
    /// The name of the node. `None`: Puppet chooses it.
    pub node: Option<String>,
}

/// The result of a compilation.
#[derive(Debug, Deserialize)]
pub struct Compilation {
    /// The catalog, with the notes of mgmt below the key `mgmt`. It stays a text, so that hashes keep their order.
    #[serde(rename = "catalog")]
    pub document: String,
    /// What the code and Puppet have warned of.
    pub warnings: Vec<String>,
}

/// Kills the process group of a compilation that is given up.
struct RunningGroup(Option<u32>);

impl Drop for RunningGroup {
    fn drop(&mut self) {
        self.0.into_iter().for_each(kill_group);
    }
}

impl PuppetCode {
    /// The code at an absolute path.
    pub fn new(path: PathBuf, options: &CatalogOptions, node: Option<&str>) -> Self {
        Self { path, module_path: options.module_path.clone(), node: node.map(str::to_owned) }
    }

    /// Whether a path is a manifest, or a control repository that has no graph file.
    pub fn is_at(path: &Path) -> bool {
        let is_repository = || path.join("environment.conf").is_file() && !path.join("graph.yaml").exists();
        (path.extension().is_some_and(|ending| ending == "pp") && !document::is_graph_file(path)) || is_repository()
    }

    /// The notes of a catalog, if it was compiled from this code.
    pub fn notes_in(&self, document: &[u8]) -> Option<CompileNotes> {
        Some(Catalog::parse(document)?.ok()?.notes).filter(|notes| notes.code == self.path)
    }

    /// Whether it is a control repository, which Puppet uses as an environment.
    pub fn is_environment(&self) -> bool {
        self.path.join("environment.conf").is_file() || self.path.join("manifests").is_dir()
    }

    /// The directory that has the modules and the hiera data.
    pub fn root(&self) -> &Path {
        let directory = if self.path.is_dir() { &self.path } else { self.path.parent().unwrap_or(&self.path) };
        directory.parent().filter(|_| directory.ends_with("manifests")).unwrap_or(directory)
    }

    /// The directories of modules that belong to a manifest.
    pub fn own_modules(&self) -> Vec<PathBuf> {
        ["site-modules", "site", "modules"].map(|name| self.root().join(name)).into()
    }

    /// Compiles it. `collected` are the resources that other hosts export. Dropping the future kills Puppet.
    ///
    /// # Errors
    /// The reason, in Puppet's words if it has failed.
    pub async fn compile(&self, collected: &[Value]) -> Result<Compilation, String> {
        self.path.metadata().map_err(|error| format!("cannot read {}: {error}", self.path.display()))?;
        let (mut command, directory) = puppet_command()?;
        let unwritable = |error| format!("cannot write temporary files for Puppet: {error}");
        std::fs::write(directory.path().join("collected.json"), json!(collected).to_string()).map_err(unwritable)?;
        command.args(["--storeconfigs", "--storeconfigs_backend", "mgmt", "--no-static_catalogs"]);
        command.args(self.node.iter().flat_map(|node| ["--certname".to_owned(), node.to_lowercase()]));
        let link = self.add_code_options(&mut command, directory.path()).map_err(unwritable)?;
        let unlink = |text: &str| match &link {
            Some(link) => text.replace(&*link.to_string_lossy(), &self.path.to_string_lossy()),
            None => text.to_owned(),
        };
        let mut process = RubyProcess::start(command, directory)?;
        let mut group = RunningGroup(Some(process.id()));
        let ask = move || (process.ask::<Compilation>(r#"{"action":"compile"}"#, COMPILE_TIME_MAX), process);
        let (answer, process) = tokio::task::spawn_blocking(ask).await.map_err(|error| error.to_string())?;
        group.0 = None;
        let compiled = answer.and_then(|answer| answer).map_err(|error| unlink(&error))?;
        let notes = std::fs::read_to_string(process.directory().join("notes.json")).unwrap_or_else(|error| {
            tracing::warn!("Puppet did not use mgmt as its store, so nothing is exported or collected: {error}");
            r#"{"collects":[]}"#.to_owned()
        });
        let (notes, catalog) = (unlink(&notes), unlink(&compiled.document));
        let read: CompileNotes =
            serde_json::from_str(&notes).map_err(|error| format!("cannot read Puppet's notes: {error}"))?;
        let (collected, code) = (fingerprint(collected, &read.collects), json!(self.path.to_string_lossy()));
        process.offer(read.module_path);
        let [notes, catalog] = [&notes, &catalog].map(|json| json.trim_start().trim_start_matches('{'));
        Ok(Compilation {
            document: format!("{{\"mgmt\":{{\"collected\":{collected},\"code\":{code},{notes},{catalog}\n"),
            warnings: compiled.warnings.iter().map(|warning| unlink(warning)).collect(),
        })
    }

    /// Tells Puppet where the code is. Returns the link through which it sees the code, if there is one.
    fn add_code_options(&self, command: &mut Command, temporary: &Path) -> std::io::Result<Option<PathBuf>> {
        let with_base = |directories: &[PathBuf]| format!("{}:$basemodulepath", join_module_path(directories));
        if !self.module_path.is_empty() {
            command.arg("--modulepath").arg(with_base(&self.module_path));
        }
        if !self.is_environment() {
            command.arg("--manifest").arg(&self.path);
            if self.module_path.is_empty() {
                command.arg("--modulepath").arg(with_base(&self.own_modules()));
            }
            let hiera = self.root().join("hiera.yaml");
            if hiera.is_file() {
                command.arg("--hiera_config").arg(hiera);
            }
            return Ok(None);
        }
        if let (Some(parent), Some(name)) = (self.path.parent(), self.path.file_name())
            && parent.ends_with("environments")
        {
            command.arg("--environmentpath").arg(parent).arg("--environment").arg(name);
            return Ok(None);
        }
        let environments = temporary.join("environments");
        let link = environments.join("production");
        std::fs::create_dir(&environments)?;
        std::os::unix::fs::symlink(&self.path, &link)?;
        command.arg("--environmentpath").arg(environments).args(["--environment", "production"]);
        Ok(Some(link))
    }
}
