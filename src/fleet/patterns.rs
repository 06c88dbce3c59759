//! What every command that changes a fleet does about patterns that fit no host: it warns, or stops before any change.

use mgmt_base::diagnostic::{Escaped, Severity};
use mgmt_base::failure::{Exit, Failure};
use mgmt_site::host_choice::HostSelector;
use mgmt_site::host_choice::review::{KnownHosts, SitePatterns, UnmatchedPattern};

/// Checks the terms of the option or setting that `place` names. The name of a group fails with `exit`.
pub(crate) fn check_selector(
    known: &KnownHosts,
    place: &str,
    selector: &HostSelector,
    exit: Exit,
) -> Result<(), Failure> {
    report(known.review_selector(place, selector), exit)
}

/// Checks the patterns that hosts have found while they planned a site.
pub(crate) fn check_site(known: &KnownHosts, found: impl Iterator<Item = SitePatterns>) -> Result<(), Failure> {
    let mut all = SitePatterns::default();
    found.for_each(|patterns| all.merge(patterns));
    if all.is_partial {
        tracing::warn!(
            "some `hosts` entries were not checked, because there are too many. Run `mgmt validate FOLDER --all-hosts`"
        );
    }
    report(known.review_site(&all), Exit::Graph)
}

/// Logs the notes, and returns the warnings and errors.
pub fn log_notes(unmatched: Vec<UnmatchedPattern>) -> Vec<UnmatchedPattern> {
    let (notes, others): (Vec<_>, _) = unmatched.into_iter().partition(|it| it.severity == Severity::Note);
    notes.iter().for_each(|note| tracing::info!("note: {}", Escaped(&note.message)));
    others
}

pub(crate) fn report(unmatched: Vec<UnmatchedPattern>, exit: Exit) -> Result<(), Failure> {
    let (errors, warnings): (Vec<_>, _) =
        log_notes(unmatched).into_iter().partition(|it| it.severity == Severity::Error);
    warnings.iter().for_each(|warning| tracing::warn!("{}", Escaped(&warning.message)));
    let lines: Vec<_> = errors.iter().map(|error| Escaped(&error.message).to_string()).collect();
    if lines.is_empty() { Ok(()) } else { Err(Failure::new(exit, lines.join("\n"))) }
}
