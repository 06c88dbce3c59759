//! Finds out where a site comes from, and whether applying it would lose somebody's work.

use mgmt_agent::git_checkout::GitCheckout;
use mgmt_agent::handover::terms::SiteSource;
use mgmt_agent::handover::{CopyDestination, have_same_contents};
use mgmt_base::diagnostic::Printable;
use mgmt_base::plural::some_of;

use super::request::Handover;

/// Where a site comes from, and what would be lost with the site that it replaces.
pub(super) struct SiteReview {
    pub(super) source: SiteSource,
    pub(super) warnings: Vec<String>,
}

pub(super) fn review_site(handover: &Handover<'_>, destination: &CopyDestination) -> SiteReview {
    let checkout = GitCheckout::containing(&handover.origin.top).filter(|_| handover.restores.is_none());
    let active = destination.history.active_version();
    let outdated = checkout.as_ref().zip(active).and_then(|((checkout, _), active)| active.undone_by(checkout));
    SiteReview {
        source: SiteSource {
            directory: Some(handover.origin.top.clone()),
            commit: checkout.as_ref().map(|(checkout, _)| checkout.commit().to_owned()),
            is_dirty: checkout.is_some_and(|(_, is_dirty)| is_dirty),
        },
        warnings: lost_edits(destination).into_iter().chain(outdated).collect(),
    }
}

/// An edit that the new site has too is not lost.
fn lost_edits(destination: &CopyDestination) -> Option<String> {
    let CopyDestination { site, copy, hand_edits, .. } = destination;
    let lost = hand_edits.iter().filter(|path| !have_same_contents(&site.join(path), &copy.join(path)));
    let names = some_of(lost.map(|path| Printable(&path.to_string_lossy()).to_string()));
    (!names.is_empty()).then(|| {
        format!(
            "somebody edited {names} in the agent's copy, {}, and this site lacks those edits. The edited copy will be \
             kept beside it",
            site.display()
        )
    })
}
