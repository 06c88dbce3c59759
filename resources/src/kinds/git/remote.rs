//! Everything that asks the source: the commit that `ref` means, clones and fetches.

use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use mgmt_engine::resource::Fault;

use super::program::GitProgram;

/// Later resources wait while a check asks the server, so this is shorter than the limit for a transfer.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Where a fetch puts its result. The remote-tracking branch moves only after the checkout: until then it shows which
/// commits have come from the source, even if the source has dropped them.
const FETCHED: &str = "refs/mgmt/fetched";
const SHOWN_DIGITS: usize = 10;

/// A commit to check out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) commit: String,
    /// The full name of the branch or tag that has led to it.
    pub(super) name: Option<String>,
}

impl Target {
    pub(super) fn branch(&self) -> Option<&str> {
        self.name.as_deref()?.strip_prefix("refs/heads/")
    }

    pub(super) fn tag(&self) -> Option<&str> {
        self.name.as_deref()?.strip_prefix("refs/tags/")
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.branch().or(self.tag()) {
            Some(name) => write!(f, "{name} ({})", abbreviate(&self.commit)),
            None => f.write_str(abbreviate(&self.commit)),
        }
    }
}

pub(super) fn abbreviate(commit: &str) -> &str {
    commit.get(..SHOWN_DIGITS).unwrap_or(commit)
}

/// Whether this is a complete SHA-1 or SHA-256.
pub(super) fn is_commit(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Git refuses to read a local repository of another user. One of root is safe for all users.
fn upload_pack(git: &GitProgram<'_>) -> &'static str {
    match git.source.url.path().and_then(|path| path.metadata().ok()) {
        Some(metadata) if metadata.uid() == 0 && git.identity.ids().0 != 0 => {
            "--upload-pack=git -c 'safe.directory=*' upload-pack"
        }
        _ => "--upload-pack=git-upload-pack",
    }
}

/// Finds the commit of a reference. As in git, a tag wins over a branch of the same name.
pub(super) async fn resolve(git: &GitProgram<'_>, reference: &str) -> Result<Target, Fault> {
    let names = match reference {
        _ if is_commit(reference) => return Ok(Target { commit: reference.to_ascii_lowercase(), name: None }),
        _ if reference == "HEAD" || reference.starts_with("refs/") => vec![reference.to_owned()],
        _ => vec![format!("refs/tags/{reference}"), format!("refs/heads/{reference}")],
    };
    // An annotated tag has a second line, with its commit.
    let patterns: Vec<_> = names.into_iter().flat_map(|name| [format!("{name}^{{}}"), name]).collect();
    let url = &git.source.url;
    let tool = git.tool(&["ls-remote", "--symref", upload_pack(git), "--", &url.text]).args(&patterns);
    let listing = git.run_tool("ls-remote", tool.within(QUESTION_TIMEOUT.min(git.source.timeout))).await?;
    patterns.iter().find_map(|pattern| find_listed(&listing, pattern)).ok_or_else(|| match reference {
        _ if let Some(branch) = reference.strip_prefix("origin/") => {
            Fault::new(format!("{url} has no branch or tag {reference}: write `ref: {branch}`"))
        }
        "HEAD" => Fault::new(format!("{url} has no default branch: set `ref`")),
        _ => Fault::new(format!("{url} has no branch or tag {reference}: correct `ref`; a commit needs its full hash")),
    })
}

fn find_listed(listing: &str, pattern: &str) -> Option<Target> {
    let values = || listing.lines().filter_map(|line| line.strip_suffix(pattern)?.strip_suffix('\t'));
    let name = values().find_map(|value| value.strip_prefix("ref: ")).unwrap_or(pattern.trim_end_matches("^{}"));
    Some(Target { commit: values().find(|value| is_commit(value))?.to_owned(), name: Some(name.to_owned()) })
}

/// Clones into a new directory of this name, without a checkout.
pub(super) async fn clone(git: &GitProgram<'_>, target: &Target, name: &str) -> Result<(), Fault> {
    let tool = git
        .tool(&["clone", "--quiet", "--no-checkout", "--no-local", "--origin=origin", upload_pack(git)])
        .args(git.source.depth.map(|depth| format!("--depth={depth}")))
        .args(
            target.branch().or(target.tag().filter(|_| git.source.depth.is_some())).map(|it| format!("--branch={it}")),
        )
        .args(["--", &git.source.url.text, name]);
    git.run_tool("clone", tool).await.map(drop)
}

/// Whether the clone has a commit with all its files. An interrupted fetch may leave the commit alone.
pub(super) async fn has_commit(git: &GitProgram<'_>, commit: &str) -> Result<bool, Fault> {
    let tool = git.tool(&["rev-list", "--quiet", "--objects", commit, "--not", "--all", "--"]);
    Ok(Box::pin(tool.run()).await?.status.success())
}

/// Brings the target into the clone, unless it is there. `remote` is a URL or the name of a remote.
pub(super) async fn fetch(git: &GitProgram<'_>, remote: &str, target: &Target) -> Result<(), Fault> {
    let commit = &target.commit;
    let refspec = match &target.name {
        Some(name) if target.tag().is_some() => match commit_of(git, name).await? {
            Some(known) if known == *commit => return Ok(()),
            _ => format!("+{name}:{name}"),
        },
        _ if has_commit(git, commit).await? => return Ok(()),
        name => format!("+{}:{FETCHED}", name.as_ref().unwrap_or(commit)),
    };
    // A complete clone keeps its history.
    let is_shallow = git.run(&["rev-parse", "--is-shallow-repository"]).await? == "true";
    let depth = git.source.depth.filter(|_| is_shallow).map(|depth| format!("--depth={depth}"));
    let is_source = remote == git.source.url.text;
    let tool = || git.tool(&["fetch", "--quiet"]).args(is_source.then(|| upload_pack(git)));
    let direct = git.run_tool("fetch", tool().args(depth).args(["--", remote, &refspec])).await;
    if target.name.is_some() {
        direct?;
    } else if direct.is_err() {
        // Some servers hand out only what a branch or a tag names.
        let everything = ["--", remote, "+refs/heads/*:refs/mgmt/heads/*", "+refs/tags/*:refs/mgmt/tags/*"];
        git.run_tool("fetch", tool().args(is_shallow.then_some("--unshallow")).args(everything)).await?;
    }
    match has_commit(git, commit).await? {
        true => Ok(()),
        false => Err(Fault::path("update", &git.directory, format!("{remote} has no commit {commit}"))),
    }
}

/// The commit of a name in the clone.
pub(super) async fn commit_of(git: &GitProgram<'_>, name: &str) -> Result<Option<String>, Fault> {
    git.find(&["rev-parse", "--quiet", "--verify", &format!("{name}^{{commit}}")]).await
}
