//! The environment variables of the original mgmt.

use std::env;
use std::time::Duration;

use mgmt_base::failure::{Exit, Failure};

use crate::cli::args::values::{OptionalSeconds, parse_optional_seconds};

/// Variables of the original mgmt that have no effect here.
const OBSOLETE_VARIABLES: [&str; 6] = [
    "MGMT_SEEDS",
    "MGMT_CLIENT_URLS",
    "MGMT_SERVER_URLS",
    "MGMT_ADVERTISE_CLIENT_URLS",
    "MGMT_ADVERTISE_SERVER_URLS",
    "MGMT_IDEAL_CLUSTER_SIZE",
];

/// The variables that are set, but have no effect here.
pub fn ignored_variables() -> Vec<&'static str> {
    OBSOLETE_VARIABLES.into_iter().filter(|name| variable(name).is_some()).collect()
}

/// Environment variables of the original mgmt that count here. Options take precedence.
#[derive(Debug, Default)]
pub struct OriginalVariables {
    /// `MGMT_CONVERGED_TIMEOUT`.
    pub converged_timeout: Option<OptionalSeconds>,
    /// `MGMT_CONVERGER_TIMEOUT`, the older name: exits only together with `--converged-exit`.
    pub converger_timeout: Option<OptionalSeconds>,
    /// `MGMT_MAX_RUNTIME`; 0 means that there is no limit.
    pub max_runtime: Option<Duration>,
    /// `MGMT_NO_NETWORK`.
    pub no_network: bool,
}

impl OriginalVariables {
    /// Reads the variables of this process.
    ///
    /// # Errors
    /// A variable has an invalid value.
    pub fn read() -> Result<Self, Failure> {
        let seconds = |name: &str| {
            let Some(text) = variable(name) else { return Ok(None) };
            let error = |error: String| {
                Failure::new(Exit::Usage, format!("the environment variable {name} is '{text}': {error}"))
            };
            parse_optional_seconds(&text).map(Some).map_err(error)
        };
        Ok(Self {
            converged_timeout: seconds("MGMT_CONVERGED_TIMEOUT")?,
            converger_timeout: seconds("MGMT_CONVERGER_TIMEOUT")?,
            max_runtime: seconds("MGMT_MAX_RUNTIME")?.and_then(|limit| limit.0).filter(|limit| !limit.is_zero()),
            no_network: variable("MGMT_NO_NETWORK").is_some_and(|text| ["1", "true", "t"].contains(&&*text)),
        })
    }
}

/// A variable that is set and not empty.
fn variable(name: &str) -> Option<String> {
    env::var_os(name).map(|value| value.to_string_lossy().into_owned()).filter(|value| !value.is_empty())
}
