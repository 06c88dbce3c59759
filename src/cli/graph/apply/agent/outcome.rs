//! Describes the versions of a site, and how an apply ended, as text and as JSON.

use std::path::Path;

use mgmt_agent::handover::version::{ApplyOutcome, LoginOutcome, VersionResult};
use mgmt_base::control::status::SiteStatus;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::print_message;
use mgmt_base::plural::some_of;

use crate::cli::print::{Colour, ResultStyle};

/// Such as `commit 4f2a9c81d07e from /srv/site, by ops`. Not escaped.
pub(in crate::cli) fn origin_text(site: &SiteStatus) -> String {
    let Some(source) = &site.source else { return "found in the agent's directory".to_owned() };
    let dirty = if site.dirty { " with uncommitted changes" } else { "" };
    let commit = site.commit.as_ref().map_or(String::new(), |commit| format!("commit {commit}{dirty} "));
    let by = site.by.as_ref().map_or(String::new(), |by| format!(", by {by}"));
    let edited = if site.edited { ", then edited in the agent's copy" } else { "" };
    format!("{commit}from {source}{by}{edited}")
}

/// The line of `mgmt status`. Not escaped.
pub(in crate::cli) fn status_line(site: &SiteStatus) -> String {
    let result = site.result.replace('-', " ");
    format!("site: version {} ({result}), {}, at {}", site.version, origin_text(site), site.time)
}

pub(super) fn print_kept_site(path: &Path) {
    let path = Escaped(&path.to_string_lossy()).to_string();
    print_message(format_args!("note: the previous site was moved to {path}; delete it if you do not need it\n"));
}

pub(super) fn failure_line(reason: &str, style: ResultStyle) -> String {
    style.line(Colour::Red, "Verification failed: ", &Escaped(reason).to_string())
}

/// The last lines of an apply.
pub(in crate::cli) fn text(outcome: &ApplyOutcome, is_reason_shown: bool, style: ResultStyle) -> String {
    let warning = |text: &str| style.line(Colour::Yellow, "warning: ", &Escaped(text).to_string());
    let mut lines = Vec::new();
    lines.extend(outcome.reason.iter().filter(|_| !is_reason_shown).map(|reason| failure_line(reason, style)));
    lines.extend(outcome.remarks.iter().map(|remark| warning(remark)));
    if outcome.login == LoginOutcome::Untested && outcome.result != VersionResult::RolledBack {
        lines.push(warning("the change affects access, and no login was tested: check now that a new SSH login works"));
    }
    let number = outcome.version;
    let (colour, headline, details) = match outcome.result {
        VersionResult::Verified if outcome.is_manual_rollback => {
            (Colour::Green, format!("Returned to version {number}"), ", which is verified.".to_owned())
        }
        VersionResult::Verified if outcome.login == LoginOutcome::Tested => {
            (Colour::Green, format!("Version {number} is verified"), ", and a new login works.".to_owned())
        }
        VersionResult::Verified => (Colour::Green, format!("Version {number} is verified"), ".".to_owned()),
        VersionResult::Unverified => {
            let list = listed(" Not verified", &outcome.unverified);
            (Colour::Yellow, format!("Version {number} is active"), format!(".{list}"))
        }
        VersionResult::Failed => {
            let remedy = ". Correct the site and apply it again, or run `mgmt rollback`.";
            (Colour::Red, format!("Version {number} failed, but stays active"), remedy.to_owned())
        }
        VersionResult::RolledBack => {
            let target = outcome.active_version.map_or("the state before".to_owned(), |it| format!("version {it}"));
            (
                Colour::Red,
                format!("Rolled back to {target}"),
                format!(".{}", listed(" Not undone", &outcome.not_undone)),
            )
        }
    };
    lines.push(style.line(colour, &headline, &Escaped(&details).to_string()));
    lines.concat()
}

fn listed(title: &str, items: &[String]) -> String {
    if items.is_empty() { String::new() } else { format!("{title}: {}.", some_of(items)) }
}
