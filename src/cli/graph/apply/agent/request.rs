//! What `mgmt apply --agent` or `mgmt rollback` asks for.

use std::path::Path;
use std::time::Duration;

use mgmt_agent::handover::copy::SiteOrigin;
use mgmt_agent::handover::version::SiteVersion;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::host_dir::HostDirArgs;

use crate::cli::args::{ApplyVerificationArgs, OutputArgs};

/// A site that is to replace that of the agent.
pub(in crate::cli) struct Handover<'a> {
    pub(in crate::cli) origin: SiteOrigin,
    /// For `mgmt rollback`: the kept version at `origin`.
    pub(in crate::cli) restores: Option<&'a SiteVersion>,
    pub(in crate::cli) host_dir: &'a HostDirArgs,
    pub(in crate::cli) verification: &'a ApplyVerificationArgs,
    pub(in crate::cli) output: OutputArgs,
    pub(in crate::cli) is_strict: bool,
    pub(in crate::cli) yes: bool,
    pub(in crate::cli) time_limit: Option<Duration>,
    pub(in crate::cli) has_detailed_exit: bool,
}

impl Handover<'_> {
    /// Where the operator corrects a mistake.
    pub(super) fn source_directory(&self) -> &Path {
        self.restores.and_then(|version| version.source.directory.as_deref()).unwrap_or(&self.origin.top)
    }
}

pub(super) fn invalid_site() -> Failure {
    Failure::new(Exit::Graph, "the site is not valid")
}

pub(super) fn with_old_site(failure: Failure) -> Failure {
    failure.with_hint("The agent keeps its current graph")
}
