//! `mgmt deploy PATH`: plans a version on all hosts, signs it, and gives it to the mesh.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use mgmt_agent::deploy::files::blobs::BlobPart;
use mgmt_agent::deploy::files::bundle::BundleEntry;
use mgmt_agent::deploy::files::folder::SiteFolder;
use mgmt_agent::deploy::messages::{OperatorRequest, Publication};
use mgmt_agent::deploy::records::{LoginTerms, RolloutState};
use mgmt_agent::deploy::signed::command::{OperatorAction, OperatorCommand, SharedChanges};
use mgmt_agent::deploy::signed::keys::KeyRight;
use mgmt_agent::deploy::signed::manifest::{DeployManifest, DeployPolicy, LATER_SOAK_MS, LimitedCheck, StopAfter};
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_base::diagnostic::Severity;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use mgmt_base::plural::{counted, some_of};
use mgmt_base::release::parse_program_version;
use mgmt_base::time::unix_ms;
use mgmt_site::deploy_settings::{DeploySettings, SiteCheck};
use mgmt_site::document::{self, YamlValue};
use mgmt_site::host_choice::HostSelector;
use mgmt_site::site_files::is_graph_member;
use serde::Serialize;

use crate::console::Console;
use crate::options::{OperatorArgs, VerificationArgs};
use crate::patterns;

use super::checkout::CheckoutGap;
use super::draft::VersionDraft;
use super::history::changed_files;
use super::logins::LoginTests;
use super::logins::choice::{KnownLogins, LoginPlan};
use super::members::check_members;
use super::outlook::{DeployOutlook, ExpectedTime};
use super::plan::FleetPlan;
use super::progress::{follow_with_logins, verified_hosts};
use super::session::SiteSession;

/// More than the largest version takes.
const UPLOAD_BATCHES_MAX: usize = 400;

/// Where the files of a new version are.
#[derive(Clone, Copy)]
pub struct VersionSource<'a> {
    /// A folder, or a graph file.
    pub path: &'a Path,
    /// The folder that is sent with a graph file.
    pub root: Option<&'a Path>,
    pub may_be_empty: bool,
    /// Whether a checkout that may lack a deployed commit is an error.
    pub must_be_up_to_date: bool,
}

pub fn deploy(
    source: VersionSource<'_>,
    operator: &OperatorArgs,
    args: &VerificationArgs,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    let folder = SiteFolder::read(source.path, source.root, source.may_be_empty)
        .and_then(SiteFolder::require_public)
        .map_err(|refusal| refusal.into_failure("deploy"))?;
    let settings = read_settings(&folder, source.may_be_empty)?;
    let invalid = |key: &str, why: &str| Failure::new(Exit::Graph, format!("deploy: {key}: {why}"));
    let (usual, millis) =
        (DeployPolicy::default(), |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let (checks, limited): (Vec<_>, Vec<_>) =
        settings.checks.into_iter().flatten().partition(|check| check.before && check.hosts.is_none());
    let limited_check = |SiteCheck { cmd, hosts, before }| {
        let hosts = hosts.as_deref().unwrap_or("*").parse().map_err(|why: String| invalid("checks: hosts", &why))?;
        Ok(LimitedCheck { cmd, hosts, before })
    };
    let policy = DeployPolicy {
        soak_ms: settings.soak.map_or(usual.soak_ms, millis),
        later_soak_ms: settings.soak.is_none().then_some(LATER_SOAK_MS),
        limit_ms: settings.limit.map_or(usual.limit_ms, millis),
        failures: settings.failures.unwrap_or_default(),
        reach: settings.reach.unwrap_or_default(),
        checks: checks.into_iter().map(|check| check.cmd).collect(),
        limited_checks: limited.into_iter().map(limited_check).collect::<Result<_, Failure>>()?,
        undo: settings.undo.unwrap_or_default(),
    };
    let draft = VersionDraft {
        files: folder.id,
        source: folder.source.clone(),
        dirty: folder.dirty,
        message: String::new(),
        agent: parse_program_version(settings.agent.as_deref().unwrap_or("0.0.0"))
            .ok_or_else(|| invalid("agent", "expected a version such as 0.1.0"))?,
        canary: settings.first.as_deref().unwrap_or("*").parse().map_err(|why: String| invalid("first", &why))?,
        stop_after: settings
            .stop_after
            .map(|it| it.parse())
            .transpose()
            .map_err(|why: String| invalid("stop_after", &why))?,
        restart: None,
        policy,
        is_alone: source.root.is_none() && !source.path.is_dir(),
        checkout_gap: None,
        rollback_target: None,
    };
    let draft = draft.with_options(args)?;
    if !folder.untracked.is_empty() {
        tracing::warn!(
            "not sent, because git does not track them: {}",
            mgmt_base::diagnostic::Escaped(&some_of(&folder.untracked))
        );
    }
    let session = SiteSession::open(operator, settings.site.as_deref())?;
    let checkout_gap = CheckoutGap::find(&session, &folder, source.must_be_up_to_date)?;
    release(session, &VersionDraft { checkout_gap, ..draft }, Some(&folder), args, console)
}

/// Reads the key `deploy`, and refuses a graph that cannot be parsed or has no resources.
pub(crate) fn read_settings(folder: &SiteFolder, may_be_empty: bool) -> Result<DeploySettings, Failure> {
    let (graph, mut found, mut has_resources) = (&folder.list.graph, None::<(&str, DeploySettings)>, false);
    let is_root = |path: &str| {
        path == graph
            || (path.rsplit_once('/').is_some_and(|(parent, _)| parent == graph) && is_graph_member(path.as_ref()))
    };
    for (path, entry) in folder.list.entries.iter().filter(|(path, _)| is_root(path)) {
        has_resources |= matches!(entry, BundleEntry::Link(_));
        let BundleEntry::File { hash, .. } = entry else { continue };
        let (bytes, invalid) = (&folder.contents[hash], |problem: &mgmt_base::diagnostic::GraphProblem| {
            Failure::new(Exit::Graph, problem.line(path))
        });
        if document::decode(bytes).is_ok_and(|text| document::is_blank(&text)) {
            continue;
        }
        let document = document::parse(bytes).map_err(|problem| invalid(&problem))?;
        let has_items = |node: document::YamlNode<'_>| match node.value() {
            YamlValue::Map(mut kinds) => kinds.any(|kind| {
                !kind.value.is_null() && !matches!(kind.value.value(), YamlValue::List(items) if items.count() == 0)
            }),
            YamlValue::List(mut items) => items.next().is_some(),
            YamlValue::Scalar(scalar) => !scalar.is_null(),
        };
        has_resources |= ["resources", "types", "use", "collect"]
            .into_iter()
            .filter_map(|key| document.root().get(key))
            .any(has_items);
        let Some((settings, problems)) = document.root().get("deploy").map(DeploySettings::read) else { continue };
        let (errors, warnings): (Vec<_>, _) = problems.iter().partition(|problem| problem.severity == Severity::Error);
        warnings.iter().for_each(|problem| tracing::warn!("{}", problem.line(path)));
        if let Some(problem) = errors.first() {
            return Err(invalid(problem));
        } else if let Some((other, _)) = found.replace((path, settings)) {
            return Err(Failure::new(Exit::Graph, format!("both {other} and {path} have the key `deploy`: keep one")));
        }
    }
    if !has_resources && !may_be_empty {
        return Err(Failure::new(
            Exit::Graph,
            format!("cannot deploy {graph}: it has no resources. To let the hosts manage nothing, add --empty"),
        ));
    }
    Ok(found.map(|(_, settings)| settings).unwrap_or_default())
}

pub(super) fn release(
    mut session: SiteSession,
    draft: &VersionDraft,
    folder: Option<&SiteFolder>,
    args: &VerificationArgs,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    let previous = session.snapshot.rollout.number;
    if session.snapshot.rollout.state.is_under_way() && !args.instead && !args.plan {
        let is_waiting = session.snapshot.rollout.awaits_operator();
        let state = if is_waiting { "is waiting for `mgmt deploy continue`" } else { "is still being deployed" };
        return Err(other_deploy(session, state));
    }
    check_members(&session)?;
    let command =
        session.sign_command(HostSelector::default(), draft.plan_action(args.guards, SharedChanges::new()))?;
    folder.into_iter().try_for_each(|folder| upload(&mut session, &command, folder))?;
    session.link.call::<()>(&OperatorRequest::Distribute(command.clone()))?;
    let mut plan = FleetPlan::ask(&mut session, command.clone())?;
    check_patterns(&session, draft, &mut plan)?;
    plan.add_check_waits(&session, &draft.policy);
    if draft.rollback_target.is_some() {
        plan.warn_of_restored_access();
    }
    let logins = KnownLogins::find(&session)?;
    let canary =
        plan.canary_host(&session, draft, |host| !args.accept_lockout && !args.no_wait && logins.check(host).is_some());
    let manifest = draft.manifest(&session, previous, canary, plan.held());
    let login_plan = LoginPlan::choose(&session, &plan, &manifest, &logins, args);
    let time = ExpectedTime::new(&session.snapshot, &plan, &login_plan, &manifest);
    plan.add_collected_changes(&mut session, draft, args.guards)?;
    let outlook = DeployOutlook { plan: &plan, login: login_plan, checkout: draft.checkout_gap.as_ref(), time };
    show_plan(&session, &outlook, args, draft.is_alone, console)?;
    if args.plan {
        return conclude_plan(&plan, args, console);
    }
    let accept_lockout = args.accept_lockout || plan.confirm_lockout(args.yes, console)?;
    let args = &VerificationArgs { accept_lockout, ..args.clone() };
    confirm(&session, draft, &plan, &manifest, args, console)?;
    let list = session.trust.list().clone();
    let manifest =
        session.sign(&DeployManifest { time_ms: unix_ms(), ..manifest }, &[(&list, list.need)], KeyRight::Deploy)?;
    let candidates = if accept_lockout { &BTreeMap::new() } else { &outlook.login.candidates };
    let tests = LoginTests::begin(candidates, &logins, &manifest);
    publish(session, manifest, command, tests, plan.size(), args, console)
}

/// Fails if the planned version cannot be deployed, or the operator declines.
fn confirm(
    session: &SiteSession,
    draft: &VersionDraft,
    plan: &FleetPlan,
    manifest: &DeployManifest,
    args: &VerificationArgs,
    console: &dyn Console,
) -> Result<(), Failure> {
    let DeployManifest { number, canary, removals: held, .. } = manifest;
    let also = match &draft.stop_after {
        Some(StopAfter::Hosts(hosts)) => format!(" and '{hosts}'"),
        Some(StopAfter::Canary) | None => String::new(),
    };
    if canary.is_none() && !(plan.hosts.is_empty() && plan.silent.is_empty() && plan.refused.is_empty()) {
        return Err(Failure::new(
            Exit::Failed,
            format!(
                "cannot choose a canary: no host matching '{}'{also} returned a plan. Fix the problems listed above, and \
                 deploy again",
                draft.canary
            ),
        ));
    } else if !held.is_empty() && !args.accept_removals && (args.yes || !console.can_ask()) {
        return Err(Failure::new(
            Exit::Failed,
            format!("{} would exceed the removal limit: if that is intended, add --accept-removals", some_of(held)),
        ));
    }
    let removals = if held.is_empty() { "" } else { ", with these removals" };
    let undone = draft.checkout_gap.as_ref().and_then(CheckoutGap::prompt_clause).unwrap_or_default();
    let action = match &draft.restart {
        Some(restart) => format!("Restart {} on {} of", restart.service, counted(plan.restarting() as u64, "host")),
        None => format!("Deploy version {number} to"),
    };
    console.confirm(
        &format!(
            "{action} {}{removals} (canary: {}){undone}?",
            session.known.site.name,
            canary.as_deref().unwrap_or("none")
        ),
        args.yes,
    )
}

fn publish(
    mut session: SiteSession,
    manifest: Signed<DeployManifest>,
    mut command: Signed<OperatorCommand>,
    tests: LoginTests,
    host_count: usize,
    args: &VerificationArgs,
    console: &dyn Console,
) -> Result<Exit, Failure> {
    // The masters may have changed while the operator read the plan, or have removed the files.
    if unix_ms().abs_diff(command.time_ms) > mgmt_agent::deploy::signed::command::COMMAND_LIFE_MS / 10 {
        command = session.sign_command(HostSelector::default(), OperatorAction::plan(Some(manifest.files), false))?;
        session.link.call::<()>(&OperatorRequest::Distribute(command))?;
    }
    let logins = LoginTerms { hosts: tests.hosts(), accepts_lockout: args.accept_lockout };
    if let Err(failure) =
        session.publish(Publication::Version { manifest: manifest.clone().into(), instead: args.instead, logins })
    {
        session.snapshot = session
            .link
            .call(&OperatorRequest::Site { site: session.site(), texts: true })
            .map_err(|_| failure.clone())?;
        let is_stored = session.snapshot.manifests.iter().any(|stored| stored.hash() == manifest.hash());
        match session.snapshot.rollout.number == manifest.previous {
            _ if is_stored => {}
            true => return Err(failure),
            false => {
                return Err(other_deploy(
                    session,
                    &format!("was deployed first; yours is based on version {}", manifest.previous),
                ));
            }
        }
    }
    session.known.signed = manifest.number;
    session.known.remember();
    let (number, hosts) = (manifest.number, counted(host_count as u64, "host"));
    console.line(&format!(
        "Deploying version {number} to {hosts}{}",
        manifest.canary.as_ref().map_or(String::new(), |canary| format!(" (canary: {canary})"))
    ))?;
    if args.no_wait {
        console.line("SSH login will not be tested, because of --no-wait")?;
        console
            .record(to_json(BegunRecord { number, state: RolloutState::InProgress, login_tested: false }))
            .map(|()| Exit::Done)
    } else {
        session.snapshot.manifests.push(manifest);
        follow_with_logins(&mut session, number, tests, args.require_all, console)
    }
}

/// What `--no-wait --json` prints.
#[derive(Serialize)]
struct BegunRecord {
    number: u64,
    state: RolloutState,
    login_tested: bool,
}

fn upload(session: &mut SiteSession, command: &Signed<OperatorCommand>, folder: &SiteFolder) -> Result<(), Failure> {
    let read = |hash, offset: u64, length: u64| {
        let range = usize::try_from(offset).ok().zip(usize::try_from(offset.saturating_add(length)).ok());
        let part = range.and_then(|(start, end)| folder.contents.get(&hash)?.get(start..end));
        part.map(<[u8]>::to_vec).ok_or_else(|| io::Error::other("the agent requested a file that is not in the site"))
    };
    let mut parts = Vec::new();
    for _ in 0..UPLOAD_BATCHES_MAX {
        let wanted: Vec<BlobPart> = session.link.call(&OperatorRequest::Upload(command.clone(), parts))?;
        if wanted.is_empty() {
            return Ok(());
        }
        parts = BlobPart::fill(wanted, read).map_err(|error| Failure::new(Exit::Unavailable, error))?;
    }
    Err(Failure::new(Exit::Unavailable, "the upload did not finish: the agent keeps requesting files"))
}

/// Fails if the graph is wrong on a host.
fn show_plan(
    session: &SiteSession,
    outlook: &DeployOutlook<'_>,
    args: &VerificationArgs,
    is_single_file: bool,
    console: &dyn Console,
) -> Result<(), Failure> {
    let plan = outlook.plan;
    let invalid: Vec<_> = plan.hosts.iter().filter(|(_, plan)| !plan.errors.is_empty()).map(|(host, _)| host).collect();
    plan.show(crate::plan_text::Extent::of(args.full_diff), console)?;
    if invalid.is_empty() {
        console.marked_lines(outlook.lines())?;
        let is_unchanged = plan.hosts.len() == plan.size() && plan.hosts.values().all(|plan| plan.changes == 0);
        if is_unchanged && plan.size() > 0 && !args.plan {
            console.line("No resource changes: hosts only move to the new version number.")?;
        }
    }
    if let Some(warning) = outlook.checkout.and_then(CheckoutGap::warning).filter(|_| console.wants_records()) {
        tracing::warn!("{}", mgmt_base::diagnostic::Escaped(&warning));
    }
    if args.plan || !invalid.is_empty() {
        console.record(to_json(outlook))?;
    }
    if plan.size() == 0 {
        tracing::warn!(
            "no host obeys {} yet. On a member, run: mgmt obey {}",
            session.known.site.name,
            session.obeyed()
        );
    }
    let hint =
        if is_single_file { ". Only the graph file was sent: add --root DIR to send its directory too" } else { "" };
    let message =
        format!("nothing was deployed: the graph has errors on {}{hint}", counted(invalid.len() as u64, "host"));
    if invalid.is_empty() { Ok(()) } else { Err(Failure::new(Exit::Graph, message)) }
}

fn conclude_plan(plan: &FleetPlan, args: &VerificationArgs, console: &dyn Console) -> Result<Exit, Failure> {
    let hindered = plan.hindered(args.accept_removals);
    if !hindered.is_empty() {
        let hosts = counted(plan.size() as u64, "host");
        console.line(&format!(
            "{} of {hosts} cannot apply this version now: {}",
            hindered.len(),
            some_of(&hindered)
        ))?;
    }
    Ok(if args.require_all && (plan.size() == 0 || !hindered.is_empty()) { Exit::DeployStopped } else { Exit::Done })
}

/// Takes the patterns out of the plan, which `--json` prints.
fn check_patterns(session: &SiteSession, draft: &VersionDraft, plan: &mut FleetPlan) -> Result<(), Failure> {
    let known = session.known_hosts();
    patterns::check_site(&known, plan.hosts.values_mut().filter_map(|plan| plan.patterns.take()))?;
    for LimitedCheck { cmd, hosts, .. } in &draft.policy.limited_checks {
        patterns::report(known.review_health_check(cmd, hosts), Exit::Graph)?;
    }
    if let Some(StopAfter::Hosts(hosts)) = &draft.stop_after {
        patterns::check_selector(&known, "stop_after", hosts, Exit::Failed)?;
    }
    if let Some(restart) = &draft.restart {
        patterns::check_selector(&known, "--on", &restart.hosts, Exit::Failed)?;
        if plan.restarting() == 0 && plan.hosts.values().all(|plan| plan.errors.is_empty()) {
            let message = format!(
                "nothing to restart: no responding host that matches '{}' manages svc[{}]",
                restart.hosts, restart.service
            );
            return Err(Failure::new(Exit::Failed, message));
        }
    }
    patterns::check_selector(&known, "first", &draft.canary, Exit::Failed)
}

/// Tells the second of two operators what the first one has changed.
fn other_deploy(session: SiteSession, state: &str) -> Failure {
    let (number, (good, hosts)) = (session.snapshot.rollout.number, verified_hosts(&session.snapshot));
    let (manifest, author) = match session.version(number) {
        Ok(version) => version,
        Err(failure) => {
            return Failure::new(
                Exit::TryAgain,
                format!("version {number} {state}, and {failure}. --instead replaces it"),
            );
        }
    };
    let changes =
        changed_files(&session, &manifest).unwrap_or_else(|failure| format!("files that cannot be listed ({failure})"));
    let message = if manifest.message.is_empty() { String::new() } else { format!(" '{}'", manifest.message) };
    let text = format!(
        "version {number}{message} by {author} ({good} of {hosts} hosts) {state}. It changes {changes}. Review \
         it with `mgmt deploy diff {number}`, or replace it with --instead"
    );
    Failure::new(Exit::TryAgain, mgmt_base::diagnostic::Escaped(&text))
}
