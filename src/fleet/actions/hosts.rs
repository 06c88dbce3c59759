//! Carries host actions to the selected hosts, signed if their permission requires it, and keeps track of the hosts that
//! refuse or are silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mgmt_agent::action::{HostAction, Permission};
use mgmt_agent::deploy::messages::{FleetAnswer, FleetQuestion, HOST_ANSWER_BYTES_MAX, OperatorRequest};
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::{json_size, to_json};
use mgmt_base::plural::some_of;
use mgmt_base::time::unix_ms;
use mgmt_site::host_choice::HostSelector;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::deploy::asking::{ask_hosts, no_host_matches};
use crate::deploy::link::AgentLink;
use crate::deploy::session::SiteSession;
use crate::options::OperatorArgs;
use crate::reach::{AgentReach, Subject};

/// With these two, a signed command stays within the 3 KiB that reach any host.
pub(super) const DIGESTS_IN_COMMAND_MAX: usize = 25;
const PATTERNS_BYTES_MAX: usize = 1000;

/// The last answer of each host, for `--json`, and the exit code.
pub type ActionOutcome = (BTreeMap<String, FleetAnswer>, Exit);

enum Route {
    /// Through the mesh, with the operator's keys.
    Signed(Box<SiteSession>),
    /// Through the mesh, with the role of the host that is reached.
    Unsigned(AgentLink),
    /// To the control socket of one host, which has this name here.
    Socket(AgentLink, String),
}

pub struct RemoteHosts {
    route: Route,
    selector: HostSelector,
    wait: Duration,
    setbacks: BTreeMap<String, FleetAnswer>,
    /// The hosts of the setbacks that are not printed yet, by the reason.
    unprinted: BTreeMap<String, Vec<String>>,
}

pub(super) fn check_size(patterns: &impl Serialize) -> Result<(), Failure> {
    if json_size(patterns) > PATTERNS_BYTES_MAX {
        let message = format!("the patterns exceed {PATTERNS_BYTES_MAX} bytes: give fewer or shorter ones");
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(())
}

impl RemoteHosts {
    /// Members of the mesh, for actions that need this permission.
    pub fn in_mesh(
        operator: &OperatorArgs,
        selector: &HostSelector,
        wait: Duration,
        permission: Permission,
    ) -> Result<Self, Failure> {
        let OperatorArgs { via, host_dir, .. } = operator;
        let route = if permission == Permission::Admin {
            Route::Unsigned(AgentLink(AgentReach::find(via, host_dir, via.site.as_deref(), Subject::Site)?))
        } else {
            let session = SiteSession::open(operator, None)?;
            session.check_selector(selector)?;
            Route::Signed(Box::new(session))
        };
        Ok(Self::new(route, selector.clone(), wait))
    }

    /// Only the host of this agent, which needs no mesh.
    pub fn of_agent(agent: AgentReach) -> Result<Self, Failure> {
        let name = agent.connect()?.local_status()?.hostname;
        Ok(Self::new(Route::Socket(AgentLink(agent), name), HostSelector::default(), Duration::ZERO))
    }

    fn new(route: Route, selector: HostSelector, wait: Duration) -> Self {
        Self { route, selector, wait, setbacks: BTreeMap::new(), unprinted: BTreeMap::new() }
    }

    /// Asks all selected hosts. Fails if there is none.
    pub(super) fn ask_all<T: DeserializeOwned>(&mut self, action: HostAction) -> Result<BTreeMap<String, T>, Failure> {
        let question = self.question(action)?;
        let mut answers = BTreeMap::new();
        self.ask(&question, None, &mut answers)?;
        if answers.is_empty() && self.setbacks.is_empty() { Err(no_host_matches(&self.selector)) } else { Ok(answers) }
    }

    /// Sends each action to its hosts, which have answered before. Each of them answers, or has a setback.
    pub(super) fn ask_each<T: DeserializeOwned>(
        &mut self,
        actions: Vec<(HostAction, BTreeSet<String>)>,
    ) -> Result<Vec<(String, T)>, Failure> {
        // All are signed first, so that a missing key changes no host.
        let signed = actions.into_iter().map(|(action, hosts)| Ok((self.question(action)?, hosts)));
        let mut all = Vec::new();
        for (question, mut hosts) in signed.collect::<Result<Vec<_>, Failure>>()? {
            let mut answers = BTreeMap::new();
            let setback = match self.ask(&question, Some(hosts.clone()), &mut answers) {
                Ok(()) => FleetAnswer::Refused(format!("the host no longer matches '{}'", self.selector)),
                Err(failure) => FleetAnswer::Silent(failure.to_string()),
            };
            all.extend(answers.into_iter().filter(|(host, _)| hosts.remove(host)));
            hosts.retain(|host| !self.setbacks.contains_key(host));
            hosts.into_iter().for_each(|host| self.add_setback(host, setback.clone()));
        }
        Ok(all)
    }

    /// The lines about the setbacks since the last call.
    pub(super) fn take_setbacks(&mut self) -> Vec<String> {
        let unprinted = std::mem::take(&mut self.unprinted);
        unprinted.into_iter().map(|(why, hosts)| format!("{}: {why}", some_of(hosts))).collect()
    }

    /// Adds the setbacks to these answers, and to the exit code.
    pub(super) fn outcome(self, answers: BTreeMap<String, impl Serialize>, exit: Exit) -> ActionOutcome {
        let exit = if self.setbacks.is_empty() { exit } else { Exit::Failed };
        let answers = answers.into_iter().map(|(host, answer)| (host, FleetAnswer::Answer(to_json(answer))));
        (answers.chain(self.setbacks).collect(), exit)
    }

    fn question(&mut self, action: HostAction) -> Result<FleetQuestion, Failure> {
        let hosts = self.selector.clone();
        match &mut self.route {
            Route::Signed(session) => session.sign_command(hosts, action.into()).map(FleetQuestion::Command),
            Route::Unsigned(_) | Route::Socket(..) => Ok(FleetQuestion::Act { hosts, action, time_ms: unix_ms() }),
        }
    }

    fn ask<T: DeserializeOwned>(
        &mut self,
        question: &FleetQuestion,
        hosts: Option<BTreeSet<String>>,
        valid: &mut BTreeMap<String, T>,
    ) -> Result<(), Failure> {
        let mut answers = BTreeMap::new();
        let ending = match (&self.route, question) {
            (Route::Socket(link, name), FleetQuestion::Act { action, .. }) => {
                let answer = link.call(&OperatorRequest::Act(action.clone())).map(FleetAnswer::Answer);
                answer.map(|answer| answers.extend([(name.clone(), answer)]))
            }
            (route, _) => ask_hosts(route.link(), question, hosts, self.wait, |round| {
                answers.extend(round);
                Ok(())
            }),
        };
        for (host, answer) in answers {
            match decode(answer) {
                Ok(answer) => _ = valid.insert(host, answer),
                Err(setback) => self.add_setback(host, setback),
            }
        }
        ending
    }

    fn add_setback(&mut self, host: String, answer: FleetAnswer) {
        let reason = match &answer {
            FleetAnswer::Refused(why) => format!("refused: {why}"),
            FleetAnswer::Silent(why) => format!("no answer: {why}"),
            _ => "no answer: the host is still working".to_owned(),
        };
        self.unprinted.entry(reason).or_default().push(host.clone());
        self.setbacks.insert(host, answer);
    }
}

impl Route {
    fn link(&self) -> &AgentLink {
        match self {
            Self::Signed(session) => &session.link,
            Self::Unsigned(link) | Self::Socket(link, _) => link,
        }
    }
}

/// The answer, or the setback that it is.
fn decode<T: DeserializeOwned>(answer: FleetAnswer) -> Result<T, FleetAnswer> {
    match answer {
        _ if json_size(&answer) > HOST_ANSWER_BYTES_MAX => {
            Err(FleetAnswer::Silent(format!("the host's response exceeds {} KiB", HOST_ANSWER_BYTES_MAX >> 10)))
        }
        FleetAnswer::Answer(value) => serde_json::from_value(value)
            .map_err(|_| FleetAnswer::Silent("cannot parse the host's response".to_owned())),
        setback => Err(setback),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_of_the_wrong_size_or_type_is_a_setback() {
        let text = |value: serde_json::Value| decode::<String>(FleetAnswer::Answer(value));
        let silent = |why: &str| Err(FleetAnswer::Silent(why.to_owned()));
        assert_eq!(text("a".into()), Ok("a".to_owned()));
        assert_eq!(text(1.into()), silent("cannot parse the host's response"));
        assert_eq!(text("a".repeat(HOST_ANSWER_BYTES_MAX).into()), silent("the host's response exceeds 64 KiB"));
    }
}
