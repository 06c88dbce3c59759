//! Work on hosts that need nothing but sshd: `plan --ssh`, `apply --ssh`, `prune --ssh`, and the steps of `mgmt enroll`.
//!
//! The operator's side logs in, brings this program to the host, and starts it there as a worker of root. Every host is
//! surveyed before anything is changed.

mod connection;
mod hosts;
mod program;
pub mod protocol;
pub mod prune;
mod report;
pub mod run;
pub mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::deploy::files::bundle::BundleList;
use mgmt_agent::handover::version::{ApplyOutcome, VersionResult};
use mgmt_base::control::mesh::JsonBytes;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_name;
use mgmt_site::fleet::Fleet;
use mgmt_site::host_choice::review::KnownHosts;
use mgmt_site::host_choice::{HostLabels, HostSelector};

use crate::caller::operator_name;
use crate::login::{Sharing, SshTarget};
use crate::options::{SshArgs, SshChoiceArgs};
use crate::parallel::in_parallel;
use crate::patterns;

use connection::WorkerConnection;
use hosts::entry::{HostList, ListedHost};
use protocol::{Survey, WorkerRequest};

pub(crate) use connection::Access;
pub(crate) use report::{Setback, SetbackKind, Setbacks};

/// A host that has answered.
pub(crate) struct SurveyedHost {
    pub(crate) target: SshTarget,
    /// Those of the list.
    pub(crate) labels: HostLabels,
    /// Whether the list is of a kind that can have labels.
    pub(crate) states_labels: bool,
    pub(crate) survey: Survey,
    pub(crate) worker: WorkerConnection,
}

impl SurveyedHost {
    /// Sends a request that answers with a survey. The host keeps the name that was checked at the first one.
    pub(crate) fn update(&mut self, request: &WorkerRequest) -> Result<(), Setback> {
        let survey = self.worker.ask(request)?;
        self.survey = Survey { name: std::mem::take(&mut self.survey.name), ..survey };
        Ok(())
    }

    /// Prepares a copy of a site on the host. Only the files that it lacks are sent.
    pub(crate) fn stage(
        &mut self,
        list: &BundleList,
        contents: &BTreeMap<ContentHash, Vec<u8>>,
    ) -> Result<(), Setback> {
        let mut send = |wanted: BTreeSet<ContentHash>| {
            let encoded = |hash| Some((hash, JsonBytes::encode(contents.get(&hash)?)));
            let contents = wanted.into_iter().filter_map(encoded).collect();
            self.worker.ask::<BTreeSet<ContentHash>>(&WorkerRequest::Stage { list: list.clone(), contents })
        };
        let lacking = send(BTreeSet::new())?;
        if !lacking.is_empty() && !send(lacking)?.is_empty() {
            return Err(SetbackKind::Busy.because("the host's copy of the site changed during the upload: try again"));
        }
        Ok(())
    }

    /// Takes the lock of the host, and surveys it again: another operator may have changed it meanwhile.
    pub(crate) fn lock(&mut self, wait: Duration) -> Result<(), Setback> {
        let recovered: Option<ApplyOutcome> =
            self.worker.ask(&WorkerRequest::Lock { wait, operator: operator_address() })?;
        if let Some(outcome) = recovered.filter(|outcome| outcome.result == VersionResult::RolledBack) {
            let details: Vec<_> = outcome.reason.into_iter().chain(outcome.remarks).collect();
            tracing::warn!("{}: rolled back an earlier apply: {}", self.survey.name, Escaped(&details.join("; ")));
        }
        self.update(&WorkerRequest::Survey { name: Some(self.survey.name.clone()) })
    }
}

pub(crate) struct ListSurvey {
    /// The chosen hosts that have answered, in the order of the list.
    pub(crate) hosts: Vec<SurveyedHost>,
    pub(crate) setbacks: Setbacks,
    /// The whole list.
    pub(crate) known: KnownHosts,
}

/// Logs in to the chosen hosts of a list.
pub(crate) fn survey(access: &Access, list: &str, choice: Option<&HostSelector>) -> Result<ListSurvey, Failure> {
    let is_chosen = |name: &str, labels: &HostLabels| choice.is_none_or(|choice| choice.matches(name, labels));
    let HostList { hosts: mut listed, groups } = hosts::read(list)?;
    let mut known =
        KnownHosts { hosts: listed.iter().map(|it| (it.shown_name(), it.labels.clone())).collect(), groups };
    // The name of a bare address is known only after the login.
    listed.retain(|host| host.name.as_ref().is_none_or(|name| is_chosen(name, &host.labels)));
    let (mut hosts, mut setbacks) = (Vec::new(), Setbacks::default());
    for (name, result) in in_parallel(listed, |host| (host.shown_name(), survey_one(access, host))) {
        if let Ok((host, false)) = &result {
            known.hosts.remove(&name);
            known.hosts.insert(host.survey.name.clone(), host.labels.clone());
        }
        match result {
            Ok((host, is_named)) if is_named || is_chosen(&host.survey.name, &host.labels) => hosts.push(host),
            Ok(_) => {}
            Err(setback) => setbacks.add(&name, setback),
        }
    }
    choice.into_iter().try_for_each(|choice| patterns::check_selector(&known, "--on", choice, Exit::Usage))?;
    if hosts.is_empty() && setbacks.is_empty() {
        let choice = choice.map(ToString::to_string).unwrap_or_default();
        return Err(Failure::new(Exit::Usage, format!("no listed host matches '{choice}'")));
    }
    check_distinct(&hosts).map(|()| ListSurvey { hosts, setbacks, known })
}

fn survey_choice(args: &SshChoiceArgs) -> Result<(Access, ListSurvey), Failure> {
    let access = Access::new(&args.hosts.program, args.sudo_password_file.clone())?;
    let list = survey(&access, args.hosts.ssh.as_deref().unwrap_or_default(), args.on.as_ref())?;
    Ok((access, list))
}

/// What the history of a host calls the operator.
fn operator_address() -> String {
    format!("{}@{}", operator_name(), host_name::machine_name())
}

fn survey_one(access: &Access, listed: ListedHost) -> Result<(SurveyedHost, bool), Setback> {
    let ListedHost { name, target, labels, states_labels } = listed;
    let is_bare = |name: &&String| ListedHost::parse(name).is_ok_and(|bare| bare.target == target);
    let remembered = name.as_ref().filter(is_bare).and_then(|name| access.remembered.as_ref()?.login(name));
    let target = remembered.cloned().unwrap_or(target);
    let (is_named, mut worker) = (name.is_some(), WorkerConnection::open(&target, access, Sharing::AsConfigured)?);
    let survey: Survey = worker.ask(&WorkerRequest::Survey { name: name.clone() })?;
    // A host must not pass for another one, whose secrets would be encrypted for it.
    let is_valid = host_name::resolve(Some(&survey.name), None).is_ok_and(|valid| valid == survey.name);
    if !is_valid || name.is_some_and(|name| name != survey.name) {
        return Err(SetbackKind::Refused.because(format!("the host reports an unexpected name, {}", survey.name)));
    }
    Ok((SurveyedHost { target, labels, states_labels, survey, worker }, is_named))
}

fn check_distinct(hosts: &[SurveyedHost]) -> Result<(), Failure> {
    let (mut names, mut machines) = (BTreeMap::new(), BTreeMap::new());
    for SurveyedHost { target, survey, .. } in hosts {
        let message = if let Some(other) =
            machines.insert(&survey.machine_id, target).filter(|_| !survey.machine_id.is_empty())
        {
            format!(
                "{other} and {target} have the same machine id. List a host only once. On a clone, run: \
                 rm /etc/machine-id /var/lib/dbus/machine-id; systemd-machine-id-setup"
            )
        } else if let Some(other) = names.insert(&survey.name, target) {
            format!("{other} and {target} are both called {}: give them names, as NAME=TARGET", survey.name)
        } else {
            continue;
        };
        return Err(Failure::new(Exit::Usage, Escaped(&message)));
    }
    Ok(())
}

/// The facts of the hosts of `--ssh`, with their names and labels as `apply --ssh` has them.
pub fn survey_fleet(args: &SshArgs, list: &str, password_file: Option<PathBuf>) -> Result<Fleet, Failure> {
    let ListSurvey { hosts, setbacks, .. } = survey(&Access::new(&args.program, password_file)?, list, None)?;
    let mut fleet = Fleet::default();
    for SurveyedHost { labels, mut survey, .. } in hosts {
        survey.labels.extend(labels);
        survey.facts.insert("labels".to_owned(), mgmt_base::json::to_json(survey.labels));
        fleet.hosts.insert(survey.name, survey.facts.into());
    }
    fleet.silent.extend(setbacks.iter().map(|(name, setback)| (name.clone(), setback.why.clone())));
    Ok(fleet)
}
