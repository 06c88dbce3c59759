//! Lets apt or dnf read a source in a scratch directory, so that a wrong one never reaches the files of the host.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::Fault;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::packages::model::Provider;
use mgmt_host::system::packages::scratch_directory;
use mgmt_host::system::tools::{Tool, ToolOutput};
use tempfile::TempDir;

use crate::kinds::pkg::source::definition::SourceDefinition;
use crate::kinds::pkg::source::others::ArrangedSources;

pub(super) const LISTS_DIRECTORY: &str = "/var/lib/apt/lists";

/// The lists of a whole distribution take minutes on a slow line.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Hooks and caches belong to the real lists.
const APT_SETTINGS: &str = "\
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
Dir::Cache::pkgcache \"\";
Dir::Cache::srcpkgcache \"\";
Dir::Etc::sourcelist \"/dev/null\";
Acquire::Languages \"none\";
";
/// The starts of the lines that mean failure. After the warnings, apt-get still exits with 0.
const APT_FAILURES: [&str; 3] = ["E: ", "W: Failed to fetch", "W: Skipping acquire"];
/// Only the signed index is fetched, and a server that is down delays a check only briefly.
const SIGNATURE_SETTINGS: &str = "\
#clear Acquire::IndexTargets;
Acquire::Retries \"0\";
Acquire::http::Timeout \"10\";
Acquire::https::Timeout \"10\";
";
/// The words with which apt refuses an index that it has fetched.
const APT_REFUSALS: [&str; 2] = ["is not signed", "is expired"];

fn scratch_with(source: &SourceDefinition, key: &[u8]) -> Result<TempDir, Fault> {
    // apt fetches and verifies as a user without rights.
    let scratch = scratch_directory(0o755)?;
    let key_path = scratch.path().join("key.gpg");
    write(&key_path, key)?;
    write(&scratch.path().join(source.file_name()), source.text(&key_path).unwrap_or_default().as_bytes())?;
    Ok(scratch)
}

/// Why apt refuses the present signature of the source. A server that does not answer is only logged.
pub(super) async fn signature_problem(source: &SourceDefinition, key: &[u8]) -> Result<Option<String>, Fault> {
    let scratch = scratch_with(source, key)?;
    let output = run(apt_update(scratch.path(), SIGNATURE_SETTINGS)?).await?;
    let Some(why) = apt_failure(&output) else { return Ok(None) };
    if APT_REFUSALS.iter().any(|words| output.stderr.contains(words)) {
        return Ok(Some(why.trim_end_matches('.').to_owned()));
    }
    tracing::warn!("cannot check the signature of the package source {}: {why}", source.name);
    Ok(None)
}

/// Fails unless the tool can fetch and verify the lists of the source. Returns their directory.
pub(super) async fn read_source(source: &SourceDefinition, key: &[u8]) -> Result<TempDir, Fault> {
    let scratch = scratch_with(source, key)?;
    let directory = scratch.path();
    let failure = if source.provider == Provider::Dnf {
        let places =
            ["reposdir", "cachedir", "system_cachedir"].map(|name| format!("--setopt={name}={}", directory.display()));
        let strict = format!("--setopt={}.skip_if_unavailable=0", source.name);
        let output = run(Tool::new("dnf").args(places).args(["-y", &strict, "makecache"])).await?;
        (!output.status.success()).then(|| output.last_lines())
    } else {
        let output = run(apt_update(directory, "")?).await?;
        let lists = paths_in(directory).map_err(|error| Fault::path("read", directory, error))?;
        // A host with two architectures may use a source that has one of them.
        let is_useless = output.stderr.contains("doesn't support architecture")
            && !lists.iter().any(|list| list.to_string_lossy().contains("_Packages"));
        apt_failure(&output).or_else(|| is_useless.then(|| output.last_lines()))
    };
    let Some(why) = failure else { return Ok(scratch) };
    let why = why.trim_end_matches('.');
    Err(Fault::new(format!(
        "{} cannot use this source, so nothing was changed: {why}. Check its parameters and its key",
        source.provider
    )))
}

/// All sources of apt as they will be, in a scratch directory.
pub(super) struct StagedSources(TempDir);

impl StagedSources {
    /// Fails if apt would refuse them together.
    pub(super) async fn new(sources: &ArrangedSources) -> Result<Self, Fault> {
        // The other files may contain passwords.
        let (staged, source) = (Self(scratch_directory(0o700)?), &sources.source);
        let root = staged.0.path().display().to_string();
        let parts = staged.0.path().join("etc/apt/sources.list.d");
        fs::create_dir_all(&parts).map_err(|error| Fault::path("create", &parts, error))?;
        write(&parts.join(source.file_name()), source.text(&source.key_path()).unwrap_or_default().as_bytes())?;
        for (path, contents) in &sources.contents {
            write(Path::new(&format!("{root}{}", path.display())), contents)?;
        }
        let output = run(apt_update(staged.0.path(), "")?.args(staged.places()).arg("--print-uris")).await?;
        let Some(why) = apt_failure(&output) else { return Ok(staged) };
        let why = why.trim_end_matches('.').replace(&root, "");
        Err(Fault::new(format!(
            "apt reports a conflict with another source, so nothing was changed: {why}. Correct the other source"
        )))
    }

    fn places(&self) -> [String; 2] {
        [("sourcelist", ""), ("sourceparts", ".d")].map(|(name, ending)| {
            format!("-oDir::Etc::{name}={}/etc/apt/sources.list{ending}", self.0.path().display())
        })
    }

    /// Adds the lists that were `fetched`, and those of the host. Returns the options with which apt sees all that.
    pub(super) fn link_lists(&self, fetched: Option<&Path>) -> Result<Vec<String>, Fault> {
        for directory in fetched.into_iter().chain([Path::new(LISTS_DIRECTORY)]) {
            for list in paths_in(directory).map_err(|error| Fault::path("read", directory, error))? {
                let link = self.0.path().join(list.file_name().unwrap_or_default());
                if link.symlink_metadata().is_err() {
                    std::os::unix::fs::symlink(&list, &link).map_err(|error| Fault::path("create", &link, error))?;
                }
            }
        }
        let root = self.0.path().display();
        let caches = [format!("-oDir::Cache::pkgcache={root}/cache"), "-oDir::Cache::srcpkgcache=".to_owned()];
        Ok(self.places().into_iter().chain(caches).chain([format!("-oDir::State::lists={root}")]).collect())
    }
}

/// `apt-get update` with its sources and lists in this directory.
fn apt_update(directory: &Path, further_settings: &str) -> Result<Tool, Fault> {
    let settings = directory.join("apt.conf");
    write(&settings, [APT_SETTINGS, further_settings].concat().as_bytes())?;
    let places = ["Dir::Etc::sourceparts", "Dir::State::lists"].map(|name| format!("-o{name}={}", directory.display()));
    let options = ["-oDir::Ignore-Files-Silently::=.", "--no-list-cleanup", "-q=0", "update"];
    Ok(Tool::new("apt-get").arg("-c").arg(settings).args(places).args(options))
}

fn apt_failure(output: &ToolOutput) -> Option<String> {
    let is_failure = |line: &&str| APT_FAILURES.iter().any(|start| line.starts_with(start));
    if output.status.success() && !output.stderr.lines().any(|line| is_failure(&line)) {
        return None;
    }
    // The reason for a refused signature is a warning before the error.
    let reason =
        output.stderr.lines().find(|line| is_failure(line) || (line.starts_with("W: ") && line.contains("signature")));
    Some(reason.map_or_else(|| output.last_lines(), |line| blank_secrets(&line[3..]).into_owned()))
}

pub(super) async fn run(tool: Tool) -> Result<ToolOutput, Fault> {
    tool.env("LC_ALL", "C.UTF-8").with_proxies().within(TIMEOUT).run().await
}

pub(super) fn write(path: &Path, contents: &[u8]) -> Result<(), Fault> {
    let written = fs::write(path, contents).and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o644)));
    written.map_err(|error| Fault::path("write", path, error))
}
