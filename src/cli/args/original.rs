//! Options and environment variables of the original mgmt, as service files and scripts still have them.
//!
//! Those with a meaning here count. The others are accepted, and a warning lists them.

use std::env;
use std::time::Duration;

use clap::Args as ArgGroup;
use mgmt_base::failure::{Exit, Failure};

use crate::cli::args::values::{OptionalSeconds, parse_optional_seconds};

/// Options of the original mgmt that have no effect here.
#[derive(Debug, Clone, Default, ArgGroup)]
pub struct ObsoleteArgs {
    #[arg(long, hide = true)]
    no_pgp: bool,
    #[arg(long, hide = true, value_name = "PATH")]
    pgp_key_path: Option<String>,
    #[arg(long, hide = true, value_name = "NAME")]
    pgp_identity: Option<String>,
    #[arg(long, hide = true)]
    pub(crate) no_server: bool,
    #[arg(long, hide = true, value_name = "N")]
    pub(crate) ideal_cluster_size: Option<u16>,
    #[arg(long, hide = true, value_name = "URLS")]
    pub(crate) client_urls: Vec<String>,
    #[arg(long, hide = true, alias = "peer-urls", value_name = "URLS")]
    pub(crate) server_urls: Vec<String>,
    #[arg(long, hide = true, value_name = "URLS")]
    advertise_client_urls: Vec<String>,
    #[arg(long, hide = true, alias = "advertise-peer-urls", value_name = "URLS")]
    advertise_server_urls: Vec<String>,
    #[arg(long, hide = true)]
    no_autogroup: bool,
    #[arg(long, hide = true)]
    no_raise_limits: bool,
    #[arg(long, hide = true)]
    no_deploy_watch: bool,
    #[arg(long, hide = true, value_name = "FILE")]
    pprof: Option<String>,
}

/// Variables of the original mgmt that have no effect here.
const OBSOLETE_VARIABLES: [&str; 6] = [
    "MGMT_SEEDS",
    "MGMT_CLIENT_URLS",
    "MGMT_SERVER_URLS",
    "MGMT_ADVERTISE_CLIENT_URLS",
    "MGMT_ADVERTISE_SERVER_URLS",
    "MGMT_IDEAL_CLUSTER_SIZE",
];

impl ObsoleteArgs {
    /// The options that were given, and the variables that are set.
    pub fn given(&self) -> Vec<&'static str> {
        let options = [
            (self.no_pgp, "--no-pgp"),
            (self.pgp_key_path.is_some(), "--pgp-key-path"),
            (self.pgp_identity.is_some(), "--pgp-identity"),
            (self.no_server, "--no-server"),
            (self.ideal_cluster_size.is_some(), "--ideal-cluster-size"),
            (!self.client_urls.is_empty(), "--client-urls"),
            (!self.server_urls.is_empty(), "--server-urls"),
            (!self.advertise_client_urls.is_empty(), "--advertise-client-urls"),
            (!self.advertise_server_urls.is_empty(), "--advertise-server-urls"),
            (self.no_autogroup, "--no-autogroup"),
            (self.no_raise_limits, "--no-raise-limits"),
            (self.no_deploy_watch, "--no-deploy-watch"),
            (self.pprof.is_some(), "--pprof"),
        ];
        let variables = OBSOLETE_VARIABLES.map(|name| (variable(name).is_some(), name));
        options.into_iter().chain(variables).filter_map(|(given, name)| given.then_some(name)).collect()
    }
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
