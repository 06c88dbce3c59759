//! Finds out whether deploying the operator's checkout would undo something: a commit, a rollback or uncommitted edits.

use mgmt_agent::deploy::files::folder::SiteFolder;
use mgmt_agent::deploy::messages::SiteSnapshot;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_agent::git_checkout::Ancestry;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use serde::Serialize;

use super::session::SiteSession;

const OPTION: &str = "--require-up-to-date";

/// What the checkout may undo, the most serious first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
enum GapReason {
    Outdated,
    Rollback,
    Uncommitted,
    Shallow,
    NoCommit,
}

/// A running version that the new one may undo.
#[derive(Debug, Serialize)]
pub(super) struct CheckoutGap {
    version: u64,
    /// `None` only for a rollback to a version that was not deployed from git.
    commit: Option<String>,
    by: String,
    reason: GapReason,
}

/// Whether the operator is still working on the uncommitted edits of a version, or has committed them since.
fn continues_edits(session: &SiteSession, manifest: &Signed<DeployManifest>, folder: &SiteFolder) -> bool {
    let is_own = || session.own_keys().iter().any(|own| manifest.is_signed_by(&own.key));
    manifest.files == folder.id || ((folder.dirty || folder.source != manifest.source) && is_own())
}

/// The completed version, and the later ones that hosts run or are about to run. The newest comes first.
fn running_versions(snapshot: &SiteSnapshot) -> impl Iterator<Item = &Signed<DeployManifest>> {
    let SiteSnapshot { rollout, hosts, manifests, .. } = snapshot;
    manifests.iter().rev().filter(move |manifest| {
        let number = manifest.number;
        let has_hosts = hosts.values().any(|host| host.report.runs_version(manifest));
        Some(number) == rollout.done
            || (Some(number) > rollout.done && has_hosts)
            || (number == rollout.number && rollout.state.is_under_way())
    })
}

impl CheckoutGap {
    /// Returns the most serious gap. With `is_required`, fails unless git confirms that the checkout contains every
    /// running commit, and no running version is a rollback.
    pub(super) fn find(session: &SiteSession, folder: &SiteFolder, is_required: bool) -> Result<Option<Self>, Failure> {
        let refusal = |why: String| Failure::new(Exit::Graph, format!("nothing was deployed: {}", Escaped(&why)));
        if is_required && folder.checkout.is_none() {
            return Err(refusal(format!(
                "{OPTION} needs a site that is committed to git. Commit it, or omit {OPTION}"
            )));
        }
        let mut gaps = Vec::new();
        for manifest in running_versions(&session.snapshot) {
            let commit = SiteFolder::commit_of_source(&manifest.source);
            let mut reasons = Vec::from_iter(manifest.is_rollback().then_some(GapReason::Rollback));
            if let Some(commit) = commit {
                let ancestry = folder.checkout.as_ref().map(|checkout| checkout.ancestry(commit)).transpose();
                reasons.extend(match ancestry.map_err(refusal)? {
                    Some(Ancestry::Contained) => None,
                    Some(Ancestry::Missing) => Some(GapReason::Outdated),
                    Some(Ancestry::Shallow) => Some(GapReason::Shallow),
                    None => Some(GapReason::NoCommit),
                });
                if manifest.dirty && !continues_edits(session, manifest, folder) {
                    reasons.push(GapReason::Uncommitted);
                }
            }
            gaps.extend(reasons.into_iter().map(|reason| Self {
                version: manifest.number,
                commit: commit.map(str::to_owned),
                by: session.author(manifest).unwrap_or_else(|| "an unknown key".to_owned()),
                reason,
            }));
        }
        gaps.sort_by_key(|gap| gap.reason);
        match gaps.iter().find(|gap| is_required && gap.reason != GapReason::Uncommitted) {
            Some(gap) if gap.reason == GapReason::Rollback => {
                Err(refusal(format!("{}. Then deploy once without {OPTION}", gap.text())))
            }
            Some(gap) => Err(refusal(format!("{}, or omit {OPTION}", gap.text()))),
            None => Ok(gaps.into_iter().next()),
        }
    }

    fn commit(&self) -> &str {
        self.commit.as_deref().unwrap_or_default()
    }

    /// The finding and its remedy.
    fn text(&self) -> String {
        let Self { version, by, .. } = self;
        let deployed = format!("commit {}, which {by} deployed as version {version}", self.commit());
        match self.reason {
            GapReason::Outdated => format!(
                "your checkout lacks {deployed}, so this deploy would undo that commit. Run `git pull` or merge the \
                 commit first"
            ),
            GapReason::Rollback => format!(
                "version {version} is a rollback by {by}, and this deploy may bring back what it removed. Make sure \
                 that your site reverts or fixes that. `mgmt deploy diff {version}` shows what the rollback changed"
            ),
            GapReason::Uncommitted => format!(
                "{by} deployed version {version} with uncommitted edits, which this deploy may undo. Review them with \
                 `mgmt deploy diff {version}`"
            ),
            GapReason::Shallow => format!(
                "cannot tell whether this shallow clone contains {deployed}. Run `git fetch --unshallow` to check"
            ),
            GapReason::NoCommit => format!("this site is not committed to git, and replaces {deployed}"),
        }
    }

    /// An unknown ancestry is no warning: many CI systems make shallow clones for every job.
    pub(super) fn warning(&self) -> Option<String> {
        (!matches!(self.reason, GapReason::Shallow | GapReason::NoCommit)).then(|| self.text())
    }

    pub(super) fn plan_line(&self) -> String {
        self.warning().map_or_else(|| self.text(), |warning| format!("warning: {warning}"))
    }

    /// What the confirmation prompt adds.
    pub(super) fn prompt_clause(&self) -> Option<String> {
        match self.reason {
            GapReason::Outdated => Some(format!(", and undo commit {} deployed by {}", self.commit(), self.by)),
            GapReason::Rollback => Some(format!(", and replace the rollback by {}", self.by)),
            GapReason::Uncommitted | GapReason::Shallow | GapReason::NoCommit => None,
        }
    }
}
