//! The requests of deploys to an agent, which may be in the wrong hands.

use mgmt_agent::deploy::messages::OperatorRequest;
use mgmt_base::control::ControlRequest;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::to_json;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::reach::{AgentReach, unknown_form};

/// Sends requests that have a single answer. After a failure, the next request connects again.
pub struct AgentLink(pub AgentReach);

impl AgentLink {
    pub fn is_remote(&self) -> bool {
        self.0.remote().is_some()
    }

    pub fn call<T: DeserializeOwned>(&self, request: &OperatorRequest) -> Result<T, Failure> {
        let answer = self.request(&ControlRequest::Fleet { question: to_json(request) });
        match answer.and_then(|answer| serde_json::from_value(answer).map_err(|_| unknown_form())) {
            Err(failure) if failure.exit == Exit::Outdated => self.0.connect()?.check_release().and(Err(failure)),
            result => result,
        }
    }

    pub fn request(&self, request: &ControlRequest) -> Result<Value, Failure> {
        let answer = self.0.connect()?.request_single(request);
        // The relay has done the same.
        answer.map_err(|failure| match failure.exit {
            _ if self.is_remote() => failure,
            Exit::Done => Failure::new(Exit::Bug, Escaped(&failure.to_string())),
            exit => Failure::new(exit, Escaped(&failure.to_string())),
        })
    }
}
