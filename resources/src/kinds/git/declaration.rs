//! The parameters of `git`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::HostRef;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::watches::polls::USUAL_POLL;

use super::managed::ManagedFiles;
use super::program::GitSource;
use super::url::GitUrl;
use super::work_tree::LocalWork;
use super::{Checkout, PACKAGED_PROGRAM};
use crate::kind::{
    BuildContext, BuiltResource, DIRECTORY, DependencyKey, KindInfo, OwnedState, ParamProblem, ParamType, Params,
    ResourceRelations, field,
};
use crate::traits::{CreatedPaths, Identity, KindTraits};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1800);

/// The kind's table entry.
pub(crate) static INFO: KindInfo = KindInfo {
    name: "git",
    traits: KindTraits {
        identity: Identity::Path,
        paths: CreatedPaths::At(&["path"]),
        private_fields: &["url"],
        ..KindTraits::CAUTIOUS
    },
    summary: "clones a git repository and checks out a commit, tag or branch",
    notes: "\
Clones `url` into `path` and checks out `ref`. For a branch, every check queries the remote, and fails if it is
unreachable. To avoid depending on the server, use a tag or commit: once fetched, neither needs the network. If a
fetched tag later moves on the remote, the clone stays at the old commit. Git runs with umask 022, whatever the
umask of `mgmt apply` is; use `mode` to restrict access.

An existing clone is adopted if its origin has the same host and path as `url`, over any protocol. Without `force`, the
resource fails if `path` is a clone of another repository, or a plain directory that contains unmanaged files. The
directory must belong to `owner`. mgmt clones into a hidden subdirectory, and moves the files into `path` when the clone
is complete. If cloning is interrupted, the next run cleans up.

## Local changes

Without `force`, mgmt never discards local work, such as uncommitted changes. If the clone is already at the requested
commit, modified or deleted files only cause a warning. mgmt restores deleted files only if all of the clone's files are
missing, as after `rm -r *`. Switching commits fails if there are modified files, an unfinished merge or rebase, commits
on no other branch or tag, or untracked or ignored files in the way. That includes local files in a submodule that the
new commit replaces with a file or symlink.

With `force`, mgmt discards any local work that blocks a checkout, and logs what it discarded. If the new commit
replaces a directory with a file or symlink, that includes the directory's contents. `mgmt undo PATH` restores the
files, and local commits stay in the reflog. Untracked and ignored files that are not in the way are always kept. Edits
hidden by `--skip-worktree` or `--assume-unchanged` are never discarded: a checkout that would change those files fails.

## Managing files inside a clone

If a `file`, `line` or `ini` resource manages a file in the clone, its changes do not count as local work, so they do
not block a checkout. A checkout preserves a managed file's current contents, mode and owner, even if the file's
resource is paused, blocked or `noop`. With `line` and `ini`, only the managed lines are preserved, and the rest of the
file comes from the new commit. Edits to unmanaged lines count as local work. If mgmt cannot tell where to put a managed
line in the file's new version, that line blocks the checkout, like other local work.

A new clone contains only the committed files until your `file`, `line` and `ini` resources run. If the `git` resource
notifies a service, add those resources to the service's `after` list, so that the service starts with your edits in
place.

## Recovering from a failed checkout

If a checkout cannot replace or remove some files, for example in another user's directory, the resource stays failed.
Fix the cause and run `git reset --hard` as the clone's owner. With `force`, mgmt resets automatically. mgmt notifies
the resources in `notify` once the checkout is complete.

## Credentials and security

Git runs as the directory's owner, so commands that the owner puts in the git configuration cannot gain root privileges.
Hooks are disabled. Credentials in `url` are sent only to that server, and never appear in messages, command lines or
files. The clone's owner can read the credentials from git's environment while git runs. Proxies work as for
`download`.",
    watches: "\
Watches HEAD, the index and local branches. Working files, submodules and the remote are polled every `interval`. A
notification just makes mgmt check the clone for drift.

`mgmt plan` does not fetch, so it may not notice that untracked files would block the checkout. Before the first clone,
it also does not notice a wrong `url` or `ref`. Until the new commit is fetched, mgmt cannot tell which untracked files
`force` would overwrite, so the plan lists them all.",
    undo: "However, a rollback reapplies the previous graph, so mgmt checks out the previous `ref` again.",
    example: "\
resources:
  pkg:
  - name: git
    state: installed
  git:
  - name: shop
    path: /srv/shop
    url: https://git.example.com/shop.git
    ref: v1.4.2
    owner: shop
",
    task_examples: include_str!("../examples/git.yaml"),
    fields: &[
        field(
            "path",
            ParamType::Path,
            "`name`, if an absolute path",
            "The directory to clone into. Missing parents are created.",
        ),
        field(
            "url",
            ParamType::Text,
            "",
            "Required. The remote: an https, http, ssh, git or file URL, `USER@HOST:PATH`, or an absolute path.",
        ),
        field(
            "ref",
            ParamType::Text,
            "the remote's default branch",
            "A tag, branch or full commit hash. If a branch and a tag share a name, `refs/heads/NAME` selects the \
             branch.",
        ),
        field(
            "owner",
            ParamType::Text,
            "the directory's owner, or else the agent's user",
            "The user that owns the files and runs git.",
        ),
        field("mode", ParamType::Text, "unchanged", "The octal mode of the directory itself, such as `0750`."),
        field(
            "force",
            ParamType::Bool,
            "false",
            "Discard changes to tracked files, and any local work that blocks a checkout.",
        ),
        field(
            "depth",
            ParamType::Count,
            "0 (all)",
            "The number of commits in a shallow clone. An existing full clone is not made shallow.",
        ),
        field("submodules", ParamType::Bool, "false", "Also check out submodules, recursively."),
        field(
            "ssh_key",
            ParamType::Path,
            "the owner's keys",
            "A private key without a passphrase, readable by the owner.",
        ),
        field(
            "known_hosts",
            ParamType::Path,
            "the owner's file",
            "A file with the server's SSH host key. Unknown servers are rejected.",
        ),
        field(
            "interval",
            ParamType::Seconds,
            "300",
            "How often to check working files, submodules and the remote. 0 disables polling.",
        ),
        field("timeout", ParamType::Seconds, "1800", "The time limit for a clone or fetch."),
    ],
    rare_fields: &["depth", "submodules", "known_hosts", "interval", "timeout"],
    build,
};

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    let mut report = |field, why: &str| problems.push(ParamProblem::new(field, why));
    let normalize = |text: &str| normalize_path(Path::new(text));
    let [path, ssh_key, known_hosts] =
        ["path", "ssh_key", "known_hosts"].map(|field| params.non_empty_text(field).as_deref().map(normalize));
    let path = path.or_else(|| context.original_name.starts_with('/').then(|| normalize(context.original_name)));
    match &path {
        None => report("path", "is required"),
        Some(path) if path.parent().is_none() => report("path", "cannot be the root directory"),
        Some(_) => {}
    }
    let url = params.non_empty_text("url").ok_or("is required").and_then(|text| GitUrl::parse(&text));
    let url = url.map_err(|why| report("url", why));
    let reference = params.text("ref").unwrap_or_else(|| "HEAD".to_owned());
    if !is_reference(&reference) {
        report("ref", "is not the name of a branch, a tag or a commit");
    }
    let timeout = params.duration("timeout").unwrap_or(DEFAULT_TIMEOUT);
    if timeout.is_zero() {
        report("timeout", "has to be more than 0");
    }
    let parse_mode = |text: String| {
        u32::from_str_radix(text.trim_start_matches("0o"), 8)
            .ok()
            .filter(|bits| *bits <= 0o7777 && bits & 0o700 == 0o700)
    };
    let mode = params.non_empty_text("mode").map(parse_mode);
    if mode == Some(None) {
        report("mode", "has to be an octal mode with full permissions for the owner, such as 0750");
    }
    let (Some(path), Ok(url), true) = (path, url, problems.is_empty()) else { return Err(problems) };
    let checkout = Checkout {
        id: format!("{}[{}]", INFO.name, context.name),
        managed: Arc::new(ManagedFiles::below(&path, context.graph_paths)),
        mode: mode.flatten(),
        path,
        source: GitSource { url, ssh_key, known_hosts, depth: params.count("depth").filter(|it| *it > 0), timeout },
        reference,
        owner: params.non_empty_text("owner"),
        local_work: if params.bool("force") == Some(true) { LocalWork::Discard } else { LocalWork::Keep },
        submodules: params.bool("submodules").unwrap_or(false),
        interval: Some(params.duration("interval").unwrap_or(USUAL_POLL)).filter(|time| !time.is_zero()),
        host: HostRef(Arc::clone(context.host)),
    };
    Ok(BuiltResource { relations: relations(&checkout), resource: Arc::new(checkout), warnings: Vec::new() })
}

/// Refuses what git would read as an option, a pattern or an expression.
fn is_reference(text: &str) -> bool {
    !(text.is_empty()
        || text.starts_with('-')
        || text.contains("..")
        || text.contains("@{")
        || text.contains(|c: char| c.is_control() || " ~^:?*[\\".contains(c)))
}

fn relations(Checkout { path, source, owner, reference, .. }: &Checkout) -> ResourceRelations {
    let mut wants = vec![DependencyKey::NearestParent(path.clone()), DependencyKey::PackageOf(PACKAGED_PROGRAM.into())];
    wants.extend(source.local_paths().into_iter().map(DependencyKey::Path));
    wants.extend(owner.clone().map(DependencyKey::User));
    let details = Arc::new(BTreeMap::from([("checkout", format!("{reference} of {}", source.url))]));
    ResourceRelations {
        owns: Some(path.clone()),
        writes_into: vec![path.clone()],
        owned_state: Some(OwnedState { entry_type: DIRECTORY, details }),
        shares_directory: true,
        decides_member_attributes: true,
        uses: vec![path.clone()],
        provides: vec![DependencyKey::Path(path.clone())],
        wants,
        ..ResourceRelations::default()
    }
}
