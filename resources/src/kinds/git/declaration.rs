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
use crate::traits::{Identity, KindTraits, MadePaths};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1800);

/// The kind's table entry.
pub(crate) static INFO: KindInfo = KindInfo {
    name: "git",
    traits: KindTraits {
        identity: Identity::Path,
        paths: MadePaths::At(&["path"]),
        private_fields: &["url"],
        ..KindTraits::CAUTIOUS
    },
    summary: "keeps a clone of a git repository at a commit, tag or branch",
    notes: "\
Clones `url` into `path`, and checks out `ref`. A commit or tag that the clone has needs no network, so a tag that moves
in the source is not followed. For a branch, each check asks the source, and fails if that cannot be reached. Use a tag
or a commit if later resources must not depend on the server.

Without `force`, no local work is lost. At the wanted commit, changed and deleted files stay so, with a warning. Only
a clone that has lost all its files, as after `rm -r *`, gets them back. The move to another
commit fails if there are changed files, an unfinished merge or rebase, commits that no other branch or tag keeps, or
untracked or ignored files in the way. With `force`, all of these are discarded, and the log names them. That
includes the files in a directory that the new commit turns into a file or link. Other untracked and ignored files
always stay. An edit that `--skip-worktree` or `--assume-unchanged` hides is never discarded: a move that changes its
file fails.

What a `file`, `line` or `ini` of the graph does to a file that it names in the clone is no local work. A checkout
keeps the present contents, mode and owner, also if that resource is paused, blocked or has `noop`. With `line` and
`ini`, the rest of the file follows the commit. Any further edit is local work, and so is a part that has no place in
the new version. A new clone has the committed files at first, so give what it notifies an `after` for those resources.

A checkout that could not replace or remove some files, as in a directory of another user, fails and stays failed.
Remove the cause, and run `git reset --hard` in the clone as its owner; with `force`, mgmt does that itself. The
notifications follow when the checkout is whole.

An existing clone is adopted if its origin has the same host and path as `url`, in any protocol. A clone of another
repository, or a directory with files that the graph does not manage, needs `force`.
A directory that does not belong to `owner` is refused. A
new clone appears when it is complete, and the next run clears up an interrupted one.

Git runs as the owner of the directory, so root never runs what another user has configured. Hooks do not run. A user
name and password in `url` are sent only to that server. They are in no message, argument list or file, but the owner
can read them from the environment of git while it runs. Proxies are set as for `download`.",
    watches: "\
Watches HEAD, the index and the local branches. Edited files, submodules and the source are checked every `interval`.
A plan fetches nothing, so it can miss untracked files in the way, and a wrong `url` or `ref` of a new clone. With
`force`, it names all untracked files that a commit could displace which the clone lacks. A
refresh only causes a check.",
    undo: "But the earlier graph then checks out its own `ref`.",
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
    fields: &[
        field("path", ParamType::Path, "the name, if that is absolute", "The directory. Missing parents are created."),
        field(
            "url",
            ParamType::Text,
            "",
            "Required. The source: an https, http, ssh, git or file URL, `USER@HOST:PATH`, or an absolute path.",
        ),
        field(
            "ref",
            ParamType::Text,
            "the default branch of the source",
            "A tag, a branch, or a commit with all its digits. For a branch with the name of a tag: `refs/heads/NAME`.",
        ),
        field(
            "owner",
            ParamType::Text,
            "that of the directory, or else the user of mgmt",
            "The user that owns the files and runs git.",
        ),
        field("mode", ParamType::Text, "unchanged", "The octal mode of the directory itself, such as `0750`."),
        field("force", ParamType::Bool, "false", "Discard changes of tracked files, and all local work in the way."),
        field("depth", ParamType::Count, "0 (all)", "The number of commits to fetch. A complete clone stays complete."),
        field("submodules", ParamType::Bool, "false", "Keep the submodules at their commits too, at every level."),
        field(
            "ssh_key",
            ParamType::Path,
            "those of the owner",
            "A private key without a passphrase that the owner can read.",
        ),
        field(
            "known_hosts",
            ParamType::Path,
            "that of the owner",
            "A file with the SSH host key of the server. An unknown server is refused.",
        ),
        field("interval", ParamType::Seconds, "300", "The seconds between the polls of an agent. 0: none."),
        field("timeout", ParamType::Seconds, "1800", "The time limit for a clone or a fetch, in seconds."),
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
        report("mode", "has to be an octal mode with all rights for the owner, such as 0750");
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
    let inputs = [source.ssh_key.clone(), source.known_hosts.clone(), source.url.path().map(normalize_path)];
    wants.extend(inputs.into_iter().flatten().map(DependencyKey::Path));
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
