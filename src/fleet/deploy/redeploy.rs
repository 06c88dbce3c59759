//! `mgmt deploy rollback` and `mgmt deploy restart`: versions that reuse the files of an earlier one.

use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_agent::deploy::records::RolloutState;
use mgmt_agent::deploy::signed::manifest::{DeployManifest, DeployPolicy, LATER_SOAK_MS, ServiceRestart};
use mgmt_agent::deploy::signed::rollback_mark::rollback_message;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::some_of;
use mgmt_site::host_choice::HostSelector;

use crate::console::Console;
use crate::options::{OperatorArgs, VerificationArgs};

use super::draft::VersionDraft;
use super::release::release;
use super::session::SiteSession;

/// Files whose deploy has completed before need only the short soak.
fn draft_of(session: &SiteSession, old: &DeployManifest) -> Result<VersionDraft, Failure> {
    session.link.call::<()>(&OperatorRequest::Obtain(old.files))?;
    let rollout = &session.snapshot.rollout;
    let mut policy = old.policy.clone();
    if rollout.done == Some(old.number) || rollout.earlier.get(&old.number) == Some(&RolloutState::Done) {
        policy = DeployPolicy { soak_ms: policy.soak_ms.min(LATER_SOAK_MS), later_soak_ms: None, ..policy };
    }
    Ok(VersionDraft {
        files: old.files,
        source: old.source.clone(),
        dirty: old.dirty,
        message: String::new(),
        agent: old.agent,
        policy,
        canary: HostSelector::default(),
        stop_after: None,
        restart: None,
        is_alone: false,
        checkout_gap: None,
        rollback_target: None,
    })
}

pub fn rollback(
    number: u64,
    operator: &OperatorArgs,
    args: &VerificationArgs,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    let session = SiteSession::open(operator, None)?;
    let (old, author) = session.version(number)?;
    let draft = draft_of(&session, &old)?.with_options(args)?;
    console.line(&format!("Redeploying the files of version {number} under a new version number."))?;
    let message = rollback_message(&draft.message, number, &author);
    release(session, &VersionDraft { message, rollback_target: Some(number), ..draft }, None, args, console)
}

pub fn restart(
    service: &str,
    hosts: HostSelector,
    operator: &OperatorArgs,
    args: &VerificationArgs,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    let session = SiteSession::open(operator, None)?;
    let number = session.snapshot.rollout.done.ok_or_else(|| {
        Failure::new(Exit::Failed, "cannot restart a service: no deploy has completed yet. See `mgmt deploy status`")
    })?;
    let (old, author) = session.version(number)?;
    check_no_host_is_ahead(&session, &old)?;
    let service = service.strip_circumfix("svc[", ']').unwrap_or(service);
    let mut draft = draft_of(&session, &old)?;
    draft.message = format!("restart {service}");
    draft.policy.failures = 0;
    draft.restart = Some(ServiceRestart { service: service.to_owned(), hosts });
    let mut draft = draft.with_options(args)?;
    // The hosts still run a rollback afterwards, which `--require-up-to-date` has to know.
    if old.is_rollback() {
        draft.message = rollback_message(&draft.message, number, &author);
    }
    release(session, &draft, None, args, console)
}

/// A restart must not take back the files of a deploy that has not completed.
fn check_no_host_is_ahead(session: &SiteSession, done: &DeployManifest) -> Result<(), Failure> {
    let snapshot = &session.snapshot;
    let later: Vec<_> =
        snapshot.manifests.iter().filter(|it| it.number > done.number && it.files != done.files).collect();
    let ahead = snapshot.hosts.iter().filter(|(_, host)| later.iter().any(|it| host.report.runs_version(it)));
    match &*some_of(ahead.map(|(name, _)| name)) {
        "" => Ok(()),
        hosts => Err(Failure::new(
            Exit::TryAgain,
            format!(
                "cannot restart a service while an incomplete deploy is on {hosts}. Finish it with `mgmt deploy \
                 continue`, or undo it with `mgmt deploy abort`"
            ),
        )),
    }
}
