//! Finds out whether the operator's checkout lacks a deployed commit, so that deploying it would undo that commit.

use mgmt_agent::deploy::files::folder::SiteFolder;
use mgmt_agent::deploy::files::git::Ancestry;
use mgmt_agent::deploy::messages::SiteSnapshot;
use mgmt_agent::deploy::signed::manifest::DeployManifest;
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use serde::Serialize;

use super::session::SiteSession;

const OPTION: &str = "--require-up-to-date";

/// Why the checkout is not known to contain a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum GapReason {
    Outdated,
    Shallow,
    NoCommit,
}

/// A deployed commit that the new version may undo.
#[derive(Debug, Serialize)]
pub(super) struct CheckoutGap {
    version: u64,
    commit: String,
    by: String,
    reason: GapReason,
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
    /// With `is_required`, fails unless git confirms that the checkout contains every running commit.
    pub(super) fn find(session: &SiteSession, folder: &SiteFolder, is_required: bool) -> Result<Option<Self>, Failure> {
        let refusal = |why: String| Failure::new(Exit::Graph, format!("nothing was deployed: {}", Escaped(&why)));
        if is_required && folder.checkout.is_none() {
            return Err(refusal(format!(
                "{OPTION} needs a site that is committed to git. Commit it, or omit {OPTION}"
            )));
        }
        for manifest in running_versions(&session.snapshot) {
            let Some(commit) = SiteFolder::commit_of_source(&manifest.source) else { continue };
            let ancestry = folder.checkout.as_ref().map(|checkout| checkout.ancestry(commit)).transpose();
            let reason = match ancestry.map_err(refusal)? {
                Some(Ancestry::Contained) => continue,
                Some(Ancestry::Missing) => GapReason::Outdated,
                Some(Ancestry::Shallow) => GapReason::Shallow,
                None => GapReason::NoCommit,
            };
            let by = session.author(manifest).unwrap_or_else(|| "an unknown key".to_owned());
            let gap = Self { version: manifest.number, commit: commit.to_owned(), by, reason };
            return if is_required { Err(refusal(format!("{}, or omit {OPTION}", gap.text()))) } else { Ok(Some(gap)) };
        }
        Ok(None)
    }

    /// The finding and its remedy.
    fn text(&self) -> String {
        let deployed = format!("commit {}, which {} deployed as version {}", self.commit, self.by, self.version);
        match self.reason {
            GapReason::Outdated => format!(
                "your checkout lacks {deployed}, so this deploy would undo that commit. Run `git pull` or merge the \
                 commit first"
            ),
            GapReason::Shallow => format!(
                "cannot tell whether this shallow clone contains {deployed}. Run `git fetch --unshallow` to check"
            ),
            GapReason::NoCommit => format!("this site is not committed to git, and replaces {deployed}"),
        }
    }

    /// Only a certain loss is a warning: many CI systems make shallow clones for every job.
    pub(super) fn warning(&self) -> Option<String> {
        (self.reason == GapReason::Outdated).then(|| self.text())
    }

    pub(super) fn plan_line(&self) -> String {
        self.warning().map_or_else(|| self.text(), |warning| format!("warning: {warning}"))
    }

    /// What the confirmation prompt adds.
    pub(super) fn prompt_clause(&self) -> Option<String> {
        self.warning().map(|_| format!(", and undo commit {} deployed by {}", self.commit, self.by))
    }
}
