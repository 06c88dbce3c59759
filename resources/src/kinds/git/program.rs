//! Runs git in one directory: as the owner of the clone, without hooks and without questions.
//!
//! Credentials travel in the environment, so they reach neither the list of processes nor `.git/config`.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{ApplyContext, Fault, StopSignal};
use mgmt_host::HostRef;
use mgmt_host::system::files::if_present;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::tools::{Tool, ToolOutput, format_status};

use super::handle::DirectoryHandle;
use super::managed::ManagedFiles;
use super::url::GitUrl;
use crate::kinds::exec::identity::CommandIdentity;

/// They override the configuration of the clone and of its owner.
const SETTINGS: [&str; 7] = [
    "core.hooksPath=/dev/null",
    "core.fsmonitor=",
    "gc.autoDetach=false",
    "maintenance.autoDetach=false",
    "submodule.recurse=false",
    "fetch.recurseSubmodules=no",
    "fetch.prune=false",
];
const CREDENTIAL_HELPER: &str = r#"!printf 'username=%s\npassword=%s\n' "$MGMT_GIT_USER" "$MGMT_GIT_PASSWORD"; :"#;
/// A failure shows the start of the output, where git names the cause.
const SHOWN_CHARS_MAX: usize = 500;

/// A chroot may lack `/proc`. Git then has to look up the path of its directory.
static HAS_PROC: LazyLock<bool> = LazyLock::new(|| Path::new("/proc/self/fd").exists());

/// A repository to fetch from, and how to reach it.
#[derive(Debug, PartialEq)]
pub(super) struct GitSource {
    pub(super) url: GitUrl,
    pub(super) ssh_key: Option<PathBuf>,
    pub(super) known_hosts: Option<PathBuf>,
    pub(super) depth: Option<u64>,
    pub(super) timeout: Duration,
}

impl GitSource {
    /// The paths on this host that git reads.
    pub(super) fn local_paths(&self) -> Vec<PathBuf> {
        [self.ssh_key.clone(), self.known_hosts.clone(), self.url.path().map(normalize_path)]
            .into_iter()
            .flatten()
            .collect()
    }
}

#[derive(Clone)]
pub(super) struct GitProgram<'a> {
    pub(super) source: &'a GitSource,
    pub(super) managed: &'a ManagedFiles,
    pub(super) identity: CommandIdentity,
    /// The name of `handle` in messages and in the graph.
    pub(super) directory: PathBuf,
    pub(super) handle: DirectoryHandle,
    pub(super) stop: StopSignal,
    /// `None` in a check.
    pub(super) repair: Option<(&'a HostRef, &'a ApplyContext)>,
}

impl GitProgram<'_> {
    /// Git in the directory at this relative path. `None` if that directory is missing.
    pub(super) fn in_subdirectory(&self, path: &str) -> Result<Option<Self>, Fault> {
        let directory = self.directory.join(path);
        let handle =
            if_present(self.handle.subdirectory(path)).map_err(|error| Fault::path("use", &directory, error))?;
        Ok(handle.map(|handle| Self { directory, handle, ..self.clone() }))
    }

    /// The same for a directory that git has just created.
    pub(super) fn in_new_subdirectory(&self, path: &str) -> Result<Self, Fault> {
        self.in_subdirectory(path)?.ok_or_else(|| Fault::path("use", &self.directory.join(path), "it is missing"))
    }

    pub(super) fn tool(&self, arguments: &[&str]) -> Tool {
        let tool = self.identity.tool_with_usual_umask("git");
        let tool =
            if *HAS_PROC { tool.in_directory(self.handle.shared()) } else { tool.arg("-C").arg(&self.directory) };
        self.with_access(tool.args(SETTINGS.iter().flat_map(|setting| ["-c", *setting])))
            .args(arguments)
            // A damaged clone must not lead git to a repository above it.
            .env("GIT_CEILING_DIRECTORIES", self.directory.parent().unwrap_or(Path::new("/")))
            // Otherwise `git status` writes the index.
            .env("GIT_OPTIONAL_LOCKS", "0")
            .env("GIT_LITERAL_PATHSPECS", "1")
            .whole_output()
            .within(self.source.timeout)
            .stopped_by(&self.stop)
    }

    fn with_access(&self, mut tool: Tool) -> Tool {
        if let Some(login) = &self.source.url.login {
            // The empty value turns off other helpers, which might store the password.
            let helper = format!("credential.{}.helper=", login.server);
            tool = tool.args(["-c", &helper, "-c", &format!("{helper}{CREDENTIAL_HELPER}")]);
            tool = tool.env("MGMT_GIT_USER", &login.user).env("MGMT_GIT_PASSWORD", &login.password);
        }
        let mut options = String::new();
        if let Some(key) = &self.source.ssh_key {
            options += r#" -o IdentitiesOnly=yes -i "$MGMT_GIT_KEY""#;
            tool = tool.env("MGMT_GIT_KEY", key);
        }
        if let Some(hosts) = &self.source.known_hosts {
            options +=
                r#" -o StrictHostKeyChecking=yes -o UpdateHostKeys=no -o "UserKnownHostsFile=\"$MGMT_GIT_HOSTS\"""#;
            tool = tool.env("MGMT_GIT_HOSTS", hosts);
        }
        if !options.is_empty() {
            tool = tool.env("GIT_SSH_COMMAND", format!("ssh -o BatchMode=yes{options}"));
        }
        tool.with_proxies()
            .env("GIT_TERMINAL_PROMPT", "0")
            .env("SSH_ASKPASS", "false")
            .env("SSH_ASKPASS_REQUIRE", "force")
    }

    /// The output of a command that has to succeed.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<String, Fault> {
        self.run_tool(arguments[0], self.tool(arguments)).await
    }

    pub(super) async fn run_tool(&self, verb: &str, tool: Tool) -> Result<String, Fault> {
        self.require_success(verb, &tool.run().await?)
    }

    /// The output of a command that exits with 1 if it finds nothing.
    pub(super) async fn find(&self, arguments: &[&str]) -> Result<Option<String>, Fault> {
        let output = self.tool(arguments).run().await?;
        if output.status.code() == Some(1) { Ok(None) } else { self.require_success(arguments[0], &output).map(Some) }
    }

    fn require_success(&self, verb: &str, output: &ToolOutput) -> Result<String, Fault> {
        if output.status.success() {
            return Ok(output.stdout.trim_end_matches('\n').to_owned());
        }
        Err(self.failure(verb, output))
    }

    /// The fault with the words of git.
    pub(super) fn failure(&self, verb: &str, output: &ToolOutput) -> Fault {
        let words: Vec<_> = output.stderr.split_whitespace().map(without_credentials).collect();
        let reason = if words.is_empty() { format_status(output.status) } else { words.join(" ") };
        let reason: String = blank_secrets(&reason).chars().filter(|c| !c.is_control()).take(SHOWN_CHARS_MAX).collect();
        Fault::new(format!("git {verb} failed in {}: {reason}", self.directory.display()))
    }
}

/// The URL of a submodule may have credentials that the graph does not know.
fn without_credentials(word: &str) -> String {
    let parts = word.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)));
    parts.map_or_else(|| word.to_owned(), |(scheme, rest)| format!("{scheme}://{rest}"))
}
