//! `mgmt rollback`: applies a kept version of the agent's site again, or lists the versions.

use std::io::Write as _;

use mgmt_agent::change::machine::FailureDecision;
use mgmt_agent::handover::HandoverRequest;
use mgmt_agent::handover::copy::SiteOrigin;
use mgmt_agent::handover::history::ApplyHistory;
use mgmt_agent::handover::open_apply::OpenApply;
use mgmt_agent::handover::version::{ApplyOutcome, SiteVersion, VerificationRecord, VersionResult};
use mgmt_agent::progress::ProgressLine;
use mgmt_agent::service::pauses::BootMoment;
use mgmt_base::control::status::SiteStatus;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_fleet::caller::operator_name;
use serde::Serialize;

use super::apply::agent::outcome::{self, origin_text};
use super::apply::agent::request::Handover;
use super::apply::agent::session;
use crate::cli::args::RollbackArgs;
use crate::cli::operate::dialog::{confirm, print_line};
use crate::cli::print::{ResultStyle, table, versioned};

const NO_VERSIONS: &str = "`mgmt apply --agent` has not installed a site on this host";

/// What `--list --json` prints.
#[derive(Serialize)]
struct VersionList {
    versions: Vec<VersionRecord>,
}

#[derive(Serialize)]
struct VersionRecord {
    #[serde(flatten)]
    site: SiteStatus,
    active: bool,
    /// Whether `mgmt rollback` can return to it.
    kept: bool,
}

/// What `--json` prints for a change that was still open.
#[derive(Serialize)]
struct OpenChangeRecord<'a> {
    verification: VerificationRecord<'a>,
}

pub(in crate::cli) fn run(args: &RollbackArgs, progress: ProgressLine, style: ResultStyle) -> Result<Exit, Failure> {
    let mut known = session::history(&args.host_dir)?;
    if args.list {
        return list(&known, args).map(|()| Exit::Done);
    }
    if let Some(open) = &known.open {
        if args.number.is_some() {
            open.lock_failure(&BootMoment::now()).map_or(Ok(()), Err)?;
        }
        let outcome = fail_open_change(open, known.serial, args)?;
        if open.terms.can_roll_back() {
            return print_outcome(&outcome, args, style);
        }
        // It had no restore point, so the earlier site is applied like any other.
        known = session::history(&args.host_dir)?;
    }
    let version = target(&known, args.number)?;
    let site = version.kept_at.as_ref().expect("a target is kept");
    if version.is_altered() {
        let message = format!("{} no longer holds the files of version {}", site.display(), version.number);
        return Err(Failure::new(Exit::Failed, message).with_hint("Apply that version from its source instead"));
    }
    let handover = Handover {
        origin: SiteOrigin::find(&site.join(&version.graph), Some(site))?,
        restores: Some(version),
        host_dir: &args.host_dir,
        verification: &args.verification,
        output: args.output,
        is_strict: false,
        yes: args.yes,
        time_limit: None,
        has_detailed_exit: false,
    };
    handover.run(progress, style)
}

fn target(history: &ApplyHistory, number: Option<u64>) -> Result<&SiteVersion, Failure> {
    let found = match number {
        Some(number) => history.version(number).filter(|version| version.kept_at.is_some()),
        None => history.rollback_target(),
    };
    let kept = some_of(history.versions.iter().filter(|it| it.kept_at.is_some()).map(|it| it.number));
    let problem = match (found, number) {
        (Some(version), _) => return Ok(version),
        _ if history.versions.is_empty() => {
            let failure = Failure::new(Exit::Failed, format!("there is no earlier version: {NO_VERSIONS}"));
            return Err(failure.with_hint("To roll back a deploy, use `mgmt deploy rollback`"));
        }
        (None, Some(number)) if history.active == Some(number) => format!("version {number} is already active"),
        (None, Some(number)) => format!("version {number} is not kept"),
        (None, None) if kept.is_empty() => "there is no earlier version".to_owned(),
        (None, None) => "there is no earlier version that did not fail".to_owned(),
    };
    let remedy = if kept.is_empty() {
        "Correct your site, and apply it again".to_owned()
    } else {
        format!("Kept versions: {kept}. `mgmt rollback --list` describes them")
    };
    Err(Failure::new(Exit::Failed, problem).with_hint(remedy))
}

/// Saves the operator the wait for a login that will not work, or for a resource that hangs.
fn fail_open_change(open: &OpenApply, serial: u64, args: &RollbackArgs) -> Result<ApplyOutcome, Failure> {
    let question =
        format!("Version {}, applied by {}, is not verified yet. Roll it back now?", open.version.number, open.by);
    confirm(&question, args.yes)?;
    let decision = HandoverRequest::Decide { serial, decision: FailureDecision::RollBack, by: operator_name() };
    session::ask_agent(&args.host_dir, &decision)?;
    session::wait_for_outcome(&args.host_dir, serial)
}

fn print_outcome(outcome: &ApplyOutcome, args: &RollbackArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let out = &mut std::io::stdout();
    Failure::unless_closed(if args.output.is_data() {
        args.output.write(&versioned(OpenChangeRecord { verification: VerificationRecord::new(outcome) }), out)
    } else {
        write!(out, "{}", outcome::text(outcome, true, style))
    })?;
    Ok(if outcome.result == VersionResult::RolledBack { Exit::Done } else { Exit::Failed })
}

fn list(history: &ApplyHistory, args: &RollbackArgs) -> Result<(), Failure> {
    let record = |version: &SiteVersion| VersionRecord {
        site: version.status(),
        active: history.active == Some(version.number),
        kept: version.kept_at.is_some(),
    };
    let versions: Vec<_> = history.versions.iter().map(record).collect();
    if args.output.is_data() {
        return Failure::unless_closed(args.output.write(&versioned(VersionList { versions }), &mut std::io::stdout()));
    } else if versions.is_empty() {
        return print_line(format!("no versions: {NO_VERSIONS}"));
    }
    let row = |VersionRecord { site, active, kept }: VersionRecord| {
        let place = match (active, kept) {
            (true, _) => "active",
            (false, true) => "kept",
            (false, false) => "-",
        };
        vec![
            site.version.to_string(),
            place.to_owned(),
            site.result.replace('-', " "),
            site.time.clone(),
            origin_text(&site),
        ]
    };
    let header = ["VERSION", "SITE", "RESULT", "APPLIED", "SOURCE"].map(str::to_owned).to_vec();
    let rows: Vec<_> = [header].into_iter().chain(versions.into_iter().map(row)).collect();
    table(&rows).lines().try_for_each(print_line)
}
