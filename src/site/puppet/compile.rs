//! Compiles Puppet code to a catalog, with mgmt as the store of exported resources.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use super::program::{error_lines, join_module_path, kill_group, puppet_command};
use super::values::json_starts;

const COMPILE_TIME_MAX: Duration = Duration::from_secs(600);
/// Most bytes that are read of each output of Puppet.
const OUTPUT_BYTES_MAX: u64 = 32 << 20;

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

/// What Puppet has written. Both are JSON objects, and stay texts, so that hashes keep their order.
#[derive(Debug)]
pub struct CompiledCatalog {
    catalog: String,
    notes: String,
}

impl CompiledCatalog {
    /// The types that the code collects, in lower case.
    ///
    /// # Errors
    /// The notes are damaged.
    pub fn collected_types(&self) -> Result<Vec<String>, String> {
        #[derive(Deserialize)]
        struct CollectedTypes {
            collects: Vec<String>,
        }
        let notes: Result<CollectedTypes, _> = serde_json::from_str(&self.notes);
        notes.map(|notes| notes.collects).map_err(|error| format!("the notes of Puppet cannot be read: {error}"))
    }

    /// The catalog, with the notes and these further ones below the key `mgmt`.
    pub fn with_notes(&self, further: &[(&str, Value)]) -> String {
        let further: String = further.iter().map(|(key, value)| format!("\"{key}\":{value},")).collect();
        let [notes, catalog] = [&self.notes, &self.catalog].map(|json| json.trim_start().trim_start_matches('{'));
        format!("{{\"mgmt\":{{{further}{notes},{catalog}\n")
    }
}

/// The catalog at the start of a text, if there is one.
fn catalog_at(text: &[u8]) -> Option<&str> {
    #[derive(Deserialize)]
    struct AnyCatalog {
        #[serde(rename = "resources")]
        _resources: Vec<IgnoredAny>,
    }
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<AnyCatalog>();
    values.next()?.ok()?;
    std::str::from_utf8(&text[..values.byte_offset()]).ok()
}

/// Kills a process group unless its leader has ended.
struct RunningGroup(Option<u32>);

impl Drop for RunningGroup {
    fn drop(&mut self) {
        self.0.into_iter().for_each(kill_group);
    }
}

impl PuppetCode {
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
    pub async fn compile(&self, collected: &[Value]) -> Result<CompiledCatalog, String> {
        self.path.metadata().map_err(|error| format!("cannot read {}: {error}", self.path.display()))?;
        let (mut command, directory) = puppet_command()?;
        let unwritable = |error| format!("cannot write temporary files for Puppet: {error}");
        std::fs::write(directory.path().join("collected.json"), json!(collected).to_string()).map_err(unwritable)?;
        command.env("MGMT_PUPPET_STORE", directory.path());
        command.args(["catalog", "compile", "--render-as", "rich_data_json", "--color=false"]);
        command.args(["--storeconfigs", "--storeconfigs_backend", "mgmt", "--no-static_catalogs"]);
        command.args(self.node.iter().flat_map(|node| ["--certname".to_owned(), node.to_lowercase()]));
        let link = self.add_code_options(&mut command, directory.path()).map_err(unwritable)?;
        let unlink = |text: &str| match &link {
            Some(link) => text.replace(&*link.to_string_lossy(), &self.path.to_string_lossy()),
            None => text.to_owned(),
        };
        let output = tokio::time::timeout(COMPILE_TIME_MAX, run(command)).await;
        let output = output.map_err(|_| format!("it took longer than {} s", COMPILE_TIME_MAX.as_secs()))?;
        let output = unlink(&output.map_err(|error| unlink(&error))?);
        let catalog = json_starts(output.as_bytes()).find_map(catalog_at).ok_or("Puppet has printed no catalog")?;
        let notes = std::fs::read_to_string(directory.path().join("notes.json")).unwrap_or_else(|error| {
            tracing::warn!("Puppet has not used mgmt as its store, so nothing is exported or collected: {error}");
            r#"{"collects":[]}"#.to_owned()
        });
        Ok(CompiledCatalog { catalog: catalog.to_owned(), notes: unlink(&notes) })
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

/// Runs Puppet, and returns its standard output.
async fn run(command: Command) -> Result<String, String> {
    async fn read(stream: Option<impl tokio::io::AsyncRead + Unpin>) -> Result<String, String> {
        let (stream, mut bytes) = (stream.expect("it is a pipe"), Vec::new());
        let length = stream.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
        if length.map_err(|error| format!("cannot read Puppet's output: {error}"))? as u64 == OUTPUT_BYTES_MAX {
            return Err(format!("Puppet has printed more than {} MiB", OUTPUT_BYTES_MAX >> 20));
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
    let mut command = tokio::process::Command::from(command);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("cannot run Puppet: {error}"))?;
    let mut group = RunningGroup(child.id());
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let wait = async {
        let status = child.wait().await;
        group.0 = None;
        status.map_err(|error| format!("cannot wait for Puppet: {error}"))
    };
    let (status, output, messages) = tokio::try_join!(wait, read(stdout), read(stderr))?;
    if !status.success() {
        return Err(error_lines(&messages));
    }
    messages.lines().for_each(|line| tracing::debug!("puppet: {}", mgmt_base::diagnostic::Escaped(line)));
    Ok(output)
}
