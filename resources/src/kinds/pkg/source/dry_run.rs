//! Lets apt or dnf read a source in a scratch directory, so that a wrong one never reaches the files of the host.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::paths_in;
use mgmt_host::system::packages::model::Provider;
use mgmt_host::system::packages::scratch_directory;
use mgmt_host::system::tools::{Tool, ToolOutput};

use crate::kinds::pkg::source::definition::SourceDefinition;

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

/// Fails unless the tool can fetch and verify the lists of the source.
pub(super) async fn read_source(source: &SourceDefinition, key: &[u8]) -> Result<(), Fault> {
    // apt fetches and verifies as a user without rights.
    let scratch = scratch_directory(0o755)?;
    let (directory, key_path) = (scratch.path(), scratch.path().join("key.gpg"));
    write(&key_path, key)?;
    write(&directory.join(source.file_name()), source.text(&key_path).unwrap_or_default().as_bytes())?;
    let failure = if source.provider == Provider::Dnf {
        let places =
            ["reposdir", "cachedir", "system_cachedir"].map(|name| format!("--setopt={name}={}", directory.display()));
        let strict = format!("--setopt={}.skip_if_unavailable=0", source.name);
        let output = run(Tool::new("dnf").args(places).args(["-y", &strict, "makecache"])).await?;
        (!output.status.success()).then(|| output.last_lines())
    } else {
        let output = run(apt_update(directory)?).await?;
        let lists = paths_in(directory).map_err(|error| Fault::path("read", directory, error))?;
        // A host with two architectures may use a source that has one of them.
        let is_useless = output.stderr.contains("doesn't support architecture")
            && !lists.iter().any(|list| list.to_string_lossy().contains("_Packages"));
        apt_failure(&output).or_else(|| is_useless.then(|| output.last_lines()))
    };
    let Some(why) = failure else { return Ok(()) };
    let why = why.trim_end_matches('.');
    Err(Fault::new(format!(
        "{} cannot use this source, so nothing was changed: {why}. Check its parameters and its key",
        source.provider
    )))
}

/// Fails if apt would refuse the `text` of the source beside the other files.
pub(super) async fn check_together(
    source: &SourceDefinition,
    text: &str,
    others: &[(PathBuf, Vec<u8>)],
) -> Result<(), Fault> {
    if source.provider == Provider::Dnf {
        return Ok(());
    }
    // The other files may contain passwords.
    let scratch = scratch_directory(0o700)?;
    let copy = |number: usize, path: &Path| {
        scratch.path().join(number.to_string()).with_extension(path.extension().unwrap_or_default())
    };
    write(&scratch.path().join(source.file_name()), text.as_bytes())?;
    for (number, (path, contents)) in others.iter().enumerate() {
        write(&copy(number, path), contents)?;
    }
    let Some(mut why) = apt_failure(&run(apt_update(scratch.path())?.arg("--print-uris")).await?) else {
        return Ok(());
    };
    for (number, (path, _)) in others.iter().enumerate() {
        why = why.replace(&*copy(number, path).to_string_lossy(), &path.to_string_lossy());
    }
    let why = why.trim_end_matches('.');
    Err(Fault::new(format!(
        "apt refuses it beside the other sources, so nothing was changed: {why}. Correct the other source"
    )))
}

/// `apt-get update` with its sources and lists in this directory.
fn apt_update(directory: &Path) -> Result<Tool, Fault> {
    let settings = directory.join("apt.conf");
    write(&settings, APT_SETTINGS.as_bytes())?;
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
    Some(reason.map_or_else(|| output.last_lines(), |line| line[3..].to_owned()))
}

async fn run(tool: Tool) -> Result<ToolOutput, Fault> {
    tool.env("LC_ALL", "C.UTF-8").with_proxies().within(TIMEOUT).run().await
}

fn write(path: &Path, contents: &[u8]) -> Result<(), Fault> {
    let written = fs::write(path, contents).and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o644)));
    written.map_err(|error| Fault::path("write", path, error))
}
